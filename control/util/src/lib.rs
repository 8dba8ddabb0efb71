//! Small helpers that several crates share. Nothing here knows the cluster.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

pub mod architecture;
pub mod backoff;
pub mod bounded;
pub mod disk;
pub mod error;
pub mod exposition;
pub mod file;
pub mod hex;
pub mod json;
pub mod kept;
pub mod late;
pub mod pipe;
pub mod process;
pub mod recorded;
pub mod release;
pub mod revocable;
pub mod system;
mod task;
pub mod text;
pub mod tree;

pub use task::spawn;
