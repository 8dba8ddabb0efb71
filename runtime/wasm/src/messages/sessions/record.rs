//! What the node remembers of a session, and how much all sessions may store. Pure.

use std::ops::{Add, Sub};

use sampan_mqtt_delivery::subscriptions::is_shared;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::messages::identity::Naming;

/// What one session may store, and all of them together.
pub(super) const SESSION_LIMIT: Usage = Usage { messages: 4096, bytes: 32 << 20 };
pub(super) const NODE_LIMIT: Usage = Usage { messages: 16_384, bytes: 128 << 20 };
/// The most filters that a record has; it forgets the oldest.
const MAX_FILTERS: usize = 1024;
/// What a file takes at least.
const BLOCK_BYTES: u64 = 4096;
/// The most hours for which the node remembers a session without a pod and without stored messages.
const MAX_IDLE_HOURS: u32 = 30 * 24;

/// An amount of stored messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::messages) struct Usage {
    pub messages: u64,
    pub bytes: u64,
}

/// A session at a broker. It has no password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::messages) struct Record {
    /// See [`crate::messages::identity::Identity::family`].
    pub family: String,
    /// The UID of the pod that had it last.
    pub pod: String,
    /// The broker's URL.
    pub broker: String,
    pub client_id: String,
    pub naming: Naming,
    /// The filters that it may have.
    pub filters: Vec<String>,
    /// Whether the broker has granted its subscriptions, and so should have it.
    pub is_established: bool,
    /// The seconds for which the broker keeps it.
    pub expiry: u32,
    /// For how many hours the node has run since its pod is gone. They are counted, because the clock may jump.
    pub idle_hours: u32,
}

impl Usage {
    pub(in crate::messages) fn of_file(size: u64) -> Self {
        Self { messages: 1, bytes: size.max(1).next_multiple_of(BLOCK_BYTES) }
    }

    pub(super) fn fits(self, limit: Self) -> bool {
        self.messages <= limit.messages && self.bytes <= limit.bytes
    }
}

impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { messages: self.messages + other.messages, bytes: self.bytes + other.bytes }
    }
}

impl Sub for Usage {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            messages: self.messages.saturating_sub(other.messages),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }
}

impl std::iter::Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), Add::add)
    }
}

impl Record {
    /// The name of its directory.
    pub(super) fn name(&self) -> String {
        let hash = Sha256::new().chain_update(&self.family).chain_update([0]).chain_update(&self.client_id);
        sampan_util::hex::encode(hash.finalize().get(..16).unwrap_or_default())
    }

    /// The record of a subscriber that continues the session of `earlier`.
    pub(super) fn continuing(&self, earlier: &Self) -> Self {
        let obsolete = earlier.filters.iter().filter(|filter| !self.filters.contains(filter));
        Self {
            filters: self.filters.iter().chain(obsolete.take(MAX_FILTERS)).cloned().collect(),
            is_established: earlier.is_established && earlier.broker == self.broker,
            ..self.clone()
        }
    }

    /// Whether this session is a member of all groups that the other one is in, at least one, in the same namespace.
    pub(super) fn covers_groups_of(&self, other: &Self) -> bool {
        let mut groups = other.filters.iter().filter(|filter| is_shared(filter)).peekable();
        let is_same_namespace = self.family.split('/').next() == other.family.split('/').next();
        self.broker == other.broker
            && is_same_namespace
            && groups.peek().is_some()
            && groups.all(|filter| self.filters.contains(filter))
    }

    /// Whether the subscriber of this session takes the messages of one whose pod is gone.
    pub(super) fn inherits_from(&self, other: &Self) -> bool {
        self.family == other.family
            || (self.covers_groups_of(other) && other.filters.iter().all(|filter| is_shared(filter)))
    }

    /// Whether a session without a pod has outlived its expiry at the broker.
    pub(super) fn has_expired(&self) -> bool {
        self.idle_hours > self.expiry.div_ceil(3600).min(MAX_IDLE_HOURS)
    }
}
