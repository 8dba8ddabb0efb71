//! A TCP connection with or without TLS. No call waits: it names its pollables for the loop.

use std::io;
use std::time::Duration;

use sampan_guest::net::{Pollable, Streams, TlsSession};
use wasip2::io::streams::StreamError;
use wasip2::sockets::tcp::ShutdownType;

/// The most bytes of one read, and of one write with TLS.
const CHUNK_BYTES: usize = 16 << 10;
/// The most bytes of one write without TLS. The kernel must be able to take them when the connection is dropped.
const PLAIN_BYTES: usize = 48 << 10;

pub struct Socket {
    streams: Streams,
    pub tls: Option<TlsSession>,
    /// The output of TLS that the stream has not taken yet.
    unsent: Vec<u8>,
    /// Whether a read has failed otherwise than at the orderly end of the input.
    pub was_reset: bool,
}

/// Why a connection has ended.
#[derive(Debug)]
pub enum Ended {
    Closed,
    Tls(io::Error),
}

impl From<StreamError> for Ended {
    fn from(_: StreamError) -> Self {
        Self::Closed
    }
}

impl Socket {
    pub fn new(streams: Streams) -> Self {
        Self { streams, tls: None, unsent: Vec::new(), was_reset: false }
    }

    /// The bytes that have arrived.
    pub fn read(&mut self) -> Result<Vec<u8>, Ended> {
        let bytes = self.streams.input.read(CHUNK_BYTES as u64);
        self.was_reset |= matches!(bytes, Err(StreamError::LastOperationFailed(_)));
        let bytes = bytes?;
        match &mut self.tls {
            Some(tls) if !bytes.is_empty() => tls.receive(&bytes).map_err(Ended::Tls),
            _ => Ok(bytes),
        }
    }

    /// Writes what TLS has to say, and as many of the bytes as the stream takes. Returns their number.
    pub fn write(&mut self, bytes: &[u8]) -> Result<usize, Ended> {
        let mut rest = bytes;
        while let room @ 1.. = self.write_unsent()?
            && !rest.is_empty()
        {
            let most = if self.tls.is_some() { CHUNK_BYTES } else { room.min(PLAIN_BYTES) };
            let (chunk, after) = rest.split_at_checked(most).unwrap_or((rest, &[]));
            match &mut self.tls {
                Some(tls) if !tls.is_established() => break,
                Some(tls) => tls.send(chunk).map_err(Ended::Tls)?,
                None => self.streams.output.write(chunk)?,
            }
            rest = after;
        }
        Ok(bytes.len() - rest.len())
    }

    /// The same for a buffer, from which it removes what it has written.
    pub fn write_from(&mut self, buffer: &mut Vec<u8>) -> Result<(), Ended> {
        let count = self.write(buffer)?;
        buffer.drain(..count);
        buffer.shrink_to(2 * buffer.len());
        Ok(())
    }

    /// Returns whether the stream has passed everything on.
    pub fn flush(&mut self) -> Result<bool, Ended> {
        Ok(self.write_unsent()? > 0)
    }

    /// Returns how many more bytes the stream takes.
    fn write_unsent(&mut self) -> Result<usize, Ended> {
        if let Some(tls) = &mut self.tls {
            self.unsent.extend(tls.take_output());
        }
        // A peer that makes TLS respond, and reads nothing, must not fill the memory.
        if self.unsent.len() > 4 * CHUNK_BYTES {
            return Err(Ended::Closed);
        }
        loop {
            let room = self.streams.output.check_write()?.try_into().unwrap_or(usize::MAX);
            if room == 0 || self.unsent.is_empty() {
                return Ok(room);
            }
            let count = self.unsent.len().min(room);
            self.streams.output.write(self.unsent.drain(..count).as_slice())?;
        }
    }

    /// Tells the peer that nothing more is sent. The last [`Socket::flush`] must have passed everything on.
    pub fn finish(&mut self) -> Result<(), Ended> {
        if let Some(tls) = &mut self.tls {
            tls.close();
            self.flush()?;
        }
        self.streams.socket.shutdown(ShutdownType::Send).map_err(|_| Ended::Closed)
    }

    /// Probes the peer after this time of silence, or never.
    pub fn set_keep_alive(&self, idle: Option<Duration>) {
        // These fail only for a connection that has ended, which its next read tells.
        _ = self.streams.socket.set_keep_alive_enabled(idle.is_some());
        if let Some(idle) = idle {
            _ = self.streams.socket.set_keep_alive_idle_time(idle.as_nanos().try_into().unwrap_or(u64::MAX));
        }
    }

    pub fn readable(&self) -> Pollable {
        self.streams.input.subscribe()
    }

    /// What to wait for before the next write. `has_more` says whether the caller has bytes left.
    pub fn writable(&self, has_more: bool) -> Option<Pollable> {
        let is_in_handshake = self.tls.as_ref().is_some_and(|tls| !tls.is_established());
        (!self.unsent.is_empty() || (has_more && !is_in_handshake)).then(|| self.streams.output.subscribe())
    }
}
