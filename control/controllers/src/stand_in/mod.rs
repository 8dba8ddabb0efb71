//! A node that is autonomous or at a site stands in for the controllers of its own pods while it has no server.
//!
//! ```text
//! workload ─ seats (pure) ─ share (pure) ─ dry runs ─ Delegation.spec ───────▶ node: decide (the controllers' plans)
//! controllers ◀─ pods, Jobs, sizes ─ adoption (pure) ─ Delegation.status ◀──── node: Report
//! ```
//!
//! The servers' side is `controller`. The node's agent calls [`decide`] and builds a [`Report`]; both sides construct
//! pods with the controllers' own functions.
//!
//! | Question | With a server | Without one |
//! |---|---|---|
//! | which of a node's pods get requests | the node | the node |
//! | a node's number of pods, its ordinals, who runs a Job or a `CronJob` | the servers (`seats`) | as they said last |
//! | whether a pod or a Job is created or deleted | the controllers | the node, for its own |
//! | whether a release has failed | the leader | each node; one verdict takes the site back |
//! | what becomes of a change of a spec | the servers | it waits |
//!
//! A Delegation gives one node its share of one workload, so nodes read no workloads. The node decides through the
//! module `alone` beside each controller.
//!
//! Shares do not overlap, so agents need no consensus: one node loses an ordinal or a `CronJob` before another gets it,
//! and the servers pin such pods to the node that has it. An update stops a pod only after its node has acknowledged
//! the new share, which the node first tries to write to its disk.
//!
//! When the link returns, the node reports its share and its pods in the Delegation's status. The servers keep the
//! controllers out of the namespace, construct the pods again, keep only their names, UIDs and statuses, remove their
//! own attempts at the same work, and respond. Then the node drops its overlay. A report's ID changes with each
//! decision, and each step can be repeated.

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

pub use crate::cron_job::is_future;
pub(crate) use controller::run;
pub use decide::{Decision, Divergence, Situation, decide};
pub use delegation::{Delegation, DelegationSpec, DelegationStatus, WorkloadRef};
pub(crate) use registry::StandIns;
pub use report::{Report, status_patch};
pub(crate) use scene::Scene;
pub use scene::{Notice, end_gracefully, is_removable};
pub use seats::ANNOTATION;
pub(crate) use seats::is_kept_by_its_site;
pub(crate) use workload::revision_of;
pub use workload::{DaemonSetShare, DeploymentShare, Share, StatefulSetShare, Workload};
