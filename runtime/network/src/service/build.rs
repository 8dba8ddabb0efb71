//! Builds ports, frontends and endpoints from a Service and its EndpointSlices.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use sampan_client::ObjectKey;

use super::choose::RoundRobin;
use super::{
    CachedEndpoint, CachedPort, CachedService, CachedSlice, Endpoint, Frontend, FrontendKind, Locality,
    PortName, Protocol, ServicePort,
};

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
pub(super) struct ServiceInputs<'a> {
    pub(super) key: &'a ObjectKey,
    pub(super) service: &'a CachedService,
    pub(super) slices: &'a [Arc<CachedSlice>],
    /// This node.
    pub(super) node: &'a str,
    /// This node's zone, if it has one.
    pub(super) zone: Option<&'a str>,
    /// Whether the slices are fetched for the first client.
    pub(super) is_unfetched: bool,
    /// The listener of this machine that serves all its TCP ports, in place of the slices.
    pub(super) local: Option<SocketAddr>,
}

impl ServiceInputs<'_> {
    /// The service's ports. They take over the state of the choice from its `former` ones.
    pub(super) fn ports(&self, former: &[Port]) -> Box<[Port]> {
        let mut ports = Vec::with_capacity(self.service.ports.len());
        for wanted in self.service.ports.iter().filter(|_| self.service.options().external_name.is_none()) {
            let Some(protocol) = Protocol::parse(Some(wanted.protocol)) else {
                tracing::warn!(service = %self.key, wanted.protocol, "a service port's protocol is not supported");
                continue;
            };
            let same = former
                .iter()
                .find(|Port { port, .. }| port.protocol == protocol && *port.name.port == *wanted.name);
            let turns =
                same.map_or_else(|| Arc::new(RoundRobin::new(self.node)), |same| same.port.turns.clone());
            let port = Arc::new(self.port(wanted, protocol, turns));
            ports.push(Port { number: wanted.number, on_nodes: wanted.on_nodes, port });
        }
        ports.into()
    }

    /// The addresses at which the service is reached, each with its port and endpoints. A port without endpoints is
    /// left out (then no socket is open, and clients are refused at once), unless the service is scaled up from zero
    /// pods by its first client.
    pub(super) fn frontends(&self, ports: &[Port]) -> Vec<(Frontend, Arc<ServicePort>)> {
        let (clusters, options) = (&self.service.addresses, self.service.options());
        if options.has_other_proxy || clusters.is_empty() {
            return Vec::new();
        }
        let externals: BTreeSet<_> = options.external_ips.iter().chain(&options.balancers).copied().collect();
        let mut frontends = Vec::new();
        for Port { number, on_nodes, port } in ports {
            let (number, protocol) = (*number, port.protocol);
            let mut reached = |at: FrontendKind, answers: bool| {
                if answers || port.waits() {
                    frontends.push((Frontend { protocol, at }, port.clone()));
                }
            };
            for address in clusters {
                reached(FrontendKind::Cluster(SocketAddr::new(*address, number)), !port.inside.is_empty());
            }
            for address in &externals {
                reached(FrontendKind::External(SocketAddr::new(*address, number)), !port.all.is_empty());
            }
            if *on_nodes != 0 {
                reached(FrontendKind::Node(*on_nodes), !port.all.is_empty());
            }
            if options.is_balancer {
                reached(FrontendKind::Balancer(number), !port.all.is_empty());
            }
        }
        if let (number @ 1.., Some(first)) = (options.health_port, ports.first()) {
            frontends.push((
                Frontend { protocol: Protocol::Tcp, at: FrontendKind::Health(number) },
                first.port.clone(),
            ));
        }
        frontends
    }

    fn port(&self, wanted: &CachedPort, protocol: Protocol, turns: Arc<RoundRobin>) -> ServicePort {
        let (name, options) = (wanted.name.to_string(), self.service.options());
        let all: Arc<[Endpoint]> = self.endpoints(&name, protocol, |_| true).into();
        // Unlike a policy, a preference is ignored if no endpoint is as near.
        let near = [Proximity::NodeHint, Proximity::ZoneHint].iter().chain(preferences(self.service)).map(
            |nearness| {
                let mut near = self.near(&name, protocol, *nearness);
                near.retain(|endpoint| all.contains(endpoint));
                near
            },
        );
        let usual = near.filter(|near| !near.is_empty()).map(Arc::from).next().unwrap_or_else(|| all.clone());
        let by = |is_local| {
            if is_local { self.near(&name, protocol, Proximity::Node).into() } else { Arc::clone(&usual) }
        };
        let ready =
            self.endpoints(&name, protocol, |one| one.ready && one.node_name.as_deref() == Some(self.node));
        // With two families, each pod is two endpoints.
        let ipv4 = ready.iter().filter(|endpoint| endpoint.address.is_ipv4()).count();
        ServicePort {
            ready_here: ipv4.max(ready.len() - ipv4),
            from_zero: protocol == Protocol::Tcp && options.from_zero,
            is_unfetched: self.is_unfetched,
            protocol,
            speaks_http2: wanted.speaks_http2,
            inside: by(options.is_local_inside),
            outside: by(options.is_local_outside),
            all,
            clients: options.clients.clone(),
            affinity: options.affinity,
            turns,
            name: PortName {
                namespace: self.key.namespace.clone(),
                service: self.key.name.clone(),
                port: name,
            },
        }
    }

    fn near(&self, port: &str, protocol: Protocol, nearness: Proximity) -> Vec<Endpoint> {
        let is_hint = matches!(nearness, Proximity::NodeHint | Proximity::ZoneHint);
        let lacks_hints = |one: &CachedEndpoint| one.hints.is_none() && one.ready;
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
        of: impl Fn(&CachedEndpoint) -> bool,
    ) -> Vec<Endpoint> {
        if protocol == Protocol::Tcp
            && let Some(address) = self.local
        {
            return vec![Endpoint { address, locality: Locality::Here }];
        }
        let (mut ready, mut ending) = (Vec::new(), Vec::new());
        for slice in self.slices {
            let named = slice.ports.iter().find(|candidate| {
                *candidate.name == *port && Protocol::parse(Some(candidate.protocol)) == Some(protocol)
            });
            let Some(number @ 1..) = named.map(|named| named.number) else { continue };
            for one in slice.endpoints.iter().filter(|one| of(one)) {
                let Some(endpoint) = self.endpoint(one, number) else { continue };
                if one.ready {
                    ready.push(endpoint);
                } else if one.serving && one.terminating {
                    ending.push(endpoint);
                }
            }
        }
        let mut usable = if ready.is_empty() { ending } else { ready };
        // An endpoint may be in two slices while it is moved between them.
        usable.sort_by_key(|endpoint| endpoint.address);
        usable.dedup_by_key(|endpoint| endpoint.address);
        usable
    }

    fn endpoint(&self, of: &CachedEndpoint, port: u16) -> Option<Endpoint> {
        let address = *of.addresses.first()?;
        let locality = match of.node_name.as_deref() {
            None | Some("") => Locality::Unknown,
            Some(node) if node == self.node => Locality::Here,
            Some(node) => Locality::Node(node.into()),
        };
        Some(Endpoint { address: SocketAddr::new(address, port), locality })
    }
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
fn preferences(service: &CachedService) -> &'static [Proximity] {
    match service.options().traffic_distribution.as_deref() {
        Some("PreferSameNode") => &[Proximity::Node, Proximity::Zone],
        Some("PreferSameZone" | "PreferClose") => &[Proximity::Zone],
        _ => &[],
    }
}
