//! The order in which pods end when the node stops.

use serde_json::json;

use crate::harness::TestNode;

#[tokio::test]
async fn critical_pods_end_after_all_others() {
    let node = TestNode::start().await;
    let container = |name: &str| json!([{ "name": name, "image": "there:1", "command": ["stubborn"] }]);
    let ordinary = json!({ "terminationGracePeriodSeconds": 1, "containers": container("ordinary") });
    node.pod("ordinary", ordinary);
    node.pod("critical", json!({ "priority": 2_000_001_000, "terminationGracePeriodSeconds": 1, "containers": container("critical") }));
    node.phase("ordinary", "Running").await;
    node.phase("critical", "Running").await;
    let (_, runtime, _) = node.stop().await;
    let ended = |name: &str| match runtime.newest(name).unwrap().status.state {
        sampan_cri::ContainerState::Exited(exit) => exit.finished_at,
        state => panic!("{name}: {state:?}"),
    };
    let apart = ended("critical").duration_since(ended("ordinary")).unwrap();
    assert!(apart.as_secs() >= 1, "asked to end only when the other had: {apart:?}");
}

#[tokio::test]
async fn pods_that_stop_promptly_run_until_the_slow_ones_have_ended() {
    let node = TestNode::start().await;
    for (name, command) in [("slow", "stubborn"), ("prompt", "run")] {
        let container = json!({ "name": name, "image": "there:1", "command": [command] });
        node.pod(name, json!({ "terminationGracePeriodSeconds": 1, "containers": [container] }));
        node.phase(name, "Running").await;
    }
    let (api, runtime, _) = node.stop().await;
    let ended = |name: &str| match runtime.newest(name).unwrap().status.state {
        sampan_cri::ContainerState::Exited(exit) => exit.finished_at,
        state => panic!("{name}: {state:?}"),
    };
    assert!(ended("prompt") >= ended("slow"));
    let ready = |name: &str| {
        let pod = api.get("pods", "ns", name).unwrap();
        let conditions = pod["status"]["conditions"].as_array().unwrap();
        conditions.iter().find(|condition| condition["type"] == "Ready").unwrap()["status"] == "True"
    };
    assert_eq!((ready("slow"), ready("prompt")), (false, true));
}
