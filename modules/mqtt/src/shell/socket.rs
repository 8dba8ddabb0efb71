//! TCP over `wasi:sockets`, with or without TLS and WebSocket. No call waits: each type has a pollable for the loop.
//!
//! WASI's resources must be dropped before their parents, which the order of the fields ensures.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use sampan_guest::net::{self, Pollable, Streams, TlsSession};
use wasip2::io::streams::StreamError;
use wasip2::sockets::tcp::ShutdownType;

use crate::websocket::{self, End, WebSocket};

const READ_BYTES: u64 = 16 << 10;
/// The most bytes of one write, which the kernel must be able to take when the connection ends.
pub const MAX_WRITE_BYTES: usize = 48 << 10;

pub struct Listener {
    pub ready: Pollable,
    socket: net::Listener,
}

pub struct Socket {
    pub readable: Pollable,
    pub writable: Pollable,
    streams: Streams,
    pub tls: Option<TlsSession>,
    pub websocket: Option<WebSocket>,
    /// Encrypted or framed bytes that the socket has not taken.
    encoded: Vec<u8>,
    /// Whether the kernel has not taken all that was written.
    pub is_stalled: bool,
    /// When it was opened or last read.
    pub read_at: Duration,
}

/// `None` stands for the end of the stream.
fn stream_failure(error: StreamError) -> Option<io::Error> {
    match error {
        StreamError::Closed => None,
        StreamError::LastOperationFailed(error) => {
            Some(io::Error::other(crate::text::in_words(&error.to_debug_string())))
        }
    }
}

impl Listener {
    pub fn new(socket: net::Listener) -> Self {
        Self { ready: socket.subscribe(), socket }
    }

    /// A new connection and its peer's address, if one waits.
    pub fn accept(&self) -> io::Result<Option<(Socket, SocketAddr)>> {
        let Some((streams, peer)) = self.socket.accept()? else { return Ok(None) };
        // Otherwise a client without a keep-alive interval that vanishes would keep its place for ever.
        _ = streams.socket.set_keep_alive_enabled(true);
        Ok(Some((Socket::new(streams), peer)))
    }
}

impl Socket {
    pub fn new(streams: Streams) -> Self {
        Self {
            readable: streams.input.subscribe(),
            writable: streams.output.subscribe(),
            streams,
            tls: None,
            websocket: None,
            encoded: Vec::new(),
            is_stalled: false,
            read_at: Duration::ZERO,
        }
    }

    /// The bytes that have arrived. The error is `None` if the peer has closed the connection.
    pub fn read(&mut self) -> Result<Vec<u8>, Option<io::Error>> {
        let mut bytes = self.streams.input.read(READ_BYTES).map_err(stream_failure)?;
        if let Some(tls) = &mut self.tls {
            bytes = tls.receive(&bytes)?;
        }
        if let Some(websocket) = &mut self.websocket {
            bytes = websocket.receive(&bytes);
        }
        Ok(bytes)
    }

    /// Fails as [`Socket::read`] does if TLS or WebSocket has ended after the bytes that were read.
    pub fn check_open(&self) -> Result<(), Option<io::Error>> {
        match self.websocket.as_ref().and_then(WebSocket::end) {
            Some(End::Failed(why)) => Err(Some(io::Error::other(why))),
            Some(End::Closed) => Err(None),
            None if self.tls.as_ref().is_some_and(TlsSession::is_closed) => Err(None),
            None => Ok(()),
        }
    }

    /// Writes what TLS and WebSocket have to say, and at most `limit` of the bytes. Returns how many of them it has taken.
    pub fn write(&mut self, bytes: &[u8], limit: usize) -> Result<usize, Option<io::Error>> {
        let limited = bytes.get(..limit).unwrap_or(bytes);
        if self.tls.is_none() && self.websocket.is_none() {
            return self.write_raw(limited);
        }
        // The rest of an earlier write goes first, so that it does not keep these bytes waiting for another round.
        self.write_encoded()?;
        let mut taken = 0;
        if !self.is_stalled && self.tls.as_ref().is_none_or(TlsSession::is_established) {
            let mut framed = Vec::new();
            let mut plain = limited;
            taken = limited.len();
            if let Some(websocket) = &mut self.websocket {
                taken = websocket.send(bytes, limit.min(websocket::WRITE_BYTES), &mut framed);
                plain = &framed;
            }
            match &mut self.tls {
                Some(tls) => tls.send(plain)?,
                None => self.encoded.extend_from_slice(plain),
            }
        }
        if let Some(tls) = &mut self.tls {
            self.encoded.extend(tls.take_output());
        }
        self.write_encoded()?;
        if self.encoded.len() > 4 * limit.max(READ_BYTES as usize) {
            return Err(Some(io::Error::other("the other side does not read the messages of TLS")));
        }
        Ok(taken)
    }

    fn write_encoded(&mut self) -> Result<(), Option<io::Error>> {
        let mut encoded = std::mem::take(&mut self.encoded);
        let count = self.write_raw(&encoded)?;
        self.encoded = encoded.split_off(count);
        self.is_stalled |= !self.encoded.is_empty();
        Ok(())
    }

    fn write_raw(&mut self, bytes: &[u8]) -> Result<usize, Option<io::Error>> {
        if bytes.is_empty() || self.is_stalled {
            return Ok(0);
        }
        let room = self.streams.output.check_write().map_err(stream_failure)?;
        let part = usize::try_from(room).ok().and_then(|room| bytes.get(..room)).unwrap_or(bytes);
        if !part.is_empty() {
            self.streams.output.write(part).map_err(stream_failure)?;
        }
        // A small write that the node must keep shows at the next one.
        let is_kept = part.len() > 1024 && self.streams.output.check_write().map_err(stream_failure)? == 0;
        self.is_stalled = part.len() < bytes.len() || is_kept;
        Ok(part.len())
    }

    /// Sends the last bytes if the socket takes them at once.
    pub fn close(&mut self, bytes: &[u8]) {
        self.streams.prepare_to_close();
        if let Some(websocket) = &mut self.websocket {
            websocket.close();
        }
        _ = self.write(bytes, MAX_WRITE_BYTES);
        if let Some(tls) = self.tls.as_mut().filter(|tls| tls.is_established()) {
            tls.close();
            _ = self.write(&[], 0);
        }
        self.tls = None;
        self.websocket = None;
        self.encoded = Vec::new();
        _ = self.streams.socket.shutdown(ShutdownType::Send);
    }

    /// Discards what has arrived, and returns whether more may come.
    pub fn discard(&self) -> bool {
        self.streams.input.skip(READ_BYTES).is_ok()
    }
}
