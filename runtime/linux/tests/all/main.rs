//! The tests run with a mock of the runtime's socket; with `--ignored`, with a real containerd.
#![allow(clippy::disallowed_methods, reason = "this code does not run on a node")]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs,
    reason = "tests fail loudly"
)]

mod both;
mod containerd;
mod load;
mod mock;
mod pods;
mod socket;
