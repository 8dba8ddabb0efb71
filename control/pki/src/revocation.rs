//! The list of revoked credentials, and which certificates it refuses. No I/O.
//!
//! A revocation is never taken back, so two lists are merged by their union, in any order. No clock is needed to apply
//! one: a new certificate gets a time of issue that lies after the revocations of its user.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::ClientCertificate;

/// How many revoked join tokens are remembered; the oldest are forgotten.
const MAX_TOKENS: usize = 1000;

/// What a revocation applies to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
pub enum Revoked {
    /// All certificates over a key, also future ones.
    Key {
        /// See [`ClientCertificate::key`].
        key: String,
        /// The user who had it.
        user: String,
    },
    /// The users' certificates that were issued before a time, whether they are recorded or not.
    Issued {
        /// The only user to whom it applies; `None` for all.
        user: Option<String>,
        /// The time.
        before: Timestamp,
    },
    /// A machine that was removed.
    Machine {
        /// The SHA-256 of its public key, hex.
        key: String,
        /// The name that it had.
        name: String,
    },
    /// A join token.
    Token {
        /// Its ID.
        id: String,
    },
}

/// One entry of the list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// What is revoked.
    #[serde(flatten)]
    pub revoked: Revoked,
    /// When it was revoked.
    pub at: Timestamp,
}

impl Revocation {
    /// The entry's name; a list has one entry of each name.
    pub fn name(&self) -> String {
        match &self.revoked {
            Revoked::Key { key, .. } => format!("key/{key}"),
            Revoked::Issued { user: Some(user), .. } => format!("user/{user}"),
            Revoked::Issued { user: None, .. } => "all".to_owned(),
            Revoked::Machine { key, .. } => format!("machine/{key}"),
            Revoked::Token { id } => format!("token/{id}"),
        }
    }

    /// Whether it revokes more than an entry of the same name.
    pub fn extends(&self, other: &Self) -> bool {
        self.before() > other.before()
    }

    /// Whether it applies to a user's certificate.
    pub fn covers(&self, certificate: &ClientCertificate) -> bool {
        match &self.revoked {
            Revoked::Key { key, .. } => *key == certificate.key,
            Revoked::Issued { user, before } => {
                user.as_ref().is_none_or(|user| *user == certificate.user)
                    && certificate.is_issued_before(*before)
            }
            Revoked::Machine { .. } | Revoked::Token { .. } => false,
        }
    }

    /// The time before which certificates were issued, for an entry that has one.
    pub fn before(&self) -> Option<Timestamp> {
        match self.revoked {
            Revoked::Issued { before, .. } => Some(before),
            _ => None,
        }
    }

    /// The message for a client whose certificate it covers.
    pub fn refusal(&self) -> String {
        format!("the client certificate was revoked on {:.0}", self.at)
    }
}

/// See the module's description.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevocationList(BTreeMap<String, Revocation>);

impl RevocationList {
    /// Adds entries; returns whether the list has changed.
    pub fn merge(&mut self, entries: impl IntoIterator<Item = Revocation>) -> bool {
        let mut added: Vec<String> = Vec::new();
        for entry in entries {
            if !self.includes(&entry) {
                added.push(entry.name());
                self.0.insert(entry.name(), entry);
            }
        }
        let tokens = self.iter().filter(|entry| matches!(entry.revoked, Revoked::Token { .. }));
        let mut tokens: Vec<_> = tokens.map(|entry| (entry.at, entry.name())).collect();
        tokens.sort();
        for (_, name) in tokens.iter().rev().skip(MAX_TOKENS) {
            self.0.remove(name);
        }
        added.iter().any(|name| self.0.contains_key(name))
    }

    /// Whether the list revokes all that an entry revokes.
    pub fn includes(&self, entry: &Revocation) -> bool {
        self.0.get(&entry.name()).is_some_and(|held| !entry.extends(held))
    }

    /// All entries.
    pub fn iter(&self) -> impl Iterator<Item = &Revocation> {
        self.0.values()
    }

    /// The entry that revokes a certificate, if there is one.
    pub fn find(&self, certificate: &ClientCertificate) -> Option<&Revocation> {
        let mut entries = self.of_key(&certificate.key).into_iter().chain(self.by_time(&certificate.user));
        entries.find(|entry| entry.covers(certificate))
    }

    /// The entry that names a user's key.
    pub fn of_key(&self, key: &str) -> Option<&Revocation> {
        self.0.get(&format!("key/{key}"))
    }

    /// Whether a key is revoked as a user's, or as that of a removed machine.
    pub(crate) fn has_key(&self, key: &str) -> bool {
        self.of_key(key).is_some() || self.0.contains_key(&format!("machine/{key}"))
    }

    /// The entry that names a user.
    pub fn of_user(&self, user: &str) -> Option<&Revocation> {
        self.0.get(&format!("user/{user}"))
    }

    /// The entry for all users.
    pub fn of_all(&self) -> Option<&Revocation> {
        self.0.get("all")
    }

    /// The time of issue for a user's new certificate: `now`, unless a clock is wrong and that would revoke it.
    pub(crate) fn time_of_issue(&self, user: &str, now: Timestamp) -> Timestamp {
        self.by_time(user).filter_map(Revocation::before).fold(now, Timestamp::max)
    }

    fn by_time(&self, user: &str) -> impl Iterator<Item = &Revocation> {
        self.of_user(user).into_iter().chain(self.of_all())
    }
}

impl FromIterator<Revocation> for RevocationList {
    fn from_iter<I: IntoIterator<Item = Revocation>>(entries: I) -> Self {
        let mut list = Self::default();
        list.merge(entries);
        list
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn issued(user: Option<&str>, before: i64) -> Revocation {
        Revocation {
            revoked: Revoked::Issued { user: user.map(str::to_owned), before: at(before) },
            at: at(0),
        }
    }

    #[test]
    fn entries_cover_certificates_by_key_user_and_time_of_issue() {
        let key =
            |key: &str| Revocation { revoked: Revoked::Key { key: key.into(), user: "x".into() }, at: at(0) };
        for (entry, issued_at, is_revoked) in [
            (key("k"), Some(10), true),
            (key("other"), Some(10), false),
            (issued(Some("jane"), 11), Some(10), true),
            (issued(Some("jane"), 10), Some(10), false),
            (issued(Some("jane"), 1), None, true),
            (issued(Some("joe"), 11), None, false),
            (issued(None, 11), Some(10), true),
            (issued(None, 9), Some(10), false),
            (issued(None, 1), None, true),
        ] {
            let certificate = ClientCertificate {
                key: "k".into(),
                serial: "1".into(),
                user: "jane".into(),
                groups: Vec::new(),
                issued: issued_at.map(at),
                expires: at(99),
            };
            let list = RevocationList::from_iter([entry]);
            assert_eq!(list.find(&certificate).is_some(), is_revoked, "{list:?} {issued_at:?}");
        }
    }

    #[test]
    fn an_older_entry_takes_nothing_back() {
        let mut list = RevocationList::from_iter([issued(Some("jane"), 20)]);
        assert!(!list.merge([issued(Some("jane"), 10), issued(Some("jane"), 20)]));
        assert!(list.merge([issued(Some("jane"), 30), issued(None, 25)]));
        let times = ["jane", "joe"].map(|user| list.time_of_issue(user, at(5)));
        assert_eq!((times, list.time_of_issue("jane", at(40))), ([at(30), at(25)], at(40)));
    }

    #[test]
    fn only_the_newest_tokens_are_remembered() {
        let token =
            |number: i64| Revocation { revoked: Revoked::Token { id: number.to_string() }, at: at(number) };
        let mut list: RevocationList = (0..=1000).map(token).chain([issued(None, 1)]).collect();
        assert!(!list.merge([token(0)]) && !list.includes(&token(0)) && list.includes(&token(1)));
        assert!(list.of_all().is_some());
    }
}
