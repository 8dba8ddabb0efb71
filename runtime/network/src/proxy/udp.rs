//! UDP: each client is assigned an endpoint, and the endpoint's responses are sent to the client from the service's
//! address. For an endpoint of this node that needs one socket and no task; for one of another node a task
//! copies the datagrams.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use parking_lot::Mutex;
use sampan_http::buffers::copy::with_buffer;
use sampan_http::buffers::datagrams::machine_source;
use sampan_http::buffers::{Allowance, Reservation};
use sampan_resources::ports::{self, Owner, Transport};
use tokio::sync::mpsc;

use super::access::Client;
use super::kernel::Place;
use super::shares::ClientLeases;
use super::sockets::{self, Token};
use super::{Inner, Socket};
use crate::remote::RemotePods;
use crate::service::{Endpoint, Frontend, Locality, PortName, Protocol, ServicePort};

/// How many datagrams are read from one socket before the next socket is handled.
const DATAGRAMS_PER_TURN: usize = 64;
/// The largest datagram.
const MAX_DATAGRAM_BYTES: usize = 64 << 10;
/// What a flow to an endpoint of this node holds, in bytes: a socket.
const LOCAL_FLOW_BYTES: usize = 4 << 10;
/// The same for another node: a stream, two tasks and a buffer.
const REMOTE_FLOW_BYTES: usize = MAX_DATAGRAM_BYTES + (8 << 10);
/// How many clients are served at the same time; with more, idle ones are forgotten first.
const MAX_CLIENTS: usize = 8192;
/// A client is forgotten after this idle time, as by Linux' connection tracking.
const SHORT_IDLE_TIME: Duration = Duration::from_secs(30);
/// The same for a client whose exchange has lasted for [`SHORT_EXCHANGE`].
const LONG_IDLE_TIME: Duration = Duration::from_secs(120);
/// An exchange that ends within this time is a single request, such as a DNS query.
const SHORT_EXCHANGE: Duration = Duration::from_secs(2);
/// How long a client must have been idle before a new one may take its place.
const MIN_IDLE_TIME: Duration = Duration::from_secs(1);
/// How often idle clients are looked for, while there are clients.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// What a datagram that waits to be sent to another node holds beside its data, in bytes.
const QUEUED_BYTES: usize = 256;

/// The service's address that a client uses, and the client's address.
type Key = (SocketAddr, SocketAddr);

/// The flow of a client, and the token of its socket.
type FlowEntry = (Arc<Flow>, Option<Token>);

/// The clients of all services.
#[derive(Default)]
pub(super) struct Flows {
    entries: Mutex<HashMap<Key, FlowEntry>>,
    last_checked: Mutex<Option<Instant>>,
}

/// The connection between a client and its endpoint.
pub(super) struct Flow {
    key: Key,
    client: Client,
    frontend: Frontend,
    endpoint: SocketAddr,
    /// The service's socket, which sends the responses.
    service: Arc<UdpSocket>,
    flow_path: FlowPath,
    since: Instant,
    /// The time of the last datagram, in milliseconds since the start.
    last: AtomicU64,
    _leases: ClientLeases,
    _owner: Owner,
}

enum FlowPath {
    /// A socket connected to an endpoint that packets reach.
    Local(UdpSocket),
    /// A queue for datagrams to another node. The service's memory limits it.
    Remote(mpsc::UnboundedSender<Queued>, Allowance),
}

/// The way to an endpoint.
enum Route {
    /// A socket with this source address.
    Socket(SocketAddr),
    /// A stream to this node.
    Stream(Arc<dyn RemotePods>, Arc<str>),
}

/// A datagram for another node, with its memory.
type Queued = (Box<[u8]>, Reservation);

impl AsFd for Flow {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.flow_path {
            FlowPath::Local(socket) => socket.as_fd(),
            FlowPath::Remote(..) => self.service.as_fd(),
        }
    }
}

impl Flow {
    fn touch(&self) {
        let now = u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last.store(now, Relaxed);
    }

    fn idle_time(&self) -> Duration {
        self.since.elapsed().saturating_sub(Duration::from_millis(self.last.load(Relaxed)))
    }

    /// Whether its client has been idle for long enough.
    pub(super) fn is_expired(&self) -> bool {
        let is_short = Duration::from_millis(self.last.load(Relaxed)) < SHORT_EXCHANGE;
        self.idle_time() >= if is_short { SHORT_IDLE_TIME } else { LONG_IDLE_TIME }
    }

    fn send(&self, datagram: &[u8]) -> io::Result<()> {
        self.touch();
        match &self.flow_path {
            FlowPath::Local(socket) => match socket.send(datagram) {
                // UDP datagrams may be lost.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
                other => other.map(drop),
            },
            FlowPath::Remote(queue, allowance) => {
                let Some(memory) = allowance.transfers().take(datagram.len() + QUEUED_BYTES) else {
                    return Ok(());
                };
                queue.send((datagram.into(), memory)).map_err(|_| io::ErrorKind::ConnectionRefused.into())
            }
        }
    }

    fn reply(&self, datagram: &[u8]) {
        self.touch();
        if let Err(error) = self.service.send_to(datagram, self.key.1) {
            tracing::debug!(client = %self.key.1, %error, "failed to send a UDP response to a client");
        }
    }
}

impl Flows {
    /// Waits until idle clients must be looked for; for ever while there are no clients.
    pub(super) async fn next_end(&self) {
        if self.entries.lock().is_empty() {
            return std::future::pending().await;
        }
        let due = *self.last_checked.lock().get_or_insert_with(Instant::now) + CHECK_INTERVAL;
        tokio::time::sleep_until(due.into()).await;
        *self.last_checked.lock() = None;
    }
}

impl Inner {
    /// Forwards clients' datagrams to their endpoints.
    pub(super) fn forward(self: &Arc<Self>, service: &Arc<UdpSocket>, frontend: &Frontend) {
        let Ok(at) = service.local_addr() else { return };
        with_buffer(|buffer| {
            for _ in 0..DATAGRAMS_PER_TURN {
                match service.recv_from(buffer) {
                    Ok((length, client)) => {
                        let datagram = buffer.get(..length).unwrap_or_default();
                        self.forward_one(service, frontend, (at, client), datagram);
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                    // The error of an earlier response; the next call reads the next datagram.
                    Err(error) => {
                        tracing::debug!(front = %frontend, %error, "a UDP client of a service is unreachable")
                    }
                }
            }
        });
    }

    fn forward_one(
        self: &Arc<Self>,
        service: &Arc<UdpSocket>,
        frontend: &Frontend,
        key: Key,
        datagram: &[u8],
    ) {
        let known = self.flows.entries.lock().get(&key).map(|(flow, _)| flow.clone());
        if let Some(flow) = known {
            if flow.send(datagram).is_ok() {
                return;
            }
            // Its endpoint no longer listens: the client is assigned another one.
            self.end_flows(|other| other.key == key);
        }
        match self.flow(service, frontend, key) {
            Ok(Some(flow)) => drop(flow.send(datagram)),
            Ok(None) => {}
            Err(error) => tracing::debug!(front = %frontend, %error, "failed to forward a UDP datagram"),
        }
    }

    /// Creates the flow of a new client.
    fn flow(
        self: &Arc<Self>,
        service: &Arc<UdpSocket>,
        frontend: &Frontend,
        key: Key,
    ) -> io::Result<Option<Arc<Flow>>> {
        let sender = ports::client_address(Transport::Udp, service, key.1);
        let client = sender.ip();
        let port = self.table.read().find(frontend).cloned();
        let Some(port) = port.filter(|port| self.admits(port, frontend, client)) else { return Ok(None) };
        let identity = self.identify(sender, frontend, &port);
        let allowed = |to: &Endpoint| identity.may_pass(&self.config.policies, to, Protocol::Udp);
        let chosen = port.choose(self.via(frontend, client), client, Instant::now()).find(allowed);
        let Some(endpoint) = chosen else { return Ok(None) };
        let endpoint = self.config.policies.locate(endpoint);
        let route = self.flow_route(&port, &endpoint, client);
        let bytes = if matches!(route, Route::Stream(..)) { REMOTE_FLOW_BYTES } else { LOCAL_FLOW_BYTES };
        let leases = self.lease_flow(&port.name, frontend, bytes);
        let leases = leases.ok_or_else(|| io::Error::other("too many concurrent UDP clients"))?;
        let owner = Owner::default();
        let (flow_path, carrier) = match route {
            Route::Socket(source) => {
                let socket = ports::bind(Transport::Udp, source, &owner, sockets::datagrams)?;
                socket.connect(ports::destination(Transport::Udp, endpoint.address)?)?;
                (FlowPath::Local(socket), None)
            }
            Route::Stream(remote, node) => {
                let (queue, datagrams) = mpsc::unbounded_channel();
                let client = self.client_over_stream(client, &endpoint);
                let carrier = RemoteForwarder { remote, node, to: endpoint.address, client, datagrams };
                (FlowPath::Remote(queue, self.allowances.get(&port.name)), Some(carrier))
            }
        };
        let flow = Arc::new(Flow {
            key,
            client: identity,
            frontend: *frontend,
            endpoint: endpoint.address,
            service: service.clone(),
            flow_path,
            since: Instant::now(),
            last: AtomicU64::new(0),
            _leases: leases,
            _owner: owner,
        });
        let token = match carrier {
            None => Some(self.sockets.add(Arc::new(Socket::Responses(flow.clone())))?),
            Some(carrier) => {
                self.home.spawn(carrier.run(Arc::downgrade(&flow)).boxed());
                None
            }
        };
        self.flows.entries.lock().insert(key, (flow.clone(), token));
        Ok(Some(flow))
    }

    /// How a client's datagrams get to its endpoint. Where it can, the endpoint sees a WebAssembly pod at its own address.
    fn flow_route(&self, port: &ServicePort, endpoint: &Endpoint, client: IpAddr) -> Route {
        let accepts_client = match self.place(port, endpoint) {
            Some(Place::OwnPod) => true,
            Some(Place::RoutedPod) => self.may_show(client, endpoint),
            Some(Place::Machine | Place::Outside) | None => false,
        };
        let ip = endpoint.address.ip();
        if accepts_client && client.is_ipv4() == ip.is_ipv4() && self.is_webassembly_pod(client) {
            return Route::Socket(SocketAddr::new(client, 0));
        }
        match (&endpoint.locality, &self.config.remote) {
            (Locality::Node(node), Some(remote)) => Route::Stream(remote.clone(), node.clone()),
            _ => Route::Socket(machine_source(ip)),
        }
    }

    /// Takes what a new flow holds. Without room, idle clients give way: first those of the same frontend.
    fn lease_flow(&self, service: &PortName, frontend: &Frontend, bytes: usize) -> Option<ClientLeases> {
        let has_room = || self.flows.entries.lock().len() < MAX_CLIENTS;
        let lease = || {
            let leases = self
                .shares
                .get(service)
                .take(1)
                .zip(self.allowances.get(service).connections().take(bytes))?;
            has_room().then_some(leases)
        };
        if let Some(leases) = lease() {
            return Some(leases);
        }
        self.end_idler_half(|flow| flow.frontend == *frontend);
        if let Some(leases) = lease() {
            return Some(leases);
        }
        self.end_idler_half(|_| true);
        if has_room() { self.lease_client(service, 1, bytes) } else { None }
    }

    /// Of the idle flows among some, forgets those that have been idle for longest.
    fn end_idler_half(&self, is_candidate: impl Fn(&Flow) -> bool) {
        let mut idle_times: Vec<Duration> = self
            .flows
            .entries
            .lock()
            .values()
            .filter(|(flow, _)| is_candidate(flow))
            .map(|(flow, _)| flow.idle_time())
            .collect();
        idle_times.retain(|time| *time >= MIN_IDLE_TIME);
        idle_times.sort_unstable();
        if let Some(median) = idle_times.get(idle_times.len() / 2) {
            self.end_flows(|flow| is_candidate(flow) && flow.idle_time() >= *median);
        }
    }

    /// Forwards an endpoint's responses to its client.
    pub(super) fn forward_responses(&self, token: Token, flow: &Arc<Flow>) {
        let FlowPath::Local(socket) = &flow.flow_path else { return };
        with_buffer(|buffer| {
            for _ in 0..DATAGRAMS_PER_TURN {
                match socket.recv(buffer) {
                    Ok(length) => flow.reply(buffer.get(..length).unwrap_or_default()),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                    Err(error) => {
                        tracing::debug!(endpoint = %flow.endpoint, %error, "an endpoint does not accept datagrams");
                        self.sockets.remove(token);
                        return self.end_flows(|other| std::ptr::eq(other, flow.as_ref()));
                    }
                }
            }
        });
    }

    /// Forgets the clients for which `over` returns true.
    pub(super) fn end_flows(&self, over: impl Fn(&Flow) -> bool) {
        let mut ended = Vec::new();
        self.flows.entries.lock().retain(|_, (flow, token)| {
            let over = over(flow);
            ended.extend(token.filter(|_| over));
            !over
        });
        for token in ended {
            self.sockets.remove(token);
        }
    }

    /// Whether a client's endpoint still exists.
    pub(super) fn still_answers(&self, flow: &Flow) -> bool {
        let (table, client) = (self.table.read(), flow.client);
        let endpoint = table.find(&flow.frontend).and_then(|port| port.at(flow.endpoint));
        endpoint.is_some_and(|to| client.may_pass(&self.config.policies, to, Protocol::Udp))
    }
}

/// Copies one client's datagrams to another node and back.
struct RemoteForwarder {
    remote: Arc<dyn RemotePods>,
    node: Arc<str>,
    to: SocketAddr,
    /// The address that the endpoint is to see.
    client: Option<IpAddr>,
    datagrams: mpsc::UnboundedReceiver<Queued>,
}

impl RemoteForwarder {
    /// Runs until the client is forgotten or the connection has ended.
    async fn run(mut self, flow: std::sync::Weak<Flow>) {
        let outcome: io::Result<()> = async {
            let flow_path = self.remote.datagrams(&self.node, self.to, self.client).await?;
            let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
            loop {
                tokio::select! {
                    datagram = self.datagrams.recv() => match datagram {
                        Some((datagram, _memory)) => flow_path.send(&datagram).await?,
                        None => return Ok(()),
                    },
                    length = flow_path.receive(&mut buffer) => {
                        let Some(flow) = flow.upgrade() else { return Ok(()) };
                        flow.reply(buffer.get(..length?).unwrap_or_default());
                    }
                }
            }
        }
        .await;
        if let Err(error) = outcome {
            tracing::debug!(node = %self.node, to = %self.to, %error, "datagrams cannot be sent to another node");
        }
    }
}
