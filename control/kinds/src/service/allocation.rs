//! Allocation of cluster IPs and node ports. They are allocated if a client leaves them unset, reserved so that no
//! other service gets them, and rejected if they are outside of their range.

use std::net::IpAddr;

use ipnet::{IpAdd as _, IpNet};
use sampan_api::field::{FieldError, FieldPath};
use sampan_api::meta::ObjectMeta;
use serde_json::{Value, json};

use super::spec::{NONE, has_cluster_ip, needs_health_port, needs_node_ports, node_port};
use crate::service_range::{family, holds};
use crate::strategy::claims::{Allocator, Claim, RangeFull};
use crate::validation::checks::Errors;
use crate::validation::view::{int, list, member, set, text, texts};

/// The first port of nodes that services get, and how many there are.
const FIRST_PORT: u32 = 30_000;
const PORTS: u32 = 2_768;

/// The bounds on the size of the static band: the addresses at the beginning of the range, which are allocated last so
/// that users can choose from them.
const STATIC_BAND: std::ops::RangeInclusive<u32> = 16..=256;

/// A range of addresses.
#[derive(Clone, Copy, Debug)]
struct Range {
    addresses: IpNet,
}

impl Range {
    /// How many addresses there are, that of the network and the last one aside.
    fn size(self) -> u32 {
        let bits = self.addresses.max_prefix_len() - self.addresses.prefix_len();
        (1_u32 << bits.min(31)).saturating_sub(2)
    }

    fn address(self, number: u32) -> IpAddr {
        match self.addresses.network() {
            IpAddr::V4(network) => network.saturating_add(number + 1).into(),
            IpAddr::V6(network) => network.saturating_add(u128::from(number) + 1).into(),
        }
    }

    fn allocate(self, allocator: &mut Allocator) -> Option<IpAddr> {
        let size = self.size();
        let low = (size / 16).clamp(*STATIC_BAND.start(), *STATIC_BAND.end()).min(size);
        let high = allocator.pick(size - low, |number| address_key(self.address(low + number)));
        let found = match high {
            Some(number) => low + number,
            None => allocator.pick(low, |number| address_key(self.address(number)))?,
        };
        Some(self.address(found))
    }
}

fn address_key(address: IpAddr) -> String {
    format!("networking.k8s.io/ipaddresses/{address}")
}

fn port_key(port: i64) -> String {
    format!("ranges/nodeports/{port}")
}

fn allocate_port(allocator: &mut Allocator) -> Result<i64, RangeFull> {
    let key = |number: u32| port_key(i64::from(FIRST_PORT + number));
    let found = allocator.pick(PORTS, key).ok_or(RangeFull::NodePorts)?;
    Ok(i64::from(FIRST_PORT + found))
}

/// Allocates the cluster IPs and node ports that the client left unset.
pub(super) fn allocate(
    spec: &mut Value,
    ranges: &[IpNet],
    allocator: &mut Allocator,
) -> Result<(), RangeFull> {
    for port in list(spec, "ports").iter().map(node_port).filter(|port| *port != 0) {
        allocator.reserve(port_key(port));
    }
    if let Some(port) = int(spec, "healthCheckNodePort") {
        allocator.reserve(port_key(port));
    }
    if has_cluster_ip(spec) && text(spec, "clusterIP") != NONE {
        allocate_addresses(spec, ranges, allocator)?;
    }
    if needs_node_ports(spec) {
        allocate_ports(spec, allocator)?;
    }
    if needs_health_port(spec) && int(spec, "healthCheckNodePort").unwrap_or_default() == 0 {
        set(spec, &["healthCheckNodePort"], allocate_port(allocator)?.into());
    }
    Ok(())
}

/// One address for each of the service's families that has none yet.
fn allocate_addresses(
    spec: &mut Value,
    ranges: &[IpNet],
    allocator: &mut Allocator,
) -> Result<(), RangeFull> {
    let mut addresses = list(spec, "clusterIPs").to_vec();
    let given = addresses.len();
    for wanted in texts(spec, "ipFamilies").take(2).skip(given) {
        let mut ranges = ranges.iter().filter(|range| family(range.addr()) == wanted).peekable();
        if ranges.peek().is_none() {
            // Validation refuses a family that the cluster does not have.
            return Ok(());
        }
        let address = ranges.find_map(|range| Range { addresses: *range }.allocate(allocator));
        let address = address.ok_or(RangeFull::ClusterIps)?;
        addresses.push(address.to_string().into());
    }
    if let Some(first) = addresses.first().filter(|_| given == 0) {
        set(spec, &["clusterIP"], first.clone());
    }
    set(spec, &["clusterIPs"], addresses.into());
    Ok(())
}

/// Allocates a node port for each port; the same number in several protocols shares one.
fn allocate_ports(spec: &mut Value, allocator: &mut Allocator) -> Result<(), RangeFull> {
    let mut known: Vec<(Option<i64>, String, i64)> = list(spec, "ports")
        .iter()
        .filter(|port| node_port(port) != 0)
        .map(|port| (int(port, "port"), text(port, "protocol").to_owned(), node_port(port)))
        .collect();
    for port in spec.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten() {
        if node_port(port) != 0 {
            continue;
        }
        let (number, protocol) = (int(port, "port"), text(port, "protocol").to_owned());
        let shared = known.iter().find(|(other, used, node)| {
            let free = !known.iter().any(|(_, used, other)| other == node && *used == protocol);
            *other == number && *used != protocol && free
        });
        let chosen = match shared {
            Some((_, _, node)) => *node,
            None => allocate_port(allocator)?,
        };
        set(port, &["nodePort"], chosen.into());
        known.push((number, protocol, chosen));
    }
    Ok(())
}

/// The reservations of the service's cluster IPs and node ports.
pub(super) fn claims(object: &Value) -> Vec<Claim> {
    let (spec, meta) = (member(object, "spec"), ObjectMeta::of(object));
    let path = FieldPath::new("spec");
    let holder = |fields: Value| {
        let mut holder = fields;
        let service = json!({"resource": "services", "namespace": meta.namespace(), "name": meta.name()});
        set(&mut holder, &["spec", "parentRef"], service);
        holder
    };
    let mut out = Vec::new();
    for address in texts(spec, "clusterIPs").filter(|address| *address != NONE) {
        let Ok(parsed) = address.parse::<IpAddr>() else { continue };
        let bits: u128 = match parsed {
            IpAddr::V4(ip) => ip.to_bits().into(),
            IpAddr::V6(ip) => ip.to_bits(),
        };
        // The UID of the `IPAddress` is made of the service's UID and the address, so that it is unique and always
        // the same.
        let uid = uuid::Uuid::parse_str(meta.uid()).unwrap_or_default().as_u128() ^ bits;
        let text = format!("failed to allocate IP {address}: provided IP is already allocated");
        let record = json!({"apiVersion": "networking.k8s.io/v1", "kind": "IPAddress", "metadata": {
            "name": parsed, "uid": uuid::Uuid::from_u128(uid).to_string(), "generation": 1, "creationTimestamp": meta.creation_timestamp(),
            "labels": {"ipaddress.kubernetes.io/ip-family": family(parsed), "ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io"},
        }});
        out.push(Claim {
            key: address_key(parsed),
            holder: holder(record),
            is_per_site: false,
            refusal: FieldError::invalid(&path.child("clusterIPs"), member(spec, "clusterIPs").clone(), text),
        });
    }
    let ports = list(spec, "ports").iter().enumerate();
    let ports = ports.map(|(i, port)| (path.child("ports").index(i).child("nodePort"), node_port(port)));
    let health = int(spec, "healthCheckNodePort").unwrap_or_default();
    for (path, port) in
        ports.chain([(path.child("healthCheckNodePort"), health)]).filter(|(_, port)| *port != 0)
    {
        out.push(Claim {
            key: port_key(port),
            holder: holder(json!({})),
            is_per_site: true,
            refusal: FieldError::invalid(&path, port, "provided port is already allocated"),
        });
    }
    out
}

/// The errors for addresses and ports outside of their ranges. Those that the service had before stay valid.
pub(super) fn outside(object: &Value, old: Option<&Value>, ranges: &[IpNet]) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    let before = old.map(|old| member(old, "spec")).unwrap_or(&Value::Null);
    for address in texts(spec, "clusterIPs").filter(|address| *address != NONE) {
        let ours = address.parse().is_ok_and(|parsed| ranges.iter().any(|range| holds(*range, parsed)));
        if !ours && !texts(before, "clusterIPs").any(|had| had == address) {
            let text = format!(
                "failed to allocate IP {address}: the provided IP ({address}) is not in the valid range. The range of valid IPs is {}",
                ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
            );
            out.push(FieldError::invalid(
                &path.child("clusterIPs"),
                member(spec, "clusterIPs").clone(),
                text,
            ));
        }
    }
    let ports = i64::from(FIRST_PORT)..i64::from(FIRST_PORT + PORTS);
    for (i, port) in list(spec, "ports").iter().enumerate() {
        let number = node_port(port);
        if number != 0
            && !ports.contains(&number)
            && !list(before, "ports").iter().any(|b| node_port(b) == number)
        {
            let text = format!(
                "provided port is not in the valid range. The range of valid ports is {}-{}",
                ports.start,
                ports.end - 1
            );
            out.push(FieldError::invalid(&path.child("ports").index(i).child("nodePort"), number, text));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::validation::testing::texts as words;

    fn ranges(text: &str) -> Vec<IpNet> {
        vec![text.parse().unwrap()]
    }

    #[test]
    fn addresses_are_drawn_until_none_is_left() {
        let mut allocator = Allocator::default();
        let range = Range { addresses: "10.0.0.0/27".parse().unwrap() };
        let mut drawn: Vec<IpAddr> = std::iter::from_fn(|| range.allocate(&mut allocator)).collect();
        // People's own come last.
        assert!(drawn[..14].iter().all(|address| *address > IpAddr::from([10, 0, 0, 16])), "{drawn:?}");
        drawn.sort_unstable();
        let all: Vec<IpAddr> = (1..31).map(|last| IpAddr::from([10, 0, 0, last])).collect();
        assert_eq!(drawn, all);
    }

    #[test]
    fn one_number_in_two_protocols_shares_a_port_of_the_nodes() {
        let mut spec = json!({"type": "NodePort", "clusterIP": "None", "ports": [
            {"port": 53, "protocol": "TCP"}, {"port": 53, "protocol": "UDP"}, {"port": 80, "protocol": "TCP"}]});
        allocate(&mut spec, &ranges("10.0.0.0/16"), &mut Allocator::default()).unwrap();
        let port = |i: usize| node_port(&spec["ports"][i]);
        assert_eq!(port(0), port(1));
        assert_ne!(port(0), port(2));
        assert!((30000..=32767).contains(&port(2)));
    }

    #[test]
    fn the_requested_port_for_health_checks_is_not_allocated() {
        let mut allocator = Allocator::default();
        // Only the first port is free.
        let others = (1..PORTS).map(|number| port_key(i64::from(FIRST_PORT + number)));
        allocator.set_taken("ranges/nodeports/", others);
        let mut spec = json!({"type": "LoadBalancer", "clusterIP": "None", "externalTrafficPolicy": "Local",
            "healthCheckNodePort": FIRST_PORT, "ports": [{"port": 80, "protocol": "TCP"}]});
        let allocated = allocate(&mut spec, &ranges("10.0.0.0/16"), &mut allocator);
        assert_eq!(allocated, Err(RangeFull::NodePorts));
    }

    #[test]
    fn what_is_outside_is_refused_unless_it_was_there_before() {
        let object = json!({"spec": {"clusterIPs": ["192.0.2.1"], "ports": [{"nodePort": 80}]}});
        let ranges = ranges("10.43.0.0/16");
        assert_eq!(
            words(&outside(&object, None, &ranges)),
            [
                r#"spec.clusterIPs: Invalid value: ["192.0.2.1"]: failed to allocate IP 192.0.2.1: the provided IP (192.0.2.1) is not in the valid range. The range of valid IPs is 10.43.0.0/16"#,
                "spec.ports[0].nodePort: Invalid value: 80: provided port is not in the valid range. The range of valid ports is 30000-32767",
            ]
        );
        assert!(outside(&object, Some(&object), &ranges).is_empty());
    }
}
