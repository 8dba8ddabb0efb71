//! A node without a control plane in its process: the API over one outgoing connection, and a sealed mirror
//! from which the node can start.
//!
//! On the node: [`Agent`] has one connection to a server ([`link`]), gives the kubelet a client
//! whose requests use it ([`api`]), keeps an encrypted copy of the objects that the node's pods need
//! ([`mirror`]), answers from it while no server can be reached ([`offline`]), then stands in for the controllers
//! ([`stand_in`]), and serves it to local clients ([`local_api`]). A server's own node is an [`OwnNode`], which has no API
//! while the server has no quorum. Both connect to pods of other nodes ([`NodeRouter`] is a
//! [`sampan_network::remote::RemotePods`]). The servers' side is `sampan_tunnel`. The agents of one site
//! tell each other notes without a server ([`NodeRouter::post_note`]).
//!
//! Nothing here drives containers or accesses a server's store.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod agent;
pub mod api;
mod error;
mod lease;
pub mod link;
pub mod local_api;
pub mod mirror;
mod neighbours;
pub mod offline;
mod own;
mod packets;
mod pods;
mod quorum_check;
mod router;
mod servers;
mod serving;
#[cfg(test)]
#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
mod simulation;
mod site_versions;
pub mod stand_in;

pub use agent::{Agent, AgentConfig, behind};
pub use api::{ApiError, ApiOverStreams};
pub use error::AgentError;
pub use link::{Connected, Link, LinkConfig, LinkState, Timing};
pub use mirror::{Mirror, MirrorConfig};
pub use own::OwnNode;
pub use pods::own::IsPod;
pub use router::NodeRouter;
pub use servers::stored_addresses;
pub use site_versions::SITE_VERSIONS_FILE;
pub use stand_in::StandIn;
