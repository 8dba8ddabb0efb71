//! The quota of the store: warnings near it, refusals at it, and what goes on all the same.

use std::sync::Arc;
use std::time::Duration;

use sampan_apiserver::UserInfo;
use sampan_resources::MemoryPlan;
use sampan_store::{MemoryStore, Op, RangeRequest, Storage, StorageError, Txn};
use serde_json::{Value, json};

use crate::harness::{Cluster, TEST_TIMEOUT, cluster_over, cluster_with, names, pod};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";

async fn limited(storage: Arc<dyn Storage>) -> Cluster {
    cluster_with(storage, |config| (config.memory, config.quota) = (MemoryPlan::new(64 << 20), Some(4 << 20)))
        .await
}

fn map(name: &str, kib: usize) -> Value {
    json!({"metadata": {"name": name}, "data": {"k": "x".repeat(kib << 10)}})
}

async fn eventually(holds: impl AsyncFn() -> bool) {
    let wait = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, wait).await.unwrap();
}

#[tokio::test]
async fn writes_get_a_warning_and_then_a_refusal_until_objects_are_deleted() {
    let c = limited(Arc::new(MemoryStore::new())).await;
    let mut warned = Vec::new();
    let refusal = loop {
        let response = c.post(MAPS, &map(&format!("m{}", warned.len()), 300)).await;
        if response.code != 201 {
            break response.refusal(507, "QuotaExceeded");
        }
        warned.push(response.warnings().iter().any(|warning| warning.contains("quota of 4 MiB")));
        assert!(warned.len() < 14);
    };
    assert!(!warned[0] && warned[warned.len() - 1] && c.server.quota_warning().is_some());
    assert!(refusal.contains("(configmaps ") && refusal.contains("--quota-backend-bytes"), "{refusal}");
    let metrics = c.get("/metrics").await.text;
    assert!(String::from_utf8_lossy(&metrics).contains("sampan_server_quota_refusals_total 1\n"));
    c.put(&format!("{MAPS}/m0"), &map("m0", 900)).await.expect(507);
    c.put(&format!("{MAPS}/m0"), &map("m0", 299)).await.expect(200);
    c.delete(MAPS, &Value::Null).await.expect(200);
    eventually(async || c.server.quota_warning().is_none()).await;
    assert!(c.post(MAPS, &map("new", 300)).await.warnings().is_empty());
}

#[tokio::test]
async fn a_cluster_whose_database_is_too_large_keeps_running() {
    let storage: Arc<dyn Storage> = Arc::new(MemoryStore::new());
    let large = cluster_over(Arc::clone(&storage), None).await;
    large.service_account().await;
    for at in 0..12 {
        large.post(MAPS, &map(&format!("m{at}"), 900)).await.expect(201);
    }
    let held = json!({"metadata": {"name": "held", "finalizers": ["example.com/hold"]}});
    large.post(MAPS, &held).await.expect(201);
    large.server.shutdown();

    let c = limited(storage).await;
    c.post(MAPS, &map("new", 0)).await.expect(507);
    c.post(PODS, &pod("mine")).await.expect(507);
    let controller = c.acting_as(UserInfo::admin("system:kube-controller-manager"));
    controller.pod("p").await;
    let binding = json!({"metadata": {"name": "p"}, "target": {"kind": "Node", "name": "n"}});
    c.post(&format!("{PODS}/p/binding"), &binding).await.expect(201);
    for (length, code) in [(100, 200), (200 << 10, 507)] {
        let status = json!({"status": {"message": "x".repeat(length)}});
        c.patch(&format!("{PODS}/p/status"), "merge-patch", &status).await.expect(code);
    }
    let lease = json!({"metadata": {"name": "l"}});
    c.post("/apis/coordination.k8s.io/v1/namespaces/default/leases", &lease).await.expect(201);
    let mut created = 0;
    while controller.post(MAPS, &map(&format!("own{created}"), 100)).await.code == 201 {
        created += 1;
        assert!(created <= 10, "the headroom is a quarter of the quota");
    }
    c.acting_as(UserInfo::node("n"))
        .post("/api/v1/nodes", &json!({"metadata": {"name": "n"}}))
        .await
        .expect(201);
    c.delete(&format!("{MAPS}/held"), &Value::Null).await.expect(200);
    let released = json!({"metadata": {"finalizers": null}});
    c.patch(&format!("{MAPS}/held"), "merge-patch", &released).await.expect(200);
    c.get(&format!("{MAPS}/held")).await.expect(404);
}

#[tokio::test]
async fn large_events_displace_older_ones_and_not_other_objects() {
    let c = limited(Arc::new(MemoryStore::new())).await;
    let events = "/api/v1/namespaces/default/events";
    for at in 0..8 {
        let about = json!({"kind": "Pod", "name": "p", "namespace": "default"});
        let event = json!({"metadata": {"name": format!("e{at}")}, "involvedObject": about, "message": "x".repeat(400 << 10)});
        eventually(async || c.post(events, &event).await.code != 429).await;
    }
    eventually(async || names(&c.get(events).await.expect(200)) == ["e6", "e7"]).await;
    assert_eq!(c.server.quota_warning(), None);
}

#[tokio::test]
async fn keys_of_direct_clients_share_the_quota() {
    let c = limited(Arc::new(MemoryStore::new())).await;
    let txn = |op| Txn { success: vec![op], ..Txn::default() };
    let put = |key: &'static str| txn(Op::Put { key: key.into(), value: vec![0; 600 << 10].into() });
    c.storage.txn(put("/x/before")).await.unwrap();
    let storage = c.server.limit_storage(Arc::clone(&c.storage));
    c.storage.txn(put("/x/meanwhile")).await.unwrap();
    c.storage.txn(put("/x/third")).await.unwrap();
    eventually(async || c.server.quota_warning().is_some()).await;
    assert!(matches!(storage.txn(put("/x/new")).await, Err(StorageError::NoSpace)));
    storage.txn(put("/x/before")).await.unwrap();
    assert!(c.post(MAPS, &map("m", 900)).await.refusal(507, "QuotaExceeded").contains("etcd API"));
    assert!(matches!(storage.range(RangeRequest::prefix("/x/")).await, Err(StorageError::Invalid { .. })));
    assert!(storage.range(RangeRequest::prefix("/x/").limit(1)).await.unwrap().more);
    storage.txn(txn(Op::Delete { key: "/x/".into(), end: Some("/x0".into()) })).await.unwrap();
    eventually(async || storage.txn(put("/x/new")).await.is_ok()).await;
}
