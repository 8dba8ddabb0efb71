//! The cluster's services on this node: starts the service proxy, and lets pods choose endpoints directly.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{Api, ObjectMeta, PostParams};
use sampan_agent::NodeRouter;
use sampan_api::from_zero::WAITS;
use sampan_client::{EventType, ObjectKey, Recorder, SharedInformers};
use sampan_cri::{DnsConfig, PodRef};
use sampan_ingress::{Counts, DefaultCertificate, IngressConfig, IngressProxy, Ports};
use sampan_network::dns::{LookupError, Resolver};
use sampan_network::policy::Acceptance;
use sampan_network::policy::sockets::{self, Connection};
use sampan_network::proxy::UNPRIVILEGED;
use sampan_network::service::{CachedService, CachedSlice, PortName, Protocol, Slices};
use sampan_network::{
    Announcer, Family, LocalHandler, LocalPods, Overlay, PodNetwork, Policies, Proxy, ProxyConfig, ProxyMode,
    RemotePodForwarder, ServiceRange, SiteChannels, StandIn, own_addresses,
};
use sampan_wasm::{HostNetwork, ResolveError, Transport, WasmRuntime};
use tokio::sync::watch;

use crate::endpoints::Endpoints;
use crate::ranges::NodeRanges;
use crate::resolver::DnsSocket;
use sampan_base::error::{CommandError, WithContext};
use sampan_config::settings::NodeSettings;
use sampan_process::components::Components;
use sampan_process::running::RunningServices;
use sampan_util::late::Late;

/// After a change of the policies, further changes within this time are handled together with it.
const POLICY_DEBOUNCE: Duration = Duration::from_millis(500);
/// The time between two warnings about a policy that cannot be enforced.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How long the proxy may take to close its sockets.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

const LOCALHOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// The cluster's network for this node's pods.
pub(crate) struct ClusterNetwork {
    host: HostNetwork,
    /// The address by which the pods of a development cluster reach the machine's loopback.
    machine: Option<IpAddr>,
    pods: Arc<PodNetwork>,
    services: ServiceRange,
    names: Arc<Resolver>,
    policies: Policies,
    pub(crate) overlay: Overlay,
    pub(crate) dns: DnsSocket,
    /// Set after the runtime was created, because the proxy needs it.
    proxy: Late<Proxy>,
    /// Set in clusters of several machines.
    far: Late<RemotePodForwarder>,
    /// When the last warning about a policy was logged.
    warned: parking_lot::Mutex<Option<Instant>>,
}

impl ClusterNetwork {
    pub(crate) fn new(
        node: &str,
        ranges: &NodeRanges,
        pods: &Arc<PodNetwork>,
        services: ServiceRange,
        names: Arc<Resolver>,
        policies: Policies,
    ) -> Self {
        // Other loopback ranges may belong to other clusters on this machine.
        let loopback =
            [StandIn::new(ranges.cluster_cidr, pods.net()).range()].into_iter().chain(services.stand_in());
        let mut host = HostNetwork { ranges: loopback.map(Into::into).collect() };
        for range in [ranges.cluster_cidr, ranges.service_cidr, pods.net()] {
            host.ranges.extend(range.iter());
        }
        let overlay = Overlay::new(node, ranges.cluster_cidr, pods.net());
        Self {
            host,
            machine: names.host(),
            pods: Arc::clone(pods),
            services,
            names,
            policies,
            overlay,
            dns: DnsSocket::default(),
            proxy: Late::default(),
            far: Late::default(),
            warned: parking_lot::Mutex::default(),
        }
    }

    /// The range of service addresses on this machine.
    pub(crate) fn services(&self) -> &ServiceRange {
        &self.services
    }

    /// Sets the connections to pods of other nodes, which pods use from then on. Only the first call has an effect.
    pub(crate) fn set_remote_pods(&self, far: RemotePodForwarder) {
        self.far.set(far);
    }
}

#[async_trait]
impl sampan_wasm::PodConnectivity for ClusterNetwork {
    async fn resolve(&self, _: &PodRef, dns: &DnsConfig, name: &str) -> Result<Vec<IpAddr>, ResolveError> {
        self.names.lookup(dns, name).await.map_err(|error| match error {
            LookupError::NoName => ResolveError::Unresolvable,
            LookupError::NoAnswer => ResolveError::Temporary,
        })
    }

    fn endpoint(&self, _: &PodRef, own: Option<IpAddr>, remote: SocketAddr) -> Option<SocketAddr> {
        if Some(remote.ip()) == self.machine {
            return Some(SocketAddr::new(LOCALHOST, remote.port()));
        }
        self.proxy.get()?.route(own?, remote)
    }

    fn here(&self, remote: SocketAddr) -> SocketAddr {
        let far = self.far.get().and_then(|far| far.local_address(remote));
        far.unwrap_or_else(|| {
            self.dns.here(self.proxy.get().map_or(remote, |proxy| proxy.local_address(remote)))
        })
    }

    fn socket_address(&self, public: SocketAddr) -> std::io::Result<SocketAddr> {
        self.pods.socket_address(public)
    }

    fn public_address(&self, bound: SocketAddr) -> SocketAddr {
        self.pods.public_address(bound)
    }

    fn loopback_stand_in(&self, pod: IpAddr) -> Option<IpAddr> {
        self.pods.loopback_stand_in(pod)
    }

    fn masquerade(&self) {
        self.pods.masquerade();
    }

    fn is_cluster(&self, address: IpAddr) -> bool {
        self.host.is_cluster(address) || self.overlay.is_in_other_range(address)
    }

    fn may_connect(&self, pod: &PodRef, remote: SocketAddr, by: Transport) -> bool {
        let meant = self.far.get().map_or(remote, |far| far.original_destination(remote));
        let is_allowed = if self.services.contains(remote.ip()) {
            // For connections, the proxy checks the policies when it selects the endpoint.
            by == Transport::Tcp || self.proxy.get().is_none_or(|proxy| proxy.may_send(&key(pod), remote))
        } else {
            self.may_reach(&key(pod), meant, protocol(by))
        };
        // A pod's own 127.0.0.1 has become its address by now.
        let is_machine = self.machine.is_some() && remote.ip() == LOCALHOST && by == Transport::Tcp;
        is_allowed
            && !PodNetwork::is_ipv6_stand_in(remote.ip())
            && (is_machine || self.host.may_connect(pod, remote, by))
    }

    fn may_connect_from_host(&self, remote: SocketAddr, by: Transport) -> bool {
        self.proxy.get().is_none_or(|proxy| proxy.may_reach_from_host(remote, protocol(by)))
    }

    fn record_datagram_socket(&self, port: u16) {
        if let Some(proxy) = self.proxy.get() {
            proxy.record_pod_socket(port);
        }
    }

    fn may_accept(&self, pod: &PodRef, remote: SocketAddr, by: Transport, ports: &[u16]) -> bool {
        let pod = key(pod);
        match (self.policies.may_accept(&pod, remote.ip(), protocol(by), ports), by) {
            (Acceptance::Allowed, _) => true,
            (Acceptance::Denied, _) => false,
            (Acceptance::DependsOnPort, Transport::Tcp) => {
                let mut sockets = sockets::connected_to(remote);
                sockets.retain(|local| self.policies.own_pod(local.ip()).as_ref() == Some(&pod));
                !sockets.is_empty() && sockets.iter().all(|local| self.accepts_at(&pod, remote, *local))
            }
            (Acceptance::DependsOnPort, Transport::Udp) => {
                self.warn_about_ports(&pod, remote);
                false
            }
        }
    }

    async fn until_forbidden(&self, pod: &PodRef, remote: SocketAddr) {
        let (pod, remote) = (key(pod), self.far.get().map_or(remote, |far| far.original_destination(remote)));
        let allowed =
            |_: &Policies| self.services.contains(remote.ip()) || self.may_reach(&pod, remote, Protocol::Tcp);
        self.policies.until_forbidden(allowed).await;
    }

    async fn until_client_forbidden(&self, pod: &PodRef, remote: SocketAddr, port: u16) {
        self.policies.until_forbidden(|_| self.may_accept(pod, remote, Transport::Tcp, &[port])).await;
    }
}

impl ClusterNetwork {
    /// Whether the policies let a WebAssembly pod connect to an address outside the range of services.
    fn may_reach(&self, pod: &ObjectKey, to: SocketAddr, protocol: Protocol) -> bool {
        self.policies.may_connect(pod, to, protocol)
            && self.proxy.get().is_none_or(|proxy| proxy.may_enter(pod, to, protocol))
    }

    /// Whether the policies allow a connection to the pod's socket that is bound to `local`.
    fn accepts_at(&self, pod: &ObjectKey, remote: SocketAddr, local: SocketAddr) -> bool {
        let port = self.pods.public_address(local).port();
        self.policies.may_accept(pod, remote.ip(), Protocol::Tcp, &[port]) == Acceptance::Allowed
    }

    /// Logs, at most once a minute, that a pod's datagrams are dropped because their port is not known.
    fn warn_about_ports(&self, pod: &ObjectKey, client: SocketAddr) {
        let mut warned = self.warned.lock();
        if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned = Some(Instant::now());
            tracing::warn!(%pod, %client, "network policies allow a client only some UDP ports of a WebAssembly pod, \
                which cannot be enforced at the pod's address: its datagrams are dropped; use a Service");
        }
    }

    /// Whether the policies now forbid an existing direct connection of a container. The proxy closes the connections
    /// that it forwards by itself.
    fn is_forbidden(&self, connection: Connection) -> bool {
        let Connection { local, remote, accepted } = connection;
        let Some(pod) = self.policies.own_pod(local.ip()).filter(|_| local.ip() != remote.ip()) else {
            return false;
        };
        if accepted {
            return !self.accepts_at(&pod, remote, local);
        }
        let meant = self.far.get().map_or(remote, |far| far.original_destination(remote));
        !self.services.contains(remote.ip()) && !self.policies.may_connect(&pod, meant, Protocol::Tcp)
    }

    /// Closes the containers' connections that the policies forbid, after each change of the policies.
    async fn end_forbidden(self: Arc<Self>) {
        let mut changes = self.policies.changes();
        while changes.changed().await.is_ok() {
            let own = Arc::clone(&self);
            let ending = move || sockets::end(|connection| own.is_forbidden(connection));
            match tokio::task::spawn_blocking(ending).await {
                Ok(Err(error)) => {
                    tracing::warn!(%error, "failed to close connections that network policies deny; they stay open until they end")
                }
                Ok(Ok(ended @ 1..)) => tracing::info!(ended, "closed connections that network policies deny"),
                _ => {}
            }
            tokio::time::sleep(POLICY_DEBOUNCE).await;
        }
    }
}

fn key(pod: &PodRef) -> ObjectKey {
    ObjectKey::new(pod.namespace.as_str(), pod.name.as_str())
}

pub(crate) fn protocol(transport: Transport) -> Protocol {
    match transport {
        Transport::Tcp => Protocol::Tcp,
        Transport::Udp => Protocol::Udp,
    }
}

/// The HTTP handlers of this node's runtime.
pub(crate) struct Handlers(pub(crate) WasmRuntime);

impl LocalPods for Handlers {
    fn hand_over(&self, to: SocketAddr, connection: TcpStream, client: SocketAddr) -> Result<(), TcpStream> {
        self.0.hand_over(to, connection, client)
    }

    fn handler(&self, to: SocketAddr) -> Option<LocalHandler> {
        let call = self.0.handler(to)?;
        Some(Box::new(|request| Box::pin(call.send(request))))
    }

    fn handler_threads(&self) -> Option<&tokio::runtime::Handle> {
        Some(self.0.handler_threads())
    }
}

/// The node's parts that the proxy needs.
pub(crate) struct ProxyInputs<'a> {
    pub(crate) node: &'a str,
    pub(crate) ranges: &'a NodeRanges,
    pub(crate) pods: &'a PodNetwork,
    pub(crate) network: &'a Arc<ClusterNetwork>,
    pub(crate) handlers: Arc<Handlers>,
    pub(crate) client: kube::Client,
    /// The machine's own addresses, with the sender that updates them.
    pub(crate) addresses: (watch::Sender<BTreeSet<IpAddr>>, watch::Receiver<BTreeSet<IpAddr>>),
    pub(crate) settings: &'a NodeSettings,
    pub(crate) process: &'a RunningServices,
    /// The counts of responses for ingresses.
    pub(crate) counts: Counts,
    /// Connects to other nodes and their pods.
    pub(crate) router: &'a NodeRouter,
    /// The endpoints that the node uses.
    pub(crate) slices: Slices,
}

/// Starts the proxy.
pub(crate) fn start(
    components: &mut Components,
    informers: &mut SharedInformers,
    around: ProxyInputs<'_>,
) -> Result<(), CommandError> {
    let announced = start_announcer(components, informers, &around);
    let services = around.network.services.clone();
    let (own, addresses) = around.addresses;
    let recorder = Recorder::new(around.client.clone(), "service-proxy", around.node);
    let (asking, node) = (around.client.clone(), around.node.to_owned());
    let config = ProxyConfig {
        descriptors: sampan_resources::limits::descriptors(),
        memory: sampan_http::buffers::Pools::of(sampan_resources::Consumer::Traffic),
        announced,
        node: around.node.to_owned(),
        pods: around.ranges.cluster_cidr,
        own_pods: around.pods.net(),
        services: services.clone(),
        slices: around.slices.clone(),
        addresses: addresses.clone(),
        policies: around.network.policies.clone(),
        local_pods: around.handlers,
        routed: around.network.overlay.routed(),
        remote: Some(around.router.elsewhere()),
        report: Arc::new(move |port, reason, text| match reason {
            WAITS => drop(sampan_util::spawn(request_scale_up(
                asking.clone(),
                reference(port),
                node.clone(),
                text,
            ))),
            _ => recorder.event(&reference(port), EventType::Warning, reason, text),
        }),
    };
    let proxy = Proxy::new(config).with_context(|| "services cannot be served".to_owned())?;
    let (by_service, by_slice, by_node) = (proxy.clone(), proxy.clone(), proxy.clone());
    informers.on_change(move |change| by_service.service_changed(change));
    informers.on_change(move |change| by_slice.slice_changed(change));
    if let Some(ports) =
        around.process.loopback.local_ports().filter(|_| around.process.supervisor.owns_process())
    {
        crate::local_ports::print_all(informers, ports);
    }
    if around.settings.metered {
        fetch_on_demand(informers, &proxy, around.node, around.client.clone());
        around.network.policies.watch_few_pods();
    }
    around.network.overlay.shared_endpoints().follow(around.node, &around.slices, informers);
    let own_node = informers.informer(&format!("metadata.name={}", around.node));
    own_node.on_change(move |change| by_node.node_changed(change));
    // This runs only once, so the value is not set yet.
    around.network.proxy.set(proxy.clone());
    crate::local_services::start(
        components,
        &proxy,
        &around.settings.local_services,
        &around.process.supervisor,
    )?;
    around.process.health.liveness().watch_tasks("the service proxy", proxy.threads().first().clone());
    let network = Arc::clone(around.network);
    components.start("forbidden connections", STOP_TIMEOUT, |shutdown| async move {
        shutdown.run_until_cancelled(network.end_forbidden()).await;
    });
    let (policies, client) = (around.network.policies.clone(), around.client.clone());
    components.start("policies", STOP_TIMEOUT, |shutdown| policies.follow(client, informers, shutdown));
    let (carrying, families) = (proxy.clone(), families(around.pods));
    let is_loopback_only = around.settings.is_loopback_only;
    let by_kernel = forward_by_kernel(proxy.clone(), around.settings.proxy_mode, informers);
    components.start("services", STOP_TIMEOUT, |shutdown| async move {
        // The addresses begin with the node's, and then stay at that.
        let following = async {
            if !is_loopback_only {
                own_addresses::follow(families, own.clone(), shutdown.clone()).await;
            }
        };
        tokio::join!(shutdown.run_until_cancelled(by_kernel), carrying.run(shutdown.clone()), following);
        services.tear_down();
    });
    let ports = around.settings.ingress;
    if ports == (Ports { http: 0, https: 0 }) {
        return Ok(());
    }
    around.network.policies.set_ingress_ports(ingress_ports(ports));
    let config = IngressConfig {
        ports,
        proxy_protocol: around.settings.proxy_protocol.clone(),
        addresses,
        proxy,
        names: Arc::clone(&around.network.names),
        counts: around.counts,
        tracing: sampan_process::diagnosis::span_export(),
        default_certificate: default_certificate(around.settings),
        report: ingress_report(Recorder::new(around.client.clone(), "ingress", around.node), around.node),
        client: around.client,
    };
    let ingresses =
        IngressProxy::new(config, informers).with_context(|| "ingresses cannot be served".to_owned())?;
    start_ingresses(components, ingresses, around.network.policies.clone());
    Ok(())
}

/// Lets the kernel forward connections, once the proxy knows all services.
fn forward_by_kernel(
    proxy: Proxy,
    mode: ProxyMode,
    informers: &mut SharedInformers,
) -> impl Future<Output = ()> + use<> {
    let services = informers.reader::<CachedService>();
    let slices = informers.reader::<CachedSlice>();
    async move {
        if services.synced().await && slices.synced().await {
            proxy.forward_by_kernel(mode).await;
        }
    }
}

/// The ingress' default certificate, for the names of the node and of the host, also by multicast DNS.
fn default_certificate(settings: &NodeSettings) -> DefaultCertificate {
    let (host, local) = (sampan_config::node_name::host(), sampan_config::node_name::multicast());
    let file = settings.data_dir.join("runtime/ingress/default.pem");
    DefaultCertificate { file, names: vec![settings.name.clone(), host, local] }
}

/// Starts answering at the addresses of load balancers. Returns those that are on an interface.
fn start_announcer(
    components: &mut Components,
    informers: &mut SharedInformers,
    around: &ProxyInputs<'_>,
) -> watch::Receiver<BTreeSet<IpAddr>> {
    const TOPIC: &str = "load-balancers";
    let router = around.router.clone();
    let site = SiteChannels {
        notes: router.notes(TOPIC),
        presence: router.neighbours(),
        post: Box::new(move |note| router.post_note(TOPIC, note)),
    };
    let (announcer, announced) =
        Announcer::new(around.node, around.client.clone(), informers, around.slices.clone(), site);
    components.start("load balancers", STOP_TIMEOUT, |shutdown| announcer.run(shutdown));
    announced
}

/// Starts computing the endpoints of this node's pods and of its neighbours'. Returns the kubelet's view of the services.
pub(crate) fn start_endpoints(
    components: &mut Components,
    informers: &mut SharedInformers,
    network: &ClusterNetwork,
    router: &NodeRouter,
    slices: Slices,
) -> sampan_kubelet::services::Services {
    let services = sampan_kubelet::services::Services {
        services: Some(informers.reader()),
        slices: Some(informers.reader()),
        own_slices: Some(slices.clone()),
        own_pods: watch::Sender::default(),
    };
    let endpoints = Endpoints {
        router: router.clone(),
        own_pods: services.own_pods.clone(),
        overlay: network.overlay.clone(),
        policies: network.policies.clone(),
        slices,
    };
    let following = endpoints.follow(informers);
    components.start("endpoints", STOP_TIMEOUT, |shutdown| async move {
        shutdown.run_until_cancelled(following).await;
    });
    services
}

/// Serves ingresses once the network policies have been read.
fn start_ingresses(components: &mut Components, ingresses: IngressProxy, policies: Policies) {
    components.start("ingresses", STOP_TIMEOUT, |shutdown| async move {
        shutdown.run_until_cancelled(policies.known()).await;
        ingresses.run(shutdown).await;
    });
}

/// Lets the proxy fetch the endpoints that it uses. The shared informer has only those that DNS and the kubelet need.
fn fetch_on_demand(informers: &mut SharedInformers, proxy: &Proxy, node: &str, client: kube::Client) {
    let slices = informers.informer::<CachedSlice>("");
    slices.parameter("sampanView", "local");
    slices.parameter("sampanNode", node);
    proxy.fetch_endpoints_on_demand(client);
}

/// The ports at which ingresses may be served: a node without privileges replaces those below 1024.
fn ingress_ports(ports: Ports) -> Vec<u16> {
    let wanted = [ports.http, ports.https].into_iter().filter(|port| *port != 0);
    let replaced = wanted.clone().filter(|port| *port < 1024).map(|port| port + UNPRIVILEGED);
    wanted.chain(replaced).collect()
}

/// The families in which the node opens ports: IPv4, and IPv6 if the node or its pods use it.
fn families(pods: &PodNetwork) -> Vec<Family> {
    pods.node_addresses()
        .into_iter()
        .map(Family::of)
        .chain(pods.net().families())
        .chain([Family::V4])
        .collect()
}

/// Creates an event which says that a client waits for a service's first pod. It does not use the event recorder,
/// which drops frequent events: the autoscaler needs this event to start the pod.
async fn request_scale_up(client: kube::Client, service: ObjectReference, node: String, text: String) {
    let name = service.name.clone().unwrap_or_default();
    let now = Timestamp::now();
    let event = Event {
        metadata: ObjectMeta {
            name: Some(format!("{name}.{:x}", now.as_nanosecond())),
            namespace: service.namespace.clone(),
            ..ObjectMeta::default()
        },
        involved_object: service,
        reason: Some(WAITS.to_owned()),
        message: Some(text),
        type_: Some("Normal".to_owned()),
        source: Some(EventSource { component: Some("service-proxy".to_owned()), host: Some(node) }),
        first_timestamp: Some(Time(now)),
        last_timestamp: Some(Time(now)),
        count: Some(1),
        ..Event::default()
    };
    let events = Api::<Event>::namespaced(client, event.metadata.namespace.as_deref().unwrap_or_default());
    if let Err(error) = events.create(&PostParams::default(), &event).await {
        tracing::warn!(service = name, error = %sampan_util::error::chain(&error), "failed to create the event for a client that waits for a service's first pod");
    }
}

/// Records events about ingresses; messages without an ingress are recorded about this node.
fn ingress_report(recorder: Recorder, node: &str) -> Arc<sampan_ingress::Report> {
    let node = ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Node".to_owned()),
        name: Some(node.to_owned()),
        uid: Some(node.to_owned()),
        ..ObjectReference::default()
    };
    Arc::new(move |about, reason, text| {
        let ingress = about.map(|key| ObjectReference {
            api_version: Some("networking.k8s.io/v1".to_owned()),
            kind: Some("Ingress".to_owned()),
            namespace: Some(key.namespace.clone()),
            name: Some(key.name.clone()),
            ..ObjectReference::default()
        });
        recorder.event(ingress.as_ref().unwrap_or(&node), EventType::Warning, reason, text);
    })
}

fn reference(port: &PortName) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Service".to_owned()),
        namespace: Some(port.namespace.clone()),
        name: Some(port.service.clone()),
        ..ObjectReference::default()
    }
}
