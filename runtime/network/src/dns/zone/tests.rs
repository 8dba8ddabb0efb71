use serde_json::json;

use super::*;
use crate::dns::testing::{FixedObjects, name, zone};

fn objects() -> FixedObjects {
    FixedObjects::default()
        .service(
            "web",
            json!({"type": "ClusterIP", "clusterIP": "10.43.0.80", "clusterIPs": ["10.43.0.80", "fd00::80"],
                "ports": [{"name": "http", "port": 80, "protocol": "TCP"}, {"name": "quic", "port": 443, "protocol": "UDP"}]}),
        )
        .service("plain", json!({"clusterIP": "10.43.0.81", "ports": [{"port": 81}]}))
        .service("db", json!({"clusterIP": "None", "ports": [{"name": "sql", "port": 5432}]}))
        .service("early", json!({"clusterIP": "None", "publishNotReadyAddresses": true}))
        .service("empty", json!({"clusterIP": "None"}))
        .service("docs", json!({"type": "ExternalName", "externalName": "docs.example"}))
        .slice(
            "db",
            json!([{"name": "sql", "port": 5432, "protocol": "TCP"}]),
            json!([
                {"addresses": ["10.42.0.8"], "conditions": {"ready": true}, "hostname": "db-1"},
                {"addresses": ["10.42.0.7"], "conditions": {}, "hostname": "db-0"},
                {"addresses": ["10.42.0.9"], "conditions": {"ready": false}, "hostname": "db-2"},
                {"addresses": ["10.42.0.6"]},
            ]),
        )
        .slice("early", json!([]), json!([{"addresses": ["10.42.0.9"], "conditions": {"ready": false}}]))
        .slice("web", json!([]), json!([{"addresses": ["10.42.0.7"], "hostname": "one"}]))
}

/// Queries `NAME KIND`. The result is `+` and the records' data, `!` for no name, `-` for no data, `?` for a foreign name.
fn asked(question: &str) -> String {
    let (owner, kind) = question.split_once(' ').unwrap();
    let texts = |records: &[Record]| {
        records.iter().map(|record| record.data.to_string()).collect::<Vec<_>>().join(", ")
    };
    match zone().answer(&objects(), &name(owner), kind.parse().unwrap()) {
        LookupResult::Records { answers, extra } => {
            assert!(answers.iter().all(|record| record.ttl == TTL && record.name == name(owner)));
            let extra = extra.iter().map(|record| format!(" [{} {}]", record.name, record.data));
            format!("+{}{}", texts(&answers), extra.collect::<String>())
        }
        LookupResult::Alias { target, .. } => format!("={target}"),
        LookupResult::NoName => "!".into(),
        LookupResult::NoData => "-".into(),
        LookupResult::OutOfZone => "?".into(),
    }
}

#[test]
fn names_have_the_records_of_the_specification() {
    for (question, expected) in [
        ("web.default.svc.cluster.local. A", "+10.43.0.80"),
        ("WEB.Default.svc.CLUSTER.local. A", "+10.43.0.80"),
        ("web.default.svc.cluster.local. AAAA", "+fd00::80"),
        ("web.default.svc.cluster.local. MX", "-"),
        ("plain.default.svc.cluster.local. AAAA", "-"),
        ("web.other.svc.cluster.local. A", "!"),
        ("none.default.svc.cluster.local. A", "!"),
        ("one.web.default.svc.cluster.local. A", "+10.42.0.7"),
        ("two.web.default.svc.cluster.local. A", "!"),
        ("a.one.web.default.svc.cluster.local. A", "!"),
        // Headless: a record for each ready endpoint.
        ("db.default.svc.cluster.local. A", "+10.42.0.6, 10.42.0.7, 10.42.0.8"),
        ("db-0.db.default.svc.cluster.local. A", "+10.42.0.7"),
        ("db-2.db.default.svc.cluster.local. A", "!"),
        ("10-42-0-6.db.default.svc.cluster.local. A", "+10.42.0.6"),
        ("early.default.svc.cluster.local. A", "+10.42.0.9"),
        ("empty.default.svc.cluster.local. A", "!"),
        // Aliases.
        ("docs.default.svc.cluster.local. A", "=docs.example."),
        ("docs.default.svc.cluster.local. CNAME", "+docs.example."),
        ("x.docs.default.svc.cluster.local. A", "=docs.example."),
        // Pods, and the zone's own records.
        ("10-42-0-7.default.pod.cluster.local. A", "+10.42.0.7"),
        ("fd00--7.default.pod.cluster.local. AAAA", "+fd00::7"),
        ("web.default.pod.cluster.local. A", "!"),
        ("dns-version.cluster.local. TXT", "+1.1.0"),
        ("ns.dns.cluster.local. A", "+10.43.0.10"),
        ("cluster.local. NS", "+ns.dns.cluster.local. [ns.dns.cluster.local. 10.43.0.10]"),
        ("cluster.local. A", "-"),
        ("svc.cluster.local. A", "-"),
        ("default.svc.cluster.local. A", "-"),
        ("other.svc.cluster.local. A", "!"),
        ("nonsense.cluster.local. A", "!"),
        ("example.com. A", "?"),
        ("local. A", "?"),
    ] {
        assert_eq!(asked(question), expected, "{question}");
    }
}

#[test]
fn ports_have_names() {
    let http = "+0 100 80 web.default.svc.cluster.local. \
                [web.default.svc.cluster.local. 10.43.0.80] [web.default.svc.cluster.local. fd00::80]";
    for (question, expected) in [
        ("_http._tcp.web.default.svc.cluster.local. SRV", http),
        ("_http._udp.web.default.svc.cluster.local. SRV", "!"),
        ("_http._tcp.web.default.svc.cluster.local. A", "-"),
        ("http.tcp.web.default.svc.cluster.local. SRV", "!"),
        ("_none._tcp.web.default.svc.cluster.local. SRV", "!"),
        ("_tcp.web.default.svc.cluster.local. SRV", "-"),
        ("_sctp.web.default.svc.cluster.local. SRV", "!"),
        (
            "plain.default.svc.cluster.local. SRV",
            "+0 100 81 plain.default.svc.cluster.local. [plain.default.svc.cluster.local. 10.43.0.81]",
        ),
        (
            "_sql._tcp.db.default.svc.cluster.local. SRV",
            "+0 100 5432 10-42-0-6.db.default.svc.cluster.local., 0 100 5432 db-0.db.default.svc.cluster.local., \
             0 100 5432 db-1.db.default.svc.cluster.local. [10-42-0-6.db.default.svc.cluster.local. 10.42.0.6] \
             [db-0.db.default.svc.cluster.local. 10.42.0.7] [db-1.db.default.svc.cluster.local. 10.42.0.8]",
        ),
    ] {
        assert_eq!(asked(question), expected, "{question}");
    }
}

#[test]
fn addresses_have_names() {
    for (question, expected) in [
        ("80.0.43.10.in-addr.arpa. PTR", "+web.default.svc.cluster.local."),
        ("8.0.42.10.in-addr.arpa. PTR", "+db-1.db.default.svc.cluster.local."),
        (
            "7.0.42.10.in-addr.arpa. PTR",
            "+db-0.db.default.svc.cluster.local., one.web.default.svc.cluster.local.",
        ),
        ("6.0.42.10.in-addr.arpa. PTR", "+10-42-0-6.db.default.svc.cluster.local."),
        ("99.0.43.10.in-addr.arpa. PTR", "!"),
        ("80.0.43.10.in-addr.arpa. A", "-"),
        ("1.2.0.192.in-addr.arpa. PTR", "?"),
        ("43.10.in-addr.arpa. PTR", "?"),
    ] {
        assert_eq!(asked(question), expected, "{question}");
    }
}
