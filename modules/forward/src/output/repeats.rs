//! Tells a reading that Prometheus already has from one that has come too late. It refuses both as out of order. Pure.
//!
//! Nothing of this is stored, which would wear the flash card with each batch. So after a restart, the output has to say which
//! readings may have been sent before.

use std::collections::{BTreeSet, VecDeque};

use crate::binary::fingerprint;
use crate::format::prometheus::{self, Naming};
use crate::reading::Reading;

/// The most readings that are remembered as stored. A poller repeats up to 256 after a cut link.
const MAX_STORED: usize = 4096;
/// The most readings that are remembered as unconfirmed. Further ones are newer, and less likely to have been sent.
const MAX_UNCONFIRMED: usize = 8192;

/// What is known about the readings that a server has. Its methods take encoded readings.
pub struct Repeats {
    naming: Naming,
    /// The last readings that the server has, the oldest first.
    stored: VecDeque<Identity>,
    /// The fingerprints of readings in the backlog that the server may have, although it has not confirmed them in this run.
    unconfirmed: BTreeSet<u64>,
}

struct Identity {
    /// The fingerprint of the whole reading.
    content: u64,
    /// The fingerprint of its first series.
    series: u64,
    time: i64,
}

impl Repeats {
    pub fn new(naming: Naming) -> Self {
        Self { naming, stored: VecDeque::new(), unconfirmed: BTreeSet::new() }
    }

    /// Records a reading that may have reached the server.
    pub fn mark_unconfirmed(&mut self, reading: &[u8]) {
        if self.unconfirmed.len() < MAX_UNCONFIRMED {
            self.unconfirmed.insert(fingerprint(&[reading]));
        }
    }

    /// Records a reading that the server has.
    pub fn mark_stored(&mut self, reading: &[u8]) {
        self.forget(reading);
        if self.stored.len() == MAX_STORED {
            self.stored.pop_front();
        }
        self.stored.extend(self.identify(reading));
    }

    /// Records that a reading leaves the backlog.
    pub fn forget(&mut self, reading: &[u8]) {
        if !self.unconfirmed.is_empty() {
            self.unconfirmed.remove(&fingerprint(&[reading]));
        }
    }

    /// Whether a reading that the server calls out of order is one that it has.
    pub fn is_repeat(&self, reading: &[u8]) -> bool {
        let Some(own) = self.identify(reading) else { return false };
        if self.stored.iter().any(|other| other.content == own.content) {
            return true;
        }
        // Readings are repeated in their order, so one that follows a newer one was refused the first time too.
        let follows_newer =
            self.stored.iter().any(|other| other.series == own.series && other.time >= own.time);
        self.unconfirmed.contains(&own.content) && !follows_newer
    }

    fn identify(&self, bytes: &[u8]) -> Option<Identity> {
        let reading = Reading::decode(bytes)?;
        let (_, series) = prometheus::first_series(&reading, self.naming)?;
        Some(Identity { content: fingerprint(&[bytes]), series, time: reading.time })
    }
}
