//! The settings, and how they are read from `mosquitto.conf`.
//!
//! An option acts, or causes a warning with its name. One that restricts access and cannot be enforced is an error.

mod bridge;
mod parse;
#[cfg(test)]
mod tests;
mod unknown;
mod values;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use sampan_mqtt_wire::Qos;

pub use self::bridge::{Bridge, Notifications, Rule};
pub use self::parse::Parser;

#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    pub listeners: Vec<Listener>,
    pub bridges: Vec<Bridge>,
    /// `None`: on if the location exists.
    pub persistence: Option<bool>,
    pub persistence_location: PathBuf,
    pub log_bytes: u64,
    pub when_full: WhenFull,
    /// While the log is full, a session ends that has had no connection for so long.
    pub abandoned_after: Option<Duration>,
    /// The least time between two commits.
    pub commit_interval: Duration,
    /// How long the subscribers have to acknowledge a message before it is written.
    pub write_delay: Duration,
    pub session_expiry: Option<Duration>,
    pub max_queued_messages: Option<u64>,
    pub max_queued_bytes: Option<u64>,
    pub max_in_flight: u16,
    pub max_packet_bytes: Option<usize>,
    pub max_payload_bytes: Option<usize>,
    pub max_keep_alive: Option<u16>,
    pub memory_limit: Option<u64>,
    pub queue_qos0: bool,
    pub upgrade_qos: bool,
    pub retain_available: bool,
    pub connection_messages: bool,
    pub sys_interval: Option<Duration>,
    pub metrics_port: Option<u16>,
}

/// What happens to a new message while the log is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    HoldBack,
    DropOldest,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Listener {
    pub port: u16,
    /// The addresses; none means all.
    pub addresses: Vec<IpAddr>,
    pub protocol: Protocol,
    /// The prefix of all its clients' topics, which they do not see.
    pub mount_point: String,
    pub max_connections: Option<usize>,
    pub max_qos: Qos,
    pub max_topic_alias: u16,
    pub use_username_as_client_id: bool,
    pub tls: ListenerTls,
    pub security: Security,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Mqtt,
    WebSocket,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListenerTls {
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub ca: Option<PathBuf>,
    /// Whether `capath` is set, whose directory is not read.
    pub has_ca_directory: bool,
    pub require_certificate: bool,
    pub use_identity_as_username: bool,
    pub tls13_only: bool,
}

/// Who may connect to a listener, and what they may do.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Security {
    pub allow_anonymous: Option<bool>,
    pub password_file: Option<PathBuf>,
    /// The only user name and its password, from the environment.
    pub login: Option<(String, String)>,
    pub acl_file: Option<PathBuf>,
    pub client_id_prefix: String,
    pub refuse_empty_client_id: bool,
    /// The beginning of the client IDs that the broker assigns.
    pub auto_id_prefix: Option<String>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listeners: Vec::new(),
            bridges: Vec::new(),
            persistence: None,
            persistence_location: "/mosquitto/data".into(),
            log_bytes: 256 << 20,
            when_full: WhenFull::HoldBack,
            abandoned_after: Some(Duration::from_hours(24)),
            commit_interval: Duration::ZERO,
            write_delay: Duration::ZERO,
            session_expiry: None,
            max_queued_messages: None,
            max_queued_bytes: None,
            max_in_flight: 20,
            max_packet_bytes: None,
            max_payload_bytes: None,
            max_keep_alive: None,
            memory_limit: None,
            queue_qos0: false,
            upgrade_qos: false,
            retain_available: true,
            connection_messages: true,
            sys_interval: Some(Duration::from_secs(10)),
            metrics_port: None,
        }
    }
}

impl Listener {
    fn new(port: u16) -> Self {
        Self {
            port,
            addresses: Vec::new(),
            protocol: Protocol::Mqtt,
            mount_point: String::new(),
            max_connections: None,
            max_qos: Qos::ExactlyOnce,
            max_topic_alias: 10,
            use_username_as_client_id: false,
            tls: ListenerTls::default(),
            security: Security::default(),
        }
    }
}
