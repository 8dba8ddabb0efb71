//! Mosquitto's ACL files. A `deny` wins over every permission, and what no rule permits is denied.

use std::borrow::Cow;
use std::collections::BTreeMap;

use sampan_mqtt_wire::topic;

use super::Identity;
use crate::text;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Read,
    Write,
}

#[derive(Default, PartialEq)]
pub struct Acl {
    anonymous: Vec<Rule>,
    users: BTreeMap<String, Vec<Rule>>,
    /// Rules for everyone, with `%c` for the client ID and `%u` for the user name.
    patterns: Vec<Rule>,
}

#[derive(PartialEq)]
struct Rule {
    filter: String,
    /// None for `deny`.
    actions: &'static [Action],
}

impl Acl {
    /// An error begins with the number of the line.
    pub fn parse(content: &str) -> Result<Self, String> {
        let (mut acl, mut user) = (Self::default(), None);
        for (number, line) in text::lines(content) {
            let located = |why| format!("{number}: {why}");
            text::check(line).map_err(located)?;
            let rule = |value| Rule::parse(value).map_err(located);
            match (text::first_word(line), user) {
                (("user", name), _) if !name.is_empty() => user = Some(name),
                (("topic", value), None) => acl.anonymous.push(rule(value)?),
                (("topic", value), Some(user)) => {
                    acl.users.entry(user.to_owned()).or_default().push(rule(value)?)
                }
                (("pattern", value), _) => acl.patterns.push(rule(value)?),
                _ => return Err(format!("{number}: expected `user NAME`, `topic …` or `pattern …`")),
            }
        }
        Ok(acl)
    }

    /// Whether the action is permitted on a topic, or on all topics of a filter.
    pub fn allows_all(&self, who: Identity<'_>, action: Action, filter: &str) -> bool {
        self.decide(who, action, |rule| topic::covers(rule, filter), |rule| overlaps(rule, filter))
    }

    pub fn allows_some(&self, who: Identity<'_>, filter: &str) -> bool {
        self.decide(who, Action::Read, |rule| overlaps(rule, filter), |rule| topic::covers(rule, filter))
    }

    fn decide(
        &self,
        who: Identity<'_>,
        action: Action,
        permits: impl Fn(&str) -> bool,
        denies: impl Fn(&str) -> bool,
    ) -> bool {
        let own = who.user.map_or(Some(&self.anonymous), |user| self.users.get(user));
        let own =
            own.into_iter().flatten().map(|rule| (rule, Expansion::Filter(Cow::Borrowed(&rule.filter))));
        let mut is_permitted = false;
        for (rule, expansion) in own.chain(self.patterns.iter().map(|rule| (rule, expand(&rule.filter, who))))
        {
            match expansion {
                Expansion::Filter(filter) if rule.actions.is_empty() && denies(&filter) => return false,
                Expansion::Filter(filter) => {
                    is_permitted |= rule.actions.contains(&action) && permits(&filter)
                }
                // Otherwise a client could escape the denial by its choice of an ID.
                Expansion::Unsafe if rule.actions.is_empty() => return false,
                Expansion::Unsafe | Expansion::NoUser => {}
            }
        }
        is_permitted
    }
}

impl Rule {
    fn parse(value: &str) -> Result<Self, String> {
        let (actions, filter): (&[Action], _) = match text::first_word(value) {
            (filter, "") => (&[Action::Read, Action::Write], filter),
            ("readwrite", filter) => (&[Action::Read, Action::Write], filter),
            ("read", filter) => (&[Action::Read], filter),
            ("write", filter) => (&[Action::Write], filter),
            ("deny", filter) => (&[], filter),
            (other, _) => {
                return Err(format!("invalid access {other:?}: expected read, write, readwrite or deny"));
            }
        };
        if !topic::is_filter(filter) {
            return Err(format!("{filter:?} is not a topic filter"));
        }
        Ok(Self { filter: filter.to_owned(), actions })
    }
}

enum Expansion<'a> {
    Filter(Cow<'a, str>),
    /// The pattern needs a user name, and the client is anonymous.
    NoUser,
    /// The name would add levels or wildcards, or reach the topics that begin with `$`.
    Unsafe,
}

fn expand<'a>(pattern: &'a str, who: Identity<'_>) -> Expansion<'a> {
    let (mut filter, mut rest) = (String::new(), pattern);
    while let Some((before, after)) = rest.split_once('%') {
        filter.push_str(before);
        let (name, after) = match after.split_at_checked(1) {
            Some(("c", after)) => (Some(who.client_id), after),
            Some(("u", after)) => (who.user, after),
            _ => (Some("%"), after),
        };
        let Some(name) = name else { return Expansion::NoUser };
        if name.is_empty() || name.contains(['+', '#', '/']) || (filter.is_empty() && name.starts_with('$')) {
            return Expansion::Unsafe;
        }
        filter.push_str(name);
        rest = after;
    }
    Expansion::Filter(if filter.is_empty() { Cow::Borrowed(rest) } else { Cow::Owned(filter + rest) })
}

/// A filter that begins with a wildcard selects no topic that begins with `$`.
fn excludes(filter: &str, other: &str) -> bool {
    filter.starts_with(['+', '#']) && other.starts_with('$')
}

/// Whether some topic is selected by both.
pub fn overlaps(one: &str, other: &str) -> bool {
    let (mut ones, mut others) = (one.split('/'), other.split('/'));
    loop {
        match (ones.next(), others.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => {
                return !excludes(one, other) && !excludes(other, one);
            }
            (Some(a), Some(b)) if a == b || a == "+" || b == "+" => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{Read, Write};
    use super::*;

    const RULES: &str =
        "topic read public/#\nuser ann\ntopic #\ntopic deny secret/+\npattern own/%c/#\npattern read %u/in";

    #[test]
    fn rules_hold_for_their_users_and_a_denial_wins() {
        let acl = Acl::parse(RULES).unwrap();
        for (client_id, user, action, topic, is_allowed) in [
            ("c", None, Read, "public/a", true),
            ("c", None, Write, "public/a", false),
            ("c", Some("bob"), Read, "public/a", false),
            ("c", Some("ann"), Write, "x", true),
            ("c", Some("ann"), Read, "secret/a", false),
            ("c", Some("ann"), Read, "$SYS/a", false),
            ("c", Some("ann"), Read, "x/#", true),
            ("c", Some("ann"), Read, "#", false),
            ("c", None, Write, "own/c/1", true),
            ("c", None, Read, "own/+/1", false),
            ("+", None, Read, "own/c/1", false),
            ("#", None, Read, "own/c", false),
            ("c/1", None, Read, "own/c/1/x", false),
            ("%u", Some("bob"), Read, "own/bob/1", false),
            ("c", Some("bob"), Read, "bob/in", true),
            ("c", Some("+"), Read, "bob/in", false),
            ("c", Some("$SYS"), Read, "$SYS/in", false),
            ("c", None, Read, "/in", false),
        ] {
            let who = Identity { client_id, user };
            assert_eq!(
                acl.allows_all(who, action, topic),
                is_allowed,
                "{client_id} {user:?} {action:?} {topic}"
            );
        }
    }

    #[test]
    fn a_filter_is_refused_only_if_none_of_its_topics_may_be_read() {
        let (acl, ann) = (Acl::parse(RULES).unwrap(), Identity { client_id: "c", user: Some("ann") });
        assert!(acl.allows_some(ann, "#") && !acl.allows_some(ann, "secret/a"));
        assert!(!acl.allows_some(Identity { user: None, ..ann }, "x/#"));
    }

    #[test]
    fn an_odd_client_id_does_not_escape_a_denial() {
        let acl = Acl::parse("topic #\npattern deny lock/%c").unwrap();
        assert!(!acl.allows_all(Identity { client_id: "a/b", user: None }, Write, "lock/a/b"));
    }

    #[test]
    fn a_line_that_is_not_understood_is_an_error() {
        for text in ["topic dney a", "topik a", "user", "topic read a#", "topic"] {
            assert!(Acl::parse(text).is_err_and(|why| why.starts_with("1: ")), "{text}");
        }
    }
}
