//! Formats of texts that are checked; all others are only documentation, as in Kubernetes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::patterns;
use crate::{names, time};

/// What a duration is made of in Go's form, and in words.
const DURATION: &str = r"^([+-]?([0-9]+(\.[0-9]*)?(ns|us|µs|ms|s|m|h))+|0|[0-9]+ *(ns|nano|nanos|nanosecond|nanoseconds|us|micro|micros|microsecond|microseconds|ms|milli|millis|millisecond|milliseconds|s|sec|secs|second|seconds|m|min|mins|minute|minutes|h|hr|hour|hours|d|day|days|w|wk|week|weeks))$";
const EMAIL: &str = r#"^[^\s@<>()"]+@[^\s@<>()"]+$"#;
const MAC: &str = r"^([0-9A-Fa-f]{2}[:-]){5}[0-9A-Fa-f]{2}$";
const UUID: &str = r"^[0-9A-Fa-f]{8}-?([0-9A-Fa-f]{4}-?){3}[0-9A-Fa-f]{12}$";
const URI: &str = r"^([A-Za-z][A-Za-z0-9+.-]*:\S+|/\S*)$";

/// Whether a text is of a format.
pub fn is(format: &str, text: &str) -> bool {
    // Dashes do not count: `date-time` is `datetime`.
    match format.replace('-', "").as_str() {
        "datetime" => time::parse(text).is_some(),
        "date" => text.len() == 10 && time::parse(&format!("{text}T00:00:00Z")).is_some(),
        "duration" => patterns::matches(DURATION, text),
        "byte" => STANDARD.decode(text).is_ok(),
        "ipv4" => text.parse::<Ipv4Addr>().is_ok(),
        "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
        "cidr" => is_cidr(text),
        "email" => patterns::matches(EMAIL, text),
        "hostname" => names::is_dns1123_subdomain(&text.to_ascii_lowercase()).is_empty(),
        "mac" => patterns::matches(MAC, text),
        "uri" => patterns::matches(URI, text),
        "uuid" | "uuid3" | "uuid4" | "uuid5" => patterns::matches(UUID, text),
        "k8sshortname" => names::is_dns1123_label(text).is_empty(),
        "k8slongname" => names::is_dns1123_subdomain(text).is_empty(),
        _ => true,
    }
}

fn is_cidr(text: &str) -> bool {
    let Some((address, bits)) = text.split_once('/') else { return false };
    let Ok(address) = address.parse::<IpAddr>() else { return false };
    bits.parse::<u8>().is_ok_and(|bits| bits <= if address.is_ipv4() { 32 } else { 128 })
}
