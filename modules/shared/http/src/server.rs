//! The listeners and their connections. Their number, their buffers and their time are bounded.
//!
//! In each turn of its loop, the program calls [`Server::receive`] and [`Server::send`], and then waits for
//! [`Server::events`]. Times are durations on a clock of the program's choice. The server has no timer, so the loop must
//! also turn every few seconds without an event.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use sampan_guest::net::{Listener, Pollable, TlsAcceptor};

use crate::body::MAX_HEAD_BYTES;
use crate::exchange::Exchange;
use crate::socket::{Ended, Socket};
use crate::wire::{Parser, Request, Response};

/// The time in which a client must send a request, or read a response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// A listener stays ready after the node has failed to accept, so it is left alone for this time.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub struct Limits {
    pub connections: usize,
    /// The time after which a connection that waits for its client may be replaced by a new one.
    pub patience: Duration,
    /// The largest body of a request.
    pub body_bytes: usize,
    /// The most bytes of all requests and responses. A head, and the newest response, always fit.
    pub buffer_bytes: usize,
    /// Whether a connection takes more than one request.
    pub keeps_alive: bool,
    /// Whether a body that is larger, or in chunks, is left for the request's [`Exchange`] to read.
    pub streams: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionId {
    number: u64,
    pub peer: IpAddr,
}

pub struct Server {
    /// Without any, it only sends the responses that are due.
    pub listeners: Vec<Listener>,
    pub tls: Option<TlsAcceptor>,
    limits: Limits,
    connections: Vec<Connection>,
    accepted: u64,
    accept_at: Duration,
    /// The time of the last [`Server::send`].
    sent_at: Duration,
}

pub(crate) struct Connection {
    id: ConnectionId,
    pub socket: Socket,
    pub parser: Parser,
    pub unsent: Vec<u8>,
    phase: Phase,
    /// When it has begun to wait for its client.
    since: Duration,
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

/// Listens on an address, or on all.
pub fn listen(address: Option<IpAddr>, port: u16) -> io::Result<Vec<Listener>> {
    let mut listeners = vec![Listener::bind((address.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), port).into())?];
    if address.is_none() {
        // The pod may have no IPv6.
        listeners.extend(Listener::bind((Ipv6Addr::UNSPECIFIED, port).into()).ok());
    }
    Ok(listeners)
}

impl Limits {
    /// For metrics. A scraper that hangs must not lock the others out, so the oldest gives way at once.
    pub const fn for_scrapes(connections: usize) -> Self {
        Self {
            connections,
            patience: Duration::ZERO,
            body_bytes: 4 << 10,
            buffer_bytes: 1 << 20,
            keeps_alive: false,
            streams: false,
        }
    }
}

impl Server {
    pub fn new(listeners: Vec<Listener>, limits: Limits) -> Self {
        Self {
            listeners,
            tls: None,
            limits,
            connections: Vec::new(),
            accepted: 0,
            accept_at: Duration::ZERO,
            sent_at: Duration::ZERO,
        }
    }

    /// Accepts clients, and returns their complete requests. Each needs a [`Server::respond`].
    pub fn receive(&mut self, now: Duration) -> Vec<(ConnectionId, Request)> {
        self.accept(now);
        let mut requests = Vec::new();
        let mut room = self.limits.buffer_bytes.saturating_sub(self.buffered());
        for connection in &mut self.connections {
            let before = connection.parser.buffered();
            match connection.read(self.limits.body_bytes, room + before) {
                Ok(None) => {}
                Ok(Some(request)) => {
                    room = room.saturating_sub(request.body.len());
                    connection.phase = Phase::Calling;
                    connection.parser.is_last |= !self.limits.keeps_alive;
                    requests.push((connection.id, request));
                }
                Err(status) => {
                    connection.parser.abandon();
                    connection.respond(Response::plain(status), now);
                }
            }
            room = (room + before).saturating_sub(connection.parser.buffered());
        }
        requests
    }

    pub fn respond(&mut self, id: ConnectionId, response: Response, now: Duration) {
        self.make_room(response.body.len());
        if let Some(connection) = self.connections.iter_mut().find(|connection| connection.id == id) {
            connection.respond(response, now);
        }
    }

    /// Hands over the connection of a request that has no response yet. It then counts against none of the limits.
    pub fn detach(&mut self, id: ConnectionId) -> Option<Exchange> {
        let is_wanted = |connection: &Connection| connection.id == id && connection.phase == Phase::Calling;
        Some(Exchange::new(self.connections.remove(self.connections.iter().position(is_wanted)?)))
    }

    /// Takes a connection back, and ends its streamed response. If it has none, it needs a [`Server::respond`].
    pub fn attach(&mut self, exchange: Exchange, now: Duration) {
        let has_responded = exchange.has_responded();
        let Some(mut connection) = exchange.end() else { return };
        connection.parser.is_last |= connection.parser.rest.is_some();
        if has_responded {
            connection.begin_writing(now);
        }
        self.connections.push(connection);
    }

    /// Whether the body of a request is left for its [`Exchange`].
    pub fn is_streamed(&self, id: ConnectionId) -> bool {
        self.connections.iter().any(|connection| connection.id == id && connection.parser.rest.is_some())
    }

    /// Closes the connections of clients that do not read their responses, until a response of this size fits.
    pub fn make_room(&mut self, bytes: usize) {
        while self.limits.buffer_bytes.saturating_sub(self.buffered()) < bytes {
            let Some(index) = self.oldest(&|connection| !connection.unsent.is_empty()) else { break };
            self.connections.remove(index);
        }
    }

    /// Writes responses, and closes the connections that have ended or whose time is over.
    pub fn send(&mut self, now: Duration) {
        self.sent_at = now;
        self.connections.iter_mut().for_each(|connection| connection.write(now));
        let is_stopping = self.listeners.is_empty();
        self.connections.retain(|connection| match connection.phase {
            Phase::Calling => true,
            Phase::Closed => false,
            phase => now < connection.since + CLIENT_TIMEOUT && (phase == Phase::Writing || !is_stopping),
        });
    }

    pub fn is_writing(&self) -> bool {
        self.connections.iter().any(|connection| connection.phase == Phase::Writing)
    }

    /// Whether [`Server::receive`] has something to do without an event. That needs [`Limits::keeps_alive`].
    pub fn has_unread(&self) -> bool {
        self.connections.iter().any(|connection| connection.phase == Phase::Next)
    }

    /// What the server waits for. They must be dropped before it is changed or dropped.
    pub fn events(&self) -> Vec<Pollable> {
        let mut events = Vec::new();
        if self.can_accept(self.sent_at) {
            events.extend(self.listeners.iter().map(Listener::subscribe));
        }
        for Connection { socket, phase, .. } in &self.connections {
            match phase {
                Phase::Next | Phase::Reading | Phase::Closing => events.push(socket.readable()),
                Phase::Writing => {}
                Phase::Calling | Phase::Closed => continue,
            }
            events.extend(socket.writable(*phase == Phase::Writing));
        }
        events
    }

    fn buffered(&self) -> usize {
        self.connections.iter().map(|connection| connection.parser.buffered() + connection.unsent.len()).sum()
    }

    /// The index of the selected connection that has waited for its client for longest.
    fn oldest(&self, is_selected: &dyn Fn(&Connection) -> bool) -> Option<usize> {
        let selected = self.connections.iter().enumerate().filter(|(_, connection)| is_selected(connection));
        selected.min_by_key(|(_, connection)| connection.since).map(|(index, _)| index)
    }

    /// The connection that gives way to a new one. Those whose exchange is over go before those that still wait.
    fn replaceable(&self, now: Duration) -> Option<usize> {
        let has_waited = |connection: &Connection| now >= connection.since + self.limits.patience;
        self.oldest(&|connection| connection.phase == Phase::Closing && has_waited(connection)).or_else(
            || self.oldest(&|connection| connection.phase != Phase::Calling && has_waited(connection)),
        )
    }

    fn is_full(&self) -> bool {
        self.connections.len() >= self.limits.connections
    }

    fn can_accept(&self, now: Duration) -> bool {
        now >= self.accept_at && (!self.is_full() || self.replaceable(now).is_some())
    }

    fn accept(&mut self, now: Duration) {
        // A flood of connections must neither hold up the loop, nor replace those that have not had their turn.
        for _ in 0..self.limits.connections {
            if !self.can_accept(now) {
                return;
            }
            let (streams, peer) =
                match self.listeners.iter().find_map(|listener| listener.accept().transpose()) {
                    Some(Ok(accepted)) => accepted,
                    Some(Err(error)) => {
                        log::warn!("failed to accept a connection: {error}");
                        self.accept_at = now + ACCEPT_PAUSE;
                        return;
                    }
                    None => return,
                };
            let Ok(tls) = self.tls.as_mut().map(TlsAcceptor::accept).transpose() else { continue };
            if self.is_full()
                && let Some(index) = self.replaceable(now)
            {
                self.connections.remove(index);
            }
            let mut socket = Socket::new(streams);
            socket.tls = tls;
            self.accepted += 1;
            let mut parser = Parser::default();
            parser.streams = self.limits.streams;
            self.connections.push(Connection {
                id: ConnectionId { number: self.accepted, peer: peer.ip() },
                socket,
                parser,
                unsent: Vec::new(),
                phase: Phase::Reading,
                since: now,
            });
        }
    }
}

impl Connection {
    /// Reads once. A request may buffer `room` bytes, and a head always fits.
    fn read(&mut self, max_body_bytes: usize, room: usize) -> Result<Option<Request>, u16> {
        match self.phase {
            Phase::Next => self.phase = Phase::Reading,
            Phase::Reading | Phase::Closing => match self.socket.read() {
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

    fn respond(&mut self, response: Response, now: Duration) {
        // The next request would begin within a body that nobody has read.
        self.parser.is_last |= self.parser.rest.is_some();
        let interim = std::mem::replace(&mut self.unsent, self.parser.encode(response));
        self.unsent.splice(..0, interim);
        self.begin_writing(now);
    }

    fn begin_writing(&mut self, now: Duration) {
        self.phase = Phase::Writing;
        self.since = now;
        self.write(now);
    }

    fn write(&mut self, now: Duration) {
        // TLS has its own messages to send.
        let has_output = self.phase == Phase::Writing || !self.unsent.is_empty() || self.socket.tls.is_some();
        if has_output && self.try_write(now).is_err() {
            self.phase = Phase::Closed;
        }
    }

    fn try_write(&mut self, now: Duration) -> Result<(), Ended> {
        self.socket.write_from(&mut self.unsent)?;
        if self.phase != Phase::Writing || !self.unsent.is_empty() || !self.socket.flush()? {
            return Ok(());
        }
        self.since = now;
        self.phase = if self.parser.is_last {
            self.socket.finish()?;
            Phase::Closing
        } else if self.parser.input.is_empty() {
            Phase::Reading
        } else {
            Phase::Next
        };
        Ok(())
    }
}
