//! Assigns addresses of their own to services of type `LoadBalancer`, and to each address a node that answers for it.
//! No I/O.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use ipnet::{IpAddrRange, IpNet, Ipv4AddrRange, Ipv6AddrRange};
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use sampan_api::ingress::BALANCER_NODE;
use sampan_client::ObjectKey;

use super::plan;
use crate::endpoint_slice::members;

/// The ranges from which services get addresses. Empty: services have the nodes' addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses(Vec<(IpAddr, IpAddr)>);

impl Addresses {
    /// Whether there are no ranges.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|(first, last)| (*first..=*last).contains(&address))
    }

    /// The addresses of one family, in order.
    fn of_family(&self, family: &str) -> impl Iterator<Item = IpAddr> {
        let ranges = self.0.iter().filter_map(move |bounds| match (*bounds, family) {
            ((IpAddr::V4(first), IpAddr::V4(last)), members::IPV4) => {
                Some(IpAddrRange::V4(Ipv4AddrRange::new(first, last)))
            }
            ((IpAddr::V6(first), IpAddr::V6(last)), members::IPV6) => {
                Some(IpAddrRange::V6(Ipv6AddrRange::new(first, last)))
            }
            _ => None,
        });
        ranges.flatten()
    }
}

impl FromStr for Addresses {
    type Err = String;

    /// Parses `192.0.2.240-192.0.2.250`, `192.0.2.240/28`, or one address, in either family; commas separate
    /// several of these.
    fn from_str(text: &str) -> Result<Self, String> {
        let part = |part: &str| {
            let part = part.trim();
            let bounds: Option<(IpAddr, IpAddr)> = match part.split_once('-') {
                Some((first, last)) => first.trim().parse().ok().zip(last.trim().parse().ok()),
                None => part
                    .parse::<IpNet>()
                    .ok()
                    .or_else(|| part.parse::<IpAddr>().ok().map(IpNet::from))
                    .map(|net| (net.network(), net.broadcast())),
            };
            bounds.filter(|(first, last)| first <= last && first.is_ipv4() == last.is_ipv4()).ok_or_else(
                || {
                    format!(
                        "invalid address range {part:?}: expected a range such as 192.0.2.240-192.0.2.250 or 192.0.2.240/28"
                    )
                },
            )
        };
        text.split(',').map(part).collect::<Result<_, _>>().map(Self)
    }
}

impl fmt::Display for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<String> = self.0.iter().map(|(first, last)| format!("{first}-{last}")).collect();
        f.write_str(&parts.join(","))
    }
}

/// The address and the node that a service is assigned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Assignment {
    /// An address for each of the service's families, unless none is free, or the requested one is not.
    pub(super) addresses: Vec<IpAddr>,
    /// The node that answers for the address; `None`: no node can at present.
    pub(super) node: Option<String>,
}

/// The addresses that a service has.
fn assigned_addresses(service: &Service) -> impl Iterator<Item = IpAddr> {
    let points = service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    points.into_iter().flatten().filter_map(|point| point.ip.as_ref()?.parse().ok())
}

/// The node that answers for a service's address.
pub(super) fn node_of(service: &Service) -> Option<&str> {
    service.metadata.annotations.as_ref()?.get(BALANCER_NODE).map(String::as_str)
}

/// Assigns an address and a node. `given`: recently assigned addresses, which `services` may not show yet.
pub(super) fn assign(
    service: &Service,
    services: &[Arc<Service>],
    given: &HashMap<ObjectKey, Vec<IpAddr>>,
    addresses: &Addresses,
    nodes: &[Arc<Node>],
    slices: &[Arc<EndpointSlice>],
) -> Assignment {
    let key = ObjectKey::of(service);
    let others = services.iter().filter(|other| plan::is_balanced(other) && ObjectKey::of(&***other) != key);
    let mut used: BTreeSet<IpAddr> = others.flat_map(|other| assigned_addresses(other)).collect();
    used.extend(given.iter().filter(|(other, _)| **other != key).flat_map(|(_, addresses)| addresses));
    let is_free = |address: &IpAddr| addresses.contains(*address) && !used.contains(address);
    let asked = service.spec.as_ref().and_then(|spec| spec.load_balancer_ip.as_ref()?.parse().ok());
    let of_family = |family: &str| {
        let fits = |address: &IpAddr| address.is_ipv4() == (family == members::IPV4);
        let had = assigned_addresses(service).chain(given.get(&key).into_iter().flatten().copied());
        match asked.filter(fits) {
            // A service that requests a certain address gets no other: it waits until that address is free.
            Some(asked) => Some(asked).filter(is_free),
            None => had.filter(fits).chain(addresses.of_family(family)).find(is_free),
        }
    };
    let addresses: Vec<IpAddr> = members::families(service).into_iter().filter_map(of_family).collect();
    let with_endpoints = plan::nodes_with_endpoints(service, slices);
    let is_serving = |node: &Node| {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        !plan::addresses(node).is_empty() && with_endpoints.as_ref().is_none_or(|names| names.contains(name))
    };
    let is_eligible = |node: &&Node| {
        // A node that runs without root gives its pods loopback addresses, and may not add addresses to its machine.
        let range = node.spec.as_ref().and_then(|spec| spec.pod_cidr.as_deref()).unwrap_or_default();
        // A site that seems down may only be cut off. Its nodes decide among themselves, as long as one of them is named.
        let may_serve_offline = super::site(*node).is_some() && !plan::is_excluded(node);
        !range.starts_with("127.") && (is_serving(node) || may_serve_offline)
    };
    // Services are spread over the nodes, and few of them move when a node comes or goes.
    let best = nodes.iter().map(Arc::as_ref).filter(is_eligible).min_by_key(|node| {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        (!is_serving(node), Some(name) != node_of(service), weight(&key, name))
    });
    if addresses.is_empty() {
        return Assignment { addresses, node: None };
    }
    let node = best.and_then(|node| node.metadata.name.clone());
    Assignment { addresses, node }
}

fn weight(service: &ObjectKey, node: &str) -> u64 {
    let text = format!("{service} {node}");
    text.bytes()
        .fold(0xcbf2_9ce4_8422_2325, |sum, byte| (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn service(name: &str, ip: Option<&str>, node: Option<&str>) -> Arc<Service> {
        let ingress: Vec<_> = ip.iter().map(|ip| json!({"ip": ip})).collect();
        let annotations = node.map_or(json!({}), |node| json!({BALANCER_NODE: node}));
        let object = json!({"metadata": {"namespace": "ns", "name": name, "annotations": annotations},
            "spec": {"type": "LoadBalancer"}, "status": {"loadBalancer": {"ingress": ingress}}});
        Arc::new(serde_json::from_value(object).unwrap())
    }

    fn node(name: &str, ready: &str, range: &str) -> Arc<Node> {
        let status = json!({"conditions": [{"type": "Ready", "status": ready}],
            "addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]});
        let object = json!({"metadata": {"name": name}, "spec": {"podCIDR": range}, "status": status});
        Arc::new(serde_json::from_value(object).unwrap())
    }

    fn assigned(of: &Service, all: &[Arc<Service>], nodes: &[Arc<Node>]) -> (String, String) {
        let range = "2001:db8::/64,192.0.2.10-192.0.2.12".parse().unwrap();
        let found = assign(of, all, &HashMap::new(), &range, nodes, &[]);
        let addresses: Vec<_> = found.addresses.iter().map(IpAddr::to_string).collect();
        (addresses.join(","), found.node.unwrap_or_default())
    }

    #[test]
    fn ranges_are_read() {
        for (text, shown) in [
            ("192.0.2.240/30", Some("192.0.2.240-192.0.2.243")),
            ("192.0.2.5, 192.0.2.7 - 192.0.2.9", Some("192.0.2.5-192.0.2.5,192.0.2.7-192.0.2.9")),
            ("192.0.2.9-192.0.2.7", None),
            ("", None),
            ("2001:db8::10/126", Some("2001:db8::10-2001:db8::13")),
            ("192.0.2.9-2001:db8::1", None),
        ] {
            let read = text.parse::<Addresses>().ok().map(|range| range.to_string());
            assert_eq!(read.as_deref(), shown, "{text}");
        }
    }

    #[test]
    fn a_service_keeps_its_address_and_its_node_while_it_can() {
        let nodes = [node("a", "True", "10.42.0.0/24"), node("b", "True", "10.42.1.0/24")];
        let taken = service("one", Some("192.0.2.10"), Some("a"));
        let new = service("two", None, None);
        let all = [taken.clone(), new.clone()];
        assert_eq!(assigned(&taken, &all, &nodes), ("192.0.2.10".into(), "a".into()));
        assert_eq!(assigned(&new, &all, &nodes).0, "192.0.2.11", "the first that is free");
        let lost = [node("a", "Unknown", "10.42.0.0/24"), nodes[1].clone()];
        assert_eq!(assigned(&taken, &all, &lost), ("192.0.2.10".into(), "b".into()), "it moves");
        let without_root = [lost[0].clone(), node("b", "True", "127.42.1.0/24")];
        assert_eq!(assigned(&taken, &all, &without_root), ("192.0.2.10".into(), String::new()));
        let full = ["10", "11", "12"].map(|last| service(last, Some(&format!("192.0.2.{last}")), None));
        assert_eq!(assigned(&new, &full, &nodes), (String::new(), String::new()));
    }

    #[test]
    fn a_site_that_is_cut_off_keeps_its_named_node() {
        let at_site = |name: &str, ready: &str| {
            let mut node = Arc::unwrap_or_clone(node(name, ready, "10.42.0.0/24"));
            node.metadata.labels = Some([(sampan_api::sites::LABEL.to_owned(), "shop".to_owned())].into());
            Arc::new(node)
        };
        for (named, b, expected) in [("a", "Unknown", "a"), ("b", "Unknown", "b"), ("a", "True", "b")] {
            let nodes = [at_site("a", "Unknown"), at_site("b", b)];
            assert_eq!(assigned(&service("one", Some("192.0.2.10"), Some(named)), &[], &nodes).1, expected);
        }
    }

    #[test]
    fn an_address_that_is_asked_for_is_waited_for() {
        let nodes = [node("a", "True", "10.42.0.0/24")];
        let ask = |ip: &str| {
            let mut asks = Service::clone(&service("asks", None, None));
            asks.spec.as_mut().unwrap().load_balancer_ip = Some(ip.into());
            asks
        };
        let all = [service("one", Some("192.0.2.12"), None)];
        for (ip, address) in [("192.0.2.11", "192.0.2.11"), ("192.0.2.12", ""), ("192.0.2.99", "")] {
            assert_eq!(assigned(&ask(ip), &all, &nodes).0, address, "{ip}");
        }
    }

    #[test]
    fn a_service_with_two_families_gets_an_address_of_each() {
        let mut both = Service::clone(&service("both", Some("192.0.2.11"), None));
        both.spec.as_mut().unwrap().ip_families = Some(vec!["IPv4".into(), "IPv6".into()]);
        assert_eq!(
            assigned(&both, &[service("one", Some("2001:db8::"), None)], &[]).0,
            "192.0.2.11,2001:db8::1"
        );
    }
}
