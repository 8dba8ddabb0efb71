//! The health of devices: their statuses, and the problems that follow from them. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sampan_guest::problems::{Cause, Problem};
use serde_json::{Value, json};

/// The reason of the problem with devices that are `partial` or `failed`.
pub const FIELDS_FAILING: &str = "FieldsFailing";
/// The most fields that a status names.
const MAX_ERRORS: usize = 100;
/// The most devices that a problem names.
const MAX_NAMED: usize = 3;
/// How long a device may fail before that is a problem, so that a failure that the next poll ends soon is none.
const PATIENCE: Duration = Duration::from_secs(6);

/// From the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    Ok,
    Partial,
    Failed,
    Unreachable,
}

/// The result of the last poll.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    pub state: State,
    /// By field, or by address for a device that is unreachable.
    pub errors: BTreeMap<String, String>,
}

/// What the user should do about a device, such as `check its endpoint in the map`.
#[derive(Clone, Copy, Debug)]
pub struct Cures {
    pub if_unreachable: &'static str,
    pub if_fields_fail: &'static str,
}

/// The last health of each device of the map, by its topic.
#[derive(Default)]
pub(crate) struct Devices(BTreeMap<String, Entry>);

struct Entry {
    /// `None` before the first poll has ended.
    health: Option<Health>,
    /// When it was added, or ceased to be ok.
    since: Duration,
}

impl State {
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Partial => "partial",
            Self::Failed => "failed",
            Self::Unreachable => "unreachable",
        }
    }
}

impl Health {
    /// The health of a device that several inputs read.
    pub fn combine<'a>(all: impl Iterator<Item = &'a Self>) -> Option<Self> {
        all.cloned().reduce(|mut sum, health| {
            let best = sum.state.min(health.state);
            let worst = sum.state.max(health.state);
            sum.state = if best <= State::Partial { worst.min(State::Partial) } else { worst };
            sum.errors.extend(health.errors);
            sum
        })
    }

    /// The first errors, and the number of the others.
    pub(crate) fn first_errors(&self) -> BTreeMap<String, String> {
        let first = self.errors.iter().take(MAX_ERRORS).map(|(field, why)| (field.clone(), why.clone()));
        let rest = self.errors.len().saturating_sub(MAX_ERRORS);
        let summary = (rest > 0).then(|| ("other fields".into(), format!("{rest} more have failed")));
        first.chain(summary).collect()
    }

    pub(crate) fn status(&self, poller: &str, unix: Duration) -> Value {
        let errors: Value = self.first_errors().into_iter().collect();
        json!({ "state": self.state.name(), "errors": errors, "poller": poller, "timestamp": unix.as_secs() })
    }
}

impl Devices {
    /// Adds the new ones of these devices, and forgets all others.
    pub fn replace(&mut self, topics: &BTreeSet<String>, now: Duration) {
        self.0.retain(|topic, _| topics.contains(topic));
        for topic in topics {
            self.0.entry(topic.clone()).or_insert(Entry { health: None, since: now });
        }
    }

    /// Treats a device as new.
    pub fn reset(&mut self, topic: &str, now: Duration) {
        self.0.insert(topic.to_owned(), Entry { health: None, since: now });
    }

    pub fn health(&self, topic: &str) -> Option<&Health> {
        self.0.get(topic)?.health.as_ref()
    }

    pub fn set_health(&mut self, topic: &str, health: Health, now: Duration) {
        let entry = self.0.entry(topic.to_owned()).or_insert(Entry { health: None, since: now });
        if entry.health.as_ref().is_some_and(|old| old.state == State::Ok) {
            entry.since = now;
        }
        entry.health = Some(health);
    }

    /// The problems of all devices but the `explained` ones.
    pub fn problems(&self, cures: Cures, explained: &[&str], now: Duration) -> Vec<Problem> {
        let mut known = self.0.values().filter_map(|entry| entry.health.as_ref());
        let has_values = known.any(|health| health.state <= State::Partial);
        let mut unreachable = Vec::new();
        let mut failing = Vec::new();
        for (topic, entry) in self.0.iter().filter(|(_, entry)| now >= entry.since + PATIENCE) {
            if explained.contains(&topic.as_str()) {
                continue;
            }
            let Some(health) = &entry.health else {
                // A first poll may be slow. That needs an explanation only while it keeps the poller unready.
                if !has_values {
                    unreachable.push(format!("the device {topic} has not been read yet"));
                }
                continue;
            };
            let Some((what, why)) = health.errors.first_key_value() else { continue };
            if health.state == State::Unreachable {
                unreachable.push(format!("the device {topic} at {what} cannot be read: {why}"));
            } else {
                let others = if health.errors.len() > 1 { " and others" } else { "" };
                failing.push(format!("the device {topic} fails at {what}{others}: {why}"));
            }
        }
        let problems = [
            summarize("PeerUnreachable", Cause::Peer, unreachable, cures.if_unreachable),
            summarize(FIELDS_FAILING, Cause::Other, failing, cures.if_fields_fail),
        ];
        problems.into_iter().flatten().collect()
    }
}

fn summarize(reason: &str, cause: Cause, mut parts: Vec<String>, cure: &str) -> Option<Problem> {
    if parts.is_empty() {
        return None;
    }
    if parts.len() > MAX_NAMED {
        parts.truncate(MAX_NAMED);
        parts.push("the log names further devices".into());
    }
    Some(Problem::new(reason, cause, format!("{}; {cure}", parts.join("; "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CURES: Cures = Cures { if_unreachable: "check A", if_fields_fail: "check B" };

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn health(state: State, errors: &[(&str, &str)]) -> Health {
        Health { state, errors: errors.iter().map(|(what, why)| ((*what).into(), (*why).into())).collect() }
    }

    #[test]
    fn a_device_is_a_problem_once_its_failure_lasts_and_until_it_is_removed() {
        let mut devices = Devices::default();
        devices.replace(&["m/1".to_owned()].into(), at(0));
        assert_eq!(devices.problems(CURES, &[], at(5)), []);
        let all: Vec<_> = devices.0.keys().map(String::as_str).collect();
        assert_eq!(devices.problems(CURES, &all, at(6)), []);
        let silent = "the device m/1 has not been read yet; check A";
        assert_eq!(
            devices.problems(CURES, &[], at(6)),
            [Problem::new("PeerUnreachable", Cause::Peer, silent)]
        );

        devices.set_health("m/1", health(State::Ok, &[]), at(7));
        devices.reset("m/2", at(7));
        assert_eq!(devices.problems(CURES, &[], at(20)), [], "another device has values");
        devices.replace(&["m/1".to_owned()].into(), at(20));
        devices.set_health("m/1", health(State::Partial, &[("a", "bad"), ("b", "bad")]), at(20));
        assert_eq!(devices.problems(CURES, &[], at(25)), []);
        let failing = "the device m/1 fails at a and others: bad; check B";
        assert_eq!(
            devices.problems(CURES, &[], at(26)),
            [Problem::new("FieldsFailing", Cause::Other, failing)]
        );

        devices.set_health("m/1", health(State::Unreachable, &[("meter:502", "no route")]), at(27));
        let away = "the device m/1 at meter:502 cannot be read: no route; check A";
        assert_eq!(
            devices.problems(CURES, &[], at(27)),
            [Problem::new("PeerUnreachable", Cause::Peer, away)]
        );
        devices.replace(&BTreeSet::new(), at(28));
        assert_eq!(devices.problems(CURES, &[], at(40)), []);
    }
}
