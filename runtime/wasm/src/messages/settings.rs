//! The settings of a subscriber, from its container's variables and its pod's owner. Pure.

use std::io;

use sampan_mqtt_delivery::inbox::{self, InvalidVariable, Policy, parse_qos};
use sampan_mqtt_wire::{Packet, Qos, Version, topic};

use super::identity::{Client, Identity};
use crate::mqtt::{Broker, Session, SettingError, Variables};

/// The most topic filters of a subscriber.
const MAX_FILTERS: usize = 1024;
/// The most unacknowledged messages that a broker of MQTT 5 is asked to send.
pub(super) const WINDOW: u16 = 16;

/// Why the settings of an MQTT subscriber are invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SubscriptionError {
    #[error("the container has topics, but names no MQTT broker; set its variable SAMPAN_MQTT_BROKER")]
    NoBroker,
    #[error(transparent)]
    Variable(#[from] InvalidVariable),
    #[error(transparent)]
    Filter(io::Error),
    #[error("the container has more than {MAX_FILTERS} topic filters")]
    TooManyFilters,
    #[error("SAMPAN_MQTT_SESSION_EXPIRY: invalid value 0: a session must outlast its connection")]
    Expiry,
    #[error("invalid quality of service {0:?}: expected 0, 1 or 2")]
    Qos(String),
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
    /// How their messages are handled.
    pub inbox: inbox::Settings,
    /// Whether the pod has chosen an order. The default one is strict, but not for requests.
    pub has_chosen_order: bool,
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
        let mut defaults = Policy::HANDLER;
        if client.spin_trigger.is_some() {
            // Spin calls a component for one message at a time.
            defaults.concurrency = 1;
        }
        let mut inbox =
            inbox::Settings::read(&|name| variables.get(name).map(str::to_owned), defaults, WINDOW)?;
        // Two triggers of an application each get all messages, also in a group.
        if let (Some(group), Some((trigger, _))) = (&mut inbox.group, client.spin_trigger) {
            *group = format!("{group}.{trigger}");
        }
        if filters.len() > MAX_FILTERS {
            return Err(SubscriptionError::TooManyFilters);
        }
        let subscriptions = inbox.subscriptions(&filters);
        // An invalid filter is refused even if another one covers it.
        for filter in filters.iter().chain(&subscriptions) {
            Packet::subscription(Version::V5, filter, None, 1).map_err(SubscriptionError::Filter)?;
        }
        let identity = Identity::new(client, variables.get("SAMPAN_MQTT_CLIENT_ID"), &subscriptions);
        let expiry = variables.number("SAMPAN_MQTT_SESSION_EXPIRY")?.unwrap_or(identity.expiry);
        if expiry == 0 {
            return Err(SubscriptionError::Expiry);
        }
        let manifest_qos = client.spin_trigger.map_or("", |(_, qos)| qos.trim());
        let qos = inbox.qos.or_else(|| parse_qos(manifest_qos));
        let qos = qos.ok_or_else(|| SubscriptionError::Qos(manifest_qos.to_owned()))?;
        let has_chosen_order = variables.get("SAMPAN_MQTT_ORDER").is_some();
        Ok(Self { broker, identity, expiry, filters: subscriptions, qos, inbox, has_chosen_order })
    }

    /// What a connection with this client ID asks for.
    pub(super) fn session(&self, client_id: &str) -> Session {
        Session { client_id: client_id.to_owned(), expiry: Some(self.expiry), window: Some(WINDOW) }
    }

    /// Whether messages of a topic are for the handler. A session may have filters of earlier containers.
    pub(super) fn matches_topic(&self, topic: &str) -> bool {
        !self.inbox.is_dead_letter(topic) && self.filters.iter().any(|filter| topic::matches(filter, topic))
    }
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
    fn each_trigger_of_an_application_has_its_own_session_and_group() {
        let settings = settings("app", Some(("first", "0")), &[("GROUP", "all")]).unwrap();
        assert_eq!(settings.identity.client_id, "plant.app.c.first");
        assert_eq!(settings.filters, ["$share/all.first/a/#"]);
        assert_eq!((settings.qos, settings.inbox.policy.concurrency), (Qos::AtMostOnce, 1));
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
    fn invalid_settings_are_refused() {
        for (variable, start) in [
            (("TOPICS", "a/#/b"), r#""a/#/b" is not a topic filter"#),
            (("SESSION_EXPIRY", "0"), "SAMPAN_MQTT_SESSION_EXPIRY: invalid value 0"),
            (("CONCURRENCY", "17"), r#"SAMPAN_MQTT_CONCURRENCY: invalid value "17": expected 1 to 16"#),
        ] {
            let message = sampan_util::error::chain(&settings("p", None, &[variable]).err().unwrap());
            assert!(message.starts_with(start), "{message}");
        }
    }
}
