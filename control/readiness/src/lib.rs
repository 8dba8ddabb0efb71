//! The one definition of "ready", modelled on kstatus: pure functions of objects as the API returns them.
//!
//! A verdict describes one moment. A container without a probe is ready as soon as it runs, also between two crashes, so
//! a caller that waits for success must see the verdict hold for [`SETTLE`] or longer, with no change of [`restarts`].
//! A [`trial::Trial`] does that.

pub mod fields;
pub mod ingresses;
mod object;
mod pod;
pub mod references;
pub mod service;
mod template;
#[cfg(test)]
mod tests;
pub mod trial;
mod verdict;
mod workload;

pub use object::{node_readiness, readiness};
pub use pod::{
    INTERRUPTED, has_failing_calls, has_invalid_settings, has_own_problem, pod_readiness, problem, restarts,
    runtime_readiness,
};
pub use service::PartState;
pub use template::{newest_hash, replica_set_name, template_hash};
pub use verdict::{Readiness, SETTLE};
pub use workload::{by_revision, is_stuck, owns, pod_selector, pods_wait_for_peer, waits_for_peer};
