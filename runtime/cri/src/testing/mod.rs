//! For tests: a runtime that runs nothing ([`FakeRuntime`]), and the conformance tests for every runtime ([`conformance`]).
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "tests fail loudly"
)]

pub mod conformance;
mod fake;

pub use fake::{FakeContainer, FakeImages, FakeRuntime, FakeSandbox};

/// A TCP port that the kernel gives to no other socket while this process runs. It refuses connections until a server that
/// sets `SO_REUSEADDR` listens there.
pub fn reserved_port(ip: &str) -> u16 {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(std::net::SocketAddr::new(ip.parse().unwrap(), 0)).unwrap();
    std::mem::ManuallyDrop::new(socket).local_addr().unwrap().port()
}
