//! Nodes and servers over real sockets of this machine, with a real API server in memory.
#![allow(clippy::disallowed_methods, reason = "this code does not run on a node")]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs,
    unreachable_pub,
    reason = "tests fail loudly"
)]

mod cluster;
mod connections;
mod kubelets;
mod leases;
mod local;
mod neighbours;
mod offline;
mod pods;
mod quorum;
mod relays;
mod sites;
mod tls;
mod traffic;
