//! What the node of a site may read and write, and where pods may be placed.

use sampan_apiserver::UserInfo;
use sampan_store::{Op, Txn};
use serde_json::{Value, json};

use crate::harness::{Cluster, Watching, cluster, cluster_over, names, pod};

const SITE: &str = "sampan.dev/site";
const SHARED: &str = "sampan.dev/shared";
const NODES: &str = "/api/v1/nodes";
const NAMESPACES: &str = "/api/v1/namespaces";
const SERVICES: &str = "/api/v1/services";
const SLICES: &str = "/apis/discovery.k8s.io/v1/endpointslices";
const INGRESSES: &str = "/apis/networking.k8s.io/v1/ingresses";
const POLICIES: &str = "/apis/networking.k8s.io/v1/networkpolicies";
const ADDRESSES: &str = "/apis/sampan.dev/v1/podaddresses";
const PODS: &str = "/api/v1/pods";
const SECRETS: &str = "/api/v1/secrets";
const MAPS: &str = "/api/v1/configmaps";
const KINDS: [&str; 7] = [NODES, NAMESPACES, SERVICES, SLICES, INGRESSES, POLICIES, ADDRESSES];

/// The path of a namespace's collection.
fn within(all: &str, namespace: &str) -> String {
    let (group, plural) = all.rsplit_once('/').unwrap();
    format!("{group}/namespaces/{namespace}/{plural}")
}

fn one(all: &str, namespace: &str, name: &str) -> String {
    format!("{}/{name}", within(all, namespace))
}

async fn create(c: &Cluster, all: &str, namespace: &str, name: &str, mut object: Value) {
    object["metadata"]["name"] = name.into();
    c.post(&within(all, namespace), &object).await.expect(201);
}

async fn label(c: &Cluster, path: &str, key: &str, value: impl Into<Value>) {
    c.patch(path, "merge-patch", &json!({"metadata": {"labels": {key: value.into()}}})).await.expect(200);
    settle(c).await;
}

async fn namespace(c: &Cluster, name: &str, labels: Value) {
    c.post(NAMESPACES, &json!({"metadata": {"name": name, "labels": labels}})).await.expect(201);
    create(c, "/api/v1/serviceaccounts", name, "default", json!({})).await;
}

fn endpoints(nodes: &[&str]) -> Value {
    let endpoint =
        |node: &&str| json!({"addresses": [format!("10.42.{}.2", node.as_bytes()[0])], "nodeName": node});
    nodes.iter().map(endpoint).collect()
}

async fn service(c: &Cluster, namespace: &str, name: &str) {
    create(
        c,
        SERVICES,
        namespace,
        name,
        json!({"spec": {"selector": {"app": name}, "ports": [{"port": 80}]}}),
    )
    .await;
}

/// A pod that may run at any site, has the label `app` and uses the Secret of that name.
async fn run(c: &Cluster, namespace: &str, app: &str, node: &str) {
    let mut pod = pod("");
    pod["metadata"]["labels"] = json!({"app": app});
    pod["spec"]["nodeName"] = node.into();
    pod["spec"]["tolerations"] = json!([{"key": SITE, "operator": "Exists"}]);
    pod["spec"]["imagePullSecrets"] = json!([{"name": app}]);
    create(c, PODS, namespace, &format!("{app}-{node}"), pod).await;
}

/// Pods on nodes, and one object of each other kind, all with this name. The Ingress has the Secret `NAME-tls`.
async fn application(c: &Cluster, namespace: &str, name: &str, nodes: &[&str]) {
    service(c, namespace, name).await;
    for node in nodes {
        run(c, namespace, name, node).await;
    }
    let labels = json!({"kubernetes.io/service-name": name});
    let slice = json!({"metadata": {"labels": labels}, "addressType": "IPv4", "endpoints": endpoints(nodes)});
    create(c, SLICES, namespace, name, slice).await;
    let backend = json!({"service": {"name": name, "port": {"number": 80}}});
    let spec = json!({"defaultBackend": backend, "tls": [{"secretName": format!("{name}-tls")}]});
    create(c, INGRESSES, namespace, name, json!({"spec": spec})).await;
    create(c, POLICIES, namespace, name, json!({"spec": {"podSelector": {}}})).await;
    for secret in [name.to_owned(), format!("{name}-tls")] {
        create(c, SECRETS, namespace, &secret, json!({})).await;
    }
}

/// The sites `a` and `b` with a node and an application each; the central node `c` with `billing`; `agent` on all three.
async fn fleet() -> Cluster {
    let c = cluster().await;
    for (node, labels) in
        [("a1", json!({SITE: "a"})), ("b1", json!({SITE: "b"})), ("c", json!({"role": "x"}))]
    {
        c.post(NODES, &json!({"metadata": {"name": node, "labels": labels}})).await.expect(201);
    }
    for (name, labels, app, nodes) in [
        ("site-a", json!({SITE: "a"}), "till-a", &["a1"][..]),
        ("site-b", json!({SITE: "b"}), "till-b", &["b1"]),
        ("office", json!({}), "billing", &["c"]),
        ("fleet", json!({}), "agent", &["a1", "b1", "c"]),
    ] {
        namespace(&c, name, labels).await;
        application(&c, name, app, nodes).await;
    }
    service(&c, "fleet", "collector").await;
    settle(&c).await;
    c
}

fn node(c: &Cluster, name: &str) -> Cluster {
    c.acting_as(UserInfo::node(name))
}

/// The names in a list, apart from the Service of the API.
async fn listed(c: &Cluster, path: &str) -> String {
    let mut all = names(&c.get(path).await.expect(200));
    all.retain(|name| name != "kubernetes");
    all.join(" ")
}

async fn version(c: &Cluster) -> String {
    c.get(SERVICES).await.expect(200)["metadata"]["resourceVersion"].as_str().unwrap().to_owned()
}

/// Waits until the watch cache, by which the server authorizes, has all writes. A list does that.
async fn settle(c: &Cluster) {
    version(c).await;
}

async fn follow(c: &Cluster, path: &str) -> Watching {
    c.watch(&format!("{path}?watch=true&resourceVersion={}", version(c).await)).await
}

async fn is_expired(c: &Cluster, path: &str, version: &str) -> bool {
    let mut watch = c.watch(&format!("{path}?watch=true&resourceVersion={version}")).await;
    watch.next().await.unwrap()["object"]["code"] == 410
}

async fn code(c: &Cluster, path: &str) -> u16 {
    c.get(path).await.code.as_u16()
}

#[tokio::test]
async fn a_site_reads_its_own_objects_and_what_its_pods_need() {
    let c = fleet().await;
    let (a, central) = (node(&c, "a1"), node(&c, "c"));
    let expected = [
        "a1 c",
        "fleet site-a",
        "agent till-a",
        "agent till-a",
        "till-a",
        "agent till-a",
        "agent-a1 till-a-a1",
    ];
    for (path, expected) in KINDS.into_iter().zip(expected) {
        assert_eq!(listed(&a, path).await, expected, "{path}");
        let central_part =
            if path == INGRESSES { "agent billing".to_owned() } else { listed(&c, path).await };
        assert_eq!(listed(&central, path).await, central_part, "{path}");
        let table = a.get_as(path, "application/json;as=Table;v=v1;g=meta.k8s.io").await.expect(200);
        assert!(!table.to_string().contains("till-b") && !table.to_string().contains("\"b1\""), "{table}");
    }
    assert_eq!(listed(&a, &within(SERVICES, "site-b")).await, "");
    let slice = a.get(&one(SLICES, "fleet", "agent")).await.expect(200);
    assert_eq!((&slice["endpoints"][0]["nodeName"], &slice["endpoints"][1]), (&json!("a1"), &Value::Null));
    let mut initial = a.watch(&format!("{}?watch=true", within(SLICES, "fleet"))).await;
    assert_eq!(initial.next().await.unwrap()["object"]["endpoints"].as_array().unwrap().len(), 1);
    assert_eq!(a.get(&format!("{NODES}/c")).await.expect(200)["metadata"]["labels"], Value::Null);
    for (path, expected) in [
        (one(SERVICES, "site-a", "till-a"), 200),
        (one(SERVICES, "site-b", "till-b"), 404),
        (one(SERVICES, "site-b", "till-b") + "?resourceVersion=0", 404),
        (one(ADDRESSES, "fleet", "agent-b1"), 404),
        (format!("{NODES}/b1"), 404),
        (one(SECRETS, "site-a", "till-a-tls"), 200),
        (one(SECRETS, "fleet", "agent"), 200),
        (one(SECRETS, "fleet", "agent-tls"), 403),
        (one(SECRETS, "site-b", "till-b-tls"), 403),
        (one(SECRETS, "office", "billing-tls"), 403),
    ] {
        assert_eq!(code(&a, &path).await, expected, "{path}");
    }
}

#[tokio::test]
async fn changes_of_other_sites_cost_a_site_no_event_and_no_list() {
    let c = fleet().await;
    let (a, before) = (node(&c, "a1"), version(&c).await);
    let mut watches = Vec::new();
    for path in KINDS {
        watches.push(follow(&a, path).await);
    }
    c.post(NODES, &json!({"metadata": {"name": "d1", "labels": {SITE: "d"}}})).await.expect(201);
    namespace(&c, "site-d", json!({SITE: "d"})).await;
    application(&c, "site-d", "till-d", &["d1"]).await;
    run(&c, "fleet", "agent", "d1").await;
    let more = json!({"endpoints": endpoints(&["a1", "c", "d1"])});
    c.patch(&one(SLICES, "fleet", "agent"), "merge-patch", &more).await.expect(200);
    c.delete(&format!("{NODES}/b1"), &Value::Null).await.expect(200);
    label(&c, &format!("{NODES}/c"), "role", "y").await;
    label(&c, &one(SERVICES, "office", "billing"), "x", "y").await;

    // The first event of each watch is about the site's own change, also after a reconnection.
    let own = [SERVICES, SLICES, INGRESSES, POLICIES].map(|kind| one(kind, "site-a", "till-a"));
    let changed = [format!("{NODES}/a1"), format!("{NAMESPACES}/site-a")].into_iter().chain(own);
    for ((path, kind), mut watch) in changed.chain([one(PODS, "site-a", "till-a-a1")]).zip(KINDS).zip(watches)
    {
        label(&c, &path, "marker", "1").await;
        let expected = format!("MODIFIED {}", path.rsplit('/').next().unwrap());
        assert_eq!(watch.brief().await, expected);
        assert_eq!(
            a.watch(&format!("{kind}?watch=true&resourceVersion={before}")).await.brief().await,
            expected
        );
    }
}

#[tokio::test]
async fn a_watch_follows_what_is_shared() {
    let c = fleet().await;
    let (a, before) = (node(&c, "a1"), version(&c).await);
    let mut watches = Vec::new();
    for (path, name) in [
        (SERVICES, "till-b"),
        (SLICES, "till-b"),
        (NODES, "b1"),
        (ADDRESSES, "till-b-b1"),
        (POLICIES, "till-b"),
        (NAMESPACES, "site-b"),
    ] {
        watches.push((follow(&a, path).await, name));
    }
    for (value, event) in [("true", "ADDED"), ("false", "DELETED")] {
        label(&c, &one(SERVICES, "site-b", "till-b"), SHARED, value).await;
        for (watch, name) in &mut watches {
            assert_eq!(watch.brief().await, format!("{event} {name}"));
        }
    }
    assert!(is_expired(&a, SLICES, &before).await);
    assert_eq!(code(&a, &format!("{SLICES}?resourceVersion={before}&resourceVersionMatch=Exact")).await, 410);

    let mut slices = follow(&a, SLICES).await;
    for (value, count) in [("true", 3), ("false", 1)] {
        label(&c, &one(SERVICES, "fleet", "agent"), SHARED, value).await;
        assert_eq!(slices.next().await.unwrap()["object"]["endpoints"].as_array().unwrap().len(), count);
    }
}

#[tokio::test]
async fn a_watch_follows_bindings_and_the_sites_pods() {
    let c = fleet().await;
    let a = node(&c, "a1");
    let mut services = follow(&a, SERVICES).await;
    run(&c, "office", "billing", "a1").await;
    assert_eq!(services.brief().await, "ADDED billing");
    c.delete(&one(PODS, "office", "billing-a1"), &json!({"gracePeriodSeconds": 0})).await.expect(200);
    assert_eq!(services.brief().await, "DELETED billing");
    let path = format!("{NAMESPACES}/site-a");
    label(&c, &path, SITE, "b").await;
    service(&c, "site-a", "later").await;
    assert_eq!(code(&a, &one(SECRETS, "site-a", "till-a")).await, 403, "although its pod is still there");
    label(&c, &path, SITE, "a").await;
    for expected in ["DELETED till-a", "ADDED later", "ADDED till-a"] {
        assert_eq!(services.brief().await, expected);
    }
}

#[tokio::test]
async fn a_node_that_gets_another_site_lists_again_also_on_another_server() {
    let c = fleet().await;
    for (name, site, expected) in [
        ("c", json!("b"), "agent billing till-b"),
        ("a1", json!("b"), "agent billing till-b"),
        ("a1", Value::Null, "agent collector billing till-a till-b"),
    ] {
        let (moved, before) = (node(&c, name), version(&c).await);
        let watch = follow(&moved, INGRESSES).await;
        label(&c, &format!("{NODES}/{name}"), SITE, site).await;
        assert_eq!(watch.all().await, Vec::<Value>::new());
        let restarted = node(&cluster_over(c.storage.clone(), None).await, name);
        for server in [&moved, &restarted] {
            assert!(is_expired(server, SERVICES, &before).await);
            assert_eq!(listed(server, SERVICES).await, expected);
        }
    }
}

#[tokio::test]
async fn a_central_node_gets_a_sites_ingress_only_while_it_is_shared_or_its_namespace_is_unbound() {
    let c = fleet().await;
    let (central, ingress) = (node(&c, "c"), one(INGRESSES, "site-a", "till-a"));
    assert_eq!(code(&central, &ingress).await, 404);
    let mut watch = follow(&central, INGRESSES).await;
    for (path, key, value, event) in [
        (ingress.clone(), SHARED, json!("true"), "ADDED"),
        (ingress.clone(), SHARED, Value::Null, "DELETED"),
        (format!("{NAMESPACES}/site-a"), SITE, Value::Null, "ADDED"),
        (format!("{NAMESPACES}/site-a"), SITE, json!("a"), "DELETED"),
    ] {
        label(&c, &path, key, value).await;
        assert_eq!(watch.brief().await, format!("{event} till-a"));
    }
    let restarted = node(&cluster_over(c.storage.clone(), None).await, "c");
    assert_eq!(listed(&restarted, INGRESSES).await, "agent billing");
}

#[tokio::test]
async fn a_central_node_lists_ingresses_again_at_the_first_binding_and_after_the_last() {
    let c = cluster().await;
    c.post(NODES, &json!({"metadata": {"name": "c"}})).await.expect(201);
    namespace(&c, "shop", json!({})).await;
    application(&c, "shop", "till", &["c"]).await;
    let central = node(&c, "c");
    assert_eq!(listed(&central, INGRESSES).await, "till");
    let mut policies = follow(&central, POLICIES).await;
    for (site, expected) in [(json!("a"), ""), (Value::Null, "till")] {
        let (before, watch) = (version(&c).await, follow(&central, INGRESSES).await);
        label(&c, &format!("{NAMESPACES}/shop"), SITE, site).await;
        assert_eq!(watch.all().await, Vec::<Value>::new());
        assert!(is_expired(&central, INGRESSES, &before).await);
        assert_eq!(listed(&central, INGRESSES).await, expected);
    }
    application(&c, "shop", "later", &[]).await;
    assert_eq!(policies.brief().await, "ADDED later", "the watches of other kinds go on");
}

#[tokio::test]
async fn the_watch_of_a_key_ends_when_its_ingress_is_no_longer_shared() {
    let c = fleet().await;
    let (ingress, secret) = (one(INGRESSES, "office", "billing"), one(SECRETS, "office", "billing-tls"));
    label(&c, &ingress, SHARED, "true").await;
    let path = format!("{}?watch=true&fieldSelector=metadata.name%3Dbilling-tls", within(SECRETS, "office"));
    let mut watch = node(&c, "a1").watch(&path).await;
    assert_eq!(watch.brief().await, "ADDED billing-tls");
    label(&c, &secret, "renewed", "1").await;
    assert_eq!(watch.brief().await, "MODIFIED billing-tls");
    label(&c, &ingress, SHARED, Value::Null).await;
    label(&c, &secret, "renewed", "2").await;
    let rest = watch.all().await;
    assert_eq!((rest.len(), &rest[0]["object"]["code"]), (1, &json!(403)));
}

#[tokio::test]
async fn a_site_gets_its_part_of_the_gateways_table() {
    let c = fleet().await;
    let table = |hosts: [&str; 3]| {
        let owners = [
            ("site-a", "till-a", json!({"Site": "a"})),
            ("site-b", "till-b", json!({"Site": "b"})),
            ("office", "billing", json!("All")),
        ];
        let certificate = |((namespace, secret, audience), host): ((&str, &str, Value), &str)| json!({"host": host, "namespace": namespace, "secret": secret, "audience": audience});
        let certificates: Value = owners.into_iter().zip(hosts).map(certificate).collect();
        json!({"data": {"table": json!({"rules": [], "certificates": certificates}).to_string()}})
    };
    let hosts = |map: &Value| {
        let table: Value = serde_json::from_str(map["data"]["table"].as_str().unwrap()).unwrap();
        table["certificates"]
            .as_array()
            .unwrap()
            .iter()
            .map(|one| one["host"].as_str().unwrap())
            .collect::<String>()
    };
    create(&c, MAPS, "kube-system", "sampan-gateways", table(["a", "b", "s"])).await;
    let (a, path) = (node(&c, "a1"), one(MAPS, "kube-system", "sampan-gateways"));
    assert_eq!(hosts(&a.get(&path).await.expect(200)), "as");
    assert_eq!(hosts(&node(&c, "c").get(&path).await.expect(200)), "s");
    assert_eq!(code(&a, &one(SECRETS, "office", "billing")).await, 200);
    assert_eq!(code(&a, &one(SECRETS, "site-b", "till-b")).await, 403);
    let named = format!("{}?fieldSelector=metadata.name%3Dsampan-gateways", within(MAPS, "kube-system"));
    assert_eq!(hosts(&a.get(&named).await.expect(200)["items"][0]), "as");
    let mut watch = a.watch(&format!("{named}&watch=true&resourceVersion={}", version(&c).await)).await;
    for next in [["a", "x", "s"], ["y", "x", "s"]] {
        c.patch(&path, "merge-patch", &table(next)).await.expect(200);
    }
    assert_eq!(hosts(&watch.next().await.unwrap()["object"]), "ys");
}

#[tokio::test]
async fn pods_are_given_only_to_nodes_where_they_may_run() {
    let c = fleet().await;
    for (namespace, target, why) in [
        ("site-a", "b1", Some("bound to the site \"a\"")),
        ("site-a", "c", Some("bound to the site \"a\"")),
        ("office", "a1", Some("toleration or node selector")),
        ("site-a", "a1", None),
    ] {
        let (pods, name) = (within(PODS, namespace), format!("on-{target}"));
        let mut named = pod(&format!("named-{target}"));
        named["spec"]["nodeName"] = target.into();
        c.post(&pods, &pod(&name)).await.expect(201);
        let binding = json!({"metadata": {"name": name}, "target": {"kind": "Node", "name": target}});
        for answer in [c.post(&pods, &named).await, c.post(&format!("{pods}/{name}/binding"), &binding).await]
        {
            match why {
                Some(why) => assert!(answer.refusal(403, "Forbidden").contains(why), "{answer:?}"),
                None => drop(answer.expect(201)),
            }
        }
    }
    for (path, site) in [(format!("{NODES}/c"), "Oslo"), (format!("{NAMESPACES}/kube-system"), "a")] {
        c.patch(&path, "merge-patch", &json!({"metadata": {"labels": {SITE: site}}}))
            .await
            .refusal(422, "Invalid");
    }
}

#[tokio::test]
async fn a_node_cannot_attract_what_is_meant_for_others() {
    let c = fleet().await;
    let wanted =
        json!({SITE: "b", "tier": "gold", "kubernetes.io/hostname": "b1", "kubernetes.io/arch": "arm"});
    let patch = json!({"metadata": {"labels": wanted}});
    let (a, own) = (node(&c, "a1"), format!("{NODES}/a1"));
    for path in [own.clone(), format!("{own}/status")] {
        let labels = a.patch(&path, "merge-patch", &patch).await.expect(200)["metadata"]["labels"].clone();
        assert_eq!(labels, json!({SITE: "a", "kubernetes.io/arch": "arm"}));
    }
    let central = node(&c, "c").patch(&format!("{NODES}/c"), "merge-patch", &patch).await.expect(200);
    assert_eq!(
        (&central["metadata"]["labels"][SITE], &central["metadata"]["labels"]["tier"]),
        (&Value::Null, &json!("gold"))
    );
    let owner = json!({"metadata": {"ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": "x", "uid": "x"}]}});
    a.patch(&own, "merge-patch", &owner).await.refusal(403, "Forbidden");
    for key in ["sampan.dev/data-cap", "sampan.dev/data-cap-reset-day"] {
        a.patch(&own, "merge-patch", &json!({"metadata": {"annotations": {key: "1"}}})).await.expect(403);
        let new = json!({"metadata": {"name": "new", "annotations": {key: "1"}}});
        node(&c, "new").post(NODES, &new).await.expect(403);
    }
    let failing = json!([{"op": "test", "path": "/metadata/name", "value": "x"}]);
    for path in [format!("{NODES}/b1"), one(PODS, "site-b", "till-b-b1") + "/status"] {
        a.patch(&path, "json-patch", &failing).await.refusal(403, "Forbidden");
    }

    let mut mirror = pod("static-a1");
    mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
    mirror["metadata"]["labels"] = json!({"app": "billing"});
    mirror["spec"]["nodeName"] = "a1".into();
    a.post(&within(PODS, "site-b"), &mirror).await.refusal(403, "Forbidden");
    assert_eq!(a.post(&within(PODS, "office"), &mirror).await.expect(201)["metadata"]["labels"], Value::Null);
    assert_eq!(
        a.post(&within(PODS, "site-a"), &mirror).await.expect(201)["metadata"]["labels"]["app"],
        "billing"
    );
    assert_eq!(listed(&a, POLICIES).await, "agent till-a");
    // The refusal is the same for a name that is free and one that is taken.
    for name in ["database-0", "billing-c"] {
        mirror["metadata"]["name"] = name.into();
        let answer = a.post(&within(PODS, "office"), &mirror).await;
        assert!(answer.refusal(403, "Forbidden").contains("must end with"), "{name}");
    }

    for (namespace, expected) in [("site-a", 201), ("site-b", 403)] {
        let about = json!({"kind": "Pod", "namespace": namespace, "name": "p"});
        let event = json!({"metadata": {"name": "e"}, "involvedObject": about, "source": {"host": "a1"}});
        a.post(&within("/api/v1/events", namespace), &event).await.expect(expected);
    }
}

#[tokio::test]
async fn a_machine_is_at_its_site_before_it_has_a_node_and_after_that_is_deleted() {
    let c = fleet().await;
    let records = [
        ("/sampan/identities/node/a2", json!({"key": "k"})),
        ("/sampan/node-labels/a2", json!({"key": "k", "labels": {SITE: "a"}})),
        ("/sampan/identities/node/b1", json!({"key": "l"})),
    ];
    let success =
        records.map(|(key, value)| Op::Put { key: key.into(), value: value.to_string().into() }).into();
    c.storage.txn(Txn { success, ..Txn::default() }).await.unwrap();
    c.delete(&format!("{NODES}/b1"), &Value::Null).await.expect(200);
    for (name, site) in [("a2", "a"), ("b1", "b")] {
        let machine = node(&c, name);
        assert_eq!(listed(&machine, SERVICES).await, "");
        assert_eq!(code(&machine, &one(SECRETS, "office", "billing-tls")).await, 403);
        let watch = follow(&machine, SERVICES).await;
        let created =
            machine.post(NODES, &json!({"metadata": {"name": name, "labels": {"tier": "gold"}}})).await;
        assert_eq!(created.expect(201)["metadata"]["labels"], json!({SITE: site}));
        assert_eq!(watch.all().await, Vec::<Value>::new());
        assert_eq!(listed(&machine, SERVICES).await, format!("agent till-{site}"));
    }
}

#[tokio::test]
async fn a_sites_node_gets_only_the_pod_addresses_that_were_allocated_to_it() {
    let c = fleet().await;
    let records = [
        ("/sampan/cluster-facts", json!({"cluster-cidr": "10.42.0.0/16", "node-cidr-mask-size": "24"})),
        ("/sampan/identities/node/a2", json!({"key": "k"})),
        ("/sampan/node-labels/a2", json!({"key": "k", "labels": {SITE: "a"}})),
        ("/sampan/node-indexes/1", json!({"name": "a1", "since": 0})),
        ("/sampan/node-indexes/2", json!({"name": "c", "since": 0})),
        ("/sampan/node-indexes/0@10.44.0.0/16", json!({"name": "a2", "since": 0})),
    ];
    let success =
        records.map(|(key, value)| Op::Put { key: key.into(), value: value.to_string().into() }).into();
    c.storage.txn(Txn { success, ..Txn::default() }).await.unwrap();
    let with = |name: &str, cidr: &str| json!({"metadata": {"name": name}, "spec": {"podCIDR": cidr, "podCIDRs": [cidr]}});
    let refused = node(&c, "a2").post(NODES, &with("a2", "10.42.0.0/24")).await;
    assert!(refused.refusal(403, "Forbidden").contains("10.42.0.0/24 was not allocated"));
    node(&c, "a2").post(NODES, &with("a2", "10.44.0.0/24")).await.expect(201);
    for (name, cidr, expected) in [
        ("a1", "10.42.9.0/24", 403),
        ("a1", "10.42.0.0/16", 403),
        ("a1", "10.42.1.0/24", 200),
        ("c", "10.42.9.0/24", 200),
        // This node has no allocation.
        ("b1", "10.42.2.0/24", 403),
        ("b1", "10.42.9.0/25", 403),
        ("b1", "10.0.0.0/8", 403),
        ("b1", "10.42.7.0/24", 200),
    ] {
        node(&c, name)
            .patch(&format!("{NODES}/{name}"), "merge-patch", &with(name, cidr))
            .await
            .expect(expected);
    }
    let mut on_host = pod("");
    on_host["spec"]["nodeName"] = "a1".into();
    on_host["spec"]["hostNetwork"] = true.into();
    create(&c, PODS, "site-a", "host-a1", on_host).await;
    settle(&c).await;
    for (name, namespace, app, ips, expected) in [
        ("a1", "fleet", "agent", &["10.42.2.2"][..], 403),
        ("a1", "fleet", "agent", &["192.0.2.1"], 403),
        ("a1", "fleet", "agent", &["10.42.1.2", "fd42::2"], 403),
        ("a1", "fleet", "agent", &["10.42.1.2"], 200),
        ("a1", "fleet", "agent", &["127.42.1.2"], 200),
        ("a1", "site-a", "host", &["192.0.2.1"], 200),
        ("b1", "fleet", "agent", &["10.42.1.2"], 403),
        ("b1", "fleet", "agent", &["10.42.7.2"], 200),
        ("c", "fleet", "agent", &["192.0.2.1"], 200),
    ] {
        let all: Value = ips.iter().map(|ip| json!({"ip": ip})).collect();
        let (path, status) =
            (one(PODS, namespace, &format!("{app}-{name}/status")), json!({"podIP": ips[0], "podIPs": all}));
        node(&c, name).patch(&path, "merge-patch", &json!({"status": status})).await.expect(expected);
    }
}

#[tokio::test]
async fn a_central_node_publishes_a_sites_service_only_while_it_is_shared_or_its_namespace_is_unbound() {
    let c = fleet().await;
    let (central, path) = (node(&c, "c"), one(SERVICES, "site-a", "till-a"));
    let patch = json!({"spec": {"type": "LoadBalancer", "externalIPs": ["192.0.2.1"], "externalTrafficPolicy": "Local"}});
    let internal = c.get(&path).await.expect(200)["spec"].clone();
    let published = c.patch(&path, "merge-patch", &patch).await.expect(200)["spec"].clone();
    let mut watch = follow(&central, SERVICES).await;
    assert_eq!(central.get(&path).await.expect(200)["spec"], internal);
    assert_eq!(node(&c, "a1").get(&path).await.expect(200)["spec"], published);
    for (path, key, value, expected) in [
        (path.clone(), SHARED, json!("true"), &published),
        (path.clone(), SHARED, Value::Null, &internal),
        (format!("{NAMESPACES}/site-a"), SITE, Value::Null, &published),
        (format!("{NAMESPACES}/site-a"), SITE, json!("a"), &internal),
    ] {
        label(&c, &path, key, value).await;
        assert_eq!(watch.next().await.unwrap()["object"]["spec"], *expected);
    }
}

#[tokio::test]
async fn a_site_does_not_publish_the_shared_service_of_another() {
    let (c, path) = (fleet().await, one(SERVICES, "site-b", "till-b"));
    let internal = c.get(&path).await.expect(200)["spec"].clone();
    c.patch(&path, "merge-patch", &json!({"spec": {"type": "LoadBalancer"}})).await.expect(200);
    let site = node(&c, "a1");
    let mut watch = follow(&site, SERVICES).await;
    label(&c, &path, SHARED, json!("true")).await;
    assert_eq!(watch.next().await.unwrap()["object"]["spec"], internal);
}
