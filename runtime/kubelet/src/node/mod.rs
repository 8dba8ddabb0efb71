//! The node itself: its registration, its status, its lease.
//!
//! The status is written when something changed, else every few minutes. The heartbeat in
//! between is the lease, which the store keeps in memory only.

pub mod conditions;
pub mod controller;
pub mod data_plan;
pub mod describe;
pub(crate) mod extended;
pub mod lease;
pub mod machine;
pub mod reserved;
mod thrashing;

pub use controller::NodeController;
pub(crate) use controller::reconnected;
