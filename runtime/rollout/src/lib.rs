//! What every update of many machines needs, whether a Release brings them a bundle or a Plan a binary.
//!
//! [`waves`] decide who is next, from what the leader knows of [`sites`]. Pods can put an update off with [`holds`], and
//! the leader reaches a node by a [`node_call`]. Nothing here knows what is installed, or writes a status.

pub mod duration;
pub mod holds;
pub mod mirror;
pub mod node_call;
pub mod objects;
pub mod sites;
pub mod waves;
