//! Makes the services' addresses local to this machine: by a route if possible, otherwise by
//! loopback addresses that replace them.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use ipnet::Ipv4Net;
use parking_lot::Mutex;

use crate::forwarding::Forwarding;
use crate::pod_network::SetUp;
use crate::port_space::{FirstAddress, PortSpace};
use crate::{Cidrs, Family, LocalPorts, LoopbackRanges, NetworkError, loopback, route, sysctl};

/// The services' addresses on this machine.
#[derive(Clone, Debug)]
pub struct ServiceRange {
    range: Cidrs,
    reachability: Reachability,
    ports: PortSpace,
    local_ports: Option<LocalPorts>,
    /// The families in which [`ServiceRange::forward_clients`] was called, with its results.
    forwarded: Arc<Mutex<HashMap<Family, bool>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reachability {
    /// They are loopback addresses.
    Loopback,
    /// By a route, which is removed when the node stops.
    Routed,
    /// The addresses of this loopback range replace them.
    Substituted(Ipv4Net),
}

impl ServiceRange {
    /// Makes `range` local, by a route if the pods' addresses are local by a route too. Loopback addresses are used
    /// without a reservation; see [`ServiceRange::reserved`].
    pub fn set_up(range: Cidrs, pods: &SetUp) -> Self {
        let reachability = if range.iter().all(|range| range.addr().is_loopback()) {
            Reachability::Loopback
        } else {
            let routed = match pods {
                SetUp::Routed => route::add_local(range).map_err(|error| sampan_util::error::chain(&error)),
                SetUp::Loopback { why } => Err(why.clone()),
            };
            let warn = |why: &String| tracing::warn!(services = %range, why, "failed to add a local route for the service CIDR");
            routed
                .inspect_err(warn)
                .map_or(Reachability::Substituted(loopback::SERVICES), |()| Reachability::Routed)
        };
        Self {
            range,
            reachability,
            ports: PortSpace::default(),
            local_ports: None,
            forwarded: Arc::default(),
        }
    }

    /// Gives routed addresses a port space of their own. `pods` is the range of this node's pods.
    #[must_use]
    pub fn with_own_ports(self, pods: Cidrs) -> Self {
        if self.reachability != Reachability::Routed {
            return self;
        }
        if let Err(error) = route::set_source(self.range, pods) {
            tracing::warn!(services = %self.range, %error, "failed to set a route's source address: services share their ports with the machine's other programs");
            return self;
        }
        Self { ports: PortSpace::open(self.range, FirstAddress::Ordinary), ..self }
    }

    /// The address that a socket must bind in order to be reached at `public`. Addresses outside the range are returned
    /// unchanged.
    ///
    /// # Errors
    /// When services use too many different ports.
    pub fn socket_address(&self, public: SocketAddr) -> io::Result<SocketAddr> {
        self.ports.socket_address(public)
    }

    /// The address at which clients reach a socket that is bound to `bound`.
    pub fn public_address(&self, bound: SocketAddr) -> SocketAddr {
        self.ports.public_address(bound)
    }

    /// The range itself.
    pub(crate) fn range(&self) -> Cidrs {
        self.range
    }

    /// From now on, the machine forwards clients from other machines to endpoints on other machines. Returns whether it can.
    pub(crate) fn forward_clients(&self, family: Family) -> bool {
        let enable = || {
            let warn = |error: &io::Error| tracing::warn!(%error, "failed to enable IP forwarding: the node's proxy forwards clients to other machines");
            sysctl::can_forward(family) && Forwarding::default().enable(family).inspect_err(warn).is_ok()
        };
        *self.forwarded.lock().entry(family).or_insert_with(enable)
    }

    /// Whether [`ServiceRange::forward_clients`] has succeeded.
    pub(crate) fn forwards_clients(&self, family: Family) -> bool {
        self.forwarded.lock().get(&family) == Some(&true)
    }

    /// Creates the nftables tables again that another program has deleted.
    pub(crate) fn restore_tables(&self) -> io::Result<()> {
        self.ports.restore()
    }

    /// Reserves the loopback addresses at which services are served. If another node on this machine has them, a free
    /// range replaces them.
    pub fn reserved(mut self, ranges: &LoopbackRanges) -> Result<Self, NetworkError> {
        self.local_ports = ranges.local_ports();
        let own = self.range.ipv4().and_then(loopback::range_of);
        // A loopback range larger than a /16 is the user's choice, and cannot be replaced.
        if self.reachability == Reachability::Routed
            || (self.reachability == Reachability::Loopback && own.is_none())
        {
            return Ok(self);
        }
        let reserved = ranges.reserve_services(own)?;
        if Some(reserved) == own {
            return Ok(Self { reachability: Reachability::Loopback, ..self });
        }
        tracing::warn!(
            services = %self.range,
            served_at = %reserved,
            "pods can use the services' addresses; other processes must use those of another loopback range"
        );
        Ok(Self { reachability: Reachability::Substituted(reserved), ..self })
    }

    /// See [`LoopbackRanges::local_ports`].
    pub(crate) fn local_ports(&self) -> Option<&LocalPorts> {
        self.local_ports.as_ref()
    }

    /// The loopback range that replaces the services' addresses, if one does.
    pub fn stand_in(&self) -> Option<Ipv4Net> {
        match self.reachability {
            Reachability::Substituted(stand_in) => Some(stand_in),
            Reachability::Loopback | Reachability::Routed => None,
        }
    }

    /// The address at which this machine serves a service's address. Any other address is returned unchanged.
    pub fn local_address(&self, address: SocketAddr) -> SocketAddr {
        match (address.ip(), self.stand_in()) {
            (IpAddr::V4(ip), Some(stand_in)) if self.range.contains(ip.into()) => {
                let host = u32::from(ip) & u32::from(stand_in.hostmask());
                let ip = Ipv4Addr::from(u32::from(stand_in.network()) | host);
                SocketAddr::new(ip.into(), address.port())
            }
            _ => address,
        }
    }

    /// Whether a service is served at an address on this machine.
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.range.contains(address)
            || self.stand_in().is_some_and(|range| Cidrs::from(range).contains(address))
    }

    /// Whether this machine can serve a service's address: no loopback address can replace an IPv6 address.
    pub(crate) fn can_serve(&self, address: IpAddr) -> bool {
        address.is_ipv4() || self.reachability == Reachability::Routed
    }

    /// Reverts the changes that [`ServiceRange::set_up`] made to the machine.
    pub fn tear_down(&self) {
        self.ports.close();
        if self.reachability == Reachability::Routed
            && let Err(why) = route::remove_local(self.range)
        {
            tracing::warn!(range = %self.range, %why, "failed to remove the route of the service CIDR");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_cluster_with_a_loopback_range_serves_it_at_another() {
        let (directory, without) = (tempfile::tempdir().unwrap(), SetUp::Loopback { why: "not root".into() });
        let nodes = [(); 2].map(|()| LoopbackRanges::new(directory.path().join("none")));
        let [first, second] = nodes.each_ref().map(|ranges| {
            ServiceRange::set_up("127.35.0.0/16".parse().unwrap(), &without).reserved(ranges).unwrap()
        });
        let address = "127.35.1.2:80".parse().unwrap();
        assert_eq!(first.local_address(address), address);
        let moved = second.local_address(address);
        assert!(second.contains(moved.ip()) && !first.contains(moved.ip()), "{moved}");
    }

    #[test]
    fn a_machine_without_the_services_addresses_serves_them_at_others() {
        let without = SetUp::Loopback { why: "not root".into() };
        let cases = [
            ("10.43.0.0/16", "10.43.1.2:80", "127.43.1.2:80"),
            ("10.43.0.0/16", "10.42.1.2:80", "10.42.1.2:80"),
            ("10.96.0.0/12", "10.97.1.2:80", "127.43.1.2:80"),
            ("127.43.0.0/16", "127.43.1.2:80", "127.43.1.2:80"),
        ];
        for (range, address, here) in cases {
            let range = ServiceRange::set_up(range.parse().unwrap(), &without);
            assert_eq!(range.local_address(address.parse().unwrap()).to_string(), here);
        }
    }
}
