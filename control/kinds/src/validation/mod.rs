//! The validation that kinds share. Field paths, error types and messages are those of Kubernetes' API server. A
//! kind's own validation is in its directory.
//!
//! Pure functions over objects as they are after decoding and defaulting; the strategies call them.
//! Metadata is checked by the registry, except where a kind has rules of its own.

pub(crate) mod admission;
pub mod checks;
pub(crate) mod conditions;
pub mod pod_log;
pub(crate) mod refs;
pub mod resources;
pub(crate) mod selectors;
#[cfg(test)]
pub(crate) mod testing;
pub mod token;
pub mod view;
pub(crate) mod volumes;
pub(crate) mod webhook;
