//! Validation of endpoints.

use sampan_api::field::{FieldError, FieldPath};
use serde_json::Value;

use crate::addresses::{endpoint_address, port_and_protocol};
use crate::validation::checks::{Errors, dns_label, subdomain};
use crate::validation::view::{list, opt_text, text};

const LISTS: [&str; 2] = ["addresses", "notReadyAddresses"];

/// Validates endpoints.
pub(super) fn check(object: &Value) -> Errors {
    let mut out = Errors::new();
    for (i, subset) in list(object, "subsets").iter().enumerate() {
        let path = FieldPath::new("subsets").index(i);
        if LISTS.iter().all(|name| list(subset, name).is_empty()) {
            out.push(FieldError::required(&path, "must specify `addresses` or `notReadyAddresses`"));
        }
        for name in LISTS {
            for (j, one) in list(subset, name).iter().enumerate() {
                address(one, &path.child(name).index(j), &mut out);
            }
        }
        let ports = list(subset, "ports");
        for (j, port) in ports.iter().enumerate() {
            let path = path.child("ports").index(j);
            match text(port, "name") {
                "" if ports.len() > 1 => out.push(FieldError::required(&path.child("name"), "")),
                "" => {}
                name => dns_label(name, &path.child("name"), &mut out),
            }
            port_and_protocol(port, &path, &mut out);
        }
    }
    out
}

fn address(address: &Value, path: &FieldPath, out: &mut Errors) {
    let ip = text(address, "ip");
    endpoint_address(ip, &path.child("ip"), out);
    if let Some(name) = opt_text(address, "hostname").filter(|name| !name.is_empty()) {
        dns_label(name, &path.child("hostname"), out);
    }
    if let Some(node) = opt_text(address, "nodeName") {
        subdomain(node, &path.child("nodeName"), out);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validation::testing::texts;

    #[test]
    fn endpoints_have_addresses_and_ports_have_names() {
        let port = |name: &str| json!({"name": name, "port": 80, "protocol": "TCP"});
        let of = |subset: Value| json!({"subsets": [subset]});
        for (object, expected) in [
            (of(json!({"addresses": [{"ip": "127.42.0.5", "nodeName": "n"}], "ports": [port("")]})), vec![]),
            (
                of(json!({"ports": [port("")]})),
                vec!["subsets[0]: Required value: must specify `addresses` or `notReadyAddresses`"],
            ),
            (
                of(json!({"addresses": [{"ip": "0.0.0.0"}], "ports": [port("a"), port("")]})),
                vec![
                    r#"subsets[0].addresses[0].ip: Invalid value: "0.0.0.0": may not be unspecified (0.0.0.0 or ::)"#,
                    "subsets[0].ports[1].name: Required value",
                ],
            ),
        ] {
            assert_eq!(texts(&check(&object)), expected, "{object}");
        }
    }
}
