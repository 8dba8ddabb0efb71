//! The service proxy in user space: forwards connections to a service's address to one of the service's
//! endpoints.
//!
//! [`Proxy`] gets services and endpoint slices, opens a socket for each frontend that has endpoints, and closes it when
//! there are none, so that clients are refused at once. If a service is scaled up from zero pods by its first
//! request, clients wait for the first pod instead ([`waiting`]). One task watches all sockets ([`sockets`]). Each
//! open TCP connection has a task of its own ([`tcp`]); datagrams need none ([`udp`]). An HTTP handler in this
//! process gets the client's connection itself ([`LocalPods`]). WebAssembly pods call [`Proxy::route`] and connect to the
//! endpoint directly. Where it can, the kernel forwards connections in the proxy's place ([`kernel`]).

mod access;
#[cfg(test)]
mod access_tests;
mod demand;
mod frontends;
mod health;
mod kernel;
mod shares;
mod silent;
mod sockets;
mod tcp;
#[cfg(test)]
mod tests;
mod udp;
mod vanished;
mod waiting;

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Node;
use parking_lot::{Mutex, RwLock};
use sampan_api::sites;
use sampan_client::{Change, ObjectKey};
use sampan_http::buffers::{Allowances, Pools};
use sampan_resources::ports::Owner;
use sampan_resources::{Pool, Shares};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use crate::dns::Resolver;
use crate::overlay::Routed;
use crate::remote::{BoxedStream, RemotePods};
use crate::service::PortRef;
use crate::service::{
    CachedService, CachedSlice, Changes, Endpoint, Frontend, FrontendKind, Locality, PortName, Protocol,
    ServicePort, ServiceTable, Slices, Via,
};
use crate::threads::Threads;
use crate::{Cidrs, LocalHandler, LocalPods, Policies, ServiceRange};
use access::NewSockets;
use demand::Demand;
use frontends::Frontends;
pub use frontends::UNPRIVILEGED;
pub use kernel::ProxyMode;
use kernel::{Kernel, Place};
use silent::SilentNodes;
use sockets::Sockets;
pub use sockets::listen;
pub(crate) use sockets::reset_on_close;
use tcp::Dialled;
use udp::Flows;
use vanished::Shortage;
pub use vanished::require_responses;
use waiting::WaitEvents;

/// The label with a node's zone. A node's site takes its place.
const ZONE: &str = "topology.kubernetes.io/zone";
/// The pause before a port that could not be opened is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long [`Proxy::connect`] waits for a node that does not respond, if the service has endpoints on others.
const SILENT_NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// Receives messages for users about a service: the service's port, a reason in one word, a sentence.
pub type Report = dyn Fn(&PortName, &str, String) + Send + Sync;

/// The configuration of a proxy.
pub struct ProxyConfig {
    /// This node's name.
    pub node: String,
    /// The range of the cluster's pods.
    pub pods: Cidrs,
    /// This node's part of that range.
    pub own_pods: Cidrs,
    /// The services' addresses on this machine.
    pub services: ServiceRange,
    /// The services' endpoints; it must be empty yet.
    pub slices: Slices,
    /// The machine's own addresses.
    pub addresses: watch::Receiver<BTreeSet<IpAddr>>,
    /// The load balancer addresses that are on this machine's interfaces now.
    pub announced: watch::Receiver<BTreeSet<IpAddr>>,
    /// The network policies.
    pub policies: Policies,
    /// The descriptors that services share with the pods of this process.
    pub descriptors: Pool,
    /// The memory that services share.
    pub memory: Pools,
    /// The containers of this process.
    pub local_pods: Arc<dyn LocalPods>,
    /// Connects to pods of other nodes; without it they are dialled directly.
    pub remote: Option<Arc<dyn RemotePods>>,
    /// The nodes whose pods this node's pods reach by packets.
    pub routed: watch::Receiver<Routed>,
    /// Receives messages for users.
    pub report: Arc<Report>,
}

/// See the module's description. Cheap to clone.
#[derive(Clone)]
pub struct Proxy(Arc<Inner>);

struct Inner {
    config: ProxyConfig,
    threads: Threads,
    /// The runtime in which the proxy was made, and which runs the connections between machines.
    home: Handle,
    table: RwLock<ServiceTable>,
    /// The frontends; the lock makes changes one at a time.
    frontends: Mutex<Frontends>,
    sockets: Sockets<Socket>,
    /// Ports that this user may not open, with the ports that are open instead.
    moved: RwLock<HashMap<SocketAddr, SocketAddr>>,
    /// `None` while the kernel forwards nothing.
    kernel: Mutex<Option<Kernel>>,
    /// Notified when the kernel has refused a change of its table.
    table_damaged: Notify,
    shortage: Shortage,
    silent: SilentNodes,
    shares: Shares<PortName>,
    allowances: Allowances<PortName>,
    flows: Flows,
    /// Wakes the task that retries ports when some could not be opened.
    failed_frontends: watch::Sender<bool>,
    /// Notified when services have changed.
    changes: watch::Sender<()>,
    asked: WaitEvents,
    demand: Demand,
    new_sockets: NewSockets,
}

/// One of the proxy's sockets.
enum Socket {
    Connections {
        socket: std::net::TcpListener,
        frontend: Frontend,
        _owner: Owner,
    },
    Datagrams {
        socket: Arc<std::net::UdpSocket>,
        frontend: Frontend,
        _owner: Owner,
    },
    /// An endpoint's socket for its responses to one client's datagrams.
    Responses(Arc<udp::Flow>),
}

impl std::os::fd::AsFd for Socket {
    fn as_fd(&self) -> std::os::fd::BorrowedFd<'_> {
        match self {
            Self::Connections { socket, .. } => socket.as_fd(),
            Self::Datagrams { socket, .. } => socket.as_fd(),
            Self::Responses(flow) => flow.as_fd(),
        }
    }
}

impl Proxy {
    /// A proxy without services. Must be called inside a tokio runtime. It forwards on threads of its own.
    ///
    /// # Errors
    /// When the kernel has no free descriptor, or refuses another thread.
    pub fn new(config: ProxyConfig) -> std::io::Result<Self> {
        let (threads, home) = (Threads::start()?, Handle::current());
        let sockets = Sockets::new(threads.first())?;
        let inner = Inner {
            threads,
            home,
            table: RwLock::new(ServiceTable::new(&config.node)),
            frontends: Mutex::default(),
            sockets,
            moved: RwLock::default(),
            kernel: Mutex::default(),
            table_damaged: Notify::new(),
            shortage: Shortage::default(),
            silent: SilentNodes::default(),
            shares: Shares::new(config.descriptors.clone()),
            allowances: Allowances::new(config.memory.clone()),
            flows: Flows::default(),
            failed_frontends: watch::Sender::new(false),
            changes: watch::Sender::new(()),
            asked: WaitEvents::default(),
            demand: Demand::default(),
            new_sockets: NewSockets::default(),
            config,
        };
        let inner = Arc::new(inner);
        let proxy = Arc::downgrade(&inner);
        inner.config.slices.on_change(move |service, slices| {
            if let Some(proxy) = proxy.upgrade() {
                proxy.change(|table| table.set_slices(service, slices));
            }
        });
        Ok(Self(inner))
    }

    /// Leads this node's clients of a service to a listener of the machine, whatever endpoints the service has.
    pub fn serve_locally(&self, service: &ObjectKey, listener: SocketAddr) {
        self.0.config.policies.add_local_service(listener);
        self.0.change(|table| table.serve_locally(service, listener));
    }

    /// A service was added, changed or deleted. When this returns, its sockets are open or closed.
    pub fn service_changed(&self, change: &Change<CachedService>) {
        self.0.change(|table| match change {
            Change::Added(service) | Change::Updated { new: service, .. } => {
                table.put_service(service.clone())
            }
            Change::Deleted(service) => table.remove_service(&ObjectKey::of(service.as_ref())),
        });
        self.0.update_demand(change);
        if let (Change::Deleted(service), Some(ports)) = (change, self.0.config.services.local_ports()) {
            ports.release(&ObjectKey::of(service.as_ref()));
        }
    }

    /// The same for an endpoint slice of the servers.
    pub fn slice_changed(&self, change: &Change<CachedSlice>) {
        self.0.config.slices.watched_changed(change);
    }

    /// This node was added or changed: it may be in another zone.
    pub fn node_changed(&self, change: &Change<Node>) {
        let labels = change.object().metadata.labels.as_ref();
        let zone = sites::site_of(labels).or_else(|| labels?.get(ZONE).map(String::as_str));
        self.0.change(|table| table.set_zone(zone));
    }

    /// The endpoint to which a pod of this node connects directly instead of `to`. `None` if `to` is no
    /// service, or if no packets reach the endpoint: then the proxy forwards the connection, at the address from
    /// [`Proxy::local_address`]. An external IP that is not this machine's stands for the service's cluster address.
    pub fn route(&self, client: IpAddr, to: SocketAddr) -> Option<SocketAddr> {
        let cluster = self
            .0
            .table
            .read()
            .cluster_address(&Frontend { protocol: Protocol::Tcp, at: FrontendKind::External(to) });
        match cluster.filter(|_| !self.0.config.addresses.borrow().contains(&to.ip())) {
            Some(cluster) => self.endpoint(client, cluster).or_else(|| Some(self.local_address(cluster))),
            None => self.endpoint(client, to),
        }
    }

    fn endpoint(&self, client: IpAddr, to: SocketAddr) -> Option<SocketAddr> {
        let frontend = Frontend { protocol: Protocol::Tcp, at: FrontendKind::Cluster(to) };
        let table = self.0.table.read();
        let port = table.find(&frontend)?;
        let allowed = |to: &Endpoint| self.0.config.policies.may_pass(client, to, Protocol::Tcp);
        let first = port.choose(Via::Cluster, client, Instant::now()).find(allowed)?;
        let is_reached = match self.0.place(port, &first) {
            Some(Place::OwnPod | Place::Machine | Place::Outside) => true,
            Some(Place::RoutedPod) => self.0.may_show(client, &first),
            None => false,
        };
        if is_reached && first.address.is_ipv4() == to.is_ipv4() {
            return Some(first.address);
        }
        port.rewind_round_robin();
        None
    }

    /// The address at which this machine serves a service's address. Any other address is returned unchanged.
    pub fn local_address(&self, address: SocketAddr) -> SocketAddr {
        let here = self.0.config.services.local_address(address);
        self.0.moved.read().get(&here).copied().unwrap_or(here)
    }

    /// A service's port by an ingress's reference; the service may have no address of its own.
    pub fn backend(&self, service: &ObjectKey, port: &PortRef) -> Option<Arc<ServicePort>> {
        self.0.table.read().port(service, port).cloned()
    }

    /// The same for an `ExternalName` service, with the addresses that its host has now. This machine's own addresses
    /// are left out: a user who may write services must not get access to what listens on the machine.
    pub async fn alias(
        &self,
        service: &ObjectKey,
        port: &PortRef,
        names: &Resolver,
    ) -> Option<Arc<ServicePort>> {
        let (name, number) = self.0.table.read().alias(service, port)?;
        let found = names.addresses_of(&name).await.unwrap_or_default();
        let config = &self.0.config;
        let may = |ip: &IpAddr| {
            let is_near = match ip.to_canonical() {
                IpAddr::V4(ip) => ip.is_loopback() || ip.is_link_local() || ip.is_unspecified(),
                IpAddr::V6(ip) => ip.is_loopback() || ip.is_unicast_link_local() || ip.is_unspecified(),
            };
            config.services.contains(*ip) || !(is_near || config.addresses.borrow().contains(ip))
        };
        let addresses =
            found.into_iter().filter(may).map(|ip| self.local_address(SocketAddr::new(ip, number)));
        let name = PortName {
            namespace: service.namespace.clone(),
            service: service.name.clone(),
            port: String::new(),
        };
        Some(Arc::new(ServicePort::outside(name, addresses)))
    }

    /// Connects to an endpoint on any node. If that node has stopped responding and the service has endpoints on others,
    /// it fails within a second, and at once if that is already known. The stream fails when
    /// [`Proxy::machine_may_reach`] is no longer true.
    ///
    /// # Errors
    /// See [`RemotePods`].
    pub async fn connect(&self, port: &ServicePort, endpoint: &Endpoint) -> std::io::Result<BoxedStream> {
        let silent = &self.0.silent;
        let has_others = || port.endpoints(Via::Cluster).iter().any(|other| !silent.contains(other));
        if silent.should_avoid(endpoint, Instant::now()) && has_others() {
            return Err(std::io::ErrorKind::HostUnreachable.into());
        }
        let mut dialling = std::pin::pin!(self.0.dial(port, endpoint, None));
        let dialled = match tokio::time::timeout(SILENT_NODE_TIMEOUT, &mut dialling).await {
            Ok(dialled) => dialled,
            Err(_) if silent.contains(endpoint) && has_others() => {
                Err(std::io::ErrorKind::HostUnreachable.into())
            }
            Err(_) => dialling.await,
        };
        let stream: BoxedStream = match dialled? {
            Dialled::Socket(socket) => Box::new(socket),
            Dialled::Stream(stream) => stream,
        };
        Ok(self.until_forbidden(stream, endpoint))
    }

    /// The threads that forward connections.
    pub fn threads(&self) -> &Threads {
        &self.0.threads
    }

    /// The threads on which the handlers of this process run.
    pub fn handler_threads(&self) -> Option<&tokio::runtime::Handle> {
        self.0.config.local_pods.handler_threads()
    }

    /// The handler in this process that serves an endpoint.
    pub fn handler(&self, endpoint: &Endpoint) -> Option<LocalHandler> {
        self.0.is_own_pod(endpoint).then(|| self.0.config.local_pods.handler(endpoint.address))?
    }

    /// Accepts and forwards connections until `shutdown`; then closes everything.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let inner = &self.0;
            let (mut addresses, mut announced) =
                (inner.config.addresses.clone(), inner.config.announced.clone());
            let mut routed = inner.config.routed.clone();
            let mut failed_frontends = inner.failed_frontends.subscribe();
            let mut policies = inner.config.policies.changes();
            let mut again = tokio::time::interval(RETRY_INTERVAL);
            again.set_missed_tick_behavior(MissedTickBehavior::Delay);
            // Until then, clients wait in the sockets' queues.
            shutdown.run_until_cancelled(inner.config.policies.known()).await;
            inner.watch_endpoints_for_policies();
            let serving = shutdown.clone().run_until_cancelled_owned(Arc::clone(inner).serve());
            let serving = inner.threads.first().spawn(serving.map(drop).boxed());
            while !shutdown.is_cancelled() {
                let has_trouble = *failed_frontends.borrow_and_update();
                tokio::select! {
                    () = shutdown.cancelled() => break,
                    Ok(()) = addresses.changed() => inner.address_changed(),
                    Ok(()) = announced.changed() => inner.address_changed(),
                    Ok(()) = routed.changed() => inner.update_all_targets(),
                    _ = failed_frontends.changed() => {}
                    Ok(()) = policies.changed() => {
                        inner.watch_endpoints_for_policies();
                        inner.policies_changed();
                    }
                    _ = again.tick(), if has_trouble => inner.retry_failed(),
                    () = inner.flows.next_end() => inner.end_flows(|flow| flow.is_expired()),
                }
            }
            drop(serving.await);
            inner.close();
        })
    }
}

impl Inner {
    /// Whether an endpoint is a pod of this node with an address of its own.
    fn is_own_pod(&self, endpoint: &Endpoint) -> bool {
        endpoint.locality == Locality::Here && self.config.own_pods.contains(endpoint.address.ip())
    }

    /// Whether the node of an endpoint accepts a connection that the policies allow, if it sees the client's address.
    fn may_show(&self, client: IpAddr, endpoint: &Endpoint) -> bool {
        self.config.own_pods.contains(client)
            && self.config.policies.is_recognised(client, endpoint.address.ip())
    }

    /// The client, if the endpoint's node can show it to the endpoint. Another machine can send from a pod's address only if
    /// that is a loopback address.
    fn client_over_stream(&self, client: IpAddr, endpoint: &Endpoint) -> Option<IpAddr> {
        let is_shown =
            client.is_loopback() && endpoint.address.ip().is_loopback() && self.may_show(client, endpoint);
        is_shown.then_some(client)
    }

    /// By which way a client has reached a frontend.
    fn via(&self, frontend: &Frontend, client: IpAddr) -> Via {
        let is_local = || {
            let pod = self.config.pods.contains(client);
            client.is_loopback() || pod || self.config.addresses.borrow().contains(&client)
        };
        match frontend.at {
            FrontendKind::Cluster(_) => Via::Cluster,
            _ if is_local() => Via::Shortcut,
            _ => Via::Outside,
        }
    }

    /// Whether a client may connect to a frontend.
    fn admits(&self, port: &ServicePort, frontend: &Frontend, client: IpAddr) -> bool {
        port.admits(frontend.at, client) || self.via(frontend, client) == Via::Shortcut
    }

    /// Accepts connections and forwards datagrams, for ever.
    async fn serve(self: Arc<Self>) {
        loop {
            match self.sockets.ready().await {
                Ok(ready) => self.handle(ready).await,
                Err(error) => {
                    tracing::error!(%error, "failed to poll the service proxy's sockets: services are not served");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Handles all sockets with data. Then other tasks get their turn; longer if the machine has no free descriptors.
    async fn handle(self: &Arc<Self>, ready: Vec<(sockets::Token, Arc<Socket>)>) {
        let mut exhausted = false;
        for (token, socket) in ready {
            match socket.as_ref() {
                Socket::Connections { socket, frontend, .. } => exhausted |= self.accept(socket, frontend),
                Socket::Datagrams { socket, frontend, .. } => self.forward(socket, frontend),
                Socket::Responses(flow) => self.forward_responses(token, flow),
            }
        }
        if exhausted {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        tokio::task::yield_now().await;
    }

    fn change(self: &Arc<Self>, change: impl FnOnce(&mut ServiceTable) -> Changes) {
        let mut frontends = self.frontends.lock();
        let changes = change(&mut self.table.write());
        self.changes.send_replace(());
        if changes.is_empty() {
            return;
        }
        for frontend in &changes.closed {
            self.close_frontend(&mut frontends, frontend);
        }
        for frontend in &changes.opened {
            self.open_frontend(&mut frontends, frontend);
        }
        self.update_kernel(&frontends, changes.closed.iter().chain(&changes.opened).chain(&changes.altered));
        drop(frontends);
        for (name, frontend) in &changes.refused {
            let text = format!("another service uses {frontend} already");
            tracing::warn!(service = %name, "{text}");
            (self.config.report)(name, "PortUnavailable", text);
        }
        if !(changes.altered.is_empty() && changes.closed.is_empty()) {
            self.end_flows(|flow| !self.still_answers(flow));
        }
    }

    fn policies_changed(&self) {
        self.end_flows(|flow| !self.still_answers(flow));
        self.update_all_targets();
    }

    fn update_all_targets(&self) {
        let frontends = self.frontends.lock();
        self.update_kernel(&frontends, frontends.all());
    }

    fn close(&self) {
        self.demand.end_all();
        let mut frontends = self.frontends.lock();
        for token in frontends.clear() {
            self.sockets.remove(token);
        }
        self.release_kernel();
        self.end_flows(|_| true);
        self.threads.stop();
    }
}
