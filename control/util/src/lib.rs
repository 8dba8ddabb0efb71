//! Small helpers that several crates share. Nothing here knows the cluster.

pub mod architecture;
pub mod backoff;
pub mod error;
pub mod file;
pub mod hex;
pub mod process;
pub mod system;
mod task;
pub mod text;

pub use task::spawn;
