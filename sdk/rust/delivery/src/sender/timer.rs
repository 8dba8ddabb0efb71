//! Decides when the acknowledgement of the oldest message in flight is missing.
//!
//! A late acknowledgement may only be on its way over a slow link. So a ping follows the message, and the message counts
//! as dropped only once the broker has responded to that ping.

use std::time::Duration;

use super::{Policy, Rejected, Silence};

/// How long an acknowledgement may take after the response to a later ping.
const GRACE: Duration = Duration::from_secs(1);
const MAX_DOUBLINGS: u32 = 4;
/// The slowest link that is not taken for a dead one.
const SLOW_LINK_BYTES_PER_SECOND: usize = 2 << 10;

/// What a late acknowledgement asks of the shell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overdue {
    /// Send a PINGREQ behind the messages, and report it with [`super::Sender::pinged`].
    Ping,
    /// The broker has read the message and dropped it. Offer all messages in flight again; MQTT 5 allows that only on a
    /// new connection.
    Dropped,
    /// The broker does not respond. End the connection.
    Silent,
}

#[derive(Default)]
pub(super) struct Timer {
    /// Since when the oldest message awaits its acknowledgement.
    since: Duration,
    /// When the broker has shown that it has read that message.
    read_at: Option<Duration>,
    /// When the broker last sent anything.
    pub heard_at: Duration,
    /// How often the time limit has doubled, because acknowledgements did not come within it.
    doublings: u32,
    /// The pings of this connection without a response, and when the last one was sent.
    pub pings: u32,
    pub last_ping: Duration,
}

impl Timer {
    /// Another message is the oldest now.
    pub(super) fn restart(&mut self, now: Duration) {
        self.since = now;
        self.read_at = None;
    }

    /// The oldest message is acknowledged.
    pub(super) fn acknowledged(&mut self, policy: &Policy, now: Duration) {
        if now.saturating_sub(self.since) < policy.ack_timeout {
            self.doublings = 0;
        }
        self.restart(now);
    }

    pub(super) fn ponged(&mut self, now: Duration) {
        self.pings = self.pings.saturating_sub(1);
        if self.pings == 0 && self.last_ping > self.since {
            self.read_at.get_or_insert(now);
        }
    }

    /// Gives a broker that is merely slow more time for the next attempt.
    pub(super) fn expired(&mut self, policy: &Policy) {
        if policy.rejected != Rejected::Reported {
            self.doublings = MAX_DOUBLINGS.min(self.doublings + 1);
        }
    }

    /// What is due next and when, while so many bytes are in flight.
    pub(super) fn next(&self, policy: &Policy, bytes: usize) -> Option<(Duration, Overdue)> {
        let timeout = policy.ack_timeout.saturating_mul(1 << self.doublings);
        if let Some(read_at) = self.read_at {
            let time = self.since.saturating_add(timeout).max(read_at + GRACE.min(timeout));
            return Some((time, Overdue::Dropped));
        }
        if self.pings == 0 {
            return Some((self.since.saturating_add(timeout / 2), Overdue::Ping));
        }
        if policy.silence == Silence::Wait {
            return None;
        }
        // The response may wait behind a backlog that the broker sends, but not for ever.
        let active_at = self.heard_at.clamp(self.since, self.since + timeout * (1 << MAX_DOUBLINGS));
        // A ping that was sent late still gets its half of the time.
        let deadline = (active_at + timeout).max(self.last_ping.min(active_at + timeout) + timeout / 2);
        let transfer = Duration::from_secs((bytes / SLOW_LINK_BYTES_PER_SECOND) as u64);
        Some((deadline + transfer, Overdue::Silent))
    }
}
