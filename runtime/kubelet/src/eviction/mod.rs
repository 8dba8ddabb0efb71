//! Eviction: a node that runs short of a resource reports pressure, admits no more pods that would add to it, and
//! evicts pods until enough is free again, first those that use more than they requested.
//!
//! [`thresholds`] says when a resource is short, [`state`] what follows from a measurement, [`rank`] which pod is
//! evicted first; all three are pure. [`storage`] measures pods' disk usage and compares it with their limits;
//! [`manager`] acts.

pub(crate) mod manager;
mod rank;
mod state;
pub(crate) mod storage;
pub mod thresholds;

pub use thresholds::Eviction;
