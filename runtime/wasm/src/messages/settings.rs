//! The settings of a subscriber, from its container's variables and its pod's owner. Pure.

use std::io;

use sampan_mqtt_wire::{Message, Packet, Qos, Version, topic};

use super::identity::{Client, Identity};
use super::inbox::WINDOW;
use crate::mqtt::SettingError;
use crate::mqtt::{Broker, Session, Variables};

/// The most topic filters of a subscriber.
const MAX_FILTERS: usize = 1024;
const DEFAULT_CONCURRENCY: usize = 8;
const DEFAULT_MAX_ATTEMPTS: u32 = 10;

/// Why the settings of an MQTT subscriber are invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SubscriptionError {
    #[error("the container has topics, but names no MQTT broker; set its variable SAMPAN_MQTT_BROKER")]
    NoBroker,
    #[error("SAMPAN_MQTT_GROUP: invalid value {0:?}: expected a name without /, + and #")]
    Group(String),
    #[error(transparent)]
    Filter(io::Error),
    #[error("the container has more than {MAX_FILTERS} topic filters")]
    TooManyFilters,
    #[error("SAMPAN_MQTT_SESSION_EXPIRY: invalid value 0: a session must outlast its connection")]
    Expiry,
    #[error("invalid quality of service {0:?}: expected 0, 1 or 2")]
    Qos(String),
    #[error("SAMPAN_MQTT_CONCURRENCY: invalid value {0}: expected 1 to {WINDOW}")]
    Concurrency(usize),
    #[error("SAMPAN_MQTT_DEAD_LETTER_TOPIC")]
    DeadLetterTopic(#[source] io::Error),
    #[error(transparent)]
    Number(#[from] SettingError),
}

/// See the module's description.
pub(crate) struct Settings {
    /// The broker.
    pub broker: Broker,
    /// The session there.
    pub(super) identity: Identity,
    /// The seconds for which that outlasts a connection.
    pub expiry: u32,
    /// The topic filters, with the prefix of a shared subscription.
    pub filters: Vec<String>,
    /// Their quality of service.
    pub qos: Qos,
    /// The most calls at the same time.
    pub concurrency: usize,
    /// After how many failures a message may be given up.
    pub max_attempts: u32,
    /// The topic below which such messages are published.
    pub dead_letter_topic: Option<String>,
}

/// The topic filters that a container's variables name.
pub(crate) fn filters(variables: Variables<'_>) -> Vec<String> {
    let list = |name| {
        variables.get(name).unwrap_or_default().split(',').map(str::trim).filter(|item| !item.is_empty())
    };
    let subjects = list("SAMPAN_MQTT_SUBJECTS").map(topic::filter_from_subject);
    list("SAMPAN_MQTT_TOPICS").map(str::to_owned).chain(subjects).collect()
}

impl Settings {
    /// Reads and checks the settings for these filters.
    ///
    /// # Errors
    /// See [`SubscriptionError`].
    pub(crate) fn new(
        variables: Variables<'_>,
        broker: Option<Broker>,
        filters: Vec<String>,
        client: &Client<'_>,
    ) -> Result<Self, SubscriptionError> {
        let broker = broker.ok_or(SubscriptionError::NoBroker)?;
        let group = variables.get("SAMPAN_MQTT_GROUP");
        if let Some(group) = group.filter(|group| group.contains(['/', '+', '#'])) {
            return Err(SubscriptionError::Group(group.to_owned()));
        }
        // Two triggers of an application each get all messages, also in a group.
        let suffix = client.spin_trigger.map(|(name, _)| format!(".{name}")).unwrap_or_default();
        let share = |filter: String| match group {
            Some(group) if !filter.starts_with("$share/") => format!("$share/{group}{suffix}/{filter}"),
            _ => filter,
        };
        let filters: Vec<_> = filters.into_iter().map(share).collect();
        if filters.len() > MAX_FILTERS {
            return Err(SubscriptionError::TooManyFilters);
        }
        for filter in &filters {
            Packet::subscription(Version::V5, filter, None, 1).map_err(SubscriptionError::Filter)?;
        }
        let identity = Identity::new(client, variables.get("SAMPAN_MQTT_CLIENT_ID"), &filters);
        let expiry = variables.number("SAMPAN_MQTT_SESSION_EXPIRY")?.unwrap_or(identity.expiry);
        if expiry == 0 {
            return Err(SubscriptionError::Expiry);
        }
        let qos = variables.get("SAMPAN_MQTT_QOS").or(client.spin_trigger.map(|(_, qos)| qos));
        let qos = match qos.unwrap_or_default().trim() {
            "0" => Qos::AtMostOnce,
            // A handler may always be called twice, so the protocol's "exactly once" would only cost time.
            "" | "1" | "2" => Qos::AtLeastOnce,
            other => return Err(SubscriptionError::Qos(other.to_owned())),
        };
        // Spin calls a component for one message at a time.
        let usual = if client.spin_trigger.is_some() { 1 } else { DEFAULT_CONCURRENCY };
        let concurrency = variables.number("SAMPAN_MQTT_CONCURRENCY")?.unwrap_or(usual);
        if !(1..=usize::from(WINDOW)).contains(&concurrency) {
            return Err(SubscriptionError::Concurrency(concurrency));
        }
        let dead_letter_topic = variables.get("SAMPAN_MQTT_DEAD_LETTER_TOPIC");
        // Nothing that has failed is lost unless the pod allows it.
        let usual = dead_letter_topic.map_or(0, |_| DEFAULT_MAX_ATTEMPTS);
        let max_attempts = variables.number("SAMPAN_MQTT_MAX_ATTEMPTS")?.unwrap_or(usual);
        if let Some(topic) = dead_letter_topic {
            let checked = Packet::publish(Version::V5, &Message::new(topic, ""), 1);
            checked.map_err(SubscriptionError::DeadLetterTopic)?;
        }
        Ok(Self {
            broker,
            identity,
            expiry,
            filters: without_redundant(filters),
            qos,
            concurrency,
            max_attempts: if max_attempts == 0 { u32::MAX } else { max_attempts },
            dead_letter_topic: dead_letter_topic.map(str::to_owned),
        })
    }

    /// What a connection with this client ID asks for.
    pub(super) fn session(&self, client_id: &str) -> Session {
        Session { client_id: client_id.to_owned(), expiry: Some(self.expiry), window: Some(WINDOW) }
    }

    /// Whether messages of a topic are for the handler. A session may have filters of earlier containers, and a dead
    /// letter must not fail again.
    pub(super) fn matches_topic(&self, topic: &str) -> bool {
        let rest = self.dead_letter_topic.as_deref().and_then(|prefix| topic.strip_prefix(prefix));
        !rest.is_some_and(|rest| rest.starts_with('/'))
            && self.filters.iter().any(|filter| topic::matches(filter, topic))
    }
}

/// Leaves out the filters that select nothing beyond another one: a broker may send a copy of a message for each.
fn without_redundant(filters: Vec<String>) -> Vec<String> {
    let mut kept: Vec<String> = Vec::new();
    for filter in filters {
        if !kept.iter().any(|other| topic::covers(other, &filter)) {
            kept.retain(|other| !topic::covers(&filter, other));
            kept.push(filter);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use sampan_cri::PodRef;

    use super::*;

    fn settings(
        pod: &str,
        spin_trigger: Option<(&str, &str)>,
        variables: &[(&str, &str)],
    ) -> Result<Settings, SubscriptionError> {
        let variables = [("TOPICS", "a/#")].iter().chain(variables);
        let variables: Vec<_> =
            variables.map(|(name, value)| (format!("SAMPAN_MQTT_{name}"), (*value).to_owned())).collect();
        let pod = PodRef { namespace: "plant".into(), name: pod.into(), uid: "1".into() };
        let variables = Variables(&variables);
        Settings::new(
            variables,
            Broker::parse("broker"),
            filters(variables),
            &Client { pod, owner: None, is_inherited: false, container: "c", spin_trigger },
        )
    }

    #[test]
    fn a_filter_that_another_one_covers_is_left_out() {
        for (topics, expected) in [
            ("a/+/t, a/#, a, a/#", &["a/#"][..]),
            ("a/+, a/b, a/b/c", &["a/+", "a/b/c"]),
            ("+/+, a/#, #, $SYS/load", &["#", "$SYS/load"]),
            (
                "$share/g/#, $share/g/a, $share/h/a, $share/g/$SYS/a",
                &["$share/g/#", "$share/h/a", "$share/g/$SYS/a"],
            ),
        ] {
            assert_eq!(settings("p", None, &[("TOPICS", topics)]).unwrap().filters, expected);
        }
    }

    #[test]
    fn each_trigger_of_an_application_has_its_own_session_and_group() {
        let settings = settings("app", Some(("first", "0")), &[("GROUP", "all")]).unwrap();
        assert_eq!(settings.identity.client_id, "plant.app.c.first");
        assert_eq!(settings.filters, ["$share/all.first/a/#"]);
        assert_eq!((settings.qos, settings.concurrency), (Qos::AtMostOnce, 1));
    }

    #[test]
    fn a_handler_gets_its_topics_and_subjects_but_no_dead_letters() {
        let settings =
            settings("p", None, &[("SUBJECTS", "b.*, c.>"), ("DEAD_LETTER_TOPIC", "a/dead")]).unwrap();
        let topics = ["a/1", "b/1", "c/1/2", "a/deadline", "c", "d", "a/dead/a/1"];
        assert_eq!(
            topics.map(|topic| settings.matches_topic(topic)),
            [true, true, true, true, false, false, false]
        );
    }

    #[test]
    fn a_failed_message_is_only_given_up_if_the_pod_allows_it() {
        let attempts = |variables: &[(&str, &str)]| settings("p", None, variables).unwrap().max_attempts;
        assert_eq!(attempts(&[]), u32::MAX);
        assert_eq!(attempts(&[("MAX_ATTEMPTS", "3")]), 3);
        assert_eq!(attempts(&[("DEAD_LETTER_TOPIC", "dead")]), DEFAULT_MAX_ATTEMPTS);
    }

    #[test]
    fn invalid_settings_are_refused() {
        for (variable, start) in [
            (("TOPICS", "a/#/b"), r#""a/#/b" is not a topic filter"#),
            (("GROUP", "a/b"), r#"SAMPAN_MQTT_GROUP: invalid value "a/b": expected a name"#),
            (("SESSION_EXPIRY", "0"), "SAMPAN_MQTT_SESSION_EXPIRY: invalid value 0"),
            (("QOS", "3"), r#"invalid quality of service "3": expected 0, 1 or 2"#),
            (("CONCURRENCY", "0"), "SAMPAN_MQTT_CONCURRENCY: invalid value 0: expected 1 to 16"),
            (("CONCURRENCY", "17"), "SAMPAN_MQTT_CONCURRENCY: invalid value 17: expected 1 to 16"),
            (
                ("MAX_ATTEMPTS", "many"),
                r#"SAMPAN_MQTT_MAX_ATTEMPTS: invalid value "many": expected a number"#,
            ),
            (("DEAD_LETTER_TOPIC", "dead/#"), "SAMPAN_MQTT_DEAD_LETTER_TOPIC: "),
        ] {
            let message = sampan_util::error::chain(&settings("p", None, &[variable]).err().unwrap());
            assert!(message.starts_with(start), "{message}");
        }
    }
}
