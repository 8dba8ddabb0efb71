//! The state of one connection, of a client or of a bridge.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use sampan_mqtt_wire::server::Frame;
use sampan_mqtt_wire::{Qos, Version};

use crate::memory::Lease;
use crate::message::{Message, QueueId};

/// A connection gets no further messages while so many bytes wait for its socket.
pub const OUTPUT_BYTES: usize = 48 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// The index of the listener or of the bridge in the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Client(usize),
    Bridge(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// CONNECT is awaited, or on a bridge CONNACK.
    Opening,
    /// CONNACK waits for a commit.
    Accepting,
    Open,
    /// The rest of the output is sent if the socket takes it.
    Closed,
}

pub struct Connection {
    pub role: Role,
    pub phase: Phase,
    pub peer: String,
    pub version: Version,
    /// Valid after `Opening`.
    pub session: QueueId,
    /// The name in the client's certificate.
    pub certificate: Option<String>,
    /// Identifies the password with which the client has logged in.
    pub password_version: Option<u32>,
    /// Whether the client is another broker's bridge.
    pub is_remote_bridge: bool,
    /// Whether the ACL has refused one of its subscriptions.
    pub was_denied: bool,
    /// The beginning of a packet.
    pub input: Vec<u8>,
    /// The bytes of a packet that is too large which have yet to be discarded.
    pub skip: usize,
    pub output: Vec<u8>,
    /// How many bytes at the beginning of the output are the rest of a packet.
    output_rest: usize,
    /// Acknowledgements that wait for the next commit.
    pub held: Vec<u8>,
    /// Unacknowledged messages for which the log has no room, with their identifiers. Acknowledgements and pings pass
    /// them, so a client that also consumes can make the room itself.
    pub parked: VecDeque<(Message, u16)>,
    pub parked_bytes: usize,
    /// Whether more messages came than are parked. The connection ends after the parked ones, and the client repeats the rest.
    pub has_overflowed: bool,
    pub heard_at: Duration,
    /// How long the peer may be silent; in `Opening`, how long that phase may last.
    pub patience: Option<Duration>,
    /// When the socket last took bytes, or the output was empty.
    pub wrote_at: Duration,
    /// What the peer accepts.
    pub window: usize,
    pub max_packet_bytes: usize,
    /// Whether its client has asked for the time at which each message has arrived.
    pub wants_arrival_times: bool,
    pub max_qos: Qos,
    pub max_aliases: usize,
    /// The queue of each message in flight.
    pub in_flight: BTreeMap<u16, QueueId>,
    pub aliases_in: BTreeMap<u16, String>,
    /// The alias of a topic is its index plus one.
    pub aliases_out: Vec<String>,
    _lease: Lease,
}

impl Connection {
    pub fn new(role: Role, peer: String, now: Duration, patience: Duration, lease: Lease) -> Self {
        Self {
            role,
            phase: Phase::Opening,
            peer,
            version: Version::V311,
            session: QueueId::default(),
            certificate: None,
            password_version: None,
            is_remote_bridge: false,
            was_denied: false,
            input: Vec::new(),
            skip: 0,
            output: Vec::new(),
            output_rest: 0,
            held: Vec::new(),
            parked: VecDeque::new(),
            parked_bytes: 0,
            has_overflowed: false,
            heard_at: now,
            patience: Some(patience),
            wrote_at: now,
            window: 0,
            max_packet_bytes: usize::MAX,
            wants_arrival_times: false,
            max_qos: Qos::ExactlyOnce,
            max_aliases: 0,
            in_flight: BTreeMap::new(),
            aliases_in: BTreeMap::new(),
            aliases_out: Vec::new(),
            _lease: lease,
        }
    }

    /// The buffer for a response that may leave at once, but not before earlier ones.
    pub fn responses(&mut self) -> &mut Vec<u8> {
        if self.held.is_empty() { &mut self.output } else { &mut self.held }
    }

    /// The buffer for a packet that may pass the acknowledgements, but not CONNACK.
    pub fn direct(&mut self) -> &mut Vec<u8> {
        if self.phase == Phase::Accepting { &mut self.held } else { &mut self.output }
    }

    /// Removes the first bytes of the output, and returns how many packets begin in them.
    pub fn take_output(&mut self, count: usize) -> u64 {
        let mut packets = 0;
        let mut next = self.output_rest;
        while next < count
            && let Some(Ok(Some(frame))) = self.output.get(next..).map(|rest| Frame::split(rest, usize::MAX))
        {
            next += frame.size;
            packets += 1;
        }
        self.output_rest = next.saturating_sub(count);
        self.output.drain(..count.min(self.output.len()));
        packets
    }

    pub fn buffered_bytes(&self) -> usize {
        let aliases: usize = self.aliases_in.values().map(|topic| 32 + topic.len()).sum();
        self.input.capacity() + self.output.capacity() + self.held.capacity() + self.parked_bytes + aliases
    }

    pub fn deadline(&self) -> Option<Duration> {
        self.patience.filter(|_| self.phase != Phase::Closed).map(|patience| self.heard_at + patience)
    }
}
