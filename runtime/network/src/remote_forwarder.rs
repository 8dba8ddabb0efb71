//! TCP connections from this machine to pods of other nodes, where one of the two machines cannot use the cluster's
//! pod addresses, or they are at different sites. No packets can be routed between such machines, so each connection is forwarded as a stream.
//!
//! A client that is about to connect to such a pod connects to a listening socket of this machine instead
//! ([`RemotePodForwarder::local_address`]). The socket has the loopback address that stands for the pod's. Its connections
//! are forwarded to the pod's node, together with the client's address. The socket is closed when it was not used for
//! a while.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sampan_http::buffers::copy::{IDLE_CONNECTION, copy_bidirectional};
use sampan_http::buffers::relayed::Relayed;
use sampan_http::buffers::{Allowance, Pools};
use sampan_resources::Consumer;
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::proxy::{listen, reset_on_close};
use crate::remote::RemotePods;
use crate::stand_in::StandIn;
use crate::{Cidrs, Overlay};

/// How long a socket stays open without a new connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest number of sockets that are open at a time.
const MAX_PORTS: usize = 4096;
/// The time limit for connecting to the pod by way of its node.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// See the module's description. Cheap to clone.
#[derive(Clone)]
pub struct RemotePodForwarder(Arc<Inner>);

struct Inner {
    own: Cidrs,
    /// Whether this machine's pods have addresses of the cluster's range, not loopback addresses.
    routed: bool,
    stand_in: StandIn,
    overlay: Overlay,
    remote: Arc<dyn RemotePods>,
    threads: Handle,
    forwarded_ports: Mutex<ForwardedPorts>,
}

#[derive(Default)]
struct ForwardedPorts {
    /// The listening sockets, by the pod's address.
    open: HashMap<SocketAddr, ForwardedPort>,
    /// The pods' addresses, by the address of the listening socket.
    meant: HashMap<SocketAddr, SocketAddr>,
}

struct ForwardedPort {
    at: SocketAddr,
    used: Instant,
}

impl RemotePodForwarder {
    /// For a node whose pods have the range `own`, which is a part of `cluster` or of the loopback range. Must be
    /// called on the Tokio runtime that is to forward the connections.
    pub fn new(cluster: Cidrs, own: Cidrs, overlay: Overlay, remote: Arc<dyn RemotePods>) -> Self {
        Self(Arc::new(Inner {
            own,
            routed: cluster.overlaps(own),
            stand_in: StandIn::new(cluster, own),
            overlay,
            remote,
            threads: Handle::current(),
            forwarded_ports: Mutex::default(),
        }))
    }

    /// The address of this machine to which a client must connect in order to reach `to`; `None` if it can connect to
    /// `to` itself.
    pub fn local_address(&self, to: SocketAddr) -> Option<SocketAddr> {
        let IpAddr::V4(ip) = to.ip() else { return None };
        if self.0.own.contains(to.ip()) {
            return None;
        }
        let node = self.0.overlay.node_of(ip)?;
        if self.0.routed && !ip.is_loopback() && !self.0.overlay.is_at_another_site(&node) {
            return None;
        }
        let mut forwarded_ports = self.0.forwarded_ports.lock();
        if let Some(forwarded_port) = forwarded_ports.open.get_mut(&to) {
            forwarded_port.used = Instant::now();
            return Some(forwarded_port.at);
        }
        if forwarded_ports.open.len() >= MAX_PORTS {
            return None;
        }
        let listen_address = SocketAddr::new(self.0.stand_in.listen_address(ip)?.into(), to.port());
        // If another program uses the port, or this user may not listen on it, any free port will do.
        let opened = listen(listen_address).or_else(|_| listen(SocketAddr::new(listen_address.ip(), 0)));
        let (listener, at) = match opened.and_then(|listener| Ok((listener.local_addr()?, listener))) {
            Ok((at, listener)) => (listener, at),
            Err(error) => {
                tracing::warn!(%to, %error, "a pod of another node cannot be reached");
                return None;
            }
        };
        forwarded_ports.open.insert(to, ForwardedPort { at, used: Instant::now() });
        forwarded_ports.meant.insert(at, to);
        self.0.threads.spawn(self.clone().serve(listener, to, node));
        Some(at)
    }

    /// The address of the pod whose connections the socket at `at` forwards. Any other address is returned unchanged.
    pub fn original_destination(&self, at: SocketAddr) -> SocketAddr {
        self.0.forwarded_ports.lock().meant.get(&at).copied().unwrap_or(at)
    }

    async fn serve(self, listener: TcpListener, to: SocketAddr, node: String) {
        let listener = match tokio::net::TcpListener::from_std(listener) {
            Ok(listener) => listener,
            Err(error) => {
                tracing::warn!(%to, %error, "a pod of another node cannot be reached");
                self.0.forwarded_ports.lock().close(to);
                return;
            }
        };
        let allowance = Pools::of(Consumer::Traffic).allowance();
        loop {
            match timeout(IDLE_TIMEOUT, listener.accept()).await {
                Ok(Ok((connection, client))) => {
                    let Some(memory) = allowance.connections().take(IDLE_CONNECTION) else {
                        tracing::debug!(%client, %to, "the memory budget has no room for a connection to another node");
                        reset_on_close(connection.as_fd());
                        continue;
                    };
                    let (remote, node, allowance) =
                        (Arc::clone(&self.0.remote), node.clone(), allowance.clone());
                    sampan_util::spawn(async move {
                        let _memory = memory;
                        if let Err(error) =
                            forward_connection(connection, client, &*remote, &node, to, &allowance).await
                        {
                            tracing::debug!(%client, %to, node, %error, "a connection to another node ended early");
                        }
                    });
                }
                Ok(Err(error)) => {
                    tracing::warn!(%to, %error, "failed to accept connections to a pod of another node");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                Err(_) => {
                    let mut forwarded_ports = self.0.forwarded_ports.lock();
                    if forwarded_ports
                        .open
                        .get(&to)
                        .is_none_or(|forwarded_port| forwarded_port.used.elapsed() >= IDLE_TIMEOUT)
                    {
                        forwarded_ports.close(to);
                        return;
                    }
                }
            }
        }
    }
}

impl ForwardedPorts {
    fn close(&mut self, to: SocketAddr) {
        if let Some(forwarded_port) = self.open.remove(&to) {
            self.meant.remove(&forwarded_port.at);
        }
    }
}

async fn forward_connection(
    connection: tokio::net::TcpStream,
    client: SocketAddr,
    remote: &dyn RemotePods,
    node: &str,
    to: SocketAddr,
    allowance: &Allowance,
) -> io::Result<()> {
    let mut connection = Relayed::client(connection);
    let mut pod = timeout(DIAL_TIMEOUT, remote.connect_from(node, to, client.ip())).await??;
    copy_bidirectional(&mut connection, &mut pod, allowance).await
}
