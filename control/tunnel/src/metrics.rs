//! The traffic of each node on a server's `/metrics`.

use std::fmt::Write;

use sampan_transport::{Endpoint, Role};

/// The metrics in Prometheus' text format. "Sent" and "received" are as the node sees them.
pub fn traffic_metrics(endpoint: &Endpoint) -> String {
    let nodes = endpoint.traffic(Role::Node);
    let mut text = String::new();
    for (verb, preposition) in
        [("sent", "to"), ("received", "from")].into_iter().filter(|_| !nodes.is_empty())
    {
        let name = format!("sampan_node_link_{verb}_bytes_total");
        // Writing to a String cannot fail.
        let _ = writeln!(
            text,
            "# HELP {name} Bytes of IP packets that a node has {verb} {preposition} this server."
        );
        let _ = writeln!(text, "# TYPE {name} counter");
        for (node, traffic) in &nodes {
            let bytes = if verb == "sent" { traffic.received } else { traffic.sent };
            // A node's name needs no quoting.
            let _ = writeln!(text, "{name}{{node=\"{node}\"}} {bytes}");
        }
    }
    text
}
