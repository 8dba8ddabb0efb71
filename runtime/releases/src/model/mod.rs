//! What the leader, the nodes and the sources of bundles share: the spec and the status of a Release, the content of a
//! bundle, the verdicts, and the calls to nodes. Nothing here uses the API.

pub(crate) mod calls;
pub(crate) mod endings;
pub(crate) mod hashes;
pub(crate) mod health;
pub(crate) mod judge;
pub(crate) mod logs;
pub(crate) mod package;
pub(crate) mod serving;
pub(crate) mod spec;
pub(crate) mod state;
pub(crate) mod workloads;
