//! Behaviour of the whole node agent, against an API server and a container runtime made for tests.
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

mod fake_api;
mod harness;
mod hooks;

mod commands;
mod devices;
mod failures;
mod lifecycle;
mod logs;
mod next_images;
mod node;
mod ports;
mod pressure;
mod probes;
mod real_api;
mod resize;
mod restarts;
mod shutdown;
mod standby;
mod statics;
mod volumes;
