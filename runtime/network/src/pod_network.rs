//! The pod network of a running node: its range and the addresses in use.
//!
//! With dual stack, a pod's two addresses have the same offset in the node's two ranges, so there is one allocator.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::OnceLock;
use std::time::Instant;

use parking_lot::Mutex;
use sampan_util::error::chain;
use tokio::sync::watch;

use crate::RouteError;
use crate::plan::{self, Addressing, NetworkError, RangeConfig};
use crate::port_space::{FirstAddress, PortSpace};
use crate::range::PodRange;
use crate::{Cidrs, LoopbackRanges, loopback, loopback_stand_in, masquerade, node_address, route};

/// How the pods' addresses became local.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetUp {
    /// By a route, which is removed when the node stops.
    Routed,
    /// They are loopback addresses.
    Loopback {
        /// The reason, for users.
        why: String,
    },
}

/// A node's pod network. Shared by reference; all methods take `&self`.
#[derive(Debug)]
pub struct PodNetwork {
    range: Mutex<PodRange>,
    net: Cidrs,
    cluster: Cidrs,
    set_up: SetUp,
    ports: PortSpace,
    /// The range of [`loopback_stand_in`], from its first use on; `None` if there can be none.
    stand_ins: OnceLock<Option<(Cidrs, PortSpace)>>,
    /// Whether masquerading could be set up, from its first use on.
    masquerades: OnceLock<bool>,
    /// The node's own addresses, the primary one first.
    node: Mutex<Vec<IpAddr>>,
    /// Whether the user has named them.
    node_is_fixed: bool,
    host_ports: watch::Sender<Vec<IpAddr>>,
}

impl PodNetwork {
    /// Sets up the node's part of the range: tries the local route, and falls back to loopback
    /// addresses if the configuration allows it.
    pub fn set_up(config: &RangeConfig) -> Result<Self, NetworkError> {
        let routed = config.part_of(config.cluster)?;
        // Loopback addresses are IPv4, so they cannot replace the primary addresses of an IPv6 cluster.
        let addressing = if routed.first().addr().is_ipv6() { Addressing::Routed } else { config.addressing };
        let set_up = plan::choose(addressing, || route::add_local(routed))
            .map_err(|source| NetworkError::Route { net: routed, source })?;
        let net = match set_up {
            SetUp::Routed => routed,
            SetUp::Loopback { .. } => {
                let whole =
                    config.loopback.as_ref().map_or(Ok(loopback::PODS), LoopbackRanges::reserve_pods)?;
                sampan_resources::ports::substitute_privileged_ports(whole.addr());
                config.part_of(whole.into())?
            }
        };
        match &set_up {
            SetUp::Routed => tracing::info!(range = %net, "pod addresses are routed"),
            SetUp::Loopback { why } if routed.has_ipv6() => {
                tracing::warn!(range = %net, why, "pods of this node have loopback addresses, and no IPv6")
            }
            SetUp::Loopback { why } => {
                tracing::info!(range = %net, why, "pod addresses are loopback addresses")
            }
        }
        let node_is_fixed = !config.node_addresses.is_empty();
        let node = if node_is_fixed { config.node_addresses.clone() } else { vec![node_address::primary()] };
        let range = Mutex::new(PodRange::new(config.prefix()));
        let ports = if set_up == SetUp::Routed { own_ports(net) } else { PortSpace::default() };
        let network = Self {
            range,
            net,
            cluster: config.cluster,
            set_up,
            ports,
            stand_ins: OnceLock::new(),
            masquerades: OnceLock::new(),
            node: Mutex::new(node),
            node_is_fixed,
            host_ports: watch::Sender::default(),
        };
        network.detect_node_addresses();
        Ok(network)
    }

    /// The node's range.
    pub fn net(&self) -> Cidrs {
        self.net
    }

    /// How it was set up.
    pub fn how(&self) -> &SetUp {
        &self.set_up
    }

    /// The node's own addresses, the primary one first; never empty.
    pub fn node_addresses(&self) -> Vec<IpAddr> {
        self.node.lock().clone()
    }

    /// The addresses at which host ports are opened, and their changes: the loopback address and the node's own.
    pub fn host_port_addresses(&self) -> watch::Receiver<Vec<IpAddr>> {
        self.host_ports.subscribe()
    }

    /// Looks up the machine's present address in each family of its pods, unless the user has named the addresses.
    /// While the machine has none, the node keeps the last ones.
    pub fn detect_node_addresses(&self) {
        let found: Vec<IpAddr> = self.net.families().filter_map(node_address::of_family).collect();
        let mut node = self.node.lock();
        if !self.node_is_fixed && !found.is_empty() {
            *node = found;
        } else if !self.node_is_fixed {
            // Without a default route, the address on a local network replaces those that the machine has lost.
            let is_lost = |ip: &IpAddr| ip.is_loopback() || node_address::interface_of(*ip).is_none();
            let local = node.iter().all(is_lost).then(node_address::primary);
            if let Some(local) = local.filter(|local| !local.is_loopback()) {
                *node = vec![local];
            }
        }
        let mut all = [&[Ipv4Addr::LOCALHOST.into()], node.as_slice()].concat();
        all.dedup();
        self.host_ports.send_if_modified(|held| std::mem::replace(held, all) != *held);
    }

    /// Allocates a pod's addresses: one of each family, at the same offset in their ranges.
    pub fn allocate(&self) -> Result<Vec<IpAddr>, NetworkError> {
        let offset = self.range.lock().allocate(Instant::now()).ok_or(NetworkError::Exhausted(self.net))?;
        Ok(self.net.at(offset).collect())
    }

    /// Marks addresses as in use by a pod of an earlier run. Returns the pod's addresses in the node's present
    /// ranges; `None` if they are not available.
    pub fn claim(&self, addresses: &[IpAddr]) -> Option<Vec<IpAddr>> {
        let offset = self.offset(addresses)?;
        self.range.lock().claim(offset).then(|| self.net.at(offset).collect())
    }

    /// Reserves each range's first address for the machine itself, as the gateway of Linux pods. `None` if pods'
    /// addresses are loopback addresses: other network namespaces cannot reach those.
    pub fn reserve_gateway(&self) -> Option<Vec<IpAddr>> {
        (self.set_up == SetUp::Routed).then(|| {
            self.range.lock().claim(1);
            self.net.at(1).collect()
        })
    }

    /// Releases a pod's addresses.
    pub fn release(&self, addresses: &[IpAddr]) {
        if let Some(offset) = self.offset(addresses) {
            self.range.lock().release(offset, Instant::now());
        }
    }

    /// Whether a pod has this address.
    pub fn is_in_use(&self, address: IpAddr) -> bool {
        self.net.offset(address).is_some_and(|offset| self.range.lock().is_used(offset))
    }

    fn offset(&self, addresses: &[IpAddr]) -> Option<u32> {
        addresses.iter().find_map(|address| self.net.offset(*address))
    }

    /// The address that a pod's socket must bind in order to be reached at `public`.
    ///
    /// # Errors
    /// When the node's pods use too many different ports.
    pub fn socket_address(&self, public: SocketAddr) -> io::Result<SocketAddr> {
        self.port_spaces().try_fold(public, |address, ports| ports.socket_address(address))
    }

    /// The address at which clients reach a pod's socket that is bound to `bound`.
    pub fn public_address(&self, bound: SocketAddr) -> SocketAddr {
        self.port_spaces().fold(bound, |address, ports| ports.public_address(address))
    }

    fn port_spaces(&self) -> impl Iterator<Item = &PortSpace> {
        let of_stand_ins = self.stand_ins.get().and_then(Option::as_ref).map(|(_, ports)| ports);
        [&self.ports].into_iter().chain(of_stand_ins)
    }

    /// The address that stands for a pod's loopback address in the family of which the pod has no address. The first
    /// call adds their route. `None` without the privileges for that.
    pub fn loopback_stand_in(&self, pod: IpAddr) -> Option<IpAddr> {
        let stand_ins = self.stand_ins.get_or_init(|| {
            let range = loopback_stand_in::range(self.net).filter(|_| self.set_up == SetUp::Routed)?;
            let warn = |error: &RouteError| tracing::warn!(%range, why = chain(error), "failed to add a local route: pods have a loopback address in one family only");
            route::add_local(range).inspect_err(warn).ok()?;
            Some((range, own_ports(range)))
        });
        stand_ins.as_ref()?.0.at(self.net.offset(pod)?).next()
    }

    /// Whether an address stands for `::1` in some pod.
    pub fn is_ipv6_stand_in(address: IpAddr) -> bool {
        matches!(address, IpAddr::V6(address) if loopback_stand_in::IPV6.contains(&address))
    }

    /// From now on, packets from pods' addresses get the machine's address when they leave the cluster. It is not done
    /// from the start, because it makes the kernel track all of the machine's connections.
    pub fn masquerade(&self) {
        self.masquerades.get_or_init(|| {
            let warn = |error: &io::Error| tracing::warn!(%error, "failed to set up masquerading (NAT): packets from pods' addresses get no replies from outside the cluster");
            self.set_up == SetUp::Routed && masquerade::set_up(self.net, self.cluster).inspect_err(warn).is_ok()
        });
    }

    /// Creates the nftables tables again that another program has deleted.
    pub(crate) fn restore_tables(&self) -> io::Result<()> {
        self.port_spaces().try_for_each(PortSpace::restore)?;
        if self.masquerades.get() == Some(&true) {
            masquerade::restore(self.net, self.cluster)
        } else {
            Ok(())
        }
    }

    /// Removes the node's routes and port spaces. Masquerading stays, for the Linux pods that go on running.
    pub fn tear_down(&self) {
        self.port_spaces().for_each(PortSpace::close);
        let stand_ins = self.stand_ins.get().and_then(Option::as_ref).map(|(range, _)| *range);
        for range in stand_ins.into_iter().chain((self.set_up == SetUp::Routed).then_some(self.net)) {
            if let Err(why) = route::remove_local(range) {
                tracing::warn!(%range, %why, "failed to remove the route of the pod CIDR");
            }
        }
    }
}

/// The port space of a local range whose first address is the machine's.
fn own_ports(range: Cidrs) -> PortSpace {
    match route::set_source(range, range) {
        Ok(()) => PortSpace::open(range, FirstAddress::Machine),
        Err(error) => {
            tracing::warn!(%range, %error, "failed to set a route's source address: pods share their ports with the machine's other programs");
            PortSpace::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use super::*;
    use crate::rtnetlink::{LO, Rtnetlink};
    use crate::{Family, netfilter};

    fn loopback() -> PodNetwork {
        let config = RangeConfig { addressing: Addressing::Loopback, ..Default::default() };
        PodNetwork::set_up(&config).unwrap()
    }

    #[test]
    fn loopback_addresses_can_be_bound_without_any_set_up() {
        let network = loopback();
        assert_eq!(network.net().to_string(), "127.42.0.0/24");
        let address = network.allocate().unwrap()[0];
        assert!(std::net::TcpListener::bind((address, 0)).is_ok());
    }

    #[test]
    fn automatic_set_up_ends_with_addresses_that_can_be_bound() {
        // Root would add a route to the machine. Capabilities belong to a thread, so other tests keep theirs.
        let mut sets = rustix::thread::capabilities(None).unwrap();
        sets.effective.remove(rustix::thread::CapabilitySet::NET_ADMIN);
        rustix::thread::set_capabilities(None, sets).unwrap();
        let network = PodNetwork::set_up(&RangeConfig::default()).unwrap();
        assert!(matches!(network.how(), SetUp::Loopback { .. }));
        assert!(std::net::TcpListener::bind((network.allocate().unwrap()[0], 0)).is_ok());
    }

    #[test]
    #[ignore = "adds a route, for which it takes root; .ci/run runs it"]
    fn routed_addresses_can_be_bound_until_the_route_is_removed() {
        // A part of the range that no other test or cluster of this machine uses.
        let config = RangeConfig { node_index: 213, ..Default::default() };
        let network = PodNetwork::set_up(&config).unwrap();
        let address = network.allocate().unwrap()[0];
        let bound = std::net::TcpListener::bind((address, 0)).map(drop);
        network.tear_down();
        assert!(bound.is_ok() && *network.how() == SetUp::Routed, "{address}: {:?}", network.how());
        assert!(std::net::TcpListener::bind((address, 0)).is_err());
    }

    /// Runs a test on a thread with a network namespace and a `/run` of its own.
    #[allow(unsafe_code, reason = "`unshare` could also give the thread a table of descriptors of its own")]
    fn on_new_machine(test: fn()) {
        use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
        use rustix::thread::{UnshareFlags, unshare_unsafe};

        let machine = std::thread::spawn(move || {
            // SAFETY: the thread keeps its file descriptors.
            unsafe { unshare_unsafe(UnshareFlags::NEWNET | UnshareFlags::NEWNS) }.unwrap();
            mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE).unwrap();
            mount("tmpfs", "/run", "tmpfs", MountFlags::empty(), None).unwrap();
            Rtnetlink::open().unwrap().set_up(LO).unwrap();
            test();
        });
        machine.join().unwrap();
    }

    #[test]
    #[ignore = "needs root; .ci/run runs it"]
    fn pods_and_the_machines_programs_use_the_same_ports_in_either_order() {
        on_new_machine(|| {
            let machine = |port: u16| {
                (TcpListener::bind(("::", port)).unwrap(), UdpSocket::bind(("::", port)).unwrap())
            };
            let _first = [machine(22), machine(53), machine(61_001)];
            let network = PodNetwork::set_up(&RangeConfig::default()).unwrap();
            let gateway = network.reserve_gateway().unwrap()[0];
            let pod = network.allocate().unwrap()[0];
            for ip in [pod, network.loopback_stand_in(pod).unwrap()] {
                for port in [53, if ip.is_ipv4() { 80 } else { 81 }] {
                    let public = SocketAddr::new(ip, port);
                    let bound = network.socket_address(public).unwrap();
                    let (tcp, udp) = (TcpListener::bind(bound).unwrap(), UdpSocket::bind(bound).unwrap());
                    assert_eq!(network.public_address(bound), public);
                    let _second = (port != 53).then(|| machine(port));
                    let client = TcpStream::connect(public).unwrap();
                    assert_eq!(tcp.accept().unwrap().1, client.local_addr().unwrap());
                    let client = UdpSocket::bind((Family::of(ip).unspecified(), 0)).unwrap();
                    for socket in [&client, &udp] {
                        socket.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
                    }
                    client.send_to(b"?", public).unwrap();
                    udp.send_to(b"!", udp.recv_from(&mut [0]).unwrap().1).unwrap();
                    assert_eq!(client.recv_from(&mut [0]).unwrap().1, public);
                }
                for unused in [22, 53, 61_002] {
                    let error = TcpStream::connect((ip, unused)).unwrap_err();
                    assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused, "{ip} {unused}");
                }
            }
            TcpStream::connect((gateway, 22)).unwrap();
            // A port that the kernel has allocated to a pod is in use under its own number.
            let any = TcpListener::bind((pod, 0)).unwrap();
            let public = network.public_address(any.local_addr().unwrap());
            assert_eq!(network.socket_address(public).unwrap(), any.local_addr().unwrap());
            assert!(!netfilter::has_firewall(&netfilter::open().unwrap()).unwrap());
        });
    }

    #[test]
    #[ignore = "needs root; .ci/run runs it"]
    fn all_that_a_killed_node_has_left_can_be_removed() {
        on_new_machine(|| {
            let traces = || {
                let kernel = Rtnetlink::open().unwrap();
                let routes = [Family::V4, Family::V6].map(|family| kernel.routes(family).unwrap());
                let setting = std::fs::read_to_string("/proc/sys/net/ipv6/ip_nonlocal_bind").unwrap();
                let files = std::fs::read_dir("/run").unwrap().count();
                (routes, kernel.addresses().unwrap().len(), netfilter::own_tables(), setting, files)
            };
            let before = traces();
            let config =
                RangeConfig { cluster: "10.42.0.0/16,fd42::/56".parse().unwrap(), ..Default::default() };
            let network = PodNetwork::set_up(&config).unwrap();
            let services = "10.43.0.0/16,fd43::/112".parse().unwrap();
            let services = crate::ServiceRange::set_up(services, network.how()).with_own_ports(network.net());
            network.masquerade();
            // As when the process is killed, the sockets are closed and nothing else happens.
            drop((network, services));
            assert_ne!(traces(), before);
            crate::remove_from_machine().unwrap();
            assert_eq!(traces(), before);
        });
    }
}
