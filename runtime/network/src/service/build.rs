//! Builds ports, fronts and endpoints from a Service and its EndpointSlices.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Service, ServicePort as Spec, ServiceSpec};
use k8s_openapi::api::discovery::v1::{Endpoint as SliceEndpoint, EndpointSlice};
use sampan_api::from_zero;
use sampan_api::ingress::BALANCER_NODE;
use sampan_client::ObjectKey;

use super::choose::Turns;
use super::{At, Endpoint, Front, Place, PortName, Protocol, ServicePort};

/// The default timeout of session affinity.
const AFFINITY: Duration = Duration::from_secs(10_800);
/// The values of `appProtocol` that mean HTTP/2 without TLS.
const HTTP2: [&str; 3] = ["kubernetes.io/h2c", "h2c", "grpc"];
/// The label of services that another proxy handles.
const OTHER_PROXY: &str = "service.kubernetes.io/service-proxy-name";

/// The state of one service's ports, by protocol and name.
pub(super) type Memory = HashMap<(Protocol, String), Arc<Turns>>;

/// A port of a service.
#[derive(Clone, Debug)]
pub(super) struct Port {
    /// Its number at the service's address.
    pub(super) number: u16,
    /// Its node port; 0: none.
    on_nodes: u16,
    /// The port with its endpoints.
    pub(super) port: Arc<ServicePort>,
}

/// The data from which one service is built.
pub(super) struct Known<'a> {
    pub(super) key: &'a ObjectKey,
    pub(super) service: &'a Service,
    pub(super) slices: &'a [Arc<EndpointSlice>],
    /// This node.
    pub(super) node: &'a str,
    /// This node's zone, if it has one.
    pub(super) zone: Option<&'a str>,
}

impl Known<'_> {
    /// The service's ports.
    pub(super) fn ports(&self, memory: &mut Memory) -> Vec<Port> {
        let spec = self.service.spec.as_ref().filter(|spec| spec.type_.as_deref() != Some("ExternalName"));
        let Some(spec) = spec else { return Vec::new() };
        let mut ports = Vec::new();
        for wanted in spec.ports.iter().flatten() {
            let Some(protocol) = Protocol::parse(wanted.protocol.as_deref()) else {
                let (service, protocol) = (self.key, wanted.protocol.as_deref());
                tracing::warn!(%service, protocol, "a service port's protocol is not supported");
                continue;
            };
            let Ok(number) = u16::try_from(wanted.port) else { continue };
            let on_nodes = wanted.node_port.and_then(|port| u16::try_from(port).ok()).unwrap_or_default();
            ports.push(Port { number, on_nodes, port: Arc::new(self.port(spec, wanted, protocol, memory)) });
        }
        ports
    }

    /// The addresses at which the service is reached, each with its port and endpoints. A port without endpoints is
    /// left out (then no socket is open, and clients are refused at once), unless the service is scaled up from zero
    /// pods by its first client.
    pub(super) fn fronts(&self, ports: &[Port]) -> Vec<(Front, Arc<ServicePort>)> {
        let Some(spec) = self.service.spec.as_ref() else { return Vec::new() };
        let labels = self.service.metadata.labels.as_ref();
        let others = labels.is_some_and(|labels| labels.contains_key(OTHER_PROXY));
        let clusters = cluster_addresses(spec);
        if others || clusters.is_empty() {
            return Vec::new();
        }
        // With a `loadBalancerClass`, another program is the load balancer. A service with a load balancer address of
        // its own is reached from outside only at that address.
        let annotations = self.service.metadata.annotations.as_ref();
        let is_alone = annotations.is_some_and(|all| all.contains_key(BALANCER_NODE));
        let is_balancer =
            spec.type_.as_deref() == Some("LoadBalancer") && spec.load_balancer_class.is_none() && !is_alone;
        let externals = external_addresses(Some(self.service).filter(|_| !is_balancer), spec);
        let mut fronts = Vec::new();
        for Port { number, on_nodes, port } in ports {
            let (number, protocol) = (*number, port.protocol);
            let mut reached = |at: At, answers: bool| {
                if answers || port.waits() {
                    fronts.push((Front { protocol, at }, port.clone()));
                }
            };
            for address in &clusters {
                reached(At::Cluster(SocketAddr::new(*address, number)), !port.inside.is_empty());
            }
            for address in &externals {
                reached(At::External(SocketAddr::new(*address, number)), !port.all.is_empty());
            }
            if *on_nodes != 0 {
                reached(At::Node(*on_nodes), !port.all.is_empty());
            }
            if is_balancer {
                reached(At::Balancer(number), !port.all.is_empty());
            }
        }
        let health = spec.health_check_node_port.and_then(|port| u16::try_from(port).ok());
        if let (Some(number @ 1..), Some(first)) = (health, ports.first()) {
            fronts.push((Front { protocol: Protocol::Tcp, at: At::Health(number) }, first.port.clone()));
        }
        fronts
    }

    fn port(
        &self,
        spec: &ServiceSpec,
        wanted: &Spec,
        protocol: Protocol,
        memory: &mut Memory,
    ) -> ServicePort {
        let name = wanted.name.clone().unwrap_or_default();
        let all: Arc<[Endpoint]> = self.endpoints(&name, protocol, |_| true).into();
        // Unlike a policy, a preference is ignored if no endpoint is as near.
        let near =
            [Proximity::NodeHint, Proximity::ZoneHint].iter().chain(preferences(spec)).map(|nearness| {
                let mut near = self.near(&name, protocol, *nearness);
                near.retain(|endpoint| all.contains(endpoint));
                near
            });
        let usual = near.filter(|near| !near.is_empty()).map(Arc::from).next().unwrap_or_else(|| all.clone());
        let by = |policy: Option<&String>| match policy.map(String::as_str) {
            Some("Local") => self.near(&name, protocol, Proximity::Node).into(),
            _ => Arc::clone(&usual),
        };
        let turns = memory.entry((protocol, name.clone())).or_insert_with(|| Arc::new(Turns::new(self.node)));
        let annotations = self.service.metadata.annotations.as_ref();
        ServicePort {
            from_zero: protocol == Protocol::Tcp
                && annotations.is_some_and(|all| all.contains_key(from_zero::ANNOTATION)),
            protocol,
            speaks_http2: wanted.app_protocol.as_deref().is_some_and(|named| HTTP2.contains(&named)),
            inside: by(spec.internal_traffic_policy.as_ref()),
            outside: by(spec.external_traffic_policy.as_ref()),
            all,
            is_local: spec.external_traffic_policy.as_deref() == Some("Local"),
            clients: clients(spec),
            affinity: affinity(spec),
            turns: turns.clone(),
            name: PortName {
                namespace: self.key.namespace.clone(),
                service: self.key.name.clone(),
                port: name,
            },
        }
    }

    fn near(&self, port: &str, protocol: Protocol, nearness: Proximity) -> Vec<Endpoint> {
        let is_hint = matches!(nearness, Proximity::NodeHint | Proximity::ZoneHint);
        let lacks_hints =
            |one: &SliceEndpoint| one.hints.is_none() && matches!(endpoint_state(one), EndpointState::Ready);
        // While only some endpoints have hints, following them would overload these.
        if is_hint && self.slices.iter().flat_map(|slice| &slice.endpoints).any(lacks_hints) {
            return Vec::new();
        }
        self.endpoints(port, protocol, |endpoint| match nearness {
            Proximity::NodeHint => endpoint
                .hints
                .iter()
                .flat_map(|hints| &hints.for_nodes)
                .flatten()
                .any(|node| node.name == self.node),
            Proximity::ZoneHint => endpoint
                .hints
                .iter()
                .flat_map(|hints| &hints.for_zones)
                .flatten()
                .any(|zone| Some(zone.name.as_str()) == self.zone),
            Proximity::Node => endpoint.node_name.as_deref() == Some(self.node),
            Proximity::Zone => self.zone.is_some() && endpoint.zone.as_deref() == self.zone,
        })
    }

    /// The endpoints of a port that accept connections: the ready ones, or if there are none,
    /// those that still serve while they terminate.
    fn endpoints(
        &self,
        port: &str,
        protocol: Protocol,
        of: impl Fn(&SliceEndpoint) -> bool,
    ) -> Vec<Endpoint> {
        let (mut ready, mut ending) = (Vec::new(), Vec::new());
        for slice in self.slices {
            let named = slice.ports.iter().flatten().find(|candidate| {
                candidate.name.as_deref().unwrap_or_default() == port
                    && Protocol::parse(candidate.protocol.as_deref()) == Some(protocol)
            });
            let number = named.and_then(|named| named.port).and_then(|port| u16::try_from(port).ok());
            let Some(number) = number else { continue };
            for one in slice.endpoints.iter().filter(|one| of(one)) {
                let Some(endpoint) = self.endpoint(one, number) else { continue };
                match endpoint_state(one) {
                    EndpointState::Ready => ready.push(endpoint),
                    EndpointState::Ending => ending.push(endpoint),
                    EndpointState::Out => {}
                }
            }
        }
        let mut usable = if ready.is_empty() { ending } else { ready };
        // An endpoint may be in two slices while it is moved between them.
        usable.sort_by_key(|endpoint| endpoint.address);
        usable.dedup_by_key(|endpoint| endpoint.address);
        usable
    }

    fn endpoint(&self, of: &SliceEndpoint, port: u16) -> Option<Endpoint> {
        let address: IpAddr = of.addresses.first()?.parse().ok()?;
        let place = match of.node_name.as_deref() {
            None | Some("") => Place::Unknown,
            Some(node) if node == self.node => Place::Here,
            Some(node) => Place::Node(node.into()),
        };
        Some(Endpoint { address: SocketAddr::new(address, port), place })
    }
}

enum EndpointState {
    Ready,
    /// It terminates but still serves.
    Ending,
    Out,
}

fn endpoint_state(of: &SliceEndpoint) -> EndpointState {
    let conditions = of.conditions.as_ref();
    let ready = conditions.and_then(|conditions| conditions.ready);
    let serving = conditions.and_then(|conditions| conditions.serving).or(ready);
    let ending = conditions.and_then(|conditions| conditions.terminating).unwrap_or(false);
    match (ready.unwrap_or(true), serving.unwrap_or(true) && ending) {
        (true, _) => EndpointState::Ready,
        (false, true) => EndpointState::Ending,
        (false, false) => EndpointState::Out,
    }
}

/// The clients that the load balancer allows; an invalid range matches none.
fn clients(spec: &ServiceSpec) -> Option<Vec<IpNet>> {
    let ranges = spec.load_balancer_source_ranges.as_ref().filter(|ranges| !ranges.is_empty())?;
    Some(ranges.iter().filter_map(|range| range.trim().parse().ok()).collect())
}

fn affinity(spec: &ServiceSpec) -> Option<Duration> {
    let seconds = || {
        let config = spec.session_affinity_config.as_ref()?.client_ip.as_ref()?;
        config.timeout_seconds.and_then(|seconds| u64::try_from(seconds).ok())
    };
    let asked = spec.session_affinity.as_deref() == Some("ClientIP");
    asked.then(|| seconds().map_or(AFFINITY, Duration::from_secs))
}

/// What an endpoint has in common with this node.
#[derive(Clone, Copy)]
enum Proximity {
    Node,
    Zone,
    /// Its hints name this node.
    NodeHint,
    /// Its hints name this node's zone.
    ZoneHint,
}

/// The endpoints that clients should prefer, according to `trafficDistribution`.
fn preferences(spec: &ServiceSpec) -> &'static [Proximity] {
    match spec.traffic_distribution.as_deref() {
        Some("PreferSameNode") => &[Proximity::Node, Proximity::Zone],
        Some("PreferSameZone" | "PreferClose") => &[Proximity::Zone],
        _ => &[],
    }
}

fn cluster_addresses(spec: &ServiceSpec) -> Vec<IpAddr> {
    // "None" is no address: a headless service has no proxy.
    let mut addresses: Vec<IpAddr> =
        spec.cluster_ips.iter().flatten().filter_map(|address| address.parse().ok()).collect();
    let first = spec.cluster_ip.as_ref().and_then(|address| address.parse().ok());
    addresses.extend(first.filter(|first| !addresses.contains(first)));
    addresses
}

/// `externalIPs`, and the load balancer's addresses that the nodes must serve.
fn external_addresses(service: Option<&Service>, spec: &ServiceSpec) -> Vec<IpAddr> {
    let status = service.and_then(|service| service.status.as_ref());
    let balancer = status.and_then(|status| status.load_balancer.as_ref());
    let ingress = balancer.and_then(|balancer| balancer.ingress.as_ref()).into_iter().flatten();
    let given =
        ingress.filter(|one| one.ip_mode.as_deref() != Some("Proxy")).filter_map(|one| one.ip.as_ref());
    let mut addresses: Vec<IpAddr> =
        spec.external_ips.iter().flatten().chain(given).filter_map(|address| address.parse().ok()).collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}
