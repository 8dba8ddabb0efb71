//! The kubelet port: HTTPS on the node's addresses, for scrapers of metrics. Servers never use it; they reach the
//! kubelet through the node's own connection.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures::FutureExt as _;
use http::Request;
use http::request::Parts;
use sampan_http::BodyError;
use sampan_http::server::{Protocol, Server, Service};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;
use tower::ServiceExt as _;

use super::access::Access;
use super::memory::SCRAPERS;
use crate::config::Config;

/// Maximum number of connections to one address; further ones are closed at once.
const MAX_CONNECTIONS: usize = 16;
/// The time limit for the TLS handshake, and then for the request's headers.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for a whole connection, which carries one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size of a request's headers, in bytes.
const MAX_HEAD: usize = 32 << 10;
/// What a connection holds, in bytes: TLS, the headers, and the metrics of a few dozen pods.
const CONNECTION_MEMORY: usize = 192 << 10;
/// The pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The sockets of the port. Dropping it closes them.
pub(crate) struct Listener {
    /// The configured port.
    wanted: u16,
    /// The port of the sockets.
    port: u16,
    sockets: HashMap<IpAddr, AbortOnDropHandle<()>>,
    shared: Arc<Shared>,
}

struct Shared {
    tls: TlsAcceptor,
    access: Access,
    router: Router,
}

impl Listener {
    /// A listener without sockets yet; `None` if the node has no kubelet port.
    pub(crate) fn new(config: &Config, router: Router) -> Option<Self> {
        let (wanted, certificate) = config.server_port.zip(config.server_certificate.clone())?;
        let provider = Arc::new(sampan_http::tls::provider());
        let tls = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let tls =
            tls.inspect_err(|error| tracing::error!(%error, "failed to set up TLS for the kubelet port"));
        let tls = tls.ok()?.with_no_client_auth().with_cert_resolver(certificate);
        let access = Access::new(config.client.clone(), config.node_name.clone());
        let shared = Arc::new(Shared { tls: TlsAcceptor::from(Arc::new(tls)), access, router });
        Some(Self { wanted, port: wanted, sockets: HashMap::new(), shared })
    }

    /// Listens on these addresses, and on no others. Returns the port if the first address has it: a scraper that
    /// is told of a port sends its token there.
    pub(crate) fn follow(&mut self, addresses: &[IpAddr]) -> Option<u16> {
        self.sockets.retain(|address, _| addresses.contains(address));
        for address in addresses {
            if !self.sockets.contains_key(address)
                && let Err(error) = self.open(*address)
            {
                tracing::debug!(%address, %error, "failed to open the kubelet port; retrying later");
            }
        }
        self.sockets.contains_key(addresses.first()?).then_some(self.port)
    }

    fn open(&mut self, address: IpAddr) -> io::Result<()> {
        let socket = if self.sockets.is_empty() {
            bind_or_move(address, self.wanted)?
        } else {
            std::net::TcpListener::bind((address, self.port))?
        };
        self.port = socket.local_addr()?.port();
        socket.set_nonblocking(true)?;
        sampan_http::buffers::socket::limit_clients(&socket);
        let task = sampan_util::spawn(accept(TcpListener::from_std(socket)?, self.shared.clone()));
        self.sockets.insert(address, AbortOnDropHandle::new(task));
        Ok(())
    }
}

/// Listens on the port, or on a free one if that fails: scrapers read the port from the node's status.
fn bind_or_move(address: IpAddr, port: u16) -> io::Result<std::net::TcpListener> {
    std::net::TcpListener::bind((address, port)).or_else(|error| {
        let socket = std::net::TcpListener::bind((address, 0))?;
        let free = socket.local_addr()?.port();
        tracing::warn!(
            %error,
            "the kubelet port {port} cannot be used; metrics are served on port {free} (see --kubelet-port)"
        );
        Ok(socket)
    })
}

async fn accept(socket: TcpListener, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, peer)) = socket.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        if connections.len() >= MAX_CONNECTIONS {
            tracing::debug!(%peer, "the kubelet port has too many connections");
            continue;
        }
        let serving = timeout(CONNECTION_TIMEOUT, serve(stream, shared.clone()).boxed());
        connections.spawn(async move {
            if let Ok(Err(error)) = serving.await {
                tracing::debug!(%peer, %error, "a connection to the kubelet port failed");
            }
        });
    }
}

async fn serve(stream: TcpStream, shared: Arc<Shared>) -> Result<(), BodyError> {
    let _memory = SCRAPERS.connections().take(CONNECTION_MEMORY).ok_or("the memory budget has no room")?;
    stream.set_nodelay(true)?;
    let stream = timeout(HEAD_TIMEOUT, shared.tls.accept(stream)).await??;
    let service: Service = Box::new(move |request| {
        let responding = respond(shared.clone(), request.into_parts().0);
        Box::pin(responding.map(|response| response.map(sampan_http::body)))
    });
    let mut server = Server::new(Protocol::Http1, HEAD_TIMEOUT);
    server.http1.keep_alive(false).max_buf_size(MAX_HEAD);
    server.serve(Box::new(stream), service, Box::pin(std::future::pending())).await?;
    Ok(())
}

async fn respond(shared: Arc<Shared>, head: Parts) -> Response {
    if let Err(refusal) = shared.access.check(&head).await {
        return refusal.into_response();
    }
    let Ok(response) = shared.router.clone().oneshot(Request::from_parts(head, Body::empty())).await;
    response
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn a_port_that_another_program_holds_is_left_to_it() {
        let address = IpAddr::from(Ipv4Addr::LOCALHOST);
        let other = std::net::TcpListener::bind((address, 0)).unwrap();
        let taken = other.local_addr().unwrap().port();
        assert_ne!(bind_or_move(address, taken).unwrap().local_addr().unwrap().port(), taken);
    }
}
