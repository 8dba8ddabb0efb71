//! A node that is autonomous or at a site stands in for the controllers of its own pods while it has no server.
//!
//! ```text
//! workload ─ seats (pure) ─ share (pure) ─ dry runs ─ Delegation.spec ───────▶ node: decide (the controllers' plans)
//! controllers ◀─ pods, Jobs, sizes ─ adoption (pure) ─ Delegation.status ◀──── node: Report
//! ```
//!
//! The servers' side is `controller`. The node's agent calls [`decide`] and builds a [`Report`]; both sides construct
//! pods with the controllers' own functions.

mod admit;
mod adopt;
mod adoption;
mod caches;
mod controller;
mod decide;
mod delegation;
mod identity;
mod registry;
mod report;
mod scene;
mod seats;
mod share;
#[cfg(test)]
mod tests;
mod workload;

pub(crate) use controller::run;
pub use decide::{Decision, Divergence, Situation, decide};
pub use delegation::{Delegation, DelegationSpec, DelegationStatus, WorkloadRef};
pub(crate) use registry::StandIns;
pub use report::{Report, status_patch};
pub(crate) use scene::Scene;
pub use scene::{Notice, end_gracefully, is_removable};
pub use seats::ANNOTATION;
pub(crate) use seats::{is_kept_by_its_site, sampan_version};
pub(crate) use workload::revision_of;
pub use workload::{DaemonSetShare, DeploymentShare, Share, StatefulSetShare, Workload};
