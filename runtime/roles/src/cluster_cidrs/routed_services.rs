//! Moves the Services of a development cluster from loopback addresses, which Linux pods cannot reach, to routed ones.
//!
//! The API does not change a Service's address, so this is one transaction of the store, before the API server starts.
//! Each address keeps its last two octets.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};
use sampan_store::{Op, RangeRequest, Storage, Txn};

use super::{ClusterCidrs, KEY, retry_until_leader, unusable};
use sampan_base::error::{CommandError, WithContext};

const ROUTED: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 43, 0, 0), 16);
/// The objects that have addresses of Services. An `IPAddress` has one in its key too.
const PREFIXES: [&str; 3] = [
    "/registry/core/services/",
    "/registry/networking.k8s.io/ipaddresses/",
    "/registry/networking.k8s.io/servicecidrs/",
];

/// The beginning of the addresses of a /16.
fn beginning(range: Ipv4Net) -> String {
    let [first, second, ..] = range.network().octets();
    format!("{first}.{second}.")
}

/// Returns the new settings. Those with any other range of services than a loopback /16 stay as they are.
pub(super) async fn migrate(store: &dyn Storage, held: ClusterCidrs) -> Result<ClusterCidrs, CommandError> {
    let IpNet::V4(loopback) = held.service_cidr.first() else { return Ok(held) };
    if !loopback.addr().is_loopback() || loopback.prefix_len() != ROUTED.prefix_len() {
        return Ok(held);
    }
    let (from, to) = (beginning(loopback), beginning(ROUTED));
    let moved = ClusterCidrs {
        service_cidr: held
            .service_cidr
            .map(|range| if range == loopback.into() { ROUTED.into() } else { range }),
        ..held
    };
    let settings = serde_json::to_vec(&moved.to_map()).with_context(unusable)?;
    let mut success = vec![Op::Put { key: KEY.into(), value: settings.into() }];

    for prefix in PREFIXES {
        let found = retry_until_leader(|| store.range(RangeRequest::prefix(prefix))).await;
        for object in found.with_context(unusable)?.kvs {
            let text = std::str::from_utf8(&object.value).ok().filter(|text| text.starts_with('{'));
            let text = text.ok_or_else(|| {
                CommandError::new("the cluster's Services are encrypted, and cannot get addresses for Linux pods; use a new cluster")
            })?;
            let value = text.replace(&format!("\"{from}"), &format!("\"{to}"));
            let key = String::from_utf8_lossy(&object.key).replace(&format!("/{from}"), &format!("/{to}"));
            if key.as_bytes() != object.key {
                success.push(Op::Delete { key: object.key, end: None });
            }
            success.push(Op::Put { key: key.into(), value: value.into() });
        }
    }

    let change = Txn { compares: Vec::new(), success, failure: Vec::new() };
    retry_until_leader(|| store.txn(change.clone())).await.with_context(unusable)?;
    sampan_base::output::print_notice(&format!(
        "Services move from {loopback} to {ROUTED}, where Linux pods reach them"
    ));
    Ok(moved)
}
