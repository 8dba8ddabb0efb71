//! Allocates the ports and address ranges of a named or throwaway cluster. All follow from one number, its slot.
//!
//! A slot is reserved by a UDP socket on its API port, which `sampan dev` serves over TCP only. Like ports and routes,
//! that reservation is shared by all users of the machine, and the kernel releases it when the process ends.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};

use ipnet::Ipv4Net;
use sampan_network::Cidrs;
use sha2::{Digest as _, Sha256};

use sampan_base::error::CommandError;
use sampan_config::args::ClusterArgs;

const COUNT: u8 = 128;
/// The ports of slot 0 for the API and for ingresses (HTTP, HTTPS). They are below the local ports of services,
/// node ports and ephemeral ports.
const FIRST_PORTS: [u16; 3] = [19_000, 19_200, 19_400];

/// A reserved slot.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) number: u8,
    /// `None` in the namespaces of `--linux`, where the process outside has it.
    _reservation: Option<UdpSocket>,
}

impl Slot {
    /// Reserves the first free one of [`candidates`].
    pub(super) fn reserve(name: Option<&str>, own: Option<u8>, others: &[u8]) -> Result<Self, CommandError> {
        candidates(name, own, others).into_iter().find_map(Self::try_reserve).ok_or_else(|| {
            CommandError::new(format!(
                "failed to allocate ports for the cluster: all {COUNT} from {} on are in use at 127.0.0.1",
                FIRST_PORTS[0]
            ))
        })
    }

    fn try_reserve(number: u8) -> Option<Self> {
        let ports = ports(number);
        let reservation = UdpSocket::bind((Ipv4Addr::LOCALHOST, ports[0])).ok()?;
        let is_free = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
        ports.into_iter().all(is_free).then_some(Self { number, _reservation: Some(reservation) })
    }

    /// The slot that the process outside this one's namespaces has reserved.
    pub(super) fn inherit(number: u8) -> Self {
        Self { number, _reservation: None }
    }

    /// Sets the options that the user has left out to values that no other cluster has.
    pub(super) fn fill(&self, args: &mut ClusterArgs) {
        let [api, http, https] = ports(self.number);
        args.https_listen_port.get_or_insert(api);
        args.node.ingress_http_port.get_or_insert(http);
        args.node.ingress_https_port.get_or_insert(https);
        // A container runtime has one CNI network, which may be that of another node.
        args.node.container_runtime_endpoint.get_or_insert_with(|| "none".to_owned());
        // Without routes, the node allocates loopback ranges by itself.
        let has_ipv6 = [args.cluster_cidr, args.service_cidr].into_iter().flatten().any(Cidrs::has_ipv6);
        if sampan_network::can_route().is_ok() && !has_ipv6 {
            let [pods, services] = ranges(self.number);
            args.cluster_cidr.get_or_insert(pods.into());
            args.service_cidr.get_or_insert(services.into());
        }
    }
}

/// The slots in the order in which a cluster tries them: its `own` of the last run first, and those that the user's
/// `others` have recorded last.
///
/// A named cluster begins at a hash of its name, which keeps it away from the stopped clusters of other users. A throwaway
/// cluster begins at 0, so that it takes over, and then removes, the routes of one that was killed.
fn candidates(name: Option<&str>, own: Option<u8>, others: &[u8]) -> Vec<u8> {
    let hash = name.and_then(|name| Sha256::digest(name.as_bytes()).first().copied()).unwrap_or_default();
    let mut all: Vec<u8> = (0..COUNT).map(|step| hash.wrapping_add(step) % COUNT).collect();
    all.sort_by_key(|number| (Some(*number) != own, others.contains(number)));
    all
}

fn ports(number: u8) -> [u16; 3] {
    FIRST_PORTS.map(|first| first + u16::from(number))
}

/// The ranges of pods and of services, in 10.160.0.0/12.
fn ranges(number: u8) -> [Ipv4Net; 2] {
    let (second, third) = (160 + number / 8, number % 8 * 32);
    [third, third + 16].map(|third| Ipv4Net::new_assert(Ipv4Addr::new(10, second, third, 0), 20))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_cluster_keeps_its_slot_and_avoids_those_of_stopped_clusters() {
        assert_eq!(candidates(Some("a"), Some(7), &[7])[0], 7);
        let order = candidates(None, None, &[0, 2]);
        assert_eq!((&order[..2], &order[126..]), (&[1, 3][..], &[0, 2][..]));
        assert_eq!(
            BTreeSet::from_iter(candidates(Some("a"), Some(200), &[])),
            (0..COUNT).collect::<BTreeSet<_>>()
        );
    }

    #[test]
    fn slots_share_no_port_and_no_address() {
        assert_eq!((0..COUNT).flat_map(ports).collect::<BTreeSet<_>>().len(), 3 * 128);
        let all: Vec<_> = (0..COUNT).flat_map(ranges).collect();
        assert!(all.windows(2).all(|pair| pair[0].broadcast() < pair[1].network()));
        assert_eq!(all[255].to_string(), "10.175.240.0/20");
    }

    #[test]
    fn a_slot_is_reserved_once() {
        let first = Slot::reserve(Some("a"), None, &[]).unwrap();
        assert_ne!(Slot::reserve(Some("a"), Some(first.number), &[]).unwrap().number, first.number);
    }
}
