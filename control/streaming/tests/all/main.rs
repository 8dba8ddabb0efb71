//! Both sides of connections that carry several streams.
#![allow(clippy::disallowed_methods, reason = "this code does not run on a node")]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs,
    reason = "tests fail loudly"
)]

mod channels;
mod relay;
mod remote_command;
mod spdy;
