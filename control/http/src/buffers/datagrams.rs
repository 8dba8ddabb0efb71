//! Relays the datagrams of a UDP port to a backend. Each client has its own socket to the backend, over which the responses
//! return.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use sampan_resources::ports::{self, Owner, Transport};
use sampan_resources::{Consumer, Lease, Share};
use tokio::net::UdpSocket;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::copy::{IDLE_CONNECTION, with_buffer};
use super::{Pools, Reservation};

/// How long after its last datagram in either direction a client's socket is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The largest number of clients that one port serves at a time.
const MAX_CLIENTS: usize = 4096;

/// Decides whether a datagram may pass between the backend and this client.
pub type Filter<'a> = dyn Fn(SocketAddr) -> BoxFuture<'a, bool> + Send + Sync + 'a;

/// The socket of one client.
struct Flow {
    backend: UdpSocket,
    last_used: Mutex<Instant>,
    /// Notified when a new client takes its place.
    replaced: Notify,
    _owner: Owner,
}

type Leases = (Lease, Reservation);
type Flows = Mutex<HashMap<SocketAddr, (Arc<Flow>, Leases)>>;

/// Opens a UDP socket in the current tokio runtime.
///
/// # Errors
/// When the address is not available.
pub fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

/// What a socket binds in order to send to a backend in the machine's name.
#[must_use]
pub fn machine_source(backend: IpAddr) -> SocketAddr {
    let source = match backend {
        // A pod with a loopback address cannot reply to 127.0.0.1, which stands for itself.
        _ if backend.is_loopback() => backend,
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    SocketAddr::new(source, 0)
}

/// Relays datagrams until it is dropped. If there is no room for a new client, it replaces the one that has been idle for
/// longest. A datagram that cannot be sent is lost, as on any network.
pub async fn relay(port: UdpSocket, backend: SocketAddr, descriptors: Share, allows: &Filter<'_>) {
    let allowance = Pools::of(Consumer::Traffic).allowance();
    let lease = || descriptors.take(1).zip(allowance.connections().take(IDLE_CONNECTION / 2));
    let flows = Flows::default();
    let mut responders = FuturesUnordered::new();
    loop {
        let received = tokio::select! {
            biased;
            Some(()) = responders.next() => continue,
            received = receive(&port) => received,
        };
        // An error means that an earlier response did not reach its client.
        let Ok((datagram, client)) = received else { continue };
        if !allows(client).await {
            continue;
        }
        let known = flows.lock().get(&client).map(|(flow, _)| flow.clone());
        let flow = match known {
            Some(flow) => flow,
            None => {
                let has_room = flows.lock().len() < MAX_CLIENTS;
                let leases = if has_room { lease() } else { None };
                let Some(leases) = leases.or_else(|| replace_idlest(&flows)) else { continue };
                let Ok(flow) = Flow::connect(backend).await.map(Arc::new) else { continue };
                flows.lock().insert(client, (flow.clone(), leases));
                responders.push(flow.clone().respond(&port, client, &flows, allows));
                flow
            }
        };
        *flow.last_used.lock() = Instant::now();
        drop(flow.backend.send(&datagram).await);
    }
}

/// Ends the flow that has been idle for longest, and returns its leases.
fn replace_idlest(flows: &Flows) -> Option<Leases> {
    let mut flows = flows.lock();
    let (&client, _) = flows.iter().min_by_key(|(_, (flow, _))| *flow.last_used.lock())?;
    let (flow, leases) = flows.remove(&client)?;
    flow.replaced.notify_one();
    Some(leases)
}

/// The next datagram, and its sender. No buffer is held while it waits.
async fn receive(socket: &UdpSocket) -> io::Result<(Vec<u8>, SocketAddr)> {
    std::future::poll_fn(|cx| {
        with_buffer(|buffer| {
            let mut buffer = tokio::io::ReadBuf::new(buffer);
            socket.poll_recv_from(cx, &mut buffer).map_ok(|sender| (buffer.filled().to_vec(), sender))
        })
    })
    .await
}

impl Flow {
    async fn connect(address: SocketAddr) -> io::Result<Self> {
        let owner = Owner::default();
        let backend = ports::bind(Transport::Udp, machine_source(address.ip()), &owner, bind)?;
        backend.connect(ports::destination(Transport::Udp, address)?).await?;
        Ok(Self { backend, last_used: Mutex::new(Instant::now()), replaced: Notify::new(), _owner: owner })
    }

    /// Passes the backend's responses to the client, until the flow ends.
    async fn respond(
        self: Arc<Self>,
        port: &UdpSocket,
        client: SocketAddr,
        flows: &Flows,
        allows: &Filter<'_>,
    ) {
        let expires_at = || *self.last_used.lock() + IDLE_TIMEOUT;
        while Instant::now() < expires_at() {
            let received = tokio::select! {
                () = self.replaced.notified() => break,
                () = tokio::time::sleep_until(expires_at()) => continue,
                received = receive(&self.backend) => received,
            };
            let Ok((datagram, _)) = received else { break };
            if !allows(client).await {
                break;
            }
            *self.last_used.lock() = Instant::now();
            drop(port.send_to(&datagram, client).await);
        }
        let mut flows = flows.lock();
        // If it was replaced, its client may have a newer flow.
        if flows.get(&client).is_some_and(|(flow, _)| Arc::ptr_eq(flow, &self)) {
            flows.remove(&client);
        }
    }
}
