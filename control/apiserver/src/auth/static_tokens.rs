//! Bearer tokens from a file in the format of Kubernetes' `--token-auth-file`. They let the owner of a new device in, before
//! anybody has made a token in its cluster.

use std::fmt;
use std::str::FromStr;

use super::UserInfo;
use super::bootstrap::constant_time_eq;

/// Nothing limits how often a client may guess.
const MIN_TOKEN_LENGTH: usize = 16;

/// Tokens with their users. The text has a line `TOKEN,USER,UID,"GROUP,GROUP"` for each; the groups are optional.
#[derive(Clone, Default)]
pub struct StaticTokens(Vec<(String, UserInfo)>);

/// What is wrong with a line of [`StaticTokens`]. The message never shows a token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {mistake}")]
pub struct StaticTokenError {
    line: usize,
    mistake: &'static str,
}

impl StaticTokens {
    /// The user of a token.
    pub(crate) fn user(&self, token: &str) -> Option<&UserInfo> {
        self.0.iter().find(|(known, _)| constant_time_eq(known, token)).map(|(_, user)| user)
    }
}

impl FromStr for StaticTokens {
    type Err = StaticTokenError;

    fn from_str(text: &str) -> Result<Self, StaticTokenError> {
        let mut tokens = Self::default();
        for (line, text) in (1..).zip(text.lines()).filter(|(_, text)| !text.trim().is_empty()) {
            let (token, user) = parse_line(text).map_err(|mistake| StaticTokenError { line, mistake })?;
            if tokens.user(token).is_some() {
                return Err(StaticTokenError { line, mistake: "an earlier line has the same token" });
            }
            tokens.0.push((token.to_owned(), user));
        }
        Ok(tokens)
    }
}

fn parse_line(line: &str) -> Result<(&str, UserInfo), &'static str> {
    const FORM: &str = r#"expected TOKEN,USER,UID or TOKEN,USER,UID,"GROUP,GROUP""#;
    let mut fields = line.splitn(4, ',').map(|field| field.trim().trim_matches('"'));
    let (Some(token), Some(name), Some(uid)) = (fields.next(), fields.next(), fields.next()) else {
        return Err(FORM);
    };
    let groups = fields.next().unwrap_or_default();
    if name.is_empty() || groups.contains('"') {
        return Err(FORM);
    }
    if token.len() < MIN_TOKEN_LENGTH || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("a token must have at least 16 characters of ASCII, and no spaces");
    }
    let groups = groups.split(',').map(str::trim).filter(|group| !group.is_empty());
    Ok((token, UserInfo { uid: uid.to_owned(), ..UserInfo::new(name, groups) }))
}

impl fmt::Debug for StaticTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(_, user)| &user.name)).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_has_the_user_and_the_groups_of_its_line() {
        let text = "0123456789abcdef,owner,1,\"a, b\"\r\n\nfedcba9876543210,guest,2\n";
        let tokens: StaticTokens = text.parse().unwrap();
        let owner = tokens.user("0123456789abcdef").unwrap();
        assert_eq!((owner.name.as_str(), owner.uid.as_str()), ("owner", "1"));
        assert_eq!(owner.groups, ["a", "b", "system:authenticated"]);
        assert_eq!(tokens.user("fedcba9876543210").unwrap().groups, ["system:authenticated"]);
        assert!(tokens.user("0123456789abcde").is_none() && tokens.user("").is_none());
    }

    #[test]
    fn a_mistake_names_its_line_and_no_token() {
        for (text, expected) in [
            ("0123456789abcdef", "line 1: expected"),
            ("\nshort,owner,1", "line 2: a token must have at least 16"),
            ("0123456789abcdef,,1", "line 1: expected"),
            ("0123456789abcdef,a,1\n0123456789abcdef,b,2", "line 2: an earlier line"),
        ] {
            let message = text.parse::<StaticTokens>().unwrap_err().to_string();
            assert!(message.starts_with(expected) && !message.contains("0123"), "{message}");
        }
    }
}
