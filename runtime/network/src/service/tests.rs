//! Tests of the table: services and slices in, frontends and endpoints out.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sampan_client::ObjectKey;
use serde_json::{Value, json};

use super::{Changes, Frontend, FrontendKind, Locality, Protocol, ServiceTable, Via};

const CLUSTER: &str = "10.43.0.7:80/TCP";

fn key(name: &str) -> ObjectKey {
    ObjectKey::new("default", name)
}

/// Adds a service with these fields and usual values for all others.
fn service(table: &mut ServiceTable, name: &str, spec: Value) -> Changes {
    let mut object = json!({
        "metadata": {"name": name, "namespace": "default"},
        "spec": {"clusterIP": "10.43.0.7", "ports": [{"port": 80}]},
    });
    for (field, value) in spec.as_object().unwrap() {
        object["spec"][field] = value.clone();
    }
    table.put_service(Arc::new(serde_json::from_value(object).unwrap()))
}

/// Adds a slice with these endpoints: address, node, and conditions as letters: r(eady), s(erving),
/// t(erminating).
fn slice(table: &mut ServiceTable, service: &str, endpoints: &[(&str, &str, &str)]) -> Changes {
    let endpoints: Vec<Value> = endpoints
        .iter()
        .map(|(address, node, is)| {
            json!({"addresses": [address], "nodeName": node, "conditions": {
                "ready": is.contains('r'), "serving": is.contains('s'), "terminating": is.contains('t'),
            }})
        })
        .collect();
    ports_slice(table, service, json!(endpoints), json!([{"port": 8080}]))
}

fn ports_slice(table: &mut ServiceTable, service: &str, endpoints: Value, ports: Value) -> Changes {
    table.set_slices(&key(service), &[slice_of(service, endpoints, ports)])
}

fn remove_slice(table: &mut ServiceTable, service: &str) -> Changes {
    table.set_slices(&key(service), &[])
}

fn slice_of(service: &str, endpoints: Value, ports: Value) -> Arc<super::CachedSlice> {
    let object = json!({
        "metadata": {"name": format!("{service}-1"), "namespace": "default",
                     "labels": {"kubernetes.io/service-name": service}},
        "addressType": "IPv4", "endpoints": endpoints, "ports": ports,
    });
    Arc::new(serde_json::from_value(object).unwrap())
}

fn texts(frontends: &[Frontend]) -> Vec<String> {
    let mut texts: Vec<String> = frontends.iter().map(ToString::to_string).collect();
    texts.sort();
    texts
}

fn frontend(text: &str) -> Frontend {
    let (address, protocol) = text.split_once('/').unwrap();
    let protocol = if protocol == "UDP" { Protocol::Udp } else { Protocol::Tcp };
    Frontend { protocol, at: FrontendKind::Cluster(address.parse().unwrap()) }
}

/// The endpoints for connections that come this way, as the last numbers of their addresses.
fn takes(table: &ServiceTable, at: Frontend, via: Via) -> Vec<u8> {
    let Some(port) = table.find(&at) else { return vec![] };
    let last = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => ip.octets()[3],
        IpAddr::V6(_) => 0,
    };
    port.endpoints(via).iter().map(|endpoint| last(endpoint.address.ip())).collect()
}

#[test]
fn ready_endpoints_get_connections_and_terminating_ones_only_if_none_is_ready() {
    type Case = (&'static [(&'static str, &'static str, &'static str)], &'static [u8]);
    let cases: [Case; 6] = [
        (&[("10.42.0.1", "a", "rs"), ("10.42.0.2", "a", "")], &[1]),
        (&[("10.42.0.1", "a", "rs"), ("10.42.0.2", "a", "st")], &[1]),
        (&[("10.42.0.1", "a", ""), ("10.42.0.2", "a", "st")], &[2]),
        (&[("10.42.0.1", "a", "t"), ("10.42.0.2", "a", "s")], &[]),
        // With `publishNotReadyAddresses` terminating pods are ready, too.
        (&[("10.42.0.1", "a", "rst"), ("10.42.0.2", "b", "rs")], &[1, 2]),
        (&[], &[]),
    ];
    for (endpoints, expected) in cases {
        let mut table = ServiceTable::new("a");
        service(&mut table, "web", json!({}));
        slice(&mut table, "web", endpoints);
        assert_eq!(takes(&table, frontend(CLUSTER), Via::Cluster), expected, "{endpoints:?}");
    }
}

#[test]
fn missing_conditions_mean_ready() {
    let mut table = ServiceTable::new("a");
    service(&mut table, "web", json!({}));
    ports_slice(&mut table, "web", json!([{"addresses": ["10.42.0.9"]}]), json!([{"port": 1}]));
    assert_eq!(takes(&table, frontend(CLUSTER), Via::Cluster), [9]);
}

#[test]
fn a_front_opens_with_its_first_endpoint_and_closes_with_its_last() {
    let mut table = ServiceTable::new("a");
    assert!(service(&mut table, "web", json!({})).is_empty());
    let opened = slice(&mut table, "web", &[("10.42.0.1", "a", "rs")]);
    assert_eq!(opened, Changes { opened: vec![frontend(CLUSTER)], ..Changes::default() });
    let altered = slice(&mut table, "web", &[("10.42.0.1", "a", "rs"), ("10.42.0.2", "a", "rs")]);
    assert_eq!(altered, Changes { altered: vec![frontend(CLUSTER)], ..Changes::default() });
    let same = slice(&mut table, "web", &[("10.42.0.1", "a", "rs"), ("10.42.0.2", "a", "rs")]);
    assert!(same.is_empty(), "{same:?}");
    let closed = slice(&mut table, "web", &[("10.42.0.2", "a", "")]);
    assert_eq!(closed.closed, [frontend(CLUSTER)]);
    slice(&mut table, "web", &[("10.42.0.2", "a", "rs")]);
    assert_eq!(table.remove_service(&key("web")).closed, [frontend(CLUSTER)]);
    assert!(remove_slice(&mut table, "web").is_empty());
    assert!(table.is_empty(), "{table:?}");
}

#[test]
fn a_slice_may_come_before_its_service_and_an_address_may_be_in_several() {
    let mut table = ServiceTable::new("a");
    assert!(slice(&mut table, "web", &[("10.42.0.1", "a", "rs")]).is_empty());
    slice(&mut table, "other", &[("10.42.0.1", "a", "rs")]);
    assert_eq!(service(&mut table, "web", json!({})).opened, [frontend(CLUSTER)]);
    assert!(remove_slice(&mut table, "other").is_empty());
}

#[test]
fn a_service_is_served_at_the_addresses_of_its_spec() {
    let ports = json!([
        {"name": "http", "port": 80, "nodePort": 30080},
        {"name": "dns", "port": 53, "protocol": "UDP"},
        {"name": "nobody", "port": 9},
    ]);
    let cases = [
        (
            json!({"ports": ports, "externalIPs": ["192.0.2.1"]}),
            vec![
                "10.43.0.7:53/UDP",
                "10.43.0.7:80/TCP",
                "192.0.2.1:53/UDP",
                "192.0.2.1:80/TCP",
                "node port 30080/TCP",
            ],
        ),
        (json!({"ports": ports, "clusterIP": "None"}), vec![]),
        (json!({"ports": ports, "clusterIP": null, "type": "ExternalName", "externalName": "x"}), vec![]),
    ];
    for (spec, expected) in cases {
        let mut table = ServiceTable::new("a");
        let named = json!([{"name": "http", "port": 8080}, {"name": "dns", "port": 5353, "protocol": "UDP"}]);
        ports_slice(&mut table, "web", json!([{"addresses": ["10.42.0.1"]}]), named);
        let changes = service(&mut table, "web", spec.clone());
        assert_eq!(texts(&changes.opened), expected, "{spec}");
    }
}

#[test]
fn each_named_port_leads_to_the_endpoints_port_of_that_name() {
    let mut table = ServiceTable::new("a");
    service(&mut table, "web", json!({"ports": [{"name": "a", "port": 80}, {"name": "b", "port": 81}]}));
    let ports = json!([{"name": "b", "port": 8081}, {"name": "a", "port": 8080}]);
    ports_slice(&mut table, "web", json!([{"addresses": ["10.42.0.1"]}]), ports);
    for (at, expected) in [(CLUSTER, "10.42.0.1:8080"), ("10.43.0.7:81/TCP", "10.42.0.1:8081")] {
        let port = table.find(&frontend(at)).unwrap();
        assert_eq!(port.endpoints(Via::Cluster)[0].address.to_string(), expected);
    }
}

#[test]
fn policies_keep_connections_on_this_node() {
    let everywhere: &[u8] = &[1, 2, 3];
    let cases = [
        (json!({}), everywhere, everywhere),
        (json!({"internalTrafficPolicy": "Local"}), &[1], everywhere),
        (json!({"externalTrafficPolicy": "Local"}), everywhere, &[1]),
        (json!({"trafficDistribution": "PreferSameNode"}), &[1], &[1]),
    ];
    for (spec, inside, outside) in cases {
        let mut table = ServiceTable::new("a");
        service(&mut table, "web", spec.clone());
        let endpoints = [("10.42.0.1", "a", "rs"), ("10.42.1.2", "b", "rs"), ("10.42.2.3", "c", "rs")];
        slice(&mut table, "web", &endpoints);
        assert_eq!(takes(&table, frontend(CLUSTER), Via::Cluster), inside, "{spec}");
        assert_eq!(takes(&table, frontend(CLUSTER), Via::Outside), outside, "{spec}");
        assert_eq!(takes(&table, frontend(CLUSTER), Via::Shortcut), everywhere, "{spec}");
    }
}

#[test]
fn clients_go_to_endpoints_that_are_near_as_long_as_there_are_any() {
    let at = |last: u8, node: &str, zone: &str| json!({"addresses": [format!("10.42.0.{last}")], "nodeName": node, "zone": zone});
    let (here, near, far) = (at(1, "a", "z1"), at(2, "b", "z1"), at(3, "c", "z2"));
    let mut ending = here.clone();
    ending["conditions"] = json!({"ready": false, "serving": true, "terminating": true});
    let cases: [(&str, Value, &[u8]); 7] = [
        ("PreferSameNode", json!([here, near, far]), &[1]),
        ("PreferSameNode", json!([ending, near, far]), &[2]),
        ("PreferSameNode", json!([far]), &[3]),
        ("PreferSameZone", json!([here, near, far]), &[1, 2]),
        ("PreferClose", json!([near, far]), &[2]),
        ("PreferClose", json!([far]), &[3]),
        ("", json!([near, far]), &[2, 3]),
    ];
    for (preference, endpoints, expected) in cases {
        let mut table = ServiceTable::new("a");
        service(&mut table, "web", json!({"trafficDistribution": preference}));
        ports_slice(&mut table, "web", endpoints.clone(), json!([{"port": 80}]));
        table.set_zone(Some("z1"));
        assert_eq!(takes(&table, frontend(CLUSTER), Via::Cluster), expected, "{preference} {endpoints}");
    }
}

#[test]
fn with_a_local_policy_and_no_local_endpoint_clients_are_refused() {
    let mut table = ServiceTable::new("a");
    service(&mut table, "web", json!({"internalTrafficPolicy": "Local"}));
    assert!(slice(&mut table, "web", &[("10.42.1.1", "b", "rs")]).is_empty());
    // A terminating endpoint on this node still serves clients that must stay on the node.
    slice(&mut table, "web", &[("10.42.1.1", "b", "rs"), ("10.42.0.2", "a", "st")]);
    assert_eq!(takes(&table, frontend(CLUSTER), Via::Cluster), [2]);
}

#[test]
fn connections_are_spread_evenly_and_each_may_try_all_endpoints() {
    let mut table = ServiceTable::new("a");
    service(&mut table, "web", json!({}));
    slice(&mut table, "web", &[("10.42.0.1", "a", "rs"), ("10.42.1.2", "b", "rs"), ("10.42.2.3", "c", "rs")]);
    let port = table.find(&frontend(CLUSTER)).unwrap().clone();
    let mut count = BTreeMap::new();
    for _ in 0..30 {
        let tried: Vec<_> = port.choose(Via::Cluster, "10.42.0.9".parse().unwrap(), Instant::now()).collect();
        assert_eq!(tried.len(), 3);
        *count.entry(tried[0].address.to_string()).or_insert(0) += 1;
        assert!(tried.iter().any(|endpoint| endpoint.locality == Locality::Here));
        assert!(tried.iter().any(|endpoint| endpoint.locality == Locality::Node("c".into())));
    }
    assert_eq!(count.into_values().collect::<Vec<_>>(), [10, 10, 10]);
}

#[test]
fn session_affinity_keeps_the_endpoint_until_its_timeout() {
    let mut table = ServiceTable::new("a");
    let affinity =
        json!({"sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 10}}});
    service(&mut table, "web", affinity);
    let all = [("10.42.0.1", "a", "rs"), ("10.42.1.2", "b", "rs"), ("10.42.2.3", "c", "rs")];
    slice(&mut table, "web", &all);
    let start = Instant::now();
    let choose = |table: &ServiceTable, client: &str, after: u64| {
        let port = table.find(&frontend(CLUSTER)).unwrap();
        port.choose(Via::Cluster, client.parse().unwrap(), start + Duration::from_secs(after))
    };
    let pick = |table: &ServiceTable, client: &str, after: u64| choose(table, client, after).next().unwrap();
    let first = pick(&table, "192.0.2.1", 0);
    let other = pick(&table, "192.0.2.2", 0);
    assert_ne!(first, other, "another client goes to the next endpoint");
    // Each connection renews the affinity.
    for after in [9, 18, 27] {
        assert_eq!(pick(&table, "192.0.2.1", after), first);
    }
    assert_ne!(pick(&table, "192.0.2.1", 37), first, "its time is over");
    // If a client's endpoint cannot be reached, the next one replaces it.
    let mut tried = choose(&table, "192.0.2.3", 0);
    let (failed, answered) = (tried.next().unwrap(), tried.next().unwrap());
    assert_ne!(failed, answered);
    assert_eq!(pick(&table, "192.0.2.3", 1), answered);
    // A removed endpoint is not chosen, also for clients that had it.
    let left: Vec<_> =
        all.into_iter().filter(|(address, ..)| *address != answered.address.ip().to_string()).collect();
    slice(&mut table, "web", &left);
    assert_ne!(pick(&table, "192.0.2.3", 2), answered);
}

#[test]
fn an_external_address_that_two_services_want_passes_on() {
    let mut table = ServiceTable::new("a");
    let shared =
        Frontend { protocol: Protocol::Tcp, at: FrontendKind::External("192.0.2.1:80".parse().unwrap()) };
    for (name, address, pod) in [("one", "10.43.0.1", "10.42.0.1"), ("two", "10.43.0.2", "10.42.0.2")] {
        slice(&mut table, name, &[(pod, "a", "rs")]);
        service(&mut table, name, json!({"clusterIP": address, "externalIPs": ["192.0.2.1"]}));
    }
    assert_eq!(takes(&table, shared, Via::Outside), [1]);
    let changes = table.remove_service(&key("one"));
    assert_eq!(
        (texts(&changes.closed), changes.altered),
        (vec!["10.43.0.1:80/TCP".to_owned()], vec![shared])
    );
    assert_eq!(takes(&table, shared, Via::Outside), [2]);
}

#[test]
fn the_nodes_are_the_load_balancer_of_services_without_a_class() {
    let balanced = |spec: Value| {
        let mut object = json!({"metadata": {"name": "web", "namespace": "default"},
            "spec": {"type": "LoadBalancer", "clusterIP": "10.43.0.7", "ports": [{"port": 80}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}});
        object["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        let mut table = ServiceTable::new("a");
        slice(&mut table, "web", &[("10.42.0.1", "a", "rs")]);
        (table.put_service(Arc::new(serde_json::from_value(object).unwrap())).opened, table)
    };
    let health = json!({"externalTrafficPolicy": "Local", "healthCheckNodePort": 30001});
    for (spec, expected) in [
        (json!({}), vec![CLUSTER, "load balancer port 80/TCP"]),
        (json!({"loadBalancerClass": "a.b/c"}), vec![CLUSTER, "192.0.2.1:80/TCP"]),
        (health, vec![CLUSTER, "health check port 30001", "load balancer port 80/TCP"]),
    ] {
        assert_eq!(texts(&balanced(spec.clone()).0), expected, "{spec}");
    }
    let (_, table) = balanced(json!({"loadBalancerSourceRanges": ["192.0.2.0/24"]}));
    let port = table.find(&frontend(CLUSTER)).unwrap();
    for (at, client, admitted) in [
        (FrontendKind::Balancer(80), "192.0.2.9", true),
        (FrontendKind::Balancer(80), "198.51.100.9", false),
        (FrontendKind::Node(30080), "198.51.100.9", true),
    ] {
        assert_eq!(port.admits(at, client.parse().unwrap()), admitted, "{at:?} {client}");
    }
}

#[test]
fn a_service_whose_port_is_taken_is_reported_once() {
    let mut table = ServiceTable::new("a");
    let balanced = |address: &str| json!({"type": "LoadBalancer", "clusterIP": address});
    for name in ["one", "two"] {
        slice(&mut table, name, &[("10.42.0.1", "a", "rs")]);
    }
    assert!(service(&mut table, "one", balanced("10.43.0.1")).refused.is_empty());
    let refused = service(&mut table, "two", balanced("10.43.0.2")).refused;
    assert_eq!(
        (refused.len(), refused[0].0.service.as_str(), refused[0].1.at),
        (1, "two", FrontendKind::Balancer(80))
    );
    assert!(slice(&mut table, "two", &[("10.42.0.2", "a", "rs")]).refused.is_empty());
    table.remove_service(&key("one"));
    let shared = Frontend { protocol: Protocol::Tcp, at: FrontendKind::Balancer(80) };
    assert_eq!(takes(&table, shared, Via::Outside), [2]);
}

#[test]
fn hints_are_followed_once_all_endpoints_have_them() {
    let zone = |name: &str| json!({"forZones": [{"name": name}]});
    for (hints, expected) in [
        ([zone("b"), zone("a")], vec![2]),
        ([zone("b"), zone("c")], vec![1, 2]),
        ([Value::Null, zone("a")], vec![1, 2]),
        ([json!({"forNodes": [{"name": "here"}]}), zone("a")], vec![1]),
    ] {
        let mut table = ServiceTable::new("here");
        table.set_zone(Some("a"));
        service(&mut table, "web", json!({}));
        let endpoints =
            [0, 1].map(|i| json!({"addresses": [format!("10.42.0.{}", i + 1)], "hints": hints[i]}));
        ports_slice(&mut table, "web", json!(endpoints), json!([{"port": 8080}]));
        assert_eq!(takes(&table, frontend(CLUSTER), Via::Cluster), expected, "{hints:?}");
    }
}

#[test]
fn endpoints_of_the_clients_family_come_first_and_in_turn() {
    let mut table = ServiceTable::new("");
    service(&mut table, "web", json!({}));
    slice(&mut table, "web", &["fd42::1", "10.42.0.1", "fd42::2", "10.42.0.2"].map(|ip| (ip, "a", "r")));
    for (client, expected) in [
        ("10.42.0.9", "10.42.0.1 10.42.0.2 fd42::1 fd42::2"),
        ("10.42.0.9", "10.42.0.2 10.42.0.1 fd42::1 fd42::2"),
        ("fd42::9", "fd42::1 fd42::2 10.42.0.1 10.42.0.2"),
        ("fd42::9", "fd42::2 fd42::1 10.42.0.1 10.42.0.2"),
    ] {
        let chosen = table.find(&frontend(CLUSTER)).unwrap().choose(
            Via::Cluster,
            client.parse().unwrap(),
            Instant::now(),
        );
        assert_eq!(chosen.map(|one| one.address.ip().to_string()).collect::<Vec<_>>().join(" "), expected);
    }
}

#[test]
fn health_checks_do_not_count_terminating_pods_although_these_still_serve() {
    let mut table = ServiceTable::new("a");
    service(&mut table, "web", json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"}));
    for (conditions, expected) in [("rs", 1), ("st", 0)] {
        slice(&mut table, "web", &[("10.42.0.1", "a", conditions), ("10.42.1.2", "b", "rs")]);
        assert_eq!(takes(&table, frontend(CLUSTER), Via::Outside), [1]);
        assert_eq!(table.find(&frontend(CLUSTER)).unwrap().ready_here, expected, "{conditions}");
    }
}

#[test]
fn an_external_ip_stands_for_the_cluster_address() {
    let mut table = ServiceTable::new("a");
    service(&mut table, "web", json!({"externalIPs": ["203.0.113.7"]}));
    slice(&mut table, "web", &[("10.42.0.1", "a", "rs")]);
    let cluster = |at: &str| {
        table.cluster_address(&Frontend {
            protocol: Protocol::Tcp,
            at: FrontendKind::External(at.parse().unwrap()),
        })
    };
    assert_eq!(cluster("203.0.113.7:80"), "10.43.0.7:80".parse().ok());
    assert_eq!((cluster("203.0.113.7:81"), cluster("203.0.113.8:80")), (None, None));
}
