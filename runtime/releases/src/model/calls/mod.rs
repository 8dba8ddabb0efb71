//! The leader's calls to nodes. Nodes of earlier versions read and write the same forms.

pub(crate) mod guard;
pub(crate) mod install;
pub(crate) mod ports;
pub(crate) mod stamps;

/// Asks a node whether the pods with some UIDs are ready.
pub(crate) const CONFIRM: &str = "releases/confirm";
/// Asks a node whether one of its pods refuses connections at an address.
pub(crate) const PROBE: &str = "releases/probe";
