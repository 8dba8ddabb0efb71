//! Checks of addresses and ports that services, endpoints and endpoint slices share.

use std::net::IpAddr;

use sampan_api::field::{FieldError, FieldPath};
use sampan_api::names;
use serde_json::Value;

use crate::validation::checks::{Errors, ip, parse_ip, required_one_of};
use crate::validation::view::{int, text};

const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];

/// The number and protocol of a port.
pub(super) fn port_and_protocol(port: &Value, path: &FieldPath, out: &mut Errors) {
    let number = int(port, "port").unwrap_or_default();
    for text in names::is_port_number(number) {
        out.push(FieldError::invalid(&path.child("port"), number, text));
    }
    required_one_of(text(port, "protocol"), PROTOCOLS, &path.child("protocol"), out);
}

/// Validates the address of an endpoint. Loopback addresses are valid: without privileges, a node allocates pod
/// addresses from 127.0.0.0/8.
pub(super) fn endpoint_address(address: &str, path: &FieldPath, out: &mut Errors) {
    let before = out.len();
    ip(address, path, out);
    let Some(parsed) = parse_ip(address).filter(|_| out.len() == before) else { return };
    let text = if parsed.is_unspecified() {
        "may not be unspecified (0.0.0.0 or ::)"
    } else if is_link_local(parsed) {
        "may not be in the link-local range (169.254.0.0/16, fe80::/10)"
    } else if is_link_local_multicast(parsed) {
        "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)"
    } else {
        return;
    };
    out.push(FieldError::invalid(path, address, text));
}

/// An address by which a service is reached from outside.
pub(super) fn external_address(address: &str, path: &FieldPath, out: &mut Errors) {
    endpoint_address(address, path, out);
    if parse_ip(address).is_some_and(|address| address.is_loopback()) {
        let text = "may not be in the loopback range (127.0.0.0/8, ::1/128)";
        out.push(FieldError::invalid(path, address, text));
    }
}

fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    }
}

fn is_link_local_multicast(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => matches!(v4.octets(), [224, 0, 0, _]),
        IpAddr::V6(v6) => v6.segments().first().is_some_and(|first| first & 0xff0f == 0xff02),
    }
}

/// Formats an address and a port.
pub(super) fn with_port(address: &str, port: i64) -> String {
    if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") }
}

/// The first three of a list, and how many more there are.
pub(super) fn at_most_three(all: &[String]) -> String {
    let shown = all.iter().take(3).map(String::as_str).collect::<Vec<_>>().join(",");
    match all.len().saturating_sub(3) {
        0 => shown,
        more => format!("{shown} + {more} more..."),
    }
}
