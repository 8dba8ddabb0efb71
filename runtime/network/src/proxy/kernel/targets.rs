//! Decides which clients of a frontend the kernel forwards. It gets a kind of client only if it can lead these clients to each
//! of the endpoints, and the network policies hold on that way.

use std::net::{IpAddr, SocketAddr};

use crate::proxy::Inner;
use crate::proxy::frontends::Frontends;
use crate::rtnetlink::Rtnetlink;
use crate::service::{Endpoint, Frontend, FrontendKind, Locality, Protocol, ServicePort, Via};

/// The most endpoints of one target.
pub(super) const MAX_ENDPOINTS: usize = 255;

/// Where a client's packets come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Origin {
    /// The machine's programs, and its WebAssembly pods.
    Machine,
    /// The Linux pods of this node.
    LinuxPods,
    /// Other machines.
    Outside,
}

/// Where an endpoint is, if this machine's packets reach it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::proxy) enum Place {
    /// It is a pod of this node.
    OwnPod,
    /// It is a pod of another node.
    RoutedPod,
    /// It has one of the machine's addresses.
    Machine,
    /// It is not part of the cluster, such as a device.
    Outside,
}

/// An address of a frontend, with the endpoints for one origin.
#[derive(Debug, PartialEq)]
pub(super) struct Target {
    pub(super) address: SocketAddr,
    pub(super) protocol: Protocol,
    pub(super) origin: Origin,
    pub(super) endpoints: Vec<(SocketAddr, Place)>,
}

/// Those of one frontend.
pub(super) type Targets = Vec<Target>;

impl Target {
    /// Whether packets from other machines leave for other machines again.
    pub(super) fn crosses_machine(&self) -> bool {
        self.origin == Origin::Outside
            && self.endpoints.iter().any(|(_, place)| matches!(place, Place::RoutedPod | Place::Outside))
    }
}

impl Origin {
    /// By which way these clients use a frontend; `None` if only the proxy can serve them.
    fn via(self, at: FrontendKind, port: &ServicePort) -> Option<Via> {
        match (at, self) {
            (FrontendKind::Health(_), _) | (FrontendKind::Cluster(_), Self::Outside) => None,
            (FrontendKind::Cluster(_), _) => Some(Via::Cluster),
            (_, Self::Machine | Self::LinuxPods) => Some(Via::Shortcut),
            (_, Self::Outside) => port.admits_all(at).then_some(Via::Outside),
        }
    }
}

impl Inner {
    /// Where an endpoint of a port is; `None` if only the proxy reaches it.
    pub(in crate::proxy) fn place(&self, port: &ServicePort, endpoint: &Endpoint) -> Option<Place> {
        let config = &self.config;
        let ip = endpoint.address.ip();
        let is_routed = |node: &str| config.routed.borrow().get(node).is_some_and(|range| range.contains(ip));
        match &config.policies.locate(endpoint.clone()).locality {
            Locality::Node(node) => is_routed(node).then_some(Place::RoutedPod),
            // An agent may reach its servers only over its own connection.
            _ if port.name.is_api() => None,
            _ if config.own_pods.contains(ip) => Some(Place::OwnPod),
            _ if config.routed.borrow().values().any(|range| range.contains(ip)) => Some(Place::RoutedPod),
            _ if config.pods.contains(ip) || config.services.contains(ip) || is_on_link(ip) => None,
            _ if config.addresses.borrow().contains(&ip) => Some(Place::Machine),
            _ => Some(Place::Outside),
        }
    }

    /// What the kernel is to forward for a frontend.
    pub(super) fn targets(&self, has_firewall: bool, frontends: &Frontends, frontend: &Frontend) -> Targets {
        let table = self.table.read();
        let Some(port) = table.find(frontend) else { return Targets::new() };
        let target = |address: SocketAddr, origin: Origin| {
            // The machine's own packets are those that the proxy would send, so a firewall treats them alike.
            if has_firewall && origin != Origin::Machine {
                return None;
            }
            let endpoints = self.kernel_endpoints(port, origin, origin.via(frontend.at, port)?, address)?;
            Some(Target { address, protocol: frontend.protocol, origin, endpoints })
        };

        // No socket can have an external IP that is only routed to the node, so the proxy gets its clients at the cluster IP.
        // The machine's own connections stay as they are: a Service must not take over its way to the servers.
        if let FrontendKind::External(address) = frontend.at
            && !frontends.has_sockets(frontend)
            && let Some(cluster) = table.cluster_address(frontend)
        {
            // Another frontend may have this address, and the table has room for only one.
            let config = &self.config;
            let ip = address.ip();
            if config.services.contains(ip) || config.addresses.borrow().contains(&ip) {
                return Targets::new();
            }
            let by_proxy = |origin| Target {
                address,
                protocol: frontend.protocol,
                origin,
                endpoints: vec![(cluster, Place::Machine)],
            };
            let origins = [Origin::LinuxPods, Origin::Outside].into_iter();
            let admitted = origins.filter(|origin| origin.via(frontend.at, port).is_some());
            return admitted
                .map(|origin| target(address, origin).unwrap_or_else(|| by_proxy(origin)))
                .collect();
        }

        let mut targets = Targets::new();
        for address in frontends.listen_addresses(frontend).filter(|address| !address.ip().is_loopback()) {
            let origins = [Origin::Machine, Origin::LinuxPods, Origin::Outside];
            targets.extend(origins.into_iter().filter_map(|origin| target(address, origin)));
        }
        targets
    }

    /// The endpoints in the family of `address`, if the kernel can lead the clients of an origin to each of them.
    fn kernel_endpoints(
        &self,
        port: &ServicePort,
        origin: Origin,
        via: Via,
        address: SocketAddr,
    ) -> Option<Vec<(SocketAddr, Place)>> {
        let mut endpoints = Vec::new();
        for endpoint in port.endpoints(via).iter().filter(|one| one.address.is_ipv4() == address.is_ipv4()) {
            let place = self.place(port, endpoint)?;
            // A server on the wildcard address may reply from another of the machine's addresses, which no client accepts.
            if place == Place::Machine && port.protocol == Protocol::Udp {
                return None;
            }
            if !self.policies_hold(origin, endpoint.address.ip(), place) {
                return None;
            }
            endpoints.push((endpoint.address, place));
        }
        let most = if port.has_affinity() { 1 } else { MAX_ENDPOINTS };
        (1..=most).contains(&endpoints.len()).then_some(endpoints)
    }

    /// Whether the policies are applied to the clients of an origin without the proxy. The kernel asks them about each
    /// connection of a Linux pod. WebAssembly pods are checked where they send, and the kernel leaves their connections alone.
    fn policies_hold(&self, origin: Origin, endpoint: IpAddr, place: Place) -> bool {
        let policies = &self.config.policies;
        match place {
            _ if origin == Origin::LinuxPods => true,
            Place::OwnPod => !policies.isolates(endpoint) || is_linux_pod(endpoint),
            // That pod's node would see this one in place of the client.
            Place::RoutedPod => policies.is_open(endpoint),
            Place::Machine | Place::Outside => true,
        }
    }

    /// Whether an address is that of a WebAssembly pod of this node, and so one that the proxy's sockets can have too.
    pub(in crate::proxy) fn is_webassembly_pod(&self, address: IpAddr) -> bool {
        self.config.own_pods.contains(address) && (address.is_loopback() || !is_linux_pod(address))
    }
}

/// Whether an address has a meaning only on this machine, or together with an interface.
fn is_on_link(address: IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    is_link_local || address.is_loopback() || address.is_multicast() || address.is_unspecified()
}

/// Whether packets to a pod of this node leave the machine's network namespace.
fn is_linux_pod(pod: IpAddr) -> bool {
    Rtnetlink::open().and_then(|kernel| kernel.is_forwarded(pod)).unwrap_or(false)
}
