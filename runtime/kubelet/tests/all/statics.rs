//! Static pods and their mirror pods in the API.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use sampan_kubelet::static_pods::{StaticPod, StaticPods};
use sampan_kubelet::{Config, Kubelet};
use sampan_network::{Addressing, PodNetwork, RangeConfig};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::harness::{TEST_TIMEOUT, TestNode, eventually};
use sampan_cri::testing::{FakeImages, FakeRuntime};

fn files(commands: &[&str]) -> StaticPods {
    let pod = |command: &&str| {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": { "name": "web", "namespace": "ns", "labels": { "a": "b" } },
            "spec": { "containers": [{ "name": "a", "image": "there:1", "command": [command] }] }
        }))
        .unwrap();
        StaticPod { file: "/pods/web.yaml".into(), written: pod.clone(), complete: pod }
    };
    StaticPods { pods: commands.iter().map(pod).collect(), mistakes: Vec::new() }
}

fn uid(pod: &Value) -> String {
    pod["metadata"]["uid"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_static_pod_has_a_mirror_and_runs_as_long_as_its_file_exists() {
    let (sender, source) = watch::channel(files(&[]));
    let node = TestNode::start_with(|config| config.static_pods = Some(source)).await;
    sender.send(files(&["run"])).unwrap();
    let mirror = node.phase("web-n1", "Running").await;
    let first = node.runtime.newest("a").unwrap().status;
    let about = &mirror["metadata"];
    assert_eq!(about["annotations"]["kubernetes.io/config.source"], "file");
    assert_eq!(about["annotations"]["kubernetes.io/config.mirror"], first.pod.uid.as_str());
    assert_eq!(about["labels"]["a"], "b");
    let owner = &about["ownerReferences"][0];
    let node_uid = uid(&node.api.get("nodes", "", "n1").unwrap());
    assert_eq!(
        (&owner["kind"], &owner["name"], &owner["uid"]),
        (&json!("Node"), &json!("n1"), &json!(node_uid))
    );

    // Deleting the mirror pod does not stop the static pod.
    node.api.delete_pod("ns", "web-n1", 30);
    let other = node.until("web-n1", "another mirror", |pod| uid(pod) != uid(&mirror)).await;
    node.phase("web-n1", "Running").await;
    assert_eq!(node.runtime.newest("a").unwrap().status.id, first.id);

    // A changed pod in the file replaces the first one once that has ended.
    sender.send(files(&["run-on"])).unwrap();
    node.until("web-n1", "the new pod's mirror", |pod| {
        uid(pod) != uid(&other) && pod["status"]["phase"] == "Running"
    })
    .await;
    let second = node.runtime.newest("a").unwrap();
    assert_eq!((second.config.command[0].as_str(), node.runtime.containers().len()), ("run-on", 1));

    sender.send(files(&[])).unwrap();
    node.gone("web-n1").await;
    assert!(node.runtime.containers().is_empty() && node.runtime.sandboxes().is_empty());
}

#[tokio::test]
async fn a_static_pod_keeps_its_uid_after_a_restart_of_the_node() {
    let (_sender, source) = watch::channel(files(&["run"]));
    let again = source.clone();
    let node = TestNode::start_with(|config| config.static_pods = Some(source)).await;
    let mirror = node.phase("web-n1", "Running").await;
    let node = TestNode::launch_again(node.stop().await, |config| config.static_pods = Some(again)).await;
    let count = |pod: &Value| pod["status"]["containerStatuses"][0]["restartCount"].clone();
    let pod = node.until("web-n1", "a restart", |pod| count(pod) == 1).await;
    assert_eq!(uid(&pod), uid(&mirror), "its mirror too");
}

#[tokio::test]
async fn static_pods_run_without_an_api() {
    let dir = crate::harness::DataDir::new();
    let range = RangeConfig { addressing: Addressing::Loopback, max_pods: 400, ..Default::default() };
    let network = Arc::new(PodNetwork::set_up(&range).unwrap());
    let unreachable = tower::service_fn(|_: http::Request<kube::client::Body>| async {
        Err::<http::Response<axum::body::Body>, _>(std::io::Error::other("no API"))
    });
    let (runtime, client) = (FakeRuntime::new(), kube::Client::new(unreachable, "default"));
    let images = Arc::new(FakeImages::default());
    let mut config = Config::new("n1", dir.path(), client, runtime.clone(), images, network);
    config.eviction = sampan_kubelet::eviction::Eviction::never();
    config.static_pods = Some(watch::channel(files(&["run"])).1);
    let kubelet = Kubelet::new(config).await.unwrap();
    let stop = CancellationToken::new();
    let runs = tokio::spawn({
        let stop = stop.clone();
        async move { kubelet.run(stop).await.unwrap() }
    });
    let running = || {
        let container = runtime.newest("a")?;
        matches!(container.status.state, sampan_cri::ContainerState::Running { .. }).then_some(())
    };
    eventually("the pod runs", running, String::new).await;
    stop.cancel();
    tokio::time::timeout(TEST_TIMEOUT, runs).await.expect("it stops").unwrap();
    assert!(running().is_none(), "it ends with the node");
}
