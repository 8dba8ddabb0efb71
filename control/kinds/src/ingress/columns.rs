//! The columns that `kubectl get ingresses` shows.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::Value;

use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name, or};
use crate::validation::view::{list, member, text, walk};

/// Maximum number of hosts that are shown.
const SHOWN: usize = 3;

/// The columns.
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    column("Class", "The name of the IngressClass resource that should be used for additional configuration"),
    column("Hosts", "Hosts that incoming requests are matched against before the ingress rule"),
    column("Address", "Address is a list containing ingress points for the load-balancer"),
    column("Ports", "Ports of TLS configurations that open"),
    AGE,
];

/// The cells of one object.
pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let spec = member(object, "spec");
    let ports = if list(spec, "tls").is_empty() { "80" } else { "80, 443" };
    vec![
        name(object),
        or(text(spec, "ingressClassName"), "<none>"),
        hosts(list(spec, "rules")).into(),
        addresses(object).into(),
        ports.into(),
        age(object, now),
    ]
}

fn hosts(rules: &[Value]) -> String {
    let named: Vec<&str> =
        rules.iter().map(|rule| text(rule, "host")).filter(|host| !host.is_empty()).collect();
    let shown = named.iter().take(SHOWN).copied().collect::<Vec<_>>().join(",");
    match named.len() {
        0 => "*".to_owned(),
        count if count > SHOWN => format!("{shown} + {} more...", rules.len() - SHOWN),
        _ => shown,
    }
}

/// The addresses at which the ingress is reached.
fn addresses(object: &Value) -> String {
    let points = list(walk(object, &["status", "loadBalancer"]), "ingress").iter();
    let all: BTreeSet<&str> = points
        .map(|point| if text(point, "ip").is_empty() { text(point, "hostname") } else { text(point, "ip") })
        .filter(|address| !address.is_empty())
        .collect();
    all.into_iter().collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_ingress_shows_where_it_is_reached() {
        let rule = |host: &str| json!({"host": host});
        for (spec, status, expected) in [
            (json!({}), json!({}), json!(["<none>", "*", "", "80"])),
            (
                json!({"ingressClassName": "sampan", "rules": [rule("a.b"), rule("c.d")], "tls": [{}]}),
                json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.2"}, {"ip": "192.0.2.1"}]}}),
                json!(["sampan", "a.b,c.d", "192.0.2.1,192.0.2.2", "80, 443"]),
            ),
            (
                json!({"rules": [rule("a"), rule("b"), rule("c"), rule("d"), rule("e")]}),
                json!({}),
                json!(["<none>", "a,b,c + 2 more...", "", "80"]),
            ),
        ] {
            let object = json!({"metadata": {"name": "web"}, "spec": spec, "status": status});
            let cells = cells(&object, Timestamp::UNIX_EPOCH);
            assert_eq!(Value::from(cells[1..5].to_vec()), expected, "{object}");
        }
    }
}
