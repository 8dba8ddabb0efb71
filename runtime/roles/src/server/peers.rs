//! Connections between machines: those that this server opens, and those that it accepts.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use sampan_apiserver::Handover;
use sampan_plans::Executor;
use sampan_raft::{QuicPeers, RaftStore};
use sampan_transport::{ALPN, Connection, Endpoint, KeyId, Purpose, Role, Stream, Target, TransportError};
use sampan_tunnel::{ServerInfo, TunnelServer};
use sampan_util::late::Late;
use tokio_util::sync::CancellationToken;

/// Connections to other servers for everything except Raft: one each, and another one each for pods, whose slow
/// clients must not delay other streams. They are opened when they are needed.
pub(super) struct OtherServers {
    endpoint: Endpoint,
    connections: Mutex<HashMap<(KeyId, bool), Connection>>,
}

impl OtherServers {
    pub(super) fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, connections: Mutex::default() }
    }

    pub(super) async fn open(&self, server: &ServerInfo, purpose: Purpose) -> Result<Stream, TransportError> {
        let for_pods = purpose == Purpose::Pod;
        let held = self.connections.lock().get(&(server.key, for_pods)).cloned();
        if let Some(connection) = held.filter(|connection| connection.close_reason().is_none())
            && let Ok(stream) = connection.open(purpose).await
        {
            return Ok(stream);
        }
        let target = Target {
            addresses: server.addresses.clone(),
            role: Role::Server,
            key: Some(server.key),
            allow_tcp: true,
        };
        let connection = self.endpoint.connect(&target).await?;
        if for_pods {
            connection.carry_many();
        }
        let stream = connection.open(purpose).await?;
        self.connections.lock().insert((server.key, for_pods), connection);
        Ok(stream)
    }
}

/// Accepts connections of other servers and of nodes until `shutdown`.
pub(super) async fn accept(
    endpoint: Endpoint,
    (store, peers): (Arc<RaftStore>, QuicPeers),
    tunnels: Late<TunnelServer>,
    plans: Executor,
    shutdown: CancellationToken,
) {
    loop {
        let accepted = tokio::select! {
            accepted = endpoint.accept() => accepted,
            () = shutdown.cancelled() => None,
        };
        let Some(connection) = accepted else { return };
        if connection.peer().role == Role::Server {
            let locating = locate(connection.clone(), Arc::downgrade(&store), peers.clone());
            sampan_util::spawn(shutdown.clone().run_until_cancelled_owned(locating));
        }
        let (store, tunnels, plans) = (Arc::clone(&store), tunnels.clone(), plans.clone());
        sampan_util::spawn(async move {
            match (connection.peer().role, tunnels.get()) {
                (Role::Server, _) => serve_server(connection, &store, &tunnels, &plans).await,
                (Role::Node, Some(tunnels)) => tunnels.serve(connection).await,
                (Role::Node, None) => connection.close("this server is still starting"),
            }
        });
    }
}

/// The `host:port` of a server's URL.
pub(super) fn address_of(url: &str) -> Option<String> {
    let url: http::Uri = url.parse().ok()?;
    Some(format!("{}:{}", url.host()?, url.port_u16().unwrap_or(6443)))
}

/// Remembers where a member has connected from, if its record lacks that address. If the leader cannot reach it, the address
/// goes into the record, which the member corrects as soon as it is reached.
async fn locate(connection: Connection, store: std::sync::Weak<RaftStore>, peers: QuicPeers) {
    const CHECK_INTERVAL: Duration = Duration::from_secs(2);
    let id = connection.peer().key.member_id();
    let record = |store: &RaftStore| {
        store.members().into_iter().map(|status| status.member).find(|member| member.id == id)
    };
    let Some(member) = store.upgrade().and_then(|store| record(&store)) else { return };
    let mut remote = connection.remote();
    remote.set_ip(remote.ip().to_canonical());
    if !connection.is_quic() {
        // Only QUIC sends from the port on which it listens.
        let port = member.addresses.iter().find_map(|address| address.rsplit_once(':')?.1.parse().ok());
        remote.set_port(port.unwrap_or(6443));
    }
    let address = remote.to_string();
    if member.addresses.contains(&address) {
        return;
    }
    peers.set_hint(id, address.clone());
    while connection.close_reason().is_none() {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(store) = store.upgrade() else { return };
        let Ok(statuses) = store.member_statuses().await else { continue };
        let Some(mut status) = statuses.into_iter().find(|status| status.member.id == id) else { return };
        if status.reachable != Some(false) || status.member.addresses != member.addresses {
            return;
        }
        // The record keeps its size, however often a member is lost.
        status.member.addresses.truncate(2);
        status.member.addresses.insert(0, address.clone());
        if store.update_member(status.member).await.is_ok() {
            tracing::info!(
                server = member.name,
                address,
                "told the leader where another server has connected from"
            );
            return;
        }
    }
}

/// Serves the streams of another server until its connection ends.
async fn serve_server(
    connection: Connection,
    store: &Arc<RaftStore>,
    tunnels: &Late<TunnelServer>,
    plans: &Executor,
) {
    while let Ok((purpose, stream)) = connection.accept().await {
        match purpose {
            Purpose::Raft | Purpose::RaftSnapshot | Purpose::Forward => {
                let (store, peer) = (Arc::clone(store), connection.peer().clone());
                sampan_util::spawn(async move { store.serve_stream(purpose, stream, &peer).await });
            }
            // The store itself refuses former members; they learn of their removal from the refusal.
            Purpose::Relay => match tunnels.get().as_deref().cloned() {
                Some(tunnels) if tunnels.refusal(connection.peer()).is_none() => {
                    sampan_util::spawn(async move { tunnels.serve_relay(stream).await });
                }
                _ => drop(stream),
            },
            Purpose::Content => match tunnels.get() {
                Some(tunnels) => tunnels.serve_content(stream, connection.peer()),
                None => drop(stream),
            },
            Purpose::Pod => match tunnels.get().as_deref().cloned() {
                Some(tunnels) if tunnels.refusal(connection.peer()).is_none() => {
                    // This side only opens streams; the accepting side limits their number.
                    connection.carry_many();
                    let connection = connection.clone();
                    sampan_util::spawn(async move { tunnels.serve_pod(stream, connection).await });
                }
                _ => drop(stream),
            },
            Purpose::Control => {
                super::plans::serve(stream, connection.peer(), tunnels.get().as_deref(), plans)
            }
            other => {
                tracing::debug!(purpose = %other, "a server opened a stream that is not for servers");
            }
        }
    }
}

/// Accepts machines that connect to the API's port over TCP, because UDP is blocked on their way.
pub(super) struct OverTcp(pub(super) Endpoint);

impl Handover for OverTcp {
    fn protocol(&self) -> &[u8] {
        ALPN
    }

    fn adopt(
        &self,
        stream: tokio_rustls::server::TlsStream<tokio::net::TcpStream>,
        chain: Vec<CertificateDer<'static>>,
        remote: std::net::SocketAddr,
    ) {
        if let Err(error) = self.0.adopt(stream, chain, remote) {
            tracing::debug!(%remote, error = %sampan_util::error::chain(&error), "refused a machine's connection");
        }
    }
}
