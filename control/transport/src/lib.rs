//! Streams between machines: QUIC with mutual TLS, TLS over TCP where UDP is blocked, identity by key.
//!
//! An [`Endpoint`] owns the UDP socket, dials ([`Endpoint::connect`]) and accepts
//! ([`Endpoint::accept`]). A [`Connection`] begins with the hello of both sides ([`PROTOCOL`], build,
//! clock), which decides whether they can talk, and then carries any number of [`Stream`]s, each opened
//! for one [`Purpose`]. The peer's identity ([`PeerIdentity`]) follows from the certificate alone: never
//! from an address or a DNS name. Whether that peer is still welcome (a removed member, a name taken by
//! another key) is for the caller to decide, with [`Connection::close`].
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod black_hole;
mod certificate;
mod chunk;
mod clock;
mod connection;
mod dial;
mod endpoint;
mod error;
mod floor;
pub mod frame;
mod hello;
mod identity;
mod incoming;
mod keep_alive;
mod mux;
mod nat;
mod purpose;
mod quic;
mod stream;
mod system;
mod tls;
mod traffic;
mod verify;
mod windows;

pub use certificate::CertificateFault;
pub use clock::{
    BUILT, Clock, ClockReading, PeerTime, PeerTimes, SKEW_TOLERANCE, Skew, SystemClock, Validity, validity,
};
pub use connection::Connection;
pub use dial::{ProxyRoute, Target};
pub use endpoint::{Endpoint, EndpointConfig};
pub use error::{RefusalCode, TransportError};
pub use floor::FloorFile;
pub use hello::{PROTOCOL, PROTOCOL_OLDEST, ProtocolRange};
pub use identity::{Credentials, Identity, KeyId, PeerIdentity, Role};
pub use keep_alive::LONGEST_KEEP_ALIVE;
pub use purpose::{Purpose, UnknownPurpose};
pub use stream::{ReadHalf, Stream, WriteHalf};
pub use tls::{ALPN, server_tls_config};
pub use traffic::Traffic;
