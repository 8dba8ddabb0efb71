//! Fuzz tests: mutations of valid inputs must not make a parser panic, overflow its stack, hang, or allocate out of
//! proportion. See `engine` for the settings.
#![allow(clippy::disallowed_methods, reason = "this code does not run on a node")]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs,
    reason = "tests fail loudly"
)]

mod allocator;
mod engine;
mod expressions;
mod files;
mod mutate;
mod objects;
mod protocols;
