//! The node's part in connections between pods of different nodes (see [`sampan_tunnel::streams`]): it
//! connects to its own pods ([`deliver`]) and requests connections to those of others from their machines ([`direct`]) or
//! from servers ([`machines`]). Datagrams are messages on such a stream ([`datagrams`]).
//!
//! These streams use separate connections between the machines: slow clients may delay each
//! other, but never the node's API requests.

pub(crate) mod datagrams;
pub(crate) mod deliver;
pub(crate) mod direct;
pub(crate) mod machines;
pub(crate) mod own;

pub(crate) use sampan_tunnel::streams::{
    Kind, PodRoute, StreamError, StreamMemory, StreamRequest, ask, confirm, finish, read_request,
    while_allowed,
};
