//! Services: the addresses and ports that they alone have, and what becomes of those.

use std::collections::BTreeSet;

use sampan_store::{Op, RangeRequest, Storage, Txn};
use serde_json::{Value, json};

use crate::harness::{Cluster, cluster, cluster_with};

const SERVICES: &str = "/api/v1/namespaces/default/services";

fn service(name: &str, spec: &Value) -> Value {
    let mut object =
        json!({"metadata": {"name": name}, "spec": {"selector": {"app": name}, "ports": [{"port": 80}]}});
    for (field, value) in spec.as_object().unwrap() {
        object["spec"][field] = value.clone();
    }
    object
}

/// Every address and port that is taken, by its key.
async fn taken(storage: &dyn Storage) -> Vec<String> {
    let mut found = Vec::new();
    for prefix in ["/registry/networking.k8s.io/ipaddresses/", "/registry/ranges/nodeports/"] {
        let range = storage.range(RangeRequest::prefix(prefix)).await.unwrap();
        let keys = range
            .kvs
            .iter()
            .map(|kv| String::from_utf8_lossy(&kv.key).rsplit('/').next().unwrap().to_owned());
        found.extend(keys);
    }
    found
}

async fn small(range: &str) -> Cluster {
    let range = range.parse().unwrap();
    cluster_with(std::sync::Arc::new(sampan_store::MemoryStore::new()), |config| {
        config.service_ranges = vec![range]
    })
    .await
}

#[tokio::test]
async fn a_service_gets_an_address_and_gives_it_back() {
    let c = cluster().await;
    let made = c.post(SERVICES, &service("web", &json!({"type": "NodePort"}))).await.expect(201);
    let (address, port) =
        (made["spec"]["clusterIP"].as_str().unwrap(), &made["spec"]["ports"][0]["nodePort"]);
    assert!(address.starts_with("10.43."), "{address}");
    assert_eq!(made["spec"]["clusterIPs"], json!([address]));
    assert_eq!(made["status"], json!({"loadBalancer": {}}));
    assert_eq!(taken(&*c.storage).await, [address.to_owned(), port.to_string()]);

    // Another type needs no port of the nodes, and then none has an address.
    let path = format!("{SERVICES}/web");
    let inner = c.patch(&path, "merge-patch", &json!({"spec": {"type": "ClusterIP"}})).await.expect(200);
    assert_eq!(inner["spec"]["clusterIP"], address);
    assert_eq!(taken(&*c.storage).await, [address]);
    let name = json!({"spec": {"type": "ExternalName", "externalName": "example.com"}});
    let outer = c.patch(&path, "merge-patch", &name).await.expect(200);
    assert_eq!(outer["spec"].get("clusterIP"), None);
    assert_eq!(taken(&*c.storage).await, [""; 0]);

    let back = json!({"spec": {"type": "ClusterIP", "externalName": null}});
    c.patch(&path, "merge-patch", &back).await.expect(200);
    assert_eq!(taken(&*c.storage).await.len(), 1);
    c.delete(&path, &Value::Null).await.expect(200);
    assert_eq!(taken(&*c.storage).await, [""; 0]);
}

#[tokio::test]
async fn addresses_that_are_taken_or_out_of_range_are_refused() {
    let c = cluster().await;
    let spec =
        json!({"type": "NodePort", "clusterIP": "10.43.0.9", "ports": [{"port": 80, "nodePort": 30080}]});
    c.post(SERVICES, &service("a", &spec)).await.expect(201);
    for (spec, expected) in [
        (
            json!({"clusterIP": "10.43.0.9"}),
            r#"spec.clusterIPs: Invalid value: ["10.43.0.9"]: failed to allocate IP 10.43.0.9: provided IP is already allocated"#,
        ),
        (
            json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}]}),
            "spec.ports[0].nodePort: Invalid value: 30080: provided port is already allocated",
        ),
        (
            json!({"clusterIP": "192.0.2.1"}),
            r#"spec.clusterIPs: Invalid value: ["192.0.2.1"]: failed to allocate IP 192.0.2.1: the provided IP (192.0.2.1) is not in the valid range. The range of valid IPs is 10.43.0.0/16"#,
        ),
        (
            json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 8080}]}),
            "spec.ports[0].nodePort: Invalid value: 8080: provided port is not in the valid range. The range of valid ports is 30000-32767",
        ),
    ] {
        for path in [SERVICES.to_owned(), format!("{SERVICES}?dryRun=All")] {
            let text = c.post(&path, &service("b", &spec)).await.refusal(422, "Invalid");
            assert_eq!(text, format!("Service \"b\" is invalid: {expected}"));
        }
    }
    assert_eq!(taken(&*c.storage).await, ["10.43.0.9", "30080"]);
    let text = c
        .patch(&format!("{SERVICES}/a"), "merge-patch", &json!({"spec": {"clusterIP": "10.43.0.8"}}))
        .await
        .refusal(422, "Invalid");
    assert_eq!(
        text,
        r#"Service "a" is invalid: spec.clusterIPs[0]: Invalid value: ["10.43.0.8"]: may not change once set"#
    );
}

#[tokio::test]
async fn a_dry_run_takes_nothing() {
    let c = cluster().await;
    let path = format!("{SERVICES}?dryRun=All");
    let tried = c.post(&path, &service("web", &json!({"type": "NodePort"}))).await.expect(201);
    assert!(tried["spec"]["clusterIP"].is_string() && tried["spec"]["ports"][0]["nodePort"].is_number());
    assert_eq!(taken(&*c.storage).await, [""; 0]);
}

#[tokio::test]
async fn several_servers_never_give_an_address_twice_and_use_up_the_range() {
    let c = small("10.0.0.0/26").await;
    let storage = std::sync::Arc::clone(&c.storage);
    let other =
        cluster_with(storage, |config| config.service_ranges = vec!["10.0.0.0/26".parse().unwrap()]).await;
    let names: Vec<String> = (0..62).map(|i| format!("s{i}")).collect();
    let made = names.iter().enumerate().map(|(i, name)| {
        let server = if i % 2 == 0 { &c } else { &other };
        let object = service(name, &json!({"type": "NodePort"}));
        async move { server.post(SERVICES, &object).await.expect(201) }
    });
    let made = futures::future::join_all(made).await;
    let addresses: BTreeSet<&str> = made.iter().map(|s| s["spec"]["clusterIP"].as_str().unwrap()).collect();
    let ports: BTreeSet<i64> =
        made.iter().map(|s| s["spec"]["ports"][0]["nodePort"].as_i64().unwrap()).collect();
    assert_eq!((addresses.len(), ports.len()), (62, 62));
    let text = c.post(SERVICES, &service("more", &json!({}))).await.refusal(500, "InternalError");
    assert!(text.contains("failed to allocate a serviceIP: range is full"), "{text}");
    c.delete(&format!("{SERVICES}/s7"), &Value::Null).await.expect(200);
    other.post(SERVICES, &service("more", &json!({}))).await.expect(201);
}

#[tokio::test]
async fn the_last_address_is_still_free_after_a_conflict_over_a_node_port() {
    // The range has two addresses, and the first service takes one of them.
    let c = small("10.0.0.0/30").await;
    c.post(SERVICES, &service("first", &json!({}))).await.expect(201);
    let external = json!({"type": "ExternalName", "externalName": "example.com"});
    c.post(SERVICES, &service("changed", &external)).await.expect(201);
    // Only the port 30000 is free, so nearly every first attempt fails for its port.
    for port in 30001..=32767 {
        let key = format!("/registry/ranges/nodeports/{port}");
        let success = vec![Op::Put { key: key.into(), value: "{}".into() }];
        c.storage.txn(Txn { compares: Vec::new(), success, failure: Vec::new() }).await.unwrap();
    }
    let node_port = json!({"type": "NodePort"});
    // In half of the rounds, the first attempt has the free address.
    for _ in 0..10 {
        let made = c.post(SERVICES, &service("new", &node_port)).await.expect(201);
        assert_eq!(made["spec"]["ports"][0]["nodePort"], 30000);
        c.delete(&format!("{SERVICES}/new"), &Value::Null).await.expect(200);

        let path = format!("{SERVICES}/changed");
        let changed = c.put(&path, &service("changed", &node_port)).await.expect(200);
        assert_eq!(changed["spec"]["clusterIP"], made["spec"]["clusterIP"]);
        c.put(&path, &service("changed", &external)).await.expect(200);
    }
}

#[tokio::test]
async fn a_headless_service_has_no_address() {
    let c = cluster().await;
    let made = c.post(SERVICES, &service("web", &json!({"clusterIP": "None"}))).await.expect(201);
    assert_eq!(made["spec"]["clusterIPs"], json!(["None"]));
    assert_eq!(taken(&*c.storage).await, [""; 0]);
}

#[tokio::test]
async fn a_service_may_be_applied_again_without_what_the_server_chose() {
    let c = cluster().await;
    let object = service("web", &json!({"type": "NodePort"}));
    let made = c.post(SERVICES, &object).await.expect(201);
    let again = c.put(&format!("{SERVICES}/web"), &object).await.expect(200);
    assert_eq!(again["spec"], made["spec"]);
    assert_eq!(again["metadata"]["resourceVersion"], made["metadata"]["resourceVersion"]);
}

#[tokio::test]
async fn each_site_may_have_a_node_port_that_the_centre_does_not_have() {
    let c = cluster().await;
    for (name, site) in [("a", "graz"), ("a2", "graz"), ("b", "oslo"), ("c", "rome")] {
        let namespace = json!({"metadata": {"name": name, "labels": {"sampan.dev/site": site}}});
        c.post("/api/v1/namespaces", &namespace).await.expect(201);
    }
    let scale = service("scale", &json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}]}));
    let mut shared = scale.clone();
    shared["metadata"]["labels"] = json!({"sampan.dev/shared": "true"});
    let path = |namespace: &str| format!("/api/v1/namespaces/{namespace}/services");
    let create =
        async |namespace, object: &Value, code| drop(c.post(&path(namespace), object).await.expect(code));
    let delete =
        async |namespace| drop(c.delete(&format!("{}/scale", path(namespace)), &json!({})).await.expect(200));

    tokio::join!(create("a", &scale, 201), create("b", &scale, 201));
    create("a2", &scale, 422).await;
    create("default", &scale, 422).await;
    create("c", &shared, 422).await;
    let mut held = c.get(&format!("{}/scale", path("b"))).await.expect(200);
    held["metadata"]["labels"] = shared["metadata"]["labels"].clone();
    c.put(&format!("{}/scale", path("b")), &held).await.expect(422);

    delete("a").await;
    create("default", &scale, 422).await;
    delete("b").await;
    create("default", &scale, 201).await;
    create("a", &scale, 422).await;
    delete("default").await;
    assert!(!taken(&*c.storage).await.contains(&"30080".to_owned()));
}
