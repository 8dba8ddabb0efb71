//! The columns that `kubectl get endpoints` shows.

use jiff::Timestamp;
use serde_json::Value;

use crate::addresses::{at_most_three, with_port};
use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name, or};
use crate::validation::view::{int, list, text};

/// The columns.
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    column(
        "Endpoints",
        "The set of all endpoints is the union of all subsets. Addresses are placed into subsets according to the IPs they share. A single address with multiple ports, some of which are ready and some of which are not (because they come from different containers) will result in the address being displayed in different subsets for the different ports. No address will appear in both Addresses and NotReadyAddresses in the same subset. Sets of addresses and ports that comprise a service.",
    ),
    AGE,
];

/// The cells of one object.
pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let mut all = Vec::new();
    for subset in list(object, "subsets") {
        let addresses = list(subset, "addresses").iter().map(|address| text(address, "ip"));
        match list(subset, "ports") {
            [] => all.extend(addresses.map(str::to_owned)),
            ports => {
                for port in ports {
                    let number = int(port, "port").unwrap_or_default();
                    all.extend(addresses.clone().map(|address| with_port(address, number)));
                }
            }
        }
    }
    vec![name(object), or(&at_most_three(&all), "<none>"), age(object, now)]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_few_endpoints_are_shown_and_the_rest_counted() {
        let shown = |object: &Value| cells(object, Timestamp::UNIX_EPOCH).swap_remove(1);
        let addresses = json!([{"ip": "10.0.0.1"}, {"ip": "10.0.0.2"}]);
        let ports = json!([{"port": 80}, {"port": 443}]);
        assert_eq!(shown(&json!({})), "<none>");
        assert_eq!(shown(&json!({"subsets": [{"addresses": addresses}]})), "10.0.0.1,10.0.0.2");
        assert_eq!(
            shown(&json!({"subsets": [{"addresses": addresses, "ports": ports}]})),
            "10.0.0.1:80,10.0.0.2:80,10.0.0.1:443 + 1 more..."
        );
    }
}
