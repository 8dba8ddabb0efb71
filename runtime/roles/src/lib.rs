//! Assembles the two roles of a machine, [`agent`] and [`server`], from a node and the parts of the control plane. A server
//! with a read-only disk runs as an agent, so `server` imports `agent`.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

pub mod agent;
mod cluster_cidrs;
pub mod factory_files;
pub mod factory_reset;
mod machine;
mod peer_clocks;
pub mod server;
pub mod stopped;
mod stored_bundles;
pub mod ui;
