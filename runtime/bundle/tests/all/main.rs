//! The store and the transport of bundles, with a small registry and web server on loopback.
#![allow(clippy::disallowed_methods, reason = "this code does not run on a node")]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs,
    reason = "tests fail loudly"
)]

mod server;
mod store;
mod transport;
mod vendor;
