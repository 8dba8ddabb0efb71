//! `sampan dev`: its clusters, the sources that it builds, applies and watches, and its image registry. Also how each command
//! selects its cluster, and connects to it.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

pub mod admin_client;
pub mod api_client;
mod bring_up;
pub mod clusters;
mod exit_status;
pub mod local_registry;
pub mod pods;
pub mod rootless;
pub mod selected_dir;
pub mod server;
pub mod sources;
