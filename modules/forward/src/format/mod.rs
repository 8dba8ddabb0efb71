//! The formats in which readings arrive and leave. Pure.

#[cfg(test)]
mod fuzz;
pub mod json;
pub mod json_v2;
pub mod line;
pub mod parser;
pub mod prometheus;
#[cfg(test)]
mod tests;
pub mod topic;
pub mod value;

use crate::reading::Reading;

/// The most tags and fields of a reading. Each step of the pipeline has a copy of them.
pub const MAX_VALUES: usize = 4096;
const TOO_MANY_VALUES: &str = "a reading has more than 4,096 tags and fields";

/// A reading of a message.
#[derive(Debug, PartialEq)]
pub struct Parsed {
    pub reading: Reading,
    /// Whether its time is the sender's, and not that of its arrival.
    pub has_timestamp: bool,
}
