//! Probes, and their effects: status, events and restarts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Redirect};
use serde_json::{Value, json};

use crate::harness::{TestNode, eventually, serve};

/// A server on this machine whose response can be changed.
struct Server {
    port: u16,
    code: Arc<AtomicU16>,
    asked: Arc<AtomicUsize>,
}

impl Server {
    async fn start() -> Self {
        let (code, asked) = (Arc::new(AtomicU16::new(200)), Arc::<AtomicUsize>::default());
        let (answer, count) = (code.clone(), asked.clone());
        let plain = move |uri: Uri, headers: HeaderMap| async move {
            count.fetch_add(1, Relaxed);
            let from_probe = headers["user-agent"].to_str().unwrap().starts_with("kube-probe/1.");
            match uri.path() {
                "/here" => Redirect::temporary("/well").into_response(),
                "/away" => Redirect::temporary("http://example.invalid/").into_response(),
                "/round" => Redirect::temporary("/round").into_response(),
                "/headers" if headers["host"] != "me" || headers["x-a"] != "b" || !from_probe => {
                    StatusCode::BAD_REQUEST.into_response()
                }
                _ => StatusCode::from_u16(answer.load(Relaxed)).unwrap().into_response(),
            }
        };
        Self { port: serve(axum::Router::new().fallback(plain)).await, code, asked }
    }

    fn get(&self, path: &str) -> Value {
        json!({ "host": "127.0.0.1", "port": self.port, "path": path })
    }
}

/// A pod of one container with these probes and a period of a second.
fn probed(node: &TestNode, name: &str, mut probes: Value) {
    let mut container = json!({ "name": "a", "image": "there:1", "command": ["run"] });
    for (kind, probe) in probes.as_object_mut().unwrap() {
        probe["periodSeconds"] = json!(1);
        if probe.get("exec").is_none() {
            // The default of one second is too short for a busy machine.
            probe["timeoutSeconds"] = json!(60);
        }
        container[kind] = probe.take();
    }
    node.pod(name, json!({ "terminationGracePeriodSeconds": 5, "containers": [container] }));
}

async fn ready(node: &TestNode, name: &str, wanted: bool) -> Value {
    let is = move |pod: &Value| {
        let status = &pod["status"];
        let conditions = status["conditions"].as_array();
        let ready = conditions.into_iter().flatten().find(|condition| condition["type"] == "Ready");
        let word = if wanted { "True" } else { "False" };
        status["phase"] == "Running"
            && status["containerStatuses"][0]["ready"] == wanted
            && ready.is_some_and(|ready| ready["status"] == word)
    };
    node.until(name, "readiness", is).await
}

#[tokio::test]
async fn readiness_follows_the_responses() {
    let (node, server) = (TestNode::start().await, Server::start().await);
    server.code.store(503, Relaxed);
    probed(&node, "p", json!({ "readinessProbe": { "httpGet": server.get("/"), "failureThreshold": 1 } }));
    let pod = ready(&node, "p", false).await;
    assert_eq!(pod["status"]["containerStatuses"][0]["started"], true);
    assert_eq!(
        node.event("p", "Unhealthy").await,
        "Readiness probe failed: HTTP probe failed with statuscode: 503"
    );
    server.code.store(204, Relaxed);
    ready(&node, "p", true).await;
    server.code.store(400, Relaxed);
    let pod = ready(&node, "p", false).await;
    assert_eq!(pod["status"]["containerStatuses"][0]["restartCount"], 0);
}

#[tokio::test]
async fn readiness_probes_continue_while_a_pod_ends_and_liveness_probes_stop() {
    let (node, server) = (TestNode::start().await, Server::start().await);
    let probe = json!({ "httpGet": server.get("/"), "periodSeconds": 1, "timeoutSeconds": 60, "failureThreshold": 1 });
    node.pod("p", json!({ "containers": [{
        "name": "a", "image": "there:1", "command": ["stubborn"], "readinessProbe": probe, "livenessProbe": probe
    }] }));
    ready(&node, "p", true).await;
    node.api.delete_pod("ns", "p", 600);
    node.event("p", "Killing").await;
    server.code.store(500, Relaxed);
    let pod = ready(&node, "p", false).await;
    assert!(pod["metadata"]["deletionTimestamp"].is_string());
    node.api.delete_pod("ns", "p", 3);
    node.gone("p").await;
    let told = node.api.list("events");
    assert!(!told.iter().any(|event| event["message"].as_str().unwrap().starts_with("Liveness")), "{told:?}");
}

#[tokio::test]
async fn a_container_is_ready_before_its_first_period_is_over() {
    let (node, server) = (TestNode::start().await, Server::start().await);
    let probe = json!({ "httpGet": server.get("/"), "periodSeconds": 300, "timeoutSeconds": 60 });
    node.pod("p", json!({ "containers": [
        { "name": "a", "image": "there:1", "command": ["run"], "startupProbe": probe, "readinessProbe": probe }
    ] }));
    ready(&node, "p", true).await;
    assert_eq!(server.asked.load(Relaxed), 2);
}

#[tokio::test]
async fn requests_carry_headers_and_follow_redirects_on_the_same_host() {
    let (node, server) = (TestNode::start().await, Server::start().await);
    let mut headers = server.get("/headers");
    headers["httpHeaders"] = json!([{ "name": "Host", "value": "me" }, { "name": "X-A", "value": "b" }]);
    for (name, get) in [("headers", headers), ("here", server.get("/here")), ("away", server.get("/away"))] {
        probed(&node, name, json!({ "readinessProbe": { "httpGet": get } }));
        ready(&node, name, true).await;
    }
    let told = node.event("away", "ProbeWarning").await;
    assert!(told.starts_with("Readiness probe warning: Probe terminated redirects"), "{told}");
    probed(&node, "round", json!({ "readinessProbe": { "httpGet": server.get("/round") } }));
    let told = node.event("round", "Unhealthy").await;
    assert!(told.ends_with(": stopped after 10 redirects"), "{told}");
}

#[tokio::test]
async fn a_container_that_fails_its_liveness_probe_is_restarted_and_then_waits() {
    let (node, server) = (TestNode::start().await, Server::start().await);
    probed(&node, "p", json!({ "livenessProbe": { "httpGet": server.get("/"), "failureThreshold": 2 } }));
    ready(&node, "p", true).await;
    server.code.store(500, Relaxed);
    node.until("p", "a restart", |pod| pod["status"]["containerStatuses"][0]["restartCount"] == 1).await;
    assert_eq!(
        node.event("p", "Unhealthy").await,
        "Liveness probe failed: HTTP probe failed with statuscode: 500"
    );
    assert_eq!(node.event("p", "Killing").await, "Container a failed liveness probe, will be restarted");
    node.waiting("p", "CrashLoopBackOff").await;
}

#[tokio::test]
async fn a_failed_liveness_probe_fails_a_container_that_never_restarts() {
    let node = TestNode::start().await;
    let probe =
        json!({ "exec": { "command": ["cat", "/no/such/file"] }, "periodSeconds": 1, "failureThreshold": 1 });
    node.pod(
        "p",
        json!({ "restartPolicy": "Never", "containers": [
        { "name": "a", "image": "there:1", "command": ["run"], "livenessProbe": probe }
    ] }),
    );
    node.phase("p", "Failed").await;
    assert_eq!(node.event("p", "Killing").await, "Container a failed liveness probe");
    assert_eq!(node.event("p", "Unhealthy").await, "Liveness probe failed: cat: no such file");
}

#[tokio::test]
async fn a_probe_that_is_killed_counts_only_if_its_container_goes_on() {
    let node = TestNode::start().await;
    for (name, command) in [("ends", json!(["outlived"])), ("goes-on", json!(["exit", "137"]))] {
        let probe = json!({ "exec": { "command": command }, "periodSeconds": 1, "failureThreshold": 1 });
        let container =
            json!({ "name": "a", "image": "there:1", "command": ["run"], "livenessProbe": probe });
        node.pod(name, json!({ "restartPolicy": "OnFailure", "containers": [container] }));
    }
    let ended = node.phase("ends", "Succeeded").await;
    assert_eq!(ended["status"]["containerStatuses"][0]["restartCount"], 0);
    assert_eq!(
        node.event("goes-on", "Killing").await,
        "Container a failed liveness probe, will be restarted"
    );
}

#[tokio::test]
async fn containers_wait_for_a_sidecars_startup_probe() {
    let node = TestNode::start().await;
    let flag = node.path().join("started");
    let probe = json!({ "exec": { "command": ["cat", flag] }, "periodSeconds": 1, "failureThreshold": 600 });
    node.pod("p", json!({
        "initContainers": [
            { "name": "s", "image": "there:1", "command": ["run"], "restartPolicy": "Always", "startupProbe": probe }
        ],
        "containers": [{ "name": "a", "image": "there:1", "command": ["run"] }]
    }));
    let told = node.event("p", "Unhealthy").await;
    assert_eq!(told, "Startup probe failed: cat: no such file");
    let pod = node.api.get("pods", "ns", "p").unwrap();
    assert_eq!(pod["status"]["phase"], "Pending");
    assert_eq!(pod["status"]["initContainerStatuses"][0]["started"], false);
    assert!(node.runtime.newest("a").is_none());
    std::fs::write(flag, "").unwrap();
    ready(&node, "p", true).await;
}

#[tokio::test]
async fn probes_can_be_connections_and_commands() {
    let (node, server) = (TestNode::start().await, Server::start().await);
    let socket = |port: u16| json!({ "tcpSocket": { "host": "127.0.0.1", "port": port } });
    probed(&node, "open", json!({ "readinessProbe": socket(server.port) }));
    ready(&node, "open", true).await;
    probed(&node, "closed", json!({ "readinessProbe": socket(1) }));
    let told = node.event("closed", "Unhealthy").await;
    assert_eq!(told, "Readiness probe failed: dial tcp 127.0.0.1:1: connect: connection refused");
    probed(&node, "slow", json!({ "readinessProbe": { "exec": { "command": ["sleep", "9"] } } }));
    assert_eq!(
        node.event("slow", "Unhealthy").await,
        "Readiness probe failed: command \"sleep 9\" timed out"
    );
}

#[tokio::test]
async fn probes_with_unchanged_results_cause_no_writes() {
    let (node, server) = (TestNode::start().await, Server::start().await);
    probed(&node, "p", json!({ "readinessProbe": { "httpGet": server.get("/") } }));
    ready(&node, "p", true).await;
    let writes = || node.api.writes("PATCH", "/pods/p/status");
    let (before, asked) = (writes(), server.asked.load(Relaxed));
    let more = || (server.asked.load(Relaxed) >= asked + 3).then_some(());
    eventually("three more probes", more, String::new).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(writes(), before);
}
