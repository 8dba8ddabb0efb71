//! What happens to pods when the agent stops or crashes and starts again.

use sampan_cri::{ContainerRuntime as _, ContainerState};
use serde_json::json;

use crate::harness::{TestNode, eventually};

#[tokio::test]
async fn pods_restart_after_the_agent_crashed() {
    let node = TestNode::start().await;
    node.simple("other", "Always", &["run"]);
    node.phase("other", "Running").await;
    node.simple("p", "Always", &["run"]);
    let before = node.phase("p", "Running").await;
    let node = node.crash().await;
    let pod = node
        .until("p", "a restart", |pod| {
            let container = &pod["status"]["containerStatuses"][0];
            container["restartCount"] == 1 && container["state"]["running"].is_object()
        })
        .await;
    assert_eq!(pod["status"]["podIP"], before["status"]["podIP"], "its address stays");
    assert_eq!(pod["status"]["startTime"], before["status"]["startTime"]);
    let last = &pod["status"]["containerStatuses"][0]["lastState"]["terminated"];
    assert_eq!((last["exitCode"].as_i64(), last["reason"].as_str()), (Some(255), Some("Unknown")));
}

#[tokio::test]
async fn pods_that_never_restart_fail_when_the_agent_crashed() {
    let node = TestNode::start().await;
    node.simple("p", "Never", &["run"]);
    node.phase("p", "Running").await;
    let node = node.crash().await;
    let pod = node.phase("p", "Failed").await;
    assert_eq!(pod["status"]["containerStatuses"][0]["state"]["terminated"]["exitCode"], 255);
}

#[tokio::test]
async fn a_stopping_agent_stops_its_pods_but_leaves_their_phase() {
    let node = TestNode::start().await;
    node.simple("p", "OnFailure", &["polite"]);
    node.simple("q", "Always", &["run"]);
    node.phase("p", "Running").await;
    node.phase("q", "Running").await;
    let left = node.stop().await;
    let running =
        left.1.containers().iter().filter(|c| !matches!(c.status.state, ContainerState::Exited(_))).count();
    assert_eq!(running, 0, "all were asked to end");
    for name in ["p", "q"] {
        assert_eq!(left.0.get("pods", "ns", name).unwrap()["status"]["phase"], "Running");
    }
    let node = TestNode::start_again(left).await;
    for name in ["p", "q"] {
        node.until(name, "back", |pod| {
            let container = &pod["status"]["containerStatuses"][0];
            container["restartCount"] == 1 && container["state"]["running"].is_object()
        })
        .await;
    }
}

#[tokio::test]
async fn leftovers_of_deleted_pods_are_removed() {
    let node = TestNode::start().await;
    node.simple("p", "Always", &["run"]);
    let pod = node.phase("p", "Running").await;
    node.runtime.print("a", "hello");
    let uid = pod["metadata"]["uid"].as_str().unwrap().to_owned();
    let left = node.stop().await;
    assert!(left.2.path().join("pods").join(&uid).exists());
    left.0.delete_pod("ns", "p", 0);
    let node = TestNode::start_again(left).await;
    eventually("no sandboxes", || node.runtime.sandboxes().is_empty().then_some(()), String::new).await;
    let gone = || !node.path().join("pods").join(&uid).exists();
    eventually("no directory", || gone().then_some(()), String::new).await;
    let logs = || std::fs::read_dir(node.path().join("logs")).unwrap().count() == 0;
    eventually("no logs", || logs().then_some(()), String::new).await;
}

#[tokio::test]
async fn finished_pods_stay_finished_and_keep_their_logs() {
    let node = TestNode::start().await;
    node.simple("p", "Never", &["print", "done", "0"]);
    let before = node.phase("p", "Succeeded").await;
    let node = node.crash().await;
    node.simple("q", "Always", &["run"]);
    node.phase("q", "Running").await;
    assert_eq!(node.api.get("pods", "ns", "p").unwrap()["status"], before["status"]);
    assert_eq!(node.ask("/containerLogs/ns/p/a").await, (200, "done\n".into()));
    node.api.delete_pod("ns", "p", 30);
    node.gone("p").await;
    assert!(node.runtime.newest("a").is_some_and(|newest| newest.status.pod.name == "q"));
}

#[tokio::test]
async fn a_pod_deleted_while_the_agent_was_stopped_ends_when_the_agent_starts() {
    let node = TestNode::start().await;
    node.simple("p", "Always", &["run"]);
    node.phase("p", "Running").await;
    let left = node.stop().await;
    left.0.delete_pod("ns", "p", 30);
    let node = TestNode::start_again(left).await;
    node.gone("p").await;
    assert!(node.runtime.sandboxes().is_empty());
}

#[tokio::test]
async fn only_the_last_two_runs_of_a_container_are_kept() {
    let node = TestNode::start().await;
    node.simple("p", "Always", &["run"]);
    node.phase("p", "Running").await;
    let mut node = node;
    for count in 1..=3 {
        node.runtime.print("a", &format!("run {count}"));
        node = node.crash().await;
        node.until("p", "a restart", |pod| {
            let container = &pod["status"]["containerStatuses"][0];
            container["restartCount"] == count && container["state"]["running"].is_object()
        })
        .await;
    }
    eventually("two containers", || (node.runtime.containers().len() == 2).then_some(()), String::new).await;
    eventually("two sandboxes", || (node.runtime.sandboxes().len() == 2).then_some(()), String::new).await;
    assert_eq!(node.ask("/containerLogs/ns/p/a?previous=true").await, (200, "run 3\n".into()));
    let pod = node.api.get("pods", "ns", "p").unwrap();
    let directory = format!("ns_p_{}", pod["metadata"]["uid"].as_str().unwrap());
    let logs = || std::fs::read_dir(node.path().join("logs").join(&directory).join("a")).unwrap().count();
    eventually("one log", || (logs() == 1).then_some(json!(null)), String::new).await;
}

#[tokio::test]
async fn pods_keep_running_when_only_the_agent_restarts() {
    let node = TestNode::start().await;
    node.runtime.keeps_running.store(true, std::sync::atomic::Ordering::SeqCst);
    let container = |cpu: &str| json!([{ "name": "a", "image": "there:1", "command": ["run"], "resources": { "limits": { "cpu": cpu } } }]);
    node.pod("p", json!({ "containers": container("100m") }));
    node.phase("p", "Running").await;
    let before = node.runtime.newest("a").unwrap().status;
    let node = TestNode::start_again(node.stop().await).await;
    // The limits are unchanged after the restart, and can be raised.
    node.api.edit("pods", "ns", "p", |pod| pod["spec"]["containers"] = container("200m"));
    let given = || node.runtime.newest("a").filter(|now| now.config.resources.cpu_limit_millis == Some(200));
    let now =
        eventually("other limits", given, || format!("{:?}", node.runtime.newest("a").map(|a| a.config)))
            .await;
    assert_eq!((now.status.id, now.status.state), (before.id, before.state));
}

#[tokio::test]
async fn an_exit_during_the_agents_start_is_not_missed() {
    let node = TestNode::start().await;
    node.runtime.keeps_running.store(true, std::sync::atomic::Ordering::SeqCst);
    node.simple("p", "Never", &["run"]);
    node.phase("p", "Running").await;
    let id = node.runtime.newest("a").unwrap().status.id;
    let node = node.restart_with(|runtime| runtime.end(&id, 0, "Completed")).await;
    node.phase("p", "Succeeded").await;
}

#[tokio::test]
async fn a_container_that_the_agent_has_only_created_before_its_end_is_replaced() {
    for policy in ["Always", "Never"] {
        let node = TestNode::start().await;
        node.runtime.keeps_running.store(true, std::sync::atomic::Ordering::SeqCst);
        let containers = json!([{ "name": "a", "image": "there:1", "command": ["run"] }]);
        node.pod("p", json!({ "restartPolicy": policy, "containers": containers }));
        node.phase("p", "Running").await;
        let first = node.runtime.newest("a").unwrap();
        let runtime = node.runtime.clone();
        let stopped = node.stop().await;
        runtime.remove_container(&first.status.id).await.unwrap();
        let unstarted = runtime.create_container(&first.status.sandbox, first.config).await.unwrap();

        let node = TestNode::start_again(stopped).await;
        let running = || {
            node.runtime.newest("a").filter(|now| matches!(now.status.state, ContainerState::Running { .. }))
        };
        let now = eventually("a running container", running, String::new).await;
        assert_ne!(now.status.id, unstarted);
        assert_eq!(node.runtime.containers().len(), 1, "{policy}");
    }
}

#[tokio::test]
async fn a_pod_that_the_shutdown_has_ended_with_0_has_not_succeeded() {
    let node = TestNode::start().await;
    node.simple("p", "Never", &["polite"]);
    node.phase("p", "Running").await;
    let node = TestNode::start_again(node.stop().await).await;
    let pod = node.phase("p", "Failed").await;
    assert_eq!(pod["status"]["containerStatuses"][0]["state"]["terminated"]["exitCode"], 0);
}

#[tokio::test]
async fn a_container_that_a_probe_has_ended_with_0_has_not_succeeded_after_a_crash() {
    let node = TestNode::start().await;
    let probe =
        json!({ "exec": { "command": ["cat", "/absent"] }, "periodSeconds": 1, "failureThreshold": 1 });
    let container = json!({ "name": "a", "image": "there:1", "command": ["polite"], "livenessProbe": probe });
    node.pod("p", json!({ "restartPolicy": "OnFailure", "containers": [container] }));
    node.waiting("p", "CrashLoopBackOff").await;
    let attempt = node.runtime.newest("a").unwrap().config.attempt;
    // An offline node's copy of the status may be much older.
    node.api.edit("pods", "ns", "p", |pod| pod["status"] = json!({ "phase": "Running" }));
    let node = node.crash().await;
    let restarted = || node.runtime.newest("a").filter(|newest| newest.config.attempt > attempt);
    eventually("a restart", restarted, || format!("{:#?}", node.api.get("pods", "ns", "p"))).await;
}
