//! Makes the services' addresses local to this machine: by a route if possible, otherwise by
//! loopback addresses that replace them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::Ipv4Net;

use crate::pod_network::SetUp;
use crate::{Cidrs, route};

/// The range of the loopback addresses on a machine that cannot have the services' own addresses.
const STAND_IN: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(127, 43, 0, 0), 16);

/// The services' addresses on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceRange {
    range: Cidrs,
    how: How,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum How {
    /// They are loopback addresses.
    Loopback,
    /// By a route, which is removed when the node stops.
    Routed,
    /// Loopback addresses replace them.
    StoodFor,
}

impl ServiceRange {
    /// Makes `range` local, by a route if the pods' addresses are local by a route too.
    pub fn set_up(range: Cidrs, pods: &SetUp) -> Self {
        if range.iter().all(|range| range.addr().is_loopback()) {
            return Self { range, how: How::Loopback };
        }
        let why = match pods {
            SetUp::Routed => match route::add_local(range) {
                Ok(()) => return Self { range, how: How::Routed },
                Err(why) => why,
            },
            SetUp::Loopback { why } => why.clone(),
        };
        tracing::warn!(
            services = %range,
            answer_at = %STAND_IN,
            why,
            "this machine cannot have the services' addresses: its pods can use them, other processes must use loopback addresses"
        );
        Self { range, how: How::StoodFor }
    }

    /// The address at which this machine serves a service's address. Any other address is returned unchanged.
    pub fn here(&self, address: SocketAddr) -> SocketAddr {
        match address.ip() {
            IpAddr::V4(ip)
                if self.how == How::StoodFor && !ip.is_loopback() && self.range.contains(ip.into()) =>
            {
                let host = u32::from(ip) & u32::from(STAND_IN.hostmask());
                let ip = Ipv4Addr::from(u32::from(STAND_IN.network()) | host);
                SocketAddr::new(ip.into(), address.port())
            }
            _ => address,
        }
    }

    /// Whether a service is served at an address on this machine.
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.range.contains(address) || (self.how == How::StoodFor && Cidrs::from(STAND_IN).contains(address))
    }

    /// Whether this machine can serve a service's address: no loopback address can replace an IPv6 address.
    pub(crate) fn can_serve(&self, address: IpAddr) -> bool {
        address.is_ipv4() || self.how == How::Routed
    }

    /// Reverts the changes that [`ServiceRange::set_up`] made to the machine.
    pub fn tear_down(&self) {
        if self.how == How::Routed
            && let Err(why) = route::remove_local(self.range)
        {
            tracing::warn!(range = %self.range, %why, "the route of the services' range was not removed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            assert_eq!(range.here(address.parse().unwrap()).to_string(), here);
        }
    }
}
