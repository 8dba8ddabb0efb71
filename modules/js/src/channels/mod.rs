//! The connections that scripts read and write piece by piece: requests that they send or serve, sockets and WebSockets. A script
//! starts an operation on a channel, and gets its result in a later turn of the event loop. No call waits.
//!
//! A channel has at most one read, one write and one other operation in progress. Any error closes it.

mod exchange;
mod fetch;
mod io;
mod tcp;
mod websocket;

use std::any::Any;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use sampan_guest::net::Pollable;
use sampan_http::Exchange;

use self::fetch::Fetch;
pub use self::io::{Io, Outgoing};
use self::tcp::Tcp;
use self::websocket::WebSocket;
use crate::deadline::Deadline;
use crate::engine::{CallId, Limits, Operation, Plain};

/// The time in which a client must send or read a piece of a body, and any peer of a WebSocket a message.
const PEER_TIMEOUT: Duration = Duration::from_secs(30);
/// How often it is checked whether the clients of streamed responses have left. Waiting for that would slow down each turn.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// A script writes bytes in pieces of this size, and each channel may hold one outside the heap.
const PIECE_BYTES: usize = 16 << 10;
const LEAST_CHANNELS: usize = 32;
const CLOSED: &str = "the connection is closed";

/// The version of the script, and its number for a channel. That of a request is the negative number of its call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(pub CallId, pub i64);

/// The values of an operation that has ended, or `None` while it waits.
type Progress = Result<Option<Vec<Plain>>, String>;

/// The end of an operation.
pub struct Completion {
    pub version: CallId,
    pub operation: Operation,
    pub result: Result<Vec<Plain>, String>,
    /// Whether it shows that a server is away, overloaded or starting.
    pub is_outage: bool,
}

/// The operations of a channel that can be in progress together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Slot {
    /// Waiting for a connection, a handshake or the head of a response, or for a client to leave.
    Open,
    Read,
    Write,
}

/// One kind of connection.
trait Transport: Any {
    /// Begins an operation, and returns its time limit.
    fn start(&mut self, io: Io) -> Result<Option<Deadline>, String>;

    fn advance(&mut self, slot: Slot) -> Progress;

    /// Adds what an operation waits for. They must be dropped before the next call.
    fn add_events(&self, slot: Slot, events: &mut Vec<Pollable>);

    /// The bytes that wait for the peer.
    fn unsent(&self) -> usize;

    /// See [`Completion::is_outage`]; of its last operation.
    fn is_outage(&self) -> bool {
        false
    }
}

struct Channel {
    transport: Box<dyn Transport>,
    pending: BTreeMap<Slot, (Operation, Option<Deadline>)>,
}

pub struct Channels {
    limits: Limits,
    open: BTreeMap<Key, Channel>,
    completed: Vec<Completion>,
    next_sweep: Instant,
}

impl Key {
    pub fn of_request(version: CallId, call: CallId) -> Self {
        Self(version, -(call.0 as i64))
    }

    /// The call of its request, if it is of one.
    pub fn request(self) -> Option<CallId> {
        u64::try_from(-self.1).ok().map(CallId)
    }
}

impl Channels {
    pub fn new(limits: Limits) -> Self {
        Self { limits, open: BTreeMap::new(), completed: Vec::new(), next_sweep: Instant::now() }
    }

    pub fn is_full(&self) -> bool {
        self.open.len() >= self.max_count()
    }

    fn max_count(&self) -> usize {
        (self.limits.heap_bytes / PIECE_BYTES).max(LEAST_CHANNELS)
    }

    /// Whether a version waits for a server to accept a connection or to respond.
    pub fn is_opening(&self, version: CallId) -> bool {
        self.open.keys().any(|key| key.0 == version && self.awaits_server(*key))
    }

    pub fn awaits_server(&self, key: Key) -> bool {
        let is_pending = |channel: &Channel| channel.pending.contains_key(&Slot::Open);
        key.request().is_none() && self.open.get(&key).is_some_and(is_pending)
    }

    /// Starts an operation, which may end at once.
    pub fn start(&mut self, key: Key, operation: Operation, io: Io) {
        let slot = match io {
            Io::Read { .. } => Slot::Read,
            Io::Write(_) | Io::End(_) => Slot::Write,
            _ => Slot::Open,
        };
        match self.begin(key, slot, io) {
            Ok((channel, deadline)) => {
                channel.pending.insert(slot, (operation, deadline));
                self.advance_slot(key, slot, Instant::now());
            }
            Err(why) => {
                self.complete(key, operation, Err(why.clone()));
                self.fail(key, &why);
            }
        }
    }

    fn begin(&mut self, key: Key, slot: Slot, io: Io) -> Result<(&mut Channel, Option<Deadline>), String> {
        match &io {
            Io::Fetch(_) | Io::Connect(..) if self.is_full() => {
                return Err(format!(
                    "more than {} connections: raise resources.limits.memory",
                    self.max_count()
                ));
            }
            Io::Fetch(request) => self.insert(key, Box::new(Fetch::new(request, self.limits.call_timeout)?)),
            Io::Connect(host, port) => self.insert(key, Box::new(Tcp::connect(host, *port)?)),
            Io::Frame(input) => {
                let tcp = self.take::<Tcp>(key).ok_or(CLOSED)?;
                let transport = WebSocket::client(tcp, input.clone(), self.limits.body_bytes());
                self.insert(key, Box::new(transport));
            }
            Io::Write(message)
                if message.bytes() > PIECE_BYTES && self.unsent() > self.limits.heap_bytes / 4 =>
            {
                return Err("too many bytes wait for slow peers".into());
            }
            _ => {}
        }
        let channel = self.open.get_mut(&key).ok_or(CLOSED)?;
        if channel.pending.contains_key(&slot) {
            return Err("another operation of this kind is in progress".into());
        }
        let deadline = channel.transport.start(io)?;
        Ok((channel, deadline))
    }

    fn unsent(&self) -> usize {
        self.open.values().map(|channel| channel.transport.unsent()).sum()
    }

    fn insert(&mut self, key: Key, transport: Box<dyn Transport>) {
        self.open.insert(key, Channel { transport, pending: BTreeMap::new() });
    }

    /// Removes a channel of this kind. Its operations fail.
    fn take<T: Transport>(&mut self, key: Key) -> Option<T> {
        let transport: Box<dyn Any> = self.fail(key, CLOSED)?;
        transport.downcast().ok().map(|transport| *transport)
    }

    pub fn add_exchange(&mut self, key: Key, exchange: Exchange) {
        self.insert(key, Box::new(exchange));
    }

    pub fn exchange(&mut self, key: Key) -> Option<&mut Exchange> {
        let transport: &mut dyn Any = &mut *self.open.get_mut(&key)?.transport;
        transport.downcast_mut()
    }

    pub fn take_exchange(&mut self, key: Key) -> Option<Exchange> {
        self.take(key)
    }

    /// Turns a request into a WebSocket, after its response with status 101.
    pub fn upgrade(&mut self, key: Key) {
        if let Some(exchange) = self.take_exchange(key) {
            self.insert(key, Box::new(WebSocket::server(exchange, self.limits.body_bytes())));
        }
    }

    pub fn close(&mut self, key: Key) {
        self.fail(key, CLOSED);
    }

    fn fail(&mut self, key: Key, why: &str) -> Option<Box<dyn Transport>> {
        let channel = self.open.remove(&key)?;
        for (operation, _) in channel.pending.into_values() {
            self.complete(key, operation, Err(why.to_owned()));
        }
        Some(channel.transport)
    }

    pub fn complete(&mut self, key: Key, operation: Operation, result: Result<Vec<Plain>, String>) {
        self.completed.push(Completion { version: key.0, operation, result, is_outage: false });
    }

    /// Closes the channels of the versions that have ended.
    pub fn retain(&mut self, versions: &[CallId]) {
        self.open.retain(|key, _| versions.contains(&key.0));
    }

    /// Moves all operations on.
    pub fn advance(&mut self) {
        if self.open.is_empty() {
            return;
        }
        let now = Instant::now();
        let is_sweep = now >= self.next_sweep;
        if is_sweep {
            self.next_sweep = now + SWEEP_INTERVAL;
        }
        let is_due = |(key, slot): &(Key, Slot)| is_sweep || *slot != Slot::Open || key.request().is_none();
        let pending =
            self.open.iter().flat_map(|(key, channel)| channel.pending.keys().map(|slot| (*key, *slot)));
        for (key, slot) in pending.filter(is_due).collect::<Vec<_>>() {
            self.advance_slot(key, slot, now);
        }
    }

    fn advance_slot(&mut self, key: Key, slot: Slot, now: Instant) {
        let Some(channel) = self.open.get_mut(&key) else { return };
        let Some(&(operation, deadline)) = channel.pending.get(&slot) else { return };
        let result = match channel.transport.advance(slot).transpose() {
            Some(result) => result,
            None if deadline.is_some_and(|deadline| deadline.has_passed(now)) => {
                Err("the peer has timed out".into())
            }
            None => return,
        };
        channel.pending.remove(&slot);
        let is_outage = channel.transport.is_outage() && (slot == Slot::Open || result.is_err());
        let failure = result.as_ref().err().cloned();
        self.completed.push(Completion { version: key.0, operation, result, is_outage });
        if let Some(why) = failure {
            self.fail(key, &why);
        }
    }

    pub fn take_completed(&mut self) -> Vec<Completion> {
        std::mem::take(&mut self.completed)
    }

    /// When [`Channels::advance`] must be called at the latest. Time limits are checked at each sweep.
    pub fn next_time(&self, now: Instant) -> Option<Instant> {
        if !self.completed.is_empty() {
            return Some(now);
        }
        self.open.values().any(|channel| !channel.pending.is_empty()).then_some(self.next_sweep)
    }

    /// Adds what the operations wait for. They must be dropped before the next call.
    pub fn add_events(&self, events: &mut Vec<Pollable>) {
        for channel in self.open.values() {
            channel.pending.keys().for_each(|slot| channel.transport.add_events(*slot, events));
        }
    }
}

/// The result of a read: its bytes, or no value at the end.
fn piece(bytes: Vec<u8>) -> Vec<Plain> {
    if bytes.is_empty() { Vec::new() } else { vec![Plain::Bytes(bytes)] }
}

fn unsupported<T>() -> Result<T, String> {
    Err("this connection cannot do that now".into())
}
