//! Images, compiled code and files from servers to nodes, over the cluster's own connections.
//!
//! A [`Client`] opens a stream for one image, file or module. The [`Server`] checks with its [`Grants`] that the node may
//! have it; the stream then gives access to the parts of that one thing, and to nothing else. Each part is compressed,
//! against an earlier version if the node proves that it has one, and is requested in chunks that fit the link. A server
//! is itself a client of the other servers.
//!
//! The proof, for a base and for a module to compile, is a digest over the request and their content. The node stores
//! the server's entry of the index as it is, and never reads a module into memory.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod client;
mod codec;
mod download;
mod error;
mod server;
mod session;
#[cfg(test)]
mod tests;
mod wire;

pub use client::{Client, Route, Routes};
pub use error::Error;
pub use server::{Grants, Peer, Server, ServerConfig};
pub use session::ByteStream;
