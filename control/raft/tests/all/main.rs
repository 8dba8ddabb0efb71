//! A member that is alone, as a whole: conformance, a model, restarts, crashes, damage.
#![allow(clippy::disallowed_methods, reason = "this code does not run on a node")]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "tests fail loudly"
)]

mod conformance;
mod crash;
mod damage;
mod directory;
mod durable;
mod failing_medium;
mod format;
mod full_disk;
mod leases;
mod model;
mod read_only;
mod sealing;
mod single;
mod support;
