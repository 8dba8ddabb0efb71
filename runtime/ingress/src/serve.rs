//! Serves a client's connection: HTTP/1.1 or HTTP/2, with or without TLS.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select;
use http::uri::Scheme;
use http_body_util::BodyExt as _;
use sampan_http::BoxedStream;
use sampan_http::buffers::Sizes;
use sampan_http::reset::{Connection, Versions};
use sampan_http::server::{Protocol, Server, Service};
use tokio::net::TcpStream;

use super::headers::Client;
use super::memory::Admitted;
use super::respond::InProgress;
use super::{Inner, proxy_protocol};

/// The time limit for a client's TLS handshake, and for a PROXY header.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for receiving the headers of a request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(75);
/// How many requests may be in progress on one HTTP/2 connection.
const MAX_STREAMS: u32 = 250;

/// The protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    /// HTTP.
    Plain,
    /// HTTPS.
    Tls,
}

/// Limits what TLS holds for a client that does not read.
fn limit_buffer(session: &mut rustls::ServerConnection) {
    session.set_buffer_limit(Some(Sizes::of_this_machine().copy()));
}

impl Inner {
    /// Serves a connection to its end, or until the ingress stops: then requests in progress are completed.
    /// An idle connection also ends when it is evicted to admit a new client.
    pub(super) async fn serve(
        self: Arc<Self>,
        connection: TcpStream,
        client: SocketAddr,
        kind: Kind,
        admitted: Admitted,
    ) {
        let admitted = Arc::new(admitted);
        let (serving, evicted) = (
            pin!(self.handshake(connection, client, kind, admitted.clone())),
            pin!(admitted.connection.evicted()),
        );
        select(serving, evicted).await;
    }

    async fn handshake(
        self: Arc<Self>,
        mut connection: TcpStream,
        client: SocketAddr,
        kind: Kind,
        admitted: Arc<Admitted>,
    ) {
        let port = if kind == Kind::Tls { self.ports.https } else { self.ports.http };
        let mut address = client.ip();
        if self.proxy_protocol.iter().any(|range| range.contains(&address)) {
            let read = tokio::time::timeout(HANDSHAKE_TIMEOUT, proxy_protocol::client(&mut connection)).await;
            match read.unwrap_or_else(|late| Err(late.into())) {
                Ok(named) => address = named.unwrap_or(address),
                Err(error) => {
                    return tracing::debug!(%client, %error, "failed to read a load balancer's PROXY protocol header; closing the connection");
                }
            }
        }
        let client = Client::new(address, port, kind == Kind::Tls, admitted);
        let (connection, versions) = Connection::new(connection);
        match kind {
            Kind::Plain => self.serve_http(Box::new(connection), client, versions).await,
            Kind::Tls => {
                match tokio::time::timeout(HANDSHAKE_TIMEOUT, self.tls.accept_with(connection, limit_buffer))
                    .await
                {
                    Ok(Ok(connection)) => self.serve_http(Box::new(connection), client, versions).await,
                    Ok(Err(error)) => {
                        tracing::debug!(client = %client.address, %error, "a TLS handshake with a client failed")
                    }
                    Err(_) => {
                        tracing::debug!(client = %client.address, "a client's TLS handshake timed out")
                    }
                }
            }
        }
    }

    async fn serve_http(self: &Arc<Self>, connection: BoxedStream, client: Client, versions: Versions) {
        let address = client.address;
        let shared = Arc::new((Arc::clone(self), client));
        let service: Service = Box::new(move |mut request| {
            let shared = Arc::clone(&shared);
            versions.record(request.version());
            Box::pin(async move {
                let (by, client) = &*shared;
                let span = by.tracer.as_ref().map(|tracer| {
                    let scheme = if client.tls { Scheme::HTTPS } else { Scheme::HTTP };
                    tracer.server_span(&mut request, &scheme)
                });
                let mut response = by.respond(request, client).await;
                // The request is in flight until its response's body is dropped.
                let in_flight = response.extensions_mut().remove::<InProgress>();
                let holding = move |error| {
                    let _held = &in_flight;
                    error
                };
                let response = response.map(|body| sampan_http::body(body.map_err(holding)));
                match span {
                    Some(span) => span.end_with(response).map(sampan_http::body),
                    None => response,
                }
            })
        });
        let mut server = Server::new(Protocol::Either, HEAD_TIMEOUT);
        server.http2.max_concurrent_streams(MAX_STREAMS);
        if let Err(error) = server.serve(connection, service, Box::pin(self.stopping.cancelled())).await {
            tracing::debug!(client = %address, %error, "a client's connection ended early");
        }
    }
}
