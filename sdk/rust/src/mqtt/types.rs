//! Options and events.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use super::wire::Connect;
use super::{Message, Version};
use crate::net::Tls;

/// What publishing does when the outbox is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    /// It fails with `ErrorKind::StorageFull`.
    Refuse,
    /// It deletes the oldest messages, an eighth of the outbox or 256 KiB at a time; also when the volume is full.
    DropOldest,
}

/// Who acknowledges received messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledge {
    /// The client, in the call after the one that has returned the message.
    Automatically,
    /// The program, with [`super::Client::acknowledge`].
    Manually,
}

/// Identifies a received message for [`super::Client::acknowledge`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Delivery {
    /// Counts the messages of a client.
    pub(super) number: u64,
    pub(super) id: u16,
    pub(super) is_duplicate: bool,
}

impl Delivery {
    /// The message's packet identifier, which the broker keeps when it sends the message again; 0 for QoS 0.
    pub fn packet_id(self) -> u16 {
        self.id
    }

    /// Whether the broker says that it may have sent the message before.
    pub fn is_duplicate(self) -> bool {
        self.is_duplicate
    }
}

/// Identifies published messages for [`super::Client::is_settled`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Receipt(pub(super) u64);

/// The settings of a client.
#[derive(Clone)]
pub struct Options {
    /// The broker, as `host:port`.
    pub address: String,
    /// The name of the session at the broker: unique, and the same after a restart.
    pub client_id: String,
    /// The directory for messages that the broker does not have yet. Only one client may use it at a time.
    pub outbox: PathBuf,
    /// The most bytes that wait there; 64 MiB. A message takes about 25 bytes more than its topic and payload.
    pub outbox_bytes: u64,
    /// [`WhenFull::Refuse`].
    pub when_full: WhenFull,
    /// [`Version::V311`].
    pub version: Version,
    /// `None`: plain TCP. The broker's certificate must name the host of [`Options::address`].
    pub tls: Option<Tls>,
    /// User name and password.
    pub login: Option<(String, String)>,
    /// The message that the broker publishes if the connection ends without [`super::Client::close`].
    pub will: Option<Message>,
    /// The seconds between checks of the connection, 0 for none; 30.
    pub keep_alive: u16,
    /// The seconds for which a broker of MQTT 5 keeps the session without a connection; 30 days.
    pub session_expiry: u32,
    /// The time limit for connecting, and for sending to a broker that accepts no bytes; 15 seconds.
    pub timeout: Duration,
    /// The largest packet in both directions; 1 MiB. With MQTT 3.1.1 it should not exceed the broker's limit: the
    /// broker closes the connection at each attempt to send a larger message, until that is set aside.
    pub max_packet_bytes: u32,
}

impl Options {
    /// The defaults that the fields name.
    pub fn new(address: impl Into<String>, client_id: impl Into<String>, outbox: impl Into<PathBuf>) -> Self {
        Self {
            address: address.into(),
            client_id: client_id.into(),
            outbox: outbox.into(),
            outbox_bytes: 64 << 20,
            when_full: WhenFull::Refuse,
            version: Version::V311,
            tls: None,
            login: None,
            will: None,
            keep_alive: 30,
            session_expiry: 30 * 86_400,
            timeout: Duration::from_secs(15),
            max_packet_bytes: 1 << 20,
        }
    }

    /// What the client says when it connects.
    pub(super) fn connect(&self) -> Connect<'_> {
        Connect {
            version: self.version,
            client_id: &self.client_id,
            login: self.login.as_ref(),
            will: self.will.as_ref(),
            keep_alive: self.keep_alive,
            session_expiry: Some(self.session_expiry),
            max_packet_bytes: Some(self.max_packet_bytes),
            max_in_flight: None,
        }
    }
}

/// What [`super::Client::poll`] reports.
#[derive(Debug)]
pub enum Event {
    /// The broker accepted the connection.
    Connected,
    /// The connection ended or could not be made. The client tries again, after pauses of up to 30 seconds.
    Disconnected(io::Error),
    /// The broker accepted the subscription of this filter.
    Subscribed(String),
    /// A message arrived. The next call acknowledges it, so that it comes again if the program fails before; see
    /// [`Acknowledge`].
    Message(Message),
    /// A message or a subscription was given up; the text says which and why. A message that the broker has
    /// rejected is kept for [`super::Client::retry_rejected`], unless the text says otherwise.
    Discarded(String),
}
