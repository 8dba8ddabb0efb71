//! Small helpers that several crates share. Nothing here knows the cluster or an async runtime.

pub mod backoff;
pub mod error;
pub mod file;
pub mod hex;
pub mod text;
