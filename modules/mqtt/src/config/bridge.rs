//! The settings of a bridge, and how it maps topics.

use std::path::PathBuf;
use std::time::Duration;

use sampan_mqtt_delivery::sender::Policy;
use sampan_mqtt_wire::{Qos, Version, topic};

use super::parse::{OLD_TLS, Outcome};
use super::values::{self, Parsed, choice, flag, limit, path, seconds, string};
use crate::access::overlaps;
use crate::text;

#[derive(Clone, Debug, PartialEq)]
pub struct Bridge {
    pub name: String,
    /// Hosts and ports, which are tried in turn.
    pub addresses: Vec<(String, u16)>,
    pub outgoing: Vec<Rule>,
    pub incoming: Vec<Rule>,
    /// Whether all addresses are equal. Otherwise the bridge returns to the first when it can.
    pub round_robin: bool,
    pub version: Version,
    /// Whether it calls itself a client of MQTT 3.1, which otherwise is like 3.1.1.
    pub is_mqtt_31: bool,
    pub client_id: Option<String>,
    pub user: Option<String>,
    pub password: Option<String>,
    pub clean_session: bool,
    pub keep_alive: u16,
    pub try_private: bool,
    pub notifications: Notifications,
    pub notification_topic: Option<String>,
    /// The first and the longest pause between attempts to connect.
    pub restart: (Duration, Duration),
    pub outgoing_retain: bool,
    pub max_packet_bytes: Option<u32>,
    /// The most messages a second.
    pub rate: Option<u32>,
    /// How long the oldest message may stay unacknowledged.
    pub ack_timeout: Duration,
    /// Whether queued messages are dropped that only former lines `topic` have selected.
    pub drop_unselected: bool,
    /// Whether messages are dropped that the remote broker rejects.
    pub drop_rejected: bool,
    pub tls: BridgeTls,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct BridgeTls {
    /// Whether the CAs of the node's machine are trusted.
    pub system_cas: bool,
    pub ca: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub alpn: Option<String>,
    pub(super) is_insecure: bool,
    /// Whether another option asks for TLS.
    is_expected: bool,
}

/// Where the state of the connection is published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notifications {
    /// Locally, and remotely too if a topic is set. Cloud brokers disconnect a client that publishes to `$SYS`.
    Default,
    Off,
    Local,
    Both,
}

/// One direction of a line `topic`.
#[derive(Clone, Debug, PartialEq)]
pub struct Rule {
    /// The filter on the side from which messages come.
    pub filter: String,
    pub qos: Qos,
    from_prefix: String,
    to_prefix: String,
}

impl Rule {
    /// The topic on the other side, by the first rule that selects it. As in Mosquitto, rules with a prefix come first.
    pub fn map(rules: &[Self], name: &str) -> Option<String> {
        let selecting = rules.iter().filter(|rule| topic::matches(&rule.filter, name));
        let rule = selecting.min_by_key(|rule| rule.from_prefix.is_empty() && rule.to_prefix.is_empty())?;
        // The filter `a/#` also selects `a`, which lacks the end of the prefix `a/`.
        let mapped = match name.strip_prefix(&rule.from_prefix) {
            Some(rest) => format!("{}{rest}", rule.to_prefix),
            None => rule.to_prefix.trim_end_matches('/').to_owned(),
        };
        Some(mapped).filter(|mapped| !mapped.is_empty() && mapped.len() <= u16::MAX.into())
    }

    /// The filter on the side to which messages go.
    fn target_filter(&self) -> String {
        format!("{}{}", self.to_prefix, self.filter.strip_prefix(&self.from_prefix).unwrap_or_default())
    }
}

impl BridgeTls {
    pub fn is_on(&self) -> bool {
        self.system_cas || self.ca.is_some()
    }

    /// Whether the remote broker's certificate may have any name.
    pub fn accepts_any_name(&self) -> bool {
        self.is_insecure && self.ca.is_some()
    }
}

impl Bridge {
    pub(super) fn new(name: String) -> Self {
        Self {
            name,
            addresses: Vec::new(),
            outgoing: Vec::new(),
            incoming: Vec::new(),
            round_robin: false,
            version: Version::V311,
            is_mqtt_31: false,
            client_id: None,
            user: None,
            password: None,
            clean_session: false,
            keep_alive: 60,
            try_private: true,
            notifications: Notifications::Default,
            notification_topic: None,
            restart: (Duration::from_secs(1), Duration::from_secs(30)),
            outgoing_retain: true,
            max_packet_bytes: None,
            rate: None,
            ack_timeout: Policy::BRIDGE.ack_timeout,
            drop_unselected: false,
            drop_rejected: false,
            tls: BridgeTls::default(),
        }
    }

    /// The topic of the notifications for a client ID.
    pub fn state_topic(&self, client_id: &str) -> String {
        let default = || format!("$SYS/broker/connection/{client_id}/state");
        self.notification_topic.clone().unwrap_or_else(default)
    }

    /// Their topic at this broker. It has no generated ID, so that a subscriber can name it.
    pub fn local_state_topic(&self) -> String {
        self.state_topic(self.client_id.as_ref().unwrap_or(&self.name))
    }

    /// Whether a local topic, or one of a filter, is both sent and received.
    pub fn is_two_way(&self, filter: &str) -> bool {
        self.outgoing.iter().any(|rule| overlaps(&rule.filter, filter))
            && self.incoming.iter().any(|rule| overlaps(&rule.target_filter(), filter))
    }

    pub fn has_two_way_topics(&self) -> bool {
        self.outgoing.iter().any(|rule| self.is_two_way(&rule.filter))
    }

    pub fn notifies_remotely(&self) -> bool {
        self.notifications == Notifications::Both
            || (self.notifications == Notifications::Default && self.notification_topic.is_some())
    }

    pub(super) fn option(&mut self, name: &str, value: &str) -> Parsed<Outcome> {
        match name {
            "address" | "addresses" => {
                text::check(value)?;
                self.addresses = words(value).iter().map(|word| address(word)).collect::<Parsed<_>>()?
            }
            "topic" => self.add_topic(value)?,
            "bridge_protocol_version" => {
                let versions =
                    [("mqttv31", Version::V311), ("mqttv311", Version::V311), ("mqttv50", Version::V5)];
                self.version = choice(value, &versions)?;
                self.is_mqtt_31 = values::word(value) == "mqttv31";
            }
            "round_robin" => self.round_robin = flag(value)?,
            "bridge_attempt_unsubscribe" if flag(value)? => {
                return Ok(Outcome::Ignored("messages that no line `topic` selects are dropped"));
            }
            "bridge_attempt_unsubscribe" => {}
            "local_username" | "local_password" => {
                return Ok(Outcome::Ignored("the ACL does not apply to bridges"));
            }
            "remote_clientid" | "clientid" => self.client_id = Some(from_environment(value)?),
            "remote_username" | "username" => self.user = Some(from_environment(value)?),
            "remote_password" | "password" => self.password = Some(from_environment(value)?),
            "cleansession" => self.clean_session = flag(value)?,
            "keepalive_interval" => self.keep_alive = values::number::<u16>(value)?.max(5),
            "try_private" => self.try_private = flag(value)?,
            "notifications" if !flag(value)? => self.notifications = Notifications::Off,
            "notifications" if self.notifications == Notifications::Default => {
                self.notifications = Notifications::Both
            }
            "notifications_local_only" if flag(value)? && self.notifications != Notifications::Off => {
                self.notifications = Notifications::Local;
            }
            "notifications" | "notifications_local_only" => {}
            "notification_topic" => self.notification_topic = Some(string(value)?),
            "restart_timeout" => {
                let (first, longest) = text::first_word(values::word(value));
                let first = seconds(first)?.max(Duration::from_secs(1));
                self.restart = (first, if longest.is_empty() { first } else { seconds(longest)?.max(first) });
            }
            "bridge_outgoing_retain" => self.outgoing_retain = flag(value)?,
            "bridge_max_packet_size" => self.max_packet_bytes = limit(value)?,
            "sampan_bridge_drop_unselected" => self.drop_unselected = flag(value)?,
            "sampan_bridge_drop_rejected" => self.drop_rejected = flag(value)?,
            "sampan_bridge_rate" => self.rate = limit(value)?,
            "sampan_bridge_ack_timeout" => self.ack_timeout = seconds(value)?.max(Duration::from_secs(1)),
            "start_type" if value == "automatic" => {}
            "start_type" | "idle_timeout" | "threshold" => {
                return Ok(Outcome::Ignored("a bridge is always connected"));
            }
            "local_cleansession" if flag(value)? => {
                return Ok(Outcome::Ignored("a bridge always keeps its queue"));
            }
            "local_cleansession" => {}
            "local_clientid" => {
                return Ok(Outcome::Ignored("the queue belongs to the name of the connection"));
            }
            _ => return self.tls_option(name, value),
        }
        Ok(Outcome::Applied)
    }

    fn tls_option(&mut self, name: &str, value: &str) -> Parsed<Outcome> {
        let tls = &mut self.tls;
        match name {
            "bridge_cafile" => tls.ca = Some(path(value)?),
            "bridge_capath" if value.trim_end_matches('/') == "/etc/ssl/certs" => tls.system_cas = true,
            "bridge_capath" => return Err("only /etc/ssl/certs is supported: use bridge_cafile".to_owned()),
            "bridge_tls_use_os_certs" => tls.system_cas = flag(value)?,
            "bridge_certfile" => tls.certificate = Some(path(value)?),
            "bridge_keyfile" => tls.key = Some(path(value)?),
            "bridge_alpn" => tls.alpn = Some(string(value)?),
            "bridge_tls_version" if value == "tlsv1.2" || OLD_TLS.contains(&value) => tls.is_expected = true,
            "bridge_insecure" => tls.is_insecure = flag(value)?,
            "bridge_require_ocsp" if !flag(value)? => {}
            _ => return Ok(Outcome::Unknown),
        }
        Ok(Outcome::Applied)
    }

    /// `PATTERN [out|in|both [QOS [LOCAL-PREFIX REMOTE-PREFIX]]]`
    fn add_topic(&mut self, value: &str) -> Parsed<()> {
        text::check(value)?;
        let words = words(value);
        let word = |index: usize, default| words.get(index).copied().unwrap_or(default);
        if words.is_empty() || words.len() > 5 {
            return Err("expected PATTERN [out|in|both [QOS [LOCAL-PREFIX REMOTE-PREFIX]]]".to_owned());
        }
        let directions = [("out", (true, false)), ("in", (false, true)), ("both", (true, true))];
        let (is_outgoing, is_incoming) = choice(&word(1, "out").to_ascii_lowercase(), &directions)?;
        let (pattern, qos, local, remote) =
            (word(0, ""), values::qos(word(2, "0"))?, word(3, ""), word(4, ""));
        let rule = |from: &str, to: &str| {
            let filter = format!("{from}{pattern}");
            if !topic::is_filter(&filter) || from.contains(['+', '#']) {
                return Err(format!("{filter:?} is not a valid topic filter, or its prefix has a wildcard"));
            }
            Ok(Rule { filter, qos, from_prefix: from.to_owned(), to_prefix: to.to_owned() })
        };
        let (outgoing, incoming) = (rule(local, remote)?, rule(remote, local)?);
        if is_outgoing && crate::broker::is_shared(&outgoing.filter) {
            return Err("a bridge cannot be a member of a local shared subscription".to_owned());
        }
        self.outgoing.extend(is_outgoing.then_some(outgoing));
        self.incoming.extend(is_incoming.then_some(incoming));
        Ok(())
    }

    pub(super) fn check(&self) -> Parsed<()> {
        let tls = &self.tls;
        let problem = if self.addresses.is_empty() {
            "the option address is missing"
        } else if self.outgoing.is_empty() && self.incoming.is_empty() {
            "the option topic is missing"
        } else if tls.certificate.is_some() != tls.key.is_some() {
            "bridge_certfile and bridge_keyfile need each other"
        } else if !tls.is_on() && *tls != (BridgeTls { is_insecure: tls.is_insecure, ..BridgeTls::default() })
        {
            "TLS needs bridge_cafile, or bridge_tls_use_os_certs true"
        } else if self.password.is_some() && self.user.is_none() {
            "remote_password needs remote_username"
        } else if self.notifications != Notifications::Off && !topic::is_name(&self.local_state_topic()) {
            "the topic of its notifications has a wildcard"
        } else {
            return Ok(());
        };
        Err(problem.to_owned())
    }
}

/// The words of a value; quotes hold spaces, or nothing.
fn words(mut rest: &str) -> Vec<&str> {
    let mut all = Vec::new();
    while !rest.is_empty() {
        let quoted = rest.strip_prefix('"').and_then(|inner| inner.split_once('"'));
        let (word, after) = quoted.unwrap_or_else(|| text::first_word(rest));
        all.push(word);
        rest = after.trim_start();
    }
    all
}

/// The port follows the last colon, also in an IPv6 address without brackets.
fn address(word: &str) -> Parsed<(String, u16)> {
    let (host, port) = word.rsplit_once(':').filter(|_| !word.ends_with(']')).unwrap_or((word, "1883"));
    if host.is_empty() || word.contains('/') {
        return Err(format!("invalid address {word:?}: expected HOST:PORT"));
    }
    Ok((host.trim_matches(['[', ']']).to_owned(), values::port(port)?))
}

/// A value, or for `${NAME}` that variable, so that a password can come from a Secret.
fn from_environment(value: &str) -> Parsed<String> {
    match value.strip_prefix("${").and_then(|rest| rest.strip_suffix('}')) {
        Some(name) => std::env::var(name).map_err(|_| format!("the variable {name} is not set")),
        None => string(value),
    }
}
