//! Connections on which every call has a timeout. The sockets of `std::net` have none in WASI.
//!
//! A program with its own loop over many sockets has [`Listener`] and [`Connecting`] instead. It gets TLS for each socket
//! from a [`TlsSession`], which does no I/O.

mod acceptor;
mod native;
mod session;
mod streams;
mod tcp;
mod tls;
mod wasi;

use std::io::{self, ErrorKind};
use std::time::Duration;

pub use wasip2::io::poll::Pollable;

pub use self::acceptor::{ClientCertificates, ServerTls, TlsAcceptor};
pub use self::session::TlsSession;
pub(crate) use self::session::tls_failure_cause;
pub use self::streams::Streams;
pub use self::tcp::{Connecting, Listener};
pub use self::tls::{ClientTls, Tls};
use crate::host;

/// A stream of bytes in both directions: a TCP connection or a serial port.
pub trait Link {
    /// Sends all bytes, or fails if the other side does not accept them in time.
    fn send(&mut self, bytes: &[u8], timeout: Duration) -> io::Result<()>;

    /// The bytes that have arrived; none if none arrive in time. The end of the stream is an error.
    fn receive(&mut self, timeout: Duration) -> io::Result<Vec<u8>>;

    /// As [`Link::receive`], but a TCP connection also stops waiting when one of `others` is ready.
    fn receive_with(&mut self, timeout: Duration, others: &[&Pollable]) -> io::Result<Vec<u8>> {
        let _ = others;
        self.receive(timeout)
    }
}

/// A connection that is being opened. A call waits at most the given time or until one of the pollables is ready, and
/// returns `None` if it needs more.
pub(crate) type Dial = Box<dyn FnMut(Duration, &[&Pollable]) -> io::Result<Option<Box<dyn Link>>>>;

/// Opens a TCP connection to `host:port`.
///
/// # Errors
/// When the name is unknown, or none of its addresses accepts the connection in time.
pub fn connect(address: &str, timeout: Duration) -> io::Result<Box<dyn Link>> {
    Ok(dial(address, timeout)?(timeout, &[])?.ok_or(ErrorKind::TimedOut)?)
}

/// Begins to connect. An address that is not the host's last one gets a third of the timeout.
pub(crate) fn dial(address: &str, timeout: Duration) -> io::Result<Dial> {
    let (name, port) = split(address)?;
    if host::PRESENT { wasi::dial(name, port, timeout / 3) } else { Ok(native::dial(name.to_owned(), port)) }
}

pub(crate) fn split(address: &str) -> io::Result<(&str, u16)> {
    let parts = address.rsplit_once(':').filter(|(name, _)| !name.is_empty() && !name.contains('/'));
    let parts = parts.and_then(|(name, port)| Some((name.trim_matches(['[', ']']), port.parse().ok()?)));
    parts.ok_or_else(|| io::Error::new(ErrorKind::InvalidInput, format!("{address:?} is not HOST:PORT")))
}
