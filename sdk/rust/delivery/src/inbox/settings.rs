//! The rules of an inbox, and the variables `SAMPAN_MQTT_*` that set them. A variable means the same for every shell; only
//! its default and its range differ.

use std::fmt;

use sampan_mqtt_wire::{Message, Packet, Qos, Version, topic};

/// The attempts before a message becomes a dead letter, unless the user sets them.
const DEAD_LETTER_ATTEMPTS: u32 = 10;

/// The rules of an inbox.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// Whether a message that has failed holds up its topic.
    pub order: Order,
    /// After how many failures a message may be given up; `None` for never.
    pub max_attempts: Option<u32>,
    /// Whether a message that is given up is published to another topic.
    pub has_dead_letters: bool,
    /// When it is discarded otherwise.
    pub discard: Discard,
    /// When a message is written to the disk, and so acknowledged before it is handled.
    pub storing: Storing,
    /// The most calls at the same time.
    pub concurrency: usize,
    /// From this number of messages in memory or without an acknowledgement on, the inbox takes no more.
    pub max_messages: usize,
    /// The same for the bytes in memory.
    pub max_bytes: usize,
}

/// Whether a message that has failed holds up its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// It does, so a topic stays in order while a service is down.
    Strict,
    /// Later messages overtake it, and requests have no order at all.
    Relaxed,
}

/// When a message without attempts left is discarded, if there is no dead-letter topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Discard {
    /// At once.
    Always,
    /// Only while it holds up another, many failed messages wait, or the store is full. Until then it is tried again.
    WhenCrowded,
}

/// When a message is written to the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storing {
    /// When it has failed or waited for a moment, which keeps a small window of the broker open.
    Early,
    /// Only when its topic is stuck and holds up others, and then in groups, which spares flash memory.
    Late,
}

/// What a subscriber's variables say.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The quality of service of its subscriptions, if they name one.
    pub qos: Option<Qos>,
    /// The group among which its subscriptions are shared.
    pub group: Option<String>,
    /// The topic below which messages are published that are given up.
    pub dead_letter_topic: Option<String>,
    /// The rules of its inbox.
    pub policy: Policy,
}

/// A variable has an invalid value.
#[derive(Debug)]
pub struct InvalidVariable {
    name: &'static str,
    value: String,
    expected: String,
}

impl fmt::Display for InvalidVariable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: invalid value {:?}: expected {}", self.name, self.value, self.expected)
    }
}

impl std::error::Error for InvalidVariable {}

impl Policy {
    /// The defaults of a handler that the node calls.
    pub const HANDLER: Self = Self {
        order: Order::Strict,
        max_attempts: None,
        has_dead_letters: false,
        discard: Discard::WhenCrowded,
        storing: Storing::Early,
        concurrency: 8,
        // Messages of QoS 0 and brokers of MQTT 3.1.1 do not keep to the window.
        max_messages: 1024,
        max_bytes: usize::MAX,
    };

    /// The defaults of a script.
    pub const SCRIPT: Self = Self {
        discard: Discard::Always,
        storing: Storing::Late,
        concurrency: 64,
        // A broker has no more identifiers.
        max_messages: u16::MAX as usize,
        ..Self::HANDLER
    };
}

/// The quality of service for `0`, `1` or `2`. A handler may always be called twice, so the protocol's "exactly once"
/// would only cost time.
pub fn parse_qos(text: &str) -> Option<Qos> {
    match text.trim() {
        "0" => Some(Qos::AtMostOnce),
        "" | "1" | "2" => Some(Qos::AtLeastOnce),
        _ => None,
    }
}

/// The value of a variable, or `None` if it is not set.
fn read<T>(
    variable: &dyn Fn(&str) -> Option<String>,
    (name, expected): (&'static str, &str),
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, InvalidVariable> {
    let Some(value) = variable(name) else { return Ok(None) };
    parse(&value).map(Some).ok_or_else(|| InvalidVariable { name, value, expected: expected.to_owned() })
}

impl Settings {
    /// Reads the variables, of which `variable` leaves out the empty ones. There are no more calls at the same time than
    /// the `window` of unacknowledged messages that the shell asks its broker for.
    ///
    /// # Errors
    /// When a value is invalid.
    pub fn read(
        variable: &dyn Fn(&str) -> Option<String>,
        defaults: Policy,
        window: u16,
    ) -> Result<Self, InvalidVariable> {
        let qos = read(variable, ("SAMPAN_MQTT_QOS", "0, 1 or 2"), parse_qos)?;
        let group = read(variable, ("SAMPAN_MQTT_GROUP", "a name without /, + and #"), |text| {
            (topic::is_name(text) && !text.contains('/')).then(|| text.to_owned())
        })?;
        let dead_letter_topic =
            read(variable, ("SAMPAN_MQTT_DEAD_LETTER_TOPIC", "a topic without + and #"), |text| {
                Packet::publish(Version::V5, &Message::new(text, ""), 1).is_ok().then(|| text.to_owned())
            })?;
        let concurrency = read(variable, ("SAMPAN_MQTT_CONCURRENCY", &format!("1 to {window}")), |text| {
            text.trim().parse().ok().filter(|count| (1..=window).contains(count))
        })?;
        let attempts =
            read(variable, ("SAMPAN_MQTT_MAX_ATTEMPTS", "a number"), |text| text.trim().parse().ok())?;
        let order = read(variable, ("SAMPAN_MQTT_ORDER", "strict or relaxed"), |text| match text.trim() {
            "strict" => Some(Order::Strict),
            "relaxed" => Some(Order::Relaxed),
            _ => None,
        })?;
        let discard =
            read(variable, ("SAMPAN_MQTT_DISCARD", "always or when-crowded"), |text| match text.trim() {
                "always" => Some(Discard::Always),
                "when-crowded" => Some(Discard::WhenCrowded),
                _ => None,
            })?;
        let has_dead_letters = dead_letter_topic.is_some();
        // Nothing that has failed is lost unless the pod allows it.
        let max_attempts = match attempts {
            None if has_dead_letters => Some(DEAD_LETTER_ATTEMPTS),
            None | Some(0) => None,
            Some(count) => Some(count),
        };
        let policy = Policy {
            order: order.unwrap_or(defaults.order),
            discard: discard.unwrap_or(defaults.discard),
            concurrency: concurrency.map_or(defaults.concurrency, usize::from),
            max_attempts,
            has_dead_letters,
            ..defaults
        };
        Ok(Self { qos, group, dead_letter_topic, policy })
    }

    /// The subscriptions for these filters: in the group, and without those that select nothing beyond another one, since a
    /// broker may send a copy of a message for each.
    pub fn subscriptions(&self, filters: &[String]) -> Vec<String> {
        let mut kept: Vec<String> = Vec::new();
        for filter in filters {
            let filter = match &self.group {
                Some(group) if !filter.starts_with("$share/") => format!("$share/{group}/{filter}"),
                _ => filter.clone(),
            };
            if !kept.iter().any(|other| topic::covers(other, &filter)) {
                kept.retain(|other| !topic::covers(&filter, other));
                kept.push(filter);
            }
        }
        kept
    }

    /// Whether a topic is one of the subscriber's own dead letters, which must not fail again.
    pub fn is_dead_letter(&self, topic: &str) -> bool {
        let rest = self.dead_letter_topic.as_deref().and_then(|prefix| topic.strip_prefix(prefix));
        rest.is_some_and(|rest| rest.starts_with('/'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(variables: &[(&str, &str)]) -> Result<Settings, InvalidVariable> {
        let variable = |name: &str| {
            let (_, value) = variables.iter().find(|(short, _)| name == format!("SAMPAN_MQTT_{short}"))?;
            Some((*value).to_owned())
        };
        Settings::read(&variable, Policy::HANDLER, 16)
    }

    #[test]
    fn a_filter_that_another_one_covers_is_left_out() {
        for (filters, expected) in [
            ("a/+/t a/# a a/#", "a/#"),
            ("a/+ a/b a/b/c +/b", "a/+ a/b/c +/b"),
            ("+/+ a/# # $SYS/load", "# $SYS/load"),
            ("$share/g/# $share/g/a $share/h/a $share/g/$SYS/a", "$share/g/# $share/h/a $share/g/$SYS/a"),
        ] {
            let filters: Vec<_> = filters.split(' ').map(str::to_owned).collect();
            assert_eq!(settings(&[]).unwrap().subscriptions(&filters).join(" "), expected);
        }
    }

    #[test]
    fn a_failed_message_is_only_given_up_if_the_pod_allows_it() {
        let attempts = |variables: &[(&str, &str)]| settings(variables).unwrap().policy.max_attempts;
        assert_eq!(attempts(&[]), None);
        assert_eq!(attempts(&[("MAX_ATTEMPTS", "3")]), Some(3));
        assert_eq!(attempts(&[("DEAD_LETTER_TOPIC", "dead")]), Some(DEAD_LETTER_ATTEMPTS));
        assert_eq!(attempts(&[("DEAD_LETTER_TOPIC", "dead"), ("MAX_ATTEMPTS", "0")]), None);
    }

    #[test]
    fn variables_choose_the_policies() {
        let policy = settings(&[("ORDER", "strict\n"), ("DISCARD", "always")]).unwrap().policy;
        assert_eq!((policy.order, policy.discard), (Order::Strict, Discard::Always));
    }

    #[test]
    fn an_invalid_variable_is_named_with_what_is_expected() {
        for (name, value, expected) in [
            ("GROUP", "a/b", "a name without /, + and #"),
            ("QOS", "3", "0, 1 or 2"),
            ("CONCURRENCY", "0", "1 to 16"),
            ("CONCURRENCY", "17", "1 to 16"),
            ("MAX_ATTEMPTS", "many", "a number"),
            ("DEAD_LETTER_TOPIC", "dead/#", "a topic without + and #"),
            ("ORDER", "fifo", "strict or relaxed"),
            ("DISCARD", "never", "always or when-crowded"),
        ] {
            let error = settings(&[(name, value)]).unwrap_err().to_string();
            assert_eq!(error, format!("SAMPAN_MQTT_{name}: invalid value {value:?}: expected {expected}"));
        }
    }
}
