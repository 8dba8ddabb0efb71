//! How a change of a ConfigMap or Secret becomes a change of a workload's template, and so follows the workload's
//! update strategy.
//!
//! ```text
//! write of a workload ─ admission hashes what its pods read ─ template's annotation ─ ordinary rollout
//! ```
//!
//! Each write of a Deployment, StatefulSet or DaemonSet refreshes the hash of [`Group::SubPaths`], and a controller
//! sends an empty write after an edit. Releases and `sampan dev --watch` [`request`] further groups.
//!
//! A group's first hash is the workload's baseline, and a template has only the hashes that differ from it. So recording
//! it starts no rollout, and an edit that is undone leads back to the revision that still runs, unless its pods have
//! [read the edit](record_change).

mod annotations;
mod reads;
#[cfg(test)]
mod tests;
mod undo;

pub use annotations::{
    HASH, Hashes, REFRESH, UnknownGroup, has_baseline, has_update_strategy, record, request, take_request,
    template, template_pointer,
};
pub use reads::{Group, Read, Source, SourceKind, reads};
pub use undo::{changes_hashes, record_change};
