//! The TLS listener: connections, HTTP/2 and HTTP/1.1, client certificates, an orderly end.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use rustls::pki_types::CertificateDer;
use sampan_http::BoxedStream;
use sampan_http::server::{Protocol, Server, Service};
use sampan_pki::groups::MACHINES;
use sampan_resources::Connection;
use sampan_util::hex;
use sha2::{Digest, Sha256};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::batched::Batched;
use crate::auth::{self, KEY_EXTRA, UNIT_EXTRA, UserInfo};
use crate::body::Body;
use crate::filters::{self, Caller};
use crate::memory::{AcceptQueue, Client, Sizes};
use crate::server::ApiServer;
use crate::state::ServerState;
use sampan_pki::{ClientCertificate, Pki, until_revoked};

const HANDSHAKE: Duration = Duration::from_secs(10);
const HEADERS: Duration = Duration::from_secs(32);
const PING_EVERY: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(15);
/// The unsent bytes that TLS keeps for a connection, and HTTP/2 for a response.
const SEND_BUFFER: usize = 16 << 10;
/// How long requests under way may take when the server goes down.
const DRAIN: Duration = Duration::from_secs(10);
/// After a failed accept (out of file descriptors), a pause.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Takes over TLS connections that agreed on a protocol of its own instead of HTTP.
pub trait Handover: Send + Sync + 'static {
    /// The protocol's name in TLS (ALPN).
    fn protocol(&self) -> &[u8];

    /// Takes a connection: its stream, the certificates that the other side showed (checked against
    /// the client authority; none if it showed none), and where it comes from. Must not block.
    fn adopt(&self, stream: TlsStream<TcpStream>, chain: Vec<CertificateDer<'static>>, remote: SocketAddr);
}

/// Accepts connections until `shutdown`, then drains them.
pub(super) async fn serve(
    server: &ApiServer,
    listener: TcpListener,
    config: rustls::ServerConfig,
    shutdown: CancellationToken,
) {
    let (state, pki) = (&server.state, &server.pki);
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let connections = TaskTracker::new();
    connections.spawn(renew(Arc::clone(pki), shutdown.clone()));
    let lobby = AcceptQueue::new(&state.memory);
    loop {
        let accepting = async {
            let accepted = listener.accept().await?;
            std::io::Result::Ok((accepted, lobby.enter().await))
        };
        let accepted = tokio::select! {
            accepted = accepting => accepted,
            () = shutdown.cancelled() => break,
        };
        match accepted {
            Ok(((stream, peer), slot)) => {
                let (server, acceptor, shutdown) = (server.clone(), acceptor.clone(), shutdown.clone());
                connections.spawn(async move {
                    let Some(client) = admit(&server.state, &stream, slot, &shutdown).await else { return };
                    // Boxed, so that a socket that is not admitted takes little memory.
                    let served = Box::pin(connection(server, acceptor, (stream, peer), &client, shutdown));
                    let served = tokio::select! {
                        served = served => served,
                        () = client.evicted() => Err("it was idle or stalled, and others needed its place".into()),
                    };
                    if let Err(error) = served {
                        tracing::debug!(%peer, error = &*error as &dyn std::error::Error, "API connection failed");
                    }
                });
            }
            Err(error) => {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "failed to accept an API connection"
                );
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    state.shutdown.cancel();
    connections.close();
    if timeout(DRAIN + ACCEPT_PAUSE, connections.wait()).await.is_err() {
        tracing::warn!("timed out draining API connections");
    }
}

/// Renews certificates while the server runs, and as soon as the clock is set.
pub async fn renew(pki: Arc<Pki>, shutdown: CancellationToken) {
    let mut jumps = sampan_clock::Jumps::default();
    // The first check is at once: the clock may have been set since the certificates were loaded.
    let mut pause = Duration::ZERO;
    while shutdown.run_until_cancelled(jumps.within(pause)).await.is_some() {
        pause = pki.check_interval();
        match pki.renew_due(pki.now()) {
            Ok(true) => tracing::info!("certificates were renewed"),
            Ok(false) => {}
            Err(error) => {
                tracing::error!(error = &error as &dyn std::error::Error, "failed to renew certificates");
            }
        }
    }
}

/// Waits until the peer has sent something, and then for the memory of a connection.
async fn admit(
    state: &ServerState,
    stream: &TcpStream,
    slot: Connection,
    shutdown: &CancellationToken,
) -> Option<Arc<Client>> {
    let admitting = async {
        stream.readable().await.ok()?;
        let _waiting = slot.begin();
        Some(state.memory.admit().await)
    };
    tokio::select! {
        admitted = timeout(HEADERS, admitting) => admitted.ok().flatten(),
        () = slot.evicted() => None,
        () = shutdown.cancelled() => None,
    }
}

async fn connection(
    server: ApiServer,
    acceptor: TlsAcceptor,
    (stream, remote): (TcpStream, SocketAddr),
    client: &Arc<Client>,
    shutdown: CancellationToken,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    stream.set_nodelay(true)?;
    let mut stream = timeout(HANDSHAKE, client.while_busy(acceptor.accept(stream))).await??;
    if let Some(handover) =
        server.handover.filter(|h| stream.get_ref().1.alpn_protocol() == Some(h.protocol()))
    {
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let chain = chain.iter().map(|certificate| certificate.clone().into_owned()).collect();
        handover.adopt(stream, chain, remote);
        return Ok(());
    }
    let state = server.state;
    let (pki, sizes) = (server.pki, state.memory.sizes);
    let (socket, session) = stream.get_mut();
    if let Some(bytes) = sizes.socket_buffer() {
        session.set_buffer_limit(Some(SEND_BUFFER));
        let socket = socket2::SockRef::from(&*socket);
        socket.set_send_buffer_size(bytes).and_then(|()| socket.set_recv_buffer_size(bytes))?;
    }
    let (caller, of_user, http2) = peer(&stream, &pki);
    let certificate = crate::metrics::ClientCertificate::of(stream.get_ref().1.peer_certificates());
    let stream = Batched::new(client.attach(stream), http2);
    let stream: BoxedStream = match (&caller, of_user) {
        (Caller::Network(Some(_)), Some(of_user)) => {
            Box::new(until_revoked(stream, || pki.ledger().revoked(of_user.clone())))
        }
        _ => Box::new(stream),
    };
    let revoked = revoked(Arc::clone(&state), caller.clone());
    let client = Arc::clone(client);
    let service: Service = Box::new(move |request| {
        certificate.count_request();
        let mut request = request.map(Body::new);
        if request.uri().path().starts_with(auth::EXTENSION_ROOT) {
            request.extensions_mut().insert(remote);
        }
        let responding =
            filters::handle(Arc::clone(&state), caller.clone(), Some(Arc::clone(&client)), request);
        Box::pin(responding.map(|response| response.map(sampan_http::body)))
    });
    let drained = shutdown.cancelled().then(|()| tokio::time::sleep(DRAIN));
    tokio::select! {
        ended = settings(http2, sizes).serve(stream, service, Box::pin(shutdown.cancelled())) => return Ok(ended?),
        // Whatever is under way, watches too, ends with the connection.
        why = revoked => tracing::info!(%remote, why, "closing the connection of a machine whose certificate is no longer accepted"),
        () = drained => tracing::debug!(%remote, "timed out draining an API connection"),
    }
    Ok(())
}

/// Waits until the machine at the other end is refused, having been accepted when it connected: one that
/// connects later gets the reason in an answer.
async fn revoked(state: Arc<ServerState>, caller: Caller) -> String {
    let Caller::Network(Some(user)) = caller else { return std::future::pending().await };
    match (&state.revocations, user.extra.get(KEY_EXTRA).and_then(|keys| keys.first())) {
        (Some(revocations), Some(key)) if revocations.refusal(&user.name, key).is_none() => {
            auth::revoked(&**revocations, &user.name, key).await
        }
        _ => std::future::pending().await,
    }
}

/// How a connection speaks HTTP: which of the two was agreed on already.
fn settings(http2: bool, sizes: Sizes) -> Server {
    let mut server = Server::new(if http2 { Protocol::Http2 } else { Protocol::Http1 }, HEADERS);
    server.http1.max_buf_size(sizes.http1_buffer as usize);
    // The connection's window has room for all streams: a request that waits for memory must not block the body of one
    // that has it.
    server
        .http2
        .max_concurrent_streams(sizes.streams)
        .max_header_list_size(sizes.headers)
        .initial_stream_window_size(sizes.window)
        .initial_connection_window_size(sizes.window.saturating_mul(sizes.streams).min(1 << 30))
        .max_send_buf_size(sizes.socket_buffer().map_or(400 << 10, |_| SEND_BUFFER))
        .keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_TIMEOUT);
    server
}

/// The peer's identity, its certificate if that is a user's, and whether HTTP/2 was agreed on.
fn peer(stream: &TlsStream<TcpStream>, pki: &Pki) -> (Caller, Option<ClientCertificate>, bool) {
    let (_, session) = stream.get_ref();
    let http2 = session.alpn_protocol() == Some(b"h2");
    let leaf = session.peer_certificates().and_then(|chain| chain.first());
    let of_user = leaf.and_then(ClientCertificate::from_der);
    let refusal = of_user.as_ref().and_then(|certificate| {
        pki.ledger().observe(certificate);
        pki.ledger().refusal(certificate)
    });
    let caller = match (leaf.and_then(certificate_user).map(Arc::new), refusal) {
        (Some(user), Some(why)) => Caller::Revoked(user, why),
        (user, _) => Caller::Network(user),
    };
    (caller, of_user, http2)
}

/// The user that a client certificate names. The caller has checked that our authority signed it.
pub fn certificate_user(certificate: &CertificateDer<'_>) -> Option<UserInfo> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let subject = certificate.subject();
    let name = subject.iter_common_name().next()?.as_str().ok()?;
    let groups = subject.iter_organization().filter_map(|group| group.as_str().ok());
    if name.is_empty() {
        return None;
    }
    let mut user = UserInfo::new(name, groups);
    if MACHINES.iter().any(|group| user.in_group(group)) {
        let digest = Sha256::digest(certificate.public_key().raw);
        user.extra.insert(KEY_EXTRA.to_owned(), vec![hex::encode(&digest)]);
        if let Some(unit) = subject.iter_organizational_unit().next().and_then(|unit| unit.as_str().ok()) {
            user.extra.insert(UNIT_EXTRA.to_owned(), vec![unit.to_owned()]);
        }
    }
    Some(user)
}
