//! Divides the container's memory among the things that clients can make grow, and counts what each holds.

use std::cell::Cell;
use std::rc::Rc;

/// The program itself, with the buffers of the log.
const FIXED_BYTES: usize = 2 << 20;
/// A container without a limit reports the node's memory, of which a broker should not plan to use all.
const MAX_PLANNED_BYTES: u64 = 256 << 20;
/// A socket with the node's buffers for it.
pub const CONNECTION_BYTES: usize = 26 << 10;
/// What the node holds for a TLS session.
pub const TLS_BYTES: usize = 48 << 10;
/// The request that opens a WebSocket, and later the frames that its socket has not taken.
pub const WEBSOCKET_BYTES: usize = 32 << 10;

/// The parts of the memory.
pub struct Memory {
    /// Sockets and TLS sessions.
    pub connections: Budget,
    /// Messages that wait in memory for a subscriber.
    pub messages: Budget,
    /// Retained messages.
    pub retained: Budget,
    /// Sessions, with their subscriptions and wills.
    pub sessions: Budget,
    /// The most bytes in all connections' buffers.
    pub buffer_bytes: usize,
    /// The largest packet.
    pub packet_bytes: usize,
}

/// A number of bytes, and how many of them are leased.
#[derive(Clone)]
pub struct Budget {
    limit: usize,
    used: Rc<Cell<usize>>,
}

/// Bytes of a [`Budget`], which return to it when this is dropped.
pub struct Lease {
    bytes: usize,
    used: Rc<Cell<usize>>,
}

impl Memory {
    pub fn new(limit: u64) -> Self {
        let free = (limit.min(MAX_PLANNED_BYTES) as usize).saturating_sub(FIXED_BYTES).max(1 << 20);
        // The rest is for the allocator's gaps, and for the copies of a packet on its way.
        let percent = |share: usize| free / 100 * share;
        Self {
            connections: Budget::new(percent(46)),
            messages: Budget::new(percent(12)),
            retained: Budget::new(percent(10)),
            sessions: Budget::new(percent(10)),
            buffer_bytes: percent(12),
            packet_bytes: percent(2).max(32 << 10),
        }
    }
}

impl Budget {
    fn new(limit: usize) -> Self {
        Self { limit, used: Rc::default() }
    }

    pub fn limit(&self) -> usize {
        self.limit
    }

    pub fn used(&self) -> usize {
        self.used.get()
    }

    pub fn has(&self, bytes: usize) -> bool {
        self.used() + bytes <= self.limit
    }

    /// Leases bytes, also beyond the limit: the caller has asked [`Budget::has`], or cannot refuse.
    pub fn lease(&self, bytes: usize) -> Lease {
        self.used.set(self.used() + bytes);
        Lease { bytes, used: self.used.clone() }
    }
}

impl Lease {
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.used.set(self.used.get() - self.bytes);
    }
}
