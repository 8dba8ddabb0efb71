//! The containers of this process: the interface through which proxy, ingress and probes reach HTTP handlers without
//! a connection of their own.

use std::io;
use std::net::{SocketAddr, TcpStream};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::combinators::UnsyncBoxBody;

/// The body of a request to a handler, or of its response.
pub type LocalBody = UnsyncBoxBody<Bytes, io::Error>;

/// Sends one request to a handler.
pub type LocalHandler =
    Box<dyn FnOnce(Request<LocalBody>) -> BoxFuture<'static, io::Result<Response<LocalBody>>> + Send>;

/// The containers of this process.
pub trait LocalPods: Send + Sync + 'static {
    /// Passes a client's connection to the container that serves `to`.
    ///
    /// # Errors
    /// When no container of this process serves it: the error returns the connection.
    fn hand_over(&self, to: SocketAddr, connection: TcpStream, client: SocketAddr) -> Result<(), TcpStream>;

    /// The handler that serves `to`, if there is one that takes new clients.
    fn handler(&self, _to: SocketAddr) -> Option<LocalHandler> {
        None
    }

    /// The threads on which the handlers run.
    fn handler_threads(&self) -> Option<&tokio::runtime::Handle> {
        None
    }
}
