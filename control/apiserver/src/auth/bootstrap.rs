//! Bootstrap tokens, such as `abcdef.0123456789abcdef`: kept as secrets in `kube-system`, and used by new machines
//! and programs to request credentials of their own.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use sampan_api::meta::ObjectMeta;
use sampan_api::status::Status;
use sampan_api::time;
use serde_json::Value;

use super::UserInfo;
use crate::objects::ObjectReader;
use sampan_kinds::validation::view::{member, text};

const NAMESPACE: &str = "kube-system";
const TYPE: &str = "bootstrap.kubernetes.io/token";
/// The group of all users with a bootstrap token. The names of further groups that a token may give begin with it.
const GROUP: &str = "system:bootstrappers";

/// Why a bootstrap token is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BootstrapTokenError {
    #[error(transparent)]
    Lookup(#[from] Status),
    /// One variant for an unknown ID and a wrong secret, so that the error does not reveal which IDs exist.
    #[error("the bootstrap token is not valid")]
    Invalid,
    #[error("the bootstrap token {0:?} has expired")]
    Expired(String),
    #[error("the bootstrap token {0:?} is not enabled for authentication")]
    NotForAuthentication(String),
    #[error("the bootstrap token {id:?} has an invalid extra group: {group:?}")]
    InvalidGroup { id: String, group: String },
}

/// Splits a bootstrap token into its id and secret; `None` if the token has another format.
pub(crate) fn parts(token: &str) -> Option<(&str, &str)> {
    let is = |part: &str, length| {
        part.len() == length && part.bytes().all(|byte| byte.is_ascii_digit() || byte.is_ascii_lowercase())
    };
    token.split_once('.').filter(|(id, secret)| is(id, 6) && is(secret, 16))
}

/// The user of a bootstrap token.
pub(crate) async fn bootstrap_user(
    objects: &ObjectReader,
    (id, secret): (&str, &str),
    now: Timestamp,
) -> Result<UserInfo, BootstrapTokenError> {
    let found = objects.core("secrets", NAMESPACE, &format!("bootstrap-token-{id}")).await;
    let found = found?.ok_or(BootstrapTokenError::Invalid)?;
    user(&found, (id, secret), now)
}

/// Checks a token against its Secret object, and returns the token's user.
fn user(object: &Value, (id, secret): (&str, &str), now: Timestamp) -> Result<UserInfo, BootstrapTokenError> {
    let data = |name: &str| decoded(text(member(object, "data"), name));
    let expired = |at: String| !at.is_empty() && time::parse(&at).is_none_or(|at| at <= now);
    let valid = text(object, "type") == TYPE
        && ObjectMeta::of(object).deletion_timestamp().is_none()
        && constant_time_eq(&data("token-secret"), secret)
        && data("token-id") == id;
    if !valid {
        return Err(BootstrapTokenError::Invalid);
    }
    if expired(data("expiration")) {
        return Err(BootstrapTokenError::Expired(id.to_owned()));
    }
    if data("usage-bootstrap-authentication") != "true" {
        return Err(BootstrapTokenError::NotForAuthentication(id.to_owned()));
    }
    let more = data("auth-extra-groups");
    let more = more.split(',').map(str::trim).filter(|group| !group.is_empty());
    let groups: Vec<&str> = std::iter::once(GROUP).chain(more).collect();
    match groups.iter().find(|group| !is_group(group)) {
        Some(group) => {
            Err(BootstrapTokenError::InvalidGroup { id: id.to_owned(), group: (*group).to_owned() })
        }
        None => Ok(UserInfo::new(format!("system:bootstrap:{id}"), groups)),
    }
}

/// Whether a bootstrap token may give this group to its user.
fn is_group(group: &str) -> bool {
    let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    match group.strip_prefix(GROUP) {
        Some("") => true,
        Some(rest) => {
            rest.strip_prefix(':').is_some_and(|name| name.len() <= 256 && name.ends_with(allowed))
                && rest.chars().all(|c| allowed(c) || matches!(c, ':' | '-'))
        }
        None => false,
    }
}

fn decoded(data: &str) -> String {
    let bytes = STANDARD.decode(data).unwrap_or_default();
    String::from_utf8(bytes).unwrap_or_default()
}

/// Compares two secrets in constant time, so that response times do not reveal how much of a guess is right.
pub(super) fn constant_time_eq(one: &str, other: &str) -> bool {
    one.len() == other.len()
        && one.bytes().zip(other.bytes()).fold(0, |differs, (a, b)| differs | (a ^ b)) == 0
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_bootstrap_token_has_two_parts() {
        assert_eq!(parts("abcdef.0123456789abcdef"), Some(("abcdef", "0123456789abcdef")));
        for other in ["abcdef.0123456789abcde", "Abcdef.0123456789abcdef", "a.b.c", "abcdef0123456789abcdef"]
        {
            assert_eq!(parts(other), None, "{other}");
        }
    }

    #[test]
    fn a_secret_says_who_has_its_token() {
        let secret = |changes: &[(&str, &str)]| {
            let mut object = json!({"type": TYPE, "data": {}});
            let all = [
                ("token-id", "abcdef"),
                ("token-secret", "0123456789abcdef"),
                ("usage-bootstrap-authentication", "true"),
                ("auth-extra-groups", "system:bootstrappers:workers"),
                ("expiration", "2030-01-01T00:00:00Z"),
            ];
            for (name, value) in all.iter().chain(changes) {
                let value = STANDARD.encode(value);
                object["data"][*name] = value.into();
            }
            object
        };
        let ask = |object: &Value| user(object, ("abcdef", "0123456789abcdef"), Timestamp::UNIX_EPOCH);
        let found = ask(&secret(&[])).unwrap();
        assert_eq!(found.name, "system:bootstrap:abcdef");
        assert!(found.in_group(GROUP) && found.in_group("system:bootstrappers:workers"));
        for wrong in [
            ("token-secret", "0123456789abcdee"),
            ("token-id", "abcdee"),
            ("usage-bootstrap-authentication", "false"),
            ("auth-extra-groups", "system:masters"),
            ("auth-extra-groups", "system:bootstrappers:"),
            ("expiration", "1969-01-01T00:00:00Z"),
            ("expiration", "soon"),
        ] {
            assert!(ask(&secret(&[wrong])).is_err(), "{wrong:?}");
        }
        let mut other = secret(&[]);
        other["type"] = "Opaque".into();
        assert!(ask(&other).is_err());
    }
}
