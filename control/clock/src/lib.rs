//! The wall clock of a machine that may start in 1970 and be set at any time.
//!
//! Code that only measures a duration uses `Instant`. This crate is for code that compares the clock with timestamps in
//! objects and certificates: a [`Reading`] translates timestamps from before a jump, and [`Jumps`] wakes who must act on one.

mod system;
mod timeline;

pub use system::{Clock, Jumps, uptime};
pub use timeline::{BUILT, BUILT_SECONDS, Reading, Timeline, elapsed, is_set};
