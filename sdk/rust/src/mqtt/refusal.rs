//! Tells a connection that fails for the client's settings from one that fails in an outage.

use std::{fmt, io};

use super::wire::Packet;

/// The codes of a CONNACK, in both versions, with which a broker says that it is unavailable, busy or shutting down,
/// has exceeded a quota, is replaced by another for a while, or gets too many connections.
const UNAVAILABLE: [u8; 7] = [3, 0x88, 0x89, 0x8b, 0x97, 0x9c, 0x9f];

#[derive(Debug)]
struct Refusal(io::Error);

impl fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

impl std::error::Error for Refusal {}

/// Whether the cause of an [`Event::Disconnected`](super::Event::Disconnected) is the login, TLS or a missing file of TLS,
/// and not an outage.
pub fn is_refusal(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
        || error.get_ref().is_some_and(|cause| cause.is::<Refusal>())
        || crate::net::is_tls_failure(error)
}

/// Marks the error of a CONNACK as a refusal if its code is one.
pub(super) fn classify(packet: &Packet, error: io::Error) -> io::Error {
    match packet.connection_code() {
        Some(code) if code != 0 && !UNAVAILABLE.contains(&code) => io::Error::other(Refusal(error)),
        _ => error,
    }
}
