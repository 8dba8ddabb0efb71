//! Substitutes for the privileged ports of pods, in a process that may not open such ports.
//!
//! A pod's socket for port 80 is bound to port 64080 of the pod's address, and this process connects there.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The substitute of port 0. It is above the node ports, and above those that Linux allocates itself.
const FIRST_SUBSTITUTE: u16 = 64_000;
/// The end of the ports that get substitutes.
pub(super) const MAX_END: u16 = 1024;

/// The ranges whose privileged ports have substitutes. Pure.
#[derive(Debug)]
pub(super) struct Substitutes {
    /// The first two octets of each range, and its first port without a substitute.
    ranges: Vec<([u8; 2], u16)>,
    /// The addresses whose last socket was a substitute. A pod may also want such a port itself.
    bound: BTreeSet<SocketAddr>,
}

fn prefix(ip: Ipv4Addr) -> [u8; 2] {
    let [first, second, ..] = ip.octets();
    [first, second]
}

impl Substitutes {
    pub(super) const fn new() -> Self {
        Self { ranges: Vec::new(), bound: BTreeSet::new() }
    }

    /// Gives substitutes to the ports below `end` in the /16 of an address.
    pub(super) fn add_range(&mut self, ip: Ipv4Addr, end: u16) {
        self.ranges.retain(|(known, _)| *known != prefix(ip));
        self.ranges.push((prefix(ip), end.min(MAX_END)));
    }

    /// The address that a socket has in place of a public one.
    pub(super) fn socket_address(&self, public: SocketAddr) -> SocketAddr {
        let IpAddr::V4(ip) = public.ip() else { return public };
        let covers =
            |(range, end): &([u8; 2], u16)| *range == prefix(ip) && (1..*end).contains(&public.port());
        if self.ranges.iter().any(covers) { (ip, FIRST_SUBSTITUTE + public.port()).into() } else { public }
    }

    /// Records that a socket for `public` was bound to `bound`.
    pub(super) fn record(&mut self, public: SocketAddr, bound: SocketAddr) {
        if public != bound && self.socket_address(public) == bound {
            self.bound.insert(bound);
        } else {
            self.bound.remove(&bound);
        }
    }

    /// The address for which one end of a socket stands.
    pub(super) fn public_address(&self, mut end: SocketAddr) -> SocketAddr {
        if self.bound.contains(&end) {
            end.set_port(end.port() - FIRST_SUBSTITUTE);
        }
        end
    }
}

/// Whether a port is privileged or a substitute. Others need no look-up.
pub(super) fn concerns(port: u16) -> bool {
    !(MAX_END..FIRST_SUBSTITUTE).contains(&port)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn only_the_privileged_ports_of_the_range_have_substitutes() {
        let mut substitutes = Substitutes::new();
        substitutes.add_range([127, 42, 0, 0].into(), 443);
        for (public, expected) in [
            ("127.42.3.7:80", "127.42.3.7:64080"),
            ("127.42.3.7:443", "127.42.3.7:443"),
            ("127.42.3.7:0", "127.42.3.7:0"),
            ("127.0.0.53:53", "127.0.0.53:53"),
        ] {
            assert_eq!(substitutes.socket_address(address(public)), address(expected));
        }
    }

    #[test]
    fn a_pod_that_wants_the_substitute_itself_is_seen_there() {
        let mut substitutes = Substitutes::new();
        substitutes.add_range([127, 42, 0, 0].into(), 1024);
        let [low, high] = ["127.42.0.7:80", "127.42.0.7:64080"].map(address);
        for public in [low, high] {
            substitutes.record(public, high);
            assert_eq!(substitutes.public_address(high), public);
        }
    }
}
