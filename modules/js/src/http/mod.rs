//! HTTP in both directions, with whole bodies and without blocking.

mod encoding;
mod fetch;

use std::time::Duration;

pub use sampan_http::{ConnectionId, Request, Response, Server};

pub use self::fetch::{Fetch, FetchError};
use crate::engine::Limits;

const HEAP_BYTES_PER_CONNECTION: usize = 128 << 10;

/// A request of the script.
#[derive(Debug, PartialEq, Eq)]
pub struct Outgoing {
    pub method: String,
    /// With its colon.
    pub scheme: String,
    pub host: String,
    pub path: String,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

/// A server for the script's handler, which does not listen yet.
pub fn server(limits: &Limits) -> Server {
    let limits = sampan_http::Limits {
        connections: (limits.heap_bytes / HEAP_BYTES_PER_CONNECTION).clamp(8, 128),
        patience: Duration::from_secs(1),
        body_bytes: limits.body_bytes(),
        buffer_bytes: 2 * limits.body_bytes(),
        keeps_alive: true,
    };
    Server::new(Vec::new(), limits)
}
