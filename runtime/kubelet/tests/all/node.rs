//! The node's own object.

use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::{TestNode, eventually};

fn condition<'a>(node: &'a Value, type_: &str) -> &'a Value {
    let conditions = node["status"]["conditions"].as_array().unwrap();
    conditions.iter().find(|condition| condition["type"] == type_).unwrap()
}

#[tokio::test]
async fn a_node_registers_with_its_capacity() {
    let node = TestNode::start_with(|config| {
        config.node_labels.insert("disk".into(), "ssd".into());
        config.max_pods = 7;
    })
    .await;
    let object = node.api.get("nodes", "", "n1").unwrap();
    assert_eq!(object["metadata"]["labels"]["kubernetes.io/hostname"], "n1");
    assert_eq!(object["metadata"]["labels"]["disk"], "ssd");
    assert_eq!(object["status"]["capacity"]["pods"], "7");
    assert_eq!(object["status"]["nodeInfo"]["containerRuntimeVersion"], "fake://1");
    assert_eq!(object["spec"]["podCIDR"], "127.42.0.0/23");
    assert_eq!(object["status"]["images"][0]["names"], json!(["there:1"]));
    for (type_, status) in
        [("Ready", "True"), ("MemoryPressure", "False"), ("DiskPressure", "False"), ("PIDPressure", "False")]
    {
        assert_eq!(condition(&object, type_)["status"], status, "{type_}");
    }
    let lease = eventually("a lease", || node.api.get("leases", "kube-node-lease", "n1"), String::new).await;
    assert_eq!(lease["spec"]["holderIdentity"], "n1");
}

#[tokio::test]
async fn a_node_with_a_new_pod_range_keeps_the_range_of_its_object() {
    let held = TestNode::start().await.stop().await;
    held.0.edit("nodes", "", "n1", |node| node["spec"]["podCIDR"] = json!("10.42.0.0/24"));
    let node = TestNode::start_again(held).await;
    let object = node.api.get("nodes", "", "n1").unwrap();
    assert_eq!(object["spec"]["podCIDR"], "10.42.0.0/24", "the API refuses any other");
    assert_eq!(condition(&object, "Ready")["status"], "True");
}

#[tokio::test]
async fn an_idle_node_writes_only_its_lease() {
    let node = TestNode::start_with(|config| {
        config.periods.node_check = Duration::from_millis(20);
        config.periods.lease = Duration::from_millis(20);
    })
    .await;
    let renewed = |times: usize| node.api.writes("PUT", "/leases/") >= times;
    eventually("renewals", || renewed(2).then_some(()), String::new).await;
    let before = node.api.writes("PATCH", "/nodes/");
    eventually("more renewals", || renewed(10).then_some(()), String::new).await;
    assert_eq!(node.api.writes("PATCH", "/nodes/"), before);
}

#[tokio::test]
async fn a_node_is_not_ready_while_a_part_of_its_process_is_stuck() {
    let (problem, read) = tokio::sync::watch::channel(None);
    let node = TestNode::start_with(|config| {
        config.periods.node_check = Duration::from_millis(20);
        config.stall = Some(std::sync::Arc::new(move || read.borrow().clone()));
    })
    .await;
    for (stall, status, message) in
        [(Some("it is stuck"), "False", "it is stuck"), (None, "True", "kubelet is posting ready status")]
    {
        problem.send_replace(stall.map(str::to_owned));
        let reported =
            || node.api.get("nodes", "", "n1").filter(|node| condition(node, "Ready")["status"] == status);
        let object = eventually(message, reported, String::new).await;
        assert_eq!(condition(&object, "Ready")["message"], message);
        assert!(object["status"]["capacity"]["pods"].is_string());
    }
}

#[tokio::test]
async fn a_stopping_node_reports_that_it_is_not_ready() {
    let node = TestNode::start().await;
    let (api, ..) = node.stop().await;
    let object = api.get("nodes", "", "n1").unwrap();
    assert_eq!(condition(&object, "Ready")["status"], "False");
    assert_eq!(condition(&object, "Ready")["message"], "node is shutting down");
}

#[tokio::test]
async fn statistics_and_metrics_show_what_containers_use() {
    let node = TestNode::start().await;
    node.simple("p", "Always", &["run"]);
    node.phase("p", "Running").await;
    let (code, text) = node.ask("/stats/summary").await;
    let summary: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(code, 200);
    assert_eq!(summary["node"]["nodeName"], "n1");
    assert_eq!(summary["pods"][0]["podRef"]["name"], "p");
    assert_eq!(summary["pods"][0]["containers"][0]["cpu"]["usageCoreNanoSeconds"], 1_500_000_000);
    assert_eq!(summary["pods"][0]["containers"][0]["cpu"]["usageNanoCores"], 0, "it did nothing meanwhile");
    assert!(summary["windowNanoSeconds"].as_u64().unwrap() >= 1_000_000_000);
    assert!(summary["node"]["fs"]["capacityBytes"].as_u64().unwrap() > 0);
    let (_, brief) = node.ask("/stats/summary?only_cpu_and_memory=true").await;
    let brief: Value = serde_json::from_str(&brief).unwrap();
    assert_eq!(brief["pods"][0]["containers"][0]["memory"]["workingSetBytes"], 4096);
    assert!(brief["node"].get("fs").is_none() && brief["pods"][0].get("volume").is_none());
    let (_, metrics) = node.ask("/metrics/resource").await;
    assert!(metrics.contains(
        "container_cpu_usage_seconds_total{container=\"a\",namespace=\"ns\",pod=\"p\"} 1.500000000 "
    ));
    assert!(metrics.contains("pod_memory_working_set_bytes{namespace=\"ns\",pod=\"p\"} 4096 "));
    let (_, metrics) = node.ask("/metrics/cadvisor").await;
    let of_container =
        metrics.lines().find(|line| line.starts_with("container_cpu_usage_seconds_total{container=\"a\""));
    let line = of_container.unwrap();
    assert!(
        line.contains("image=\"there:1\"") && line.contains("namespace=\"ns\",pod=\"p\"} 1.500000000 "),
        "{line}"
    );
    assert!(metrics.contains("container_memory_working_set_bytes{container=\"\",id=\"/\""));
    assert!(node.ask("/metrics").await.1.contains("kubelet_running_pods 1\n"));
    let (_, pods) = node.ask("/pods").await;
    let pods: Value = serde_json::from_str(&pods).unwrap();
    assert_eq!(pods["items"][0]["status"]["phase"], "Running");
    assert_eq!(node.ask("/healthz").await, (200, "ok".into()));
}
