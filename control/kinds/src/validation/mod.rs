//! What the checks of kinds share: what is wrong with an object, in Kubernetes' words. Field paths, kinds of
//! error and messages are those of its 1.35 API server. What a kind has alone is in its folder under `kinds`.
//!
//! Pure functions over objects as they are after decoding and defaulting; the strategies call them.
//! Metadata is checked by the registry, except where a kind has rules of its own.

pub mod admission;
pub mod checks;
pub mod conditions;
pub mod pod_log;
pub mod refs;
pub mod resources;
pub mod selectors;
#[cfg(test)]
pub(crate) mod testing;
pub mod token;
pub mod view;
pub mod volumes;
pub mod webhook;
