//! Validation of a network policy.

use std::net::IpAddr;

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::names;
use serde_json::Value;

use crate::validation::checks::{Errors, cidr, one_of, parse_cidr, port_number_or_name};
use crate::validation::selectors::label_selector;
use crate::validation::view::{int, list, member, opt_text, part, text, texts};

const TYPES: &[&str] = &["Egress", "Ingress"];
const PROTOCOLS: &[&str] = &["TCP", "UDP", "SCTP"];

/// Validates the spec.
pub(super) fn spec(policy: &Value) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(policy, "spec"), FieldPath::new("spec"));
    label_selector(member(spec, "podSelector"), &path.child("podSelector"), &mut out);
    for (direction, peers) in [("ingress", "from"), ("egress", "to")] {
        for (i, rule) in list(spec, direction).iter().enumerate() {
            let path = path.child(direction).index(i);
            for (i, found) in list(rule, "ports").iter().enumerate() {
                port(found, &path.child("ports").index(i), &mut out);
            }
            for (i, found) in list(rule, peers).iter().enumerate() {
                peer(found, &path.child(peers).index(i), &mut out);
            }
        }
    }
    let (types, at) = (list(spec, "policyTypes"), path.child("policyTypes"));
    if types.len() > TYPES.len() {
        out.push(FieldError::invalid(&at, types.to_vec(), "may not specify more than two policyTypes"));
        return out;
    }
    for (i, kind) in texts(spec, "policyTypes").enumerate() {
        one_of(kind, TYPES, &at.index(i), &mut out);
    }
    out
}

fn port(found: &Value, path: &FieldPath, out: &mut Errors) {
    if let Some(protocol) = opt_text(found, "protocol") {
        one_of(protocol, PROTOCOLS, &path.child("protocol"), out);
    }
    let (end, at) = (int(found, "endPort"), path.child("endPort"));
    let Some(first) = part(found, "port") else {
        if let Some(end) = end {
            out.push(FieldError::invalid(&at, end, "must not be specified when `port` is not specified"));
        }
        return;
    };
    match (first.as_i64(), end) {
        (Some(first), Some(end)) => {
            if end < first {
                out.push(FieldError::invalid(&at, first, "must be greater than or equal to `port`"));
            }
            for text in names::is_port_number(end) {
                out.push(FieldError::invalid(&at, end, text));
            }
        }
        (None, Some(end)) => {
            out.push(FieldError::invalid(&at, end, "may not be specified when `port` is non-numeric"));
        }
        (_, None) => {}
    }
    port_number_or_name(first, &path.child("port"), out);
}

fn peer(found: &Value, path: &FieldPath, out: &mut Errors) {
    let mut count = 0;
    for name in ["podSelector", "namespaceSelector"] {
        if let Some(selector) = part(found, name) {
            count += 1;
            label_selector(selector, &path.child(name), out);
        }
    }
    if let Some(found) = part(found, "ipBlock") {
        block(found, &path.child("ipBlock"), out);
        if count > 0 {
            out.push(FieldError::forbidden(path, "may not specify both ipBlock and another peer"));
        }
    } else if count == 0 {
        out.push(FieldError::required(path, "must specify a peer"));
    }
}

fn block(found: &Value, path: &FieldPath, out: &mut Errors) {
    let range = text(found, "cidr");
    if range.is_empty() {
        return out.push(FieldError::required(&path.child("cidr"), ""));
    }
    let before = out.len();
    cidr(range, &path.child("cidr"), out);
    let is_range = out.len() == before;
    for (i, except) in texts(found, "except").enumerate() {
        let path = path.child("except").index(i);
        let known = out.len();
        cidr(except, &path, out);
        if is_range && out.len() == known && !is_strict_part(except, range) {
            out.push(FieldError::invalid(&path, except, "must be a strict subset of `cidr`"));
        }
    }
}

/// Whether one range lies within another and is smaller. Both can be read.
fn is_strict_part(small: &str, large: &str) -> bool {
    let bits = |range: &str| range.split_once('/').and_then(|(_, bits)| bits.parse::<u32>().ok());
    let (Some(inner), Some(outer)) = (bits(small), bits(large)) else { return false };
    let upper = |address: IpAddr| match address {
        IpAddr::V4(v4) => u128::from(u32::from(v4)) << 96,
        IpAddr::V6(v6) => u128::from(v6),
    };
    let (Some(a), Some(b)) = (parse_cidr(small), parse_cidr(large)) else { return false };
    let same = outer == 0 || (upper(a) ^ upper(b)) >> (128 - outer) == 0;
    a.is_ipv4() == b.is_ipv4() && inner > outer && same
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validation::testing::texts as words;

    fn from(peer: &Value) -> Vec<String> {
        words(&spec(&json!({"spec": {"podSelector": {}, "ingress": [{"from": [peer]}]}})))
    }

    #[test]
    fn a_peer_is_pods_or_a_block() {
        let at = "spec.ingress[0].from[0]";
        for (peer, expected) in [
            (json!({"podSelector": {}, "namespaceSelector": {}}), vec![]),
            (json!({"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"]}}), vec![]),
            (json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}}), vec![]),
            (json!({"ipBlock": {"cidr": "2001:db8::/32", "except": ["2001:db8:1::/48"]}}), vec![]),
            (json!({}), vec![format!("{at}: Required value: must specify a peer")]),
            (
                json!({"podSelector": {}, "ipBlock": {"cidr": "10.0.0.0/8"}}),
                vec![format!("{at}: Forbidden: may not specify both ipBlock and another peer")],
            ),
            (
                json!({"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.0.0.0/8", "11.0.0.0/16"]}}),
                vec![
                    format!(
                        r#"{at}.ipBlock.except[0]: Invalid value: "10.0.0.0/8": must be a strict subset of `cidr`"#
                    ),
                    format!(
                        r#"{at}.ipBlock.except[1]: Invalid value: "11.0.0.0/16": must be a strict subset of `cidr`"#
                    ),
                ],
            ),
        ] {
            assert_eq!(from(&peer), expected, "{peer}");
        }
    }

    #[test]
    fn ports_are_numbers_names_or_ranges() {
        let at = "spec.egress[0].ports[0]";
        for (port, expected) in [
            (json!({"port": 80, "endPort": 90, "protocol": "TCP"}), vec![]),
            (json!({"port": "http"}), vec![]),
            (json!({"protocol": "UDP"}), vec![]),
            (
                json!({"port": 80, "endPort": 70}),
                vec![format!("{at}.endPort: Invalid value: 80: must be greater than or equal to `port`")],
            ),
            (
                json!({"port": "http", "endPort": 70}),
                vec![format!(
                    "{at}.endPort: Invalid value: 70: may not be specified when `port` is non-numeric"
                )],
            ),
            (
                json!({"endPort": 70}),
                vec![format!(
                    "{at}.endPort: Invalid value: 70: must not be specified when `port` is not specified"
                )],
            ),
            (
                json!({"protocol": "ICMP"}),
                vec![format!(
                    r#"{at}.protocol: Unsupported value: "ICMP": supported values: "TCP", "UDP", "SCTP""#
                )],
            ),
        ] {
            let policy = json!({"spec": {"podSelector": {}, "egress": [{"ports": [port]}]}});
            assert_eq!(words(&spec(&policy)), expected, "{port}");
        }
    }

    #[test]
    fn there_are_two_directions() {
        let of = |types: Value| words(&spec(&json!({"spec": {"podSelector": {}, "policyTypes": types}})));
        assert_eq!(of(json!(["Ingress", "Egress"])), [""; 0]);
        assert_eq!(of(json!(["Both"])).len(), 1);
        assert_eq!(of(json!(["Ingress", "Egress", "Ingress"])).len(), 1);
    }
}
