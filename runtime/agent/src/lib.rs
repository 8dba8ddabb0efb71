//! A node without a control plane in its process: the API over one outgoing connection, and a sealed mirror
//! from which the node can start.
//!
//! On the node: [`Agent`] has one connection to a server ([`link`]), gives the kubelet a client
//! whose requests use it ([`api`]), keeps an encrypted copy of the objects that the node's pods need
//! ([`mirror`]), answers from it while no server can be reached ([`offline`]), and serves it
//! read-only to local clients ([`local_api`]). A server's own node is an [`OwnNode`], which has no API
//! while the server has no quorum. Both connect to pods of other nodes ([`NodeRouter`] is a
//! [`sampan_network::remote::RemotePods`]). The servers' side is `sampan_tunnel`.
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
pub mod offline;
mod own;
mod packets;
mod pods;
mod quorum_check;
mod router;
mod servers;
mod serving;

pub use agent::{Agent, AgentConfig, behind};
pub use api::{ApiError, ApiOverStreams};
pub use error::AgentError;
pub use link::{Connected, Link, LinkConfig, LinkState, Timing};
pub use mirror::{Mirror, MirrorConfig};
pub use own::OwnNode;
pub use pods::own::IsPod;
pub use router::NodeRouter;
pub use servers::stored_addresses;
