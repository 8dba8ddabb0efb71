//! Messages, and the queues for which they are meant.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::num::NonZeroU64;

use sampan_mqtt_wire::server::Publish;
use sampan_mqtt_wire::{ARRIVAL_TIME, Qos};
use sha2::{Digest as _, Sha512};

use crate::memory::{Budget, Lease};

/// The memory of a message beyond its content.
const OVERHEAD_BYTES: usize = 160;

/// The queue of a session, a bridge or a shared subscription. It is a hash of the name, so a queue finds its messages
/// in the log even if the record of its owner is damaged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueId(pub u64);

/// A message's place in the order in which the broker has accepted them.
pub type Sequence = u64;

pub struct Message {
    pub sequence: Sequence,
    pub topic: String,
    /// The encoded properties that subscribers get unchanged.
    pub properties: Vec<u8>,
    pub payload: Vec<u8>,
    pub qos: Qos,
    pub retain: bool,
    pub expiry: Option<Expiry>,
    /// When a client or a bridge has sent it, in nanoseconds since 1970.
    pub arrival_time: Option<NonZeroU64>,
    pub lease: OnceCell<Lease>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The time of arrival, in seconds since 1970.
    pub since: u64,
    pub seconds: u32,
}

/// An encoded user property.
pub fn user_property(name: &str, value: &str) -> Vec<u8> {
    const USER_PROPERTY: u8 = 0x26;
    let mut encoded = vec![USER_PROPERTY];
    for text in [name, value] {
        encoded.extend((text.len() as u16).to_be_bytes());
        encoded.extend(text.as_bytes());
    }
    encoded
}

/// How a queue delivers a message: what its subscriptions were when the message arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub queue: QueueId,
    pub qos: Qos,
    pub retain: bool,
    pub subscription_ids: Vec<u32>,
}

impl QueueId {
    pub fn of(name: &str) -> Self {
        Self(Sha512::digest(name).iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte)))
    }
}

impl Message {
    /// A retained message of the broker itself.
    pub fn status(topic: String, payload: String, qos: Qos) -> Self {
        let (properties, payload, lease) = (Vec::new(), payload.into_bytes(), OnceCell::new());
        Self {
            sequence: 0,
            topic,
            properties,
            payload,
            qos,
            retain: true,
            expiry: None,
            arrival_time: None,
            lease,
        }
    }

    pub fn received(topic: String, publish: Publish<'_>, unix_time: u64) -> Self {
        Self {
            sequence: 0,
            topic,
            properties: publish.properties.into_owned(),
            payload: publish.payload.to_vec(),
            qos: publish.qos,
            retain: publish.retain,
            expiry: publish.expiry.map(|seconds| Expiry { since: unix_time, seconds }),
            arrival_time: None,
            lease: OnceCell::new(),
        }
    }

    /// A copy that no budget counts yet.
    pub fn duplicate(&self) -> Self {
        let (topic, properties, payload) =
            (self.topic.clone(), self.properties.clone(), self.payload.clone());
        Self { topic, properties, payload, lease: OnceCell::new(), ..*self }
    }

    pub fn size(&self) -> usize {
        OVERHEAD_BYTES + self.topic.len() + self.properties.len() + self.payload.len()
    }

    /// Counts the message in a budget until it is dropped, unless one counts it already.
    pub fn charge(&self, budget: &Budget) {
        self.lease.get_or_init(|| budget.lease(self.size()));
    }

    pub fn has_expired(&self, unix_time: u64) -> bool {
        self.expiry.is_some_and(|expiry| unix_time.saturating_sub(expiry.since) > expiry.seconds.into())
    }

    /// Its time of arrival as an encoded property, for a client that has asked for it.
    pub fn arrival_property(&self) -> Vec<u8> {
        self.arrival_time.map(|time| user_property(ARRIVAL_TIME, &time.to_string())).unwrap_or_default()
    }

    /// The packet for a target, still without an identifier or an alias.
    pub fn packet(&self, target: &Target, unix_time: u64) -> Publish<'_> {
        let left =
            |expiry: Expiry| u64::from(expiry.seconds).saturating_sub(unix_time.saturating_sub(expiry.since));
        Publish {
            topic: &self.topic,
            qos: target.qos,
            retain: target.retain,
            duplicate: false,
            id: 0,
            alias: None,
            expiry: self.expiry.map(|expiry| left(expiry).max(1) as u32),
            subscription_ids: target.subscription_ids.clone(),
            properties: Cow::Borrowed(&self.properties),
            payload: &self.payload,
        }
    }
}
