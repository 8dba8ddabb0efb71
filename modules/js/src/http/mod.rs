//! HTTP in both directions, with whole bodies and without blocking.

mod encoding;
mod fetch;
mod server;
mod wire;

use wasip2::io::streams::{OutputStream, StreamError};

pub use self::fetch::{Fetch, FetchError};
pub use self::server::{ConnectionId, Server};

/// The most bytes of one read.
const READ_BYTES: u64 = 16 << 10;

/// A request of a client.
#[derive(Debug, PartialEq, Eq)]
pub struct Request {
    pub method: String,
    pub url: String,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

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

#[derive(Debug, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

/// Whether a header describes the connection or the framing, which are not the script's.
fn is_managed(name: &str) -> bool {
    matches!(name, "connection" | "content-length" | "keep-alive" | "transfer-encoding" | "upgrade")
}

/// Writes what the stream takes now, and removes it from `bytes`. Returns whether the stream has passed everything on.
fn write(stream: &OutputStream, bytes: &mut Vec<u8>) -> Result<bool, StreamError> {
    loop {
        let room = stream.check_write()?.min(bytes.len() as u64) as usize;
        if room == 0 {
            return Ok(bytes.is_empty() && stream.check_write()? > 0);
        }
        stream.write(bytes.drain(..room).as_slice())?;
        if bytes.is_empty() {
            *bytes = Vec::new();
            stream.flush()?;
        }
    }
}
