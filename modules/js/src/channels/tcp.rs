//! A TCP connection of the script, with or without TLS.

use std::io::{self, ErrorKind};
use std::time::Duration;

use sampan_guest::net::{Connecting, Pollable};
use sampan_http::{Ended, Socket};

use super::{Io, PEER_TIMEOUT, Progress, Slot, Transport, piece, unsupported};
use crate::deadline::Deadline;
use crate::engine::Plain;

/// How long an address is tried if its host has another one.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(5);

/// As a reader and a writer, it fails with `WouldBlock` instead of waiting, and keeps whatever is written.
pub struct Tcp {
    state: State,
    /// What TLS has decrypted during its handshake, or a reader had no room for.
    unread: Vec<u8>,
    unsent: Vec<u8>,
    /// Whether the writing ends once everything is sent.
    is_ending: bool,
}

enum State {
    Connecting(Connecting),
    Open(Socket),
}

impl Tcp {
    pub fn connect(host: &str, port: u16) -> Result<Self, String> {
        let connecting = Connecting::start(host, port, ADDRESS_TIMEOUT).map_err(describe)?;
        Ok(Self {
            state: State::Connecting(connecting),
            unread: Vec::new(),
            unsent: Vec::new(),
            is_ending: false,
        })
    }

    pub fn new(socket: Socket, unsent: Vec<u8>) -> Self {
        Self { state: State::Open(socket), unread: Vec::new(), unsent, is_ending: false }
    }

    /// Returns whether the connection and its handshake are complete.
    fn open(&mut self) -> io::Result<bool> {
        if let State::Connecting(connecting) = &mut self.state {
            let Some(streams) = connecting.advance()? else { return Ok(false) };
            self.state = State::Open(Socket::new(streams));
        }
        while self.is_in_handshake() {
            self.send()?;
            let Some(bytes) = self.receive()? else { break };
            if bytes.is_empty() {
                return Err(io::Error::other(
                    "the server has closed the connection during the TLS handshake",
                ));
            }
            self.unread.extend(bytes);
        }
        self.send()?;
        Ok(!self.is_in_handshake())
    }

    fn is_in_handshake(&self) -> bool {
        matches!(&self.state, State::Open(Socket { tls: Some(tls), .. }) if !tls.is_established())
    }

    /// The next bytes, which are empty at the end; `None` if none have arrived.
    fn receive(&mut self) -> io::Result<Option<Vec<u8>>> {
        let State::Open(socket) = &mut self.state else { return Ok(None) };
        match socket.read() {
            Ok(bytes) => Ok(Some(bytes).filter(|bytes| !bytes.is_empty())),
            Err(Ended::Closed) if !socket.was_reset => Ok(Some(Vec::new())),
            Err(ended) => Err(failure(ended)),
        }
    }

    fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        if self.unread.is_empty() { self.receive() } else { Ok(Some(std::mem::take(&mut self.unread))) }
    }

    /// Sends what is possible now. Returns whether nothing is left.
    pub fn send(&mut self) -> io::Result<bool> {
        let State::Open(socket) = &mut self.state else { return Ok(false) };
        socket.write_from(&mut self.unsent).map_err(failure)?;
        let is_sent = self.unsent.is_empty() && socket.flush().map_err(failure)?;
        if is_sent && std::mem::take(&mut self.is_ending) {
            socket.finish().map_err(failure)?;
        }
        Ok(is_sent)
    }
}

impl Transport for Tcp {
    fn start(&mut self, io: Io) -> Result<Option<Deadline>, String> {
        match (io, &mut self.state) {
            (Io::Connect(..), _) => return Ok(Some(Deadline::after(PEER_TIMEOUT))),
            (Io::StartTls(name, tls), State::Open(socket @ Socket { tls: None, .. }))
                if self.unsent.is_empty() =>
            {
                socket.tls = Some(tls.connect(&name).map_err(describe)?);
                return Ok(Some(Deadline::after(PEER_TIMEOUT)));
            }
            (Io::KeepAlive(idle), State::Open(socket)) => socket.set_keep_alive(idle),
            (Io::Read { .. }, _) => {}
            (Io::Write(Plain::Bytes(bytes)), _) => self.unsent.extend(bytes),
            (Io::End(_), _) => self.is_ending = true,
            _ => return unsupported(),
        }
        Ok(None)
    }

    fn advance(&mut self, slot: Slot) -> Progress {
        let progress = match slot {
            Slot::Open => self.open().map(|is_open| is_open.then(Vec::new)),
            // The handshake does its own reading.
            Slot::Read if self.is_in_handshake() => Ok(None),
            Slot::Read => self.next().map(|bytes| bytes.map(piece)),
            Slot::Write => self.send().map(|is_sent| is_sent.then(Vec::new)),
        };
        progress.map_err(describe)
    }

    fn add_events(&self, slot: Slot, events: &mut Vec<Pollable>) {
        match (&self.state, slot) {
            (State::Connecting(connecting), _) => events.extend(connecting.pollables()),
            (State::Open(socket), Slot::Open) => {
                events.extend(socket.writable(false).into_iter().chain([socket.readable()]))
            }
            (State::Open(socket), Slot::Read) => events.push(socket.readable()),
            (State::Open(socket), Slot::Write) => events.extend(socket.writable(true)),
        }
    }

    fn unsent(&self) -> usize {
        self.unsent.len()
    }

    fn is_outage(&self) -> bool {
        matches!(self.state, State::Connecting(_))
    }
}

impl io::Read for Tcp {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.unread = self.next()?.ok_or(ErrorKind::WouldBlock)?;
        let count = self.unread.as_slice().read(buffer)?;
        self.unread.drain(..count);
        Ok(count)
    }
}

impl io::Write for Tcp {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.unsent.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.send().map(drop)
    }
}

fn failure(ended: Ended) -> io::Error {
    match ended {
        Ended::Closed => ErrorKind::ConnectionReset.into(),
        Ended::Tls(error) => error,
    }
}

fn describe(error: io::Error) -> String {
    error.to_string()
}
