//! The pattern of a Spin route: its syntax, what it matches, and its precedence. Pure.
//!
//! Slashes and dots divide a pattern into sections. A section is literal, named (`:id`), or at the end a wildcard (`*`,
//! which `/...` stands for). Slashes at the ends of a pattern or a path do not count; those within a path do.

use std::cmp::Ordering;

/// Why a route's pattern is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PatternError {
    #[error("a colon must be followed by a name")]
    Unnamed,
    #[error("a wildcard must be at the end, and has no name")]
    Wildcard,
}

#[derive(Debug, PartialEq, Eq)]
enum Token {
    Slash,
    /// A dot that does not follow a literal, which would include it.
    Dot,
    Literal(String),
    Named(String),
    Wildcard,
}

/// See the module's description.
#[derive(Debug)]
pub(super) struct Pattern(Vec<Token>);

/// The parts of a path that a pattern has matched.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Captures<'a> {
    pub named: Vec<(&'a str, &'a str)>,
    pub wildcard: Option<&'a str>,
}

impl Pattern {
    /// # Errors
    /// For a pattern with which Spin does not start, or fails at a request.
    pub(super) fn parse(text: &str) -> Result<Self, PatternError> {
        let text = text.strip_suffix("/...").map_or_else(|| text.to_owned(), |prefix| format!("{prefix}/*"));
        let mut tokens = Vec::new();
        for segment in text.split('/').filter(|segment| !segment.is_empty()) {
            if !tokens.is_empty() {
                tokens.push(Token::Slash);
            }
            for (index, section) in segment.split('.').enumerate() {
                if index > 0 {
                    match tokens.last_mut() {
                        Some(Token::Literal(literal)) => literal.push('.'),
                        _ => tokens.push(Token::Dot),
                    }
                }
                tokens.push(match (section, section.strip_prefix(':')) {
                    ("", _) => continue,
                    ("*", _) => Token::Wildcard,
                    (_, Some("")) => return Err(PatternError::Unnamed),
                    (_, Some(name)) => Token::Named(name.to_owned()),
                    _ if section.starts_with('*') => return Err(PatternError::Wildcard),
                    _ => Token::Literal(section.to_owned()),
                });
            }
        }
        if tokens.iter().rev().skip(1).any(|token| *token == Token::Wildcard) {
            return Err(PatternError::Wildcard);
        }
        Ok(Self(tokens))
    }

    /// `None` if the path does not match.
    pub(super) fn captures<'a>(&'a self, path: &'a str) -> Option<Captures<'a>> {
        let mut rest = path.trim_matches('/');
        let mut captures = Captures::default();
        for (index, token) in self.0.iter().enumerate() {
            let next = self.0.get(index + 1);
            rest = match token {
                Token::Slash if rest.is_empty() && next == Some(&Token::Wildcard) => rest,
                Token::Slash => rest.strip_prefix('/')?,
                Token::Dot => rest.strip_prefix('.')?,
                Token::Literal(literal) => rest.strip_prefix(literal)?,
                Token::Named(_) if rest.is_empty() => return None,
                Token::Named(name) => {
                    let end = rest.find(|c| c == '/' || (c == '.' && next == Some(&Token::Dot)));
                    let (value, after) = rest.split_at_checked(end.unwrap_or(rest.len()))?;
                    captures.named.push((name, value));
                    after
                }
                Token::Wildcard => {
                    captures.wildcard = Some(rest);
                    ""
                }
            };
        }
        if rest.is_empty() { Some(captures) } else { None }
    }

    /// Whether this pattern is tried before another. The first tokens of different ranks decide; else the one with more
    /// dots after named sections comes first, and then the shorter one.
    pub(super) fn precedes(&self, other: &Self) -> bool {
        let dots = |pattern: &Self| pattern.0.iter().filter(|token| **token == Token::Dot).count();
        let mut by_token = self.0.iter().zip(&other.0).map(|(own, other)| own.compare(other));
        let order = by_token.find(|order| order.is_ne()).unwrap_or(Ordering::Equal);
        order.then(dots(self).cmp(&dots(other))).then(other.0.len().cmp(&self.0.len())).is_gt()
    }
}

impl Token {
    /// The more specific token is greater.
    fn compare(&self, other: &Self) -> Ordering {
        let rank = |token: &Self| match token {
            Self::Slash => 0,
            Self::Wildcard => 1,
            Self::Named(_) => 2,
            Self::Literal(_) => 3,
            Self::Dot => 4,
        };
        match (self, other) {
            (Self::Slash, Self::Dot) | (Self::Dot, Self::Slash) => Ordering::Equal,
            _ => rank(self).cmp(&rank(other)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dots_and_empty_segments_count() {
        for (pattern, path, expected) in [
            ("/r/:id.json", "/r/7.json", Some("id=7")),
            ("/r/:id.json", "/r/7.csv", None),
            ("/r/:id.json", "/r/1.2.json", None),
            ("/r/:id", "/r/1.2.json", Some("id=1.2.json")),
            ("/:name.:ext", "/a.tar.gz", Some("name=a ext=tar.gz")),
            ("/:name.:ext", "/a/b.c", None),
            ("/logo.:ext", "/logo.png", Some("ext=png")),
            ("/logo.*", "/logo.a/b", Some("*=a/b")),
            ("/.well-known/:x", "/.well-known/a", Some("x=a")),
            ("/a/.hidden", "/a/.hidden", Some("")),
            ("/a/b", "//a/b//", Some("")),
            ("/a/b", "/a//b", None),
            ("/a/:x/b", "/a//b", Some("x=")),
            ("/a/:x", "/a/", None),
            ("/a/...", "/a//b//c", Some("*=/b//c")),
            ("/a/.../b", "/a/x/b", None),
            ("/a/*", "/a", Some("*=")),
            ("/a", "/%61", None),
        ] {
            let parsed = Pattern::parse(pattern).unwrap();
            let found = parsed.captures(path).map(|Captures { named, wildcard }| {
                let all = named.into_iter().chain(wildcard.map(|rest| ("*", rest)));
                all.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
            });
            assert_eq!(found.as_deref(), expected, "{pattern} {path}");
        }
    }

    #[test]
    fn patterns_that_spin_cannot_serve_are_invalid() {
        assert_eq!(Pattern::parse("/a/:").unwrap_err(), PatternError::Unnamed);
        for pattern in ["/*/a", "/*.css", "/*rest", "/*/..."] {
            assert_eq!(Pattern::parse(pattern).unwrap_err(), PatternError::Wildcard, "{pattern}");
        }
    }
}
