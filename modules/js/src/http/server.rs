//! The listener and its connections. Their number, their buffers and their time are bounded.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

use sampan_guest::net::{Listener, Streams};
use wasip2::io::poll::Pollable;
use wasip2::sockets::tcp::ShutdownType;

use super::wire::{MAX_HEAD_BYTES, Parser};
use super::{READ_BYTES, Request, Response, write};
use crate::deadline::Deadline;
use crate::engine::Limits;

/// The time in which a client must send a request, or read a response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time after which a connection may be replaced by a new one.
const PATIENCE: Duration = Duration::from_secs(1);
const HEAP_BYTES_PER_CONNECTION: usize = 128 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionId(u64);

pub struct Server {
    listeners: Vec<Listener>,
    connections: Vec<Connection>,
    accepted: u64,
    max_connections: usize,
    max_body_bytes: usize,
}

struct Connection {
    id: ConnectionId,
    streams: Streams,
    parser: Parser,
    unsent: Vec<u8>,
    phase: Phase,
    /// When the phase has begun.
    since: Instant,
    /// When it is closed, unless its call is in progress.
    deadline: Deadline,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The next request may be in the parser's input already.
    Next,
    Reading,
    Calling,
    Writing,
    /// The input is discarded until the client closes: closing with unread bytes would reset the last response.
    Closing,
    Closed,
}

impl Server {
    pub fn listen(port: u16, limits: &Limits) -> io::Result<Self> {
        let mut listeners = vec![Listener::bind((Ipv4Addr::UNSPECIFIED, port).into())?];
        // The pod may have no IPv6.
        listeners.extend(Listener::bind((Ipv6Addr::UNSPECIFIED, port).into()).ok());
        let max_connections = (limits.heap_bytes / HEAP_BYTES_PER_CONNECTION).clamp(8, 128);
        Ok(Self {
            listeners,
            connections: Vec::new(),
            accepted: 0,
            max_connections,
            max_body_bytes: limits.body_bytes(),
        })
    }

    /// Accepts clients, and returns their complete requests. Each needs a [`Server::respond`].
    pub fn receive(&mut self, now: Instant) -> Vec<(ConnectionId, Request)> {
        self.accept(now);
        let (mut requests, mut room) = (Vec::new(), self.room());
        for connection in &mut self.connections {
            let before = connection.parser.buffered();
            match connection.read(self.max_body_bytes, room + before) {
                Ok(None) => {}
                Ok(Some(request)) => {
                    room = room.saturating_sub(request.body.len());
                    connection.phase = Phase::Calling;
                    requests.push((connection.id, request));
                }
                Err(status) => {
                    connection.parser.abandon();
                    connection.respond(&Response::plain(status), now);
                }
            }
            room = (room + before).saturating_sub(connection.parser.buffered());
        }
        requests
    }

    pub fn respond(&mut self, id: ConnectionId, response: Response, now: Instant) {
        // Clients that do not read their responses make room for those that do.
        while self.room() < response.body.len() {
            let writing = self.connections.iter().enumerate().filter(|(_, other)| !other.unsent.is_empty());
            let Some((at, _)) = writing.min_by_key(|(_, other)| other.since) else { break };
            self.connections.remove(at);
        }
        if let Some(connection) = self.connections.iter_mut().find(|connection| connection.id == id) {
            connection.respond(&response, now);
        }
    }

    /// Writes responses, and closes the connections that have ended or whose time is over.
    pub fn send(&mut self, now: Instant) {
        self.connections.iter_mut().for_each(|connection| connection.write(now));
        let is_stopping = self.listeners.is_empty();
        self.connections.retain(|connection| match connection.phase {
            Phase::Calling => true,
            Phase::Closed => false,
            phase => !connection.deadline.has_passed(now) && (phase == Phase::Writing || !is_stopping),
        });
    }

    pub fn stop_listening(&mut self) {
        self.listeners.clear();
    }

    pub fn is_listening(&self) -> bool {
        !self.listeners.is_empty()
    }

    /// Listens again after [`Server::stop_listening`]. The responses that are still due keep their connections.
    pub fn listen_again(&mut self, port: u16, limits: &Limits) -> io::Result<()> {
        self.listeners = Self::listen(port, limits)?.listeners;
        Ok(())
    }

    pub fn is_writing(&self) -> bool {
        self.connections.iter().any(|connection| connection.phase == Phase::Writing)
    }

    /// Whether [`Server::receive`] has something to do without an event.
    pub fn has_unread(&self) -> bool {
        self.connections.iter().any(|connection| connection.phase == Phase::Next)
    }

    /// What the server waits for. They must be dropped before the next call.
    pub fn events(&self) -> Vec<Pollable> {
        let has_place =
            self.connections.len() < self.max_connections || self.replaceable(Instant::now()).is_some();
        let listeners = self.listeners.iter().filter(|_| has_place).map(Listener::subscribe);
        let connections = self.connections.iter().filter_map(|connection| match connection.phase {
            Phase::Next | Phase::Reading | Phase::Closing => Some(connection.streams.input.subscribe()),
            Phase::Writing => Some(connection.streams.output.subscribe()),
            Phase::Calling | Phase::Closed => None,
        });
        listeners.chain(connections).collect()
    }

    /// The bytes that buffers may still take.
    fn room(&self) -> usize {
        let used =
            self.connections.iter().map(|connection| connection.parser.buffered() + connection.unsent.len());
        (2 * self.max_body_bytes).saturating_sub(used.sum())
    }

    /// The connection that has waited for its client for longest.
    fn replaceable(&self, now: Instant) -> Option<usize> {
        let is_waiting =
            |connection: &Connection| connection.phase != Phase::Calling && now - connection.since > PATIENCE;
        let waiting = self.connections.iter().enumerate().filter(|(_, connection)| is_waiting(connection));
        waiting.min_by_key(|(_, connection)| connection.since).map(|(at, _)| at)
    }

    fn accept(&mut self, now: Instant) {
        loop {
            let replaced = match self.replaceable(now) {
                _ if self.connections.len() < self.max_connections => None,
                None => return,
                replaced => replaced,
            };
            let Some((streams, _)) = self.listeners.iter().find_map(|listener| listener.accept().ok()?)
            else {
                return;
            };
            if let Some(at) = replaced {
                self.connections.remove(at);
            }
            self.accepted += 1;
            let (id, parser, unsent) = (ConnectionId(self.accepted), Parser::default(), Vec::new());
            self.connections.push(Connection {
                id,
                streams,
                parser,
                unsent,
                phase: Phase::Reading,
                since: now,
                deadline: Deadline::after(CLIENT_TIMEOUT),
            });
        }
    }
}

impl Connection {
    /// Reads once. A request may buffer `room` bytes, and a head always fits.
    fn read(&mut self, max_body_bytes: usize, room: usize) -> Result<Option<Request>, u16> {
        match self.phase {
            Phase::Next => self.phase = Phase::Reading,
            Phase::Reading | Phase::Closing => match self.streams.input.read(READ_BYTES) {
                Ok(bytes) if self.phase == Phase::Reading && !bytes.is_empty() => {
                    self.parser.input.extend(bytes)
                }
                Ok(_) => return Ok(None),
                Err(_) => {
                    self.phase = Phase::Closed;
                    return Ok(None);
                }
            },
            Phase::Calling | Phase::Writing | Phase::Closed => return Ok(None),
        }
        let request = self.parser.take(max_body_bytes)?;
        if request.is_none() && self.parser.buffered() > room.max(MAX_HEAD_BYTES) {
            return Err(503);
        }
        if std::mem::take(&mut self.parser.expects_continue) {
            self.unsent.extend(b"HTTP/1.1 100 Continue\r\n\r\n");
        }
        Ok(request)
    }

    fn respond(&mut self, response: &Response, now: Instant) {
        self.unsent.extend(self.parser.encode(response));
        (self.phase, self.since) = (Phase::Writing, now);
        self.deadline = Deadline::after(CLIENT_TIMEOUT);
        self.write(now);
    }

    fn write(&mut self, now: Instant) {
        if self.phase != Phase::Writing && self.unsent.is_empty() {
            return;
        }
        match write(&self.streams.output, &mut self.unsent) {
            Ok(true) if self.phase == Phase::Writing => {
                self.since = now;
                self.deadline = Deadline::after(CLIENT_TIMEOUT);
                self.phase = match (self.parser.is_last, self.parser.input.is_empty()) {
                    (true, _) => self
                        .streams
                        .socket
                        .shutdown(ShutdownType::Send)
                        .map_or(Phase::Closed, |()| Phase::Closing),
                    (false, true) => Phase::Reading,
                    (false, false) => Phase::Next,
                };
            }
            Ok(_) => {}
            Err(_) => self.phase = Phase::Closed,
        }
    }
}
