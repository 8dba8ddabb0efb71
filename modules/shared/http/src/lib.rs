//! The HTTP/1.1 server of the built-in images, for a program with its own loop. No call waits. Bodies are whole, except in an
//! [`Exchange`].

mod body;
mod exchange;
#[cfg(test)]
mod fuzz;
mod server;
mod socket;
mod wire;

pub use self::body::{Body, BodyError, MAX_HEAD_BYTES};
pub use self::exchange::Exchange;
pub use self::server::{ConnectionId, Limits, Server, listen};
pub use self::socket::{Ended, Socket};
pub use self::wire::{Request, Response, is_managed};
