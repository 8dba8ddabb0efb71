//! The formats in which readings arrive and leave. Pure.

pub mod json;
pub mod line;
pub mod prometheus;

use crate::reading::Reading;

/// A reading of a message.
#[derive(Debug, PartialEq)]
pub struct Parsed {
    pub reading: Reading,
    /// Whether its time is the sender's, and not that of its arrival.
    pub has_timestamp: bool,
}
