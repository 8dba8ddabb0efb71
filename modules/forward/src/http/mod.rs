//! HTTP/1.1 for the outputs: one request at a time, on a connection that is kept.
//!
//! The node's `wasi:http` is not used, because it has neither a CA nor a client certificate for a single server.

mod client;
#[cfg(test)]
mod fuzz;
mod response;
mod url;

use base64ct::{Base64, Encoding as _};

pub use self::client::{Client, Failure, Request, Server, Verification};
pub use self::response::Response;
pub use self::url::{Range, Url, encode};

/// The value of the header `Authorization` for a login.
pub fn basic(user: impl AsRef<[u8]>, password: impl AsRef<[u8]>) -> String {
    let login = [user.as_ref(), b":", password.as_ref()].concat();
    format!("Basic {}", Base64::encode_string(&login))
}
