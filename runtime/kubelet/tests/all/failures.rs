//! Pods that cannot run, and the statuses and events that say why.

use std::time::Duration;

use sampan_cri::ContainerRuntime as _;
use sampan_kubelet::ImageCollection;
use serde_json::json;

use crate::harness::{TestNode, eventually};

fn with_image(image: &str, policy: &str) -> serde_json::Value {
    json!({ "containers": [{ "name": "a", "image": image, "imagePullPolicy": policy }] })
}

#[tokio::test]
async fn an_image_that_cannot_be_pulled_is_reported_and_retried_later() {
    let node = TestNode::start().await;
    node.pod("p", with_image("missing:1", "IfNotPresent"));
    assert_eq!(node.waiting("p", "ErrImagePull").await, "no such image anywhere");
    let message = node.waiting("p", "ImagePullBackOff").await;
    assert_eq!(message, "Back-off pulling image \"missing:1\": ErrImagePull: no such image anywhere");
    assert_eq!(node.event("p", "BackOff").await, "Back-off pulling image \"missing:1\"");
    assert_eq!(node.event("p", "Pulling").await, "Pulling image \"missing:1\"");
    node.api.delete_pod("ns", "p", 30);
    node.gone("p").await;
}

#[tokio::test]
async fn pull_policies_are_kept() {
    let node = TestNode::start().await;
    node.pod("never", with_image("missing:1", "Never"));
    let message = node.waiting("never", "ErrImageNeverPull").await;
    assert_eq!(message, "Container image \"missing:1\" is not present with pull policy of Never");
    node.pod("wrong", with_image("Wrong:1", "Always"));
    let message = node.waiting("wrong", "InvalidImageName").await;
    assert!(message.contains("couldn't parse image name \"Wrong:1\": invalid reference format"), "{message}");
    node.pod("absent", with_image("absent:1", "IfNotPresent"));
    node.phase("absent", "Running").await;
    node.pod("always", with_image("there:1", "Always"));
    node.phase("always", "Running").await;
    assert_eq!(*node.images.pulled.lock(), ["absent:1", "there:1"]);
}

#[tokio::test]
async fn when_the_runtime_is_back_pods_start_from_its_images_unless_they_have_completed() {
    const IMAGE: &str = "absent-linux-stalled:1";
    let node = TestNode::start().await;
    node.pod("other", with_image("there:1", "Never"));
    node.phase("other", "Running").await;
    let mut config = node.runtime.newest("a").unwrap().config;
    config.image = IMAGE.into();
    let mut spec = with_image(IMAGE, "IfNotPresent");
    node.pod("service", spec.clone());
    spec["restartPolicy"] = json!("Never");
    node.pod("job", spec);
    node.event("service", "Pulling").await;
    node.event("job", "Pulling").await;

    // The runtime comes back with the image, and with a container of the Job that the kubelet has not seen.
    node.images.pulled.lock().push(IMAGE.into());
    let sandbox = node.runtime.sandboxes().into_iter().find(|one| one.status.pod.name == "job").unwrap();
    let unseen = node.runtime.create_container(&sandbox.status.id, config).await.unwrap();
    node.runtime.end(&unseen, 0, "Completed");
    node.runtime.recover();

    node.phase("service", "Running").await;
    node.phase("job", "Succeeded").await;
    let containers = node.runtime.containers();
    assert!(containers.iter().all(|one| one.status.pod.name != "job" || one.status.id == unseen));
}

#[tokio::test]
async fn a_start_is_given_up_when_an_unseen_container_has_failed_its_pod() {
    const IMAGE: &str = "absent-held:1";
    let node = TestNode::start().await;
    node.pod("other", with_image("there:1", "Never"));
    node.phase("other", "Running").await;
    let mut config = node.runtime.newest("a").unwrap().config;
    config.image = IMAGE.into();
    let mut spec = with_image(IMAGE, "IfNotPresent");
    spec["restartPolicy"] = json!("Never");
    node.pod("job", spec);
    node.event("job", "Pulling").await;

    let sandbox = node.runtime.sandboxes().into_iter().find(|one| one.status.pod.name == "job").unwrap();
    let unseen = node.runtime.create_container(&sandbox.status.id, config).await.unwrap();
    node.runtime.end(&unseen, 143, "Error");
    node.phase("job", "Failed").await;
    node.images.pulled.lock().push(IMAGE.into());
    node.event("job", "Pulled").await;

    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    let containers = node.runtime.containers();
    assert!(containers.iter().all(|one| one.status.pod.name != "job" || one.status.id == unseen));
}

#[tokio::test]
async fn without_a_registry_the_local_image_is_used() {
    let node = TestNode::start().await;
    node.pod("p", with_image("silent:1", "Always"));
    node.phase("p", "Running").await;
    assert_eq!(
        node.event("p", "Pulled").await,
        "Failed to check for a newer image \"silent:1\": no registry responds; \
         using the one on this machine: no answer"
    );
}

#[tokio::test]
async fn a_pod_reports_that_its_image_compiles_and_deletion_stops_the_compiler() {
    let node = TestNode::start_with(|config| config.periods.image_progress = Duration::from_millis(10)).await;
    node.pod("p", with_image("slow:1", "IfNotPresent"));
    let message = node.event("p", "Compiling").await;
    assert_eq!(message, "Compiling image \"slow:1\" for this machine: 25 %");
    // Far longer than the test may take: a container that never started needs no grace period.
    node.api.delete_pod("ns", "p", 3600);
    node.gone("p").await;
    let compiling = || node.images.compiling.load(std::sync::atomic::Ordering::SeqCst);
    eventually("the compiler is stopped too", || (compiling() == 0).then_some(()), String::new).await;
}

#[tokio::test]
async fn unused_images_are_removed_from_a_full_disk() {
    let node = TestNode::start_with(|config| {
        config.periods.images = Duration::from_millis(20);
        // The disk is always fuller than this.
        config.image_collection = ImageCollection { high: 0.0, low: 0.0, min_age: Duration::from_millis(1) };
    })
    .await;
    node.pod("p", json!({ "containers": [{ "name": "a", "image": "used:1", "command": ["run"] }] }));
    node.phase("p", "Running").await;
    node.images.others.lock().push("used:1".into());
    // Twice, so that the image in use was checked in between.
    for unused in ["unused:1", "unused:2"] {
        node.images.others.lock().push(unused.into());
        let left = || node.images.others.lock().clone();
        eventually(unused, || (left() == ["used:1"]).then_some(()), || format!("{:?}", left())).await;
    }
    let message = node.event("n1", "FreeDiskSpaceFailed").await;
    assert!(message.starts_with("Failed to garbage collect required amount of images."), "{message}");
}

#[tokio::test]
async fn a_pod_reports_a_missing_config_map_and_starts_once_it_exists() {
    let node = TestNode::start().await;
    node.pod(
        "p",
        json!({ "containers": [{
        "name": "a", "image": "there:1", "command": ["run", "$(COLOR)"],
        "env": [{ "name": "COLOR", "valueFrom": { "configMapKeyRef": { "name": "cfg", "key": "color" } } }]
    }] }),
    );
    assert_eq!(node.waiting("p", "CreateContainerConfigError").await, "configmap \"cfg\" not found");
    assert_eq!(node.event("p", "Failed").await, "Error: configmap \"cfg\" not found");
    node.api.create("configmaps", "ns", json!({ "metadata": { "name": "cfg" }, "data": { "size": "1" } }));
    let message = node
        .until("p", "the key is reported missing", |pod| {
            crate::harness::waiting(pod)["message"] == "couldn't find key color in ConfigMap ns/cfg"
        })
        .await;
    assert_eq!(message["status"]["phase"], "Pending");
    node.api.edit("configmaps", "ns", "cfg", |map| map["data"]["color"] = json!("red"));
    node.phase("p", "Running").await;
    assert_eq!(node.runtime.newest("a").unwrap().config.command, ["run", "red"]);
}

#[tokio::test]
async fn a_container_that_cannot_be_started_is_reported() {
    let node = TestNode::start().await;
    node.simple("p", "Always", &["cannot-start"]);
    node.waiting("p", "CrashLoopBackOff").await;
    assert_eq!(node.event("p", "Failed").await, "Error: it cannot be started");
}

#[tokio::test]
async fn a_pod_that_exceeds_the_nodes_capacity_is_rejected() {
    let node = TestNode::start_with(|config| config.max_pods = 1).await;
    node.simple("first", "Never", &["run"]);
    node.phase("first", "Running").await;
    node.simple("second", "Never", &["run"]);
    let pod = node.phase("second", "Failed").await;
    assert_eq!(pod["status"]["reason"], "OutOfpods");
    let message = "Node didn't have enough resource: pods, requested: 1, used: 1, capacity: 1";
    assert_eq!(pod["status"]["message"], format!("Pod was rejected: {message}"));
    assert_eq!(node.event("second", "OutOfpods").await, message);
    let first = node.runtime.newest("a").unwrap();
    node.runtime.end(&first.status.id, 0, "Completed");
    node.phase("first", "Succeeded").await;
    node.simple("third", "Never", &["run"]);
    node.phase("third", "Running").await;
    node.api.delete_pod("ns", "second", 30);
    node.gone("second").await;
}

#[tokio::test]
async fn a_volume_of_an_unknown_kind_is_reported() {
    let node = TestNode::start().await;
    node.pod("p", json!({
        "volumes": [{ "name": "v", "nfs": { "server": "s", "path": "/" } }],
        "containers": [{ "name": "a", "image": "there:1", "volumeMounts": [{ "name": "v", "mountPath": "/v" }] }]
    }));
    assert_eq!(
        node.event("p", "FailedMount").await,
        "MountVolume.SetUp failed for volume \"v\" : volume source \"nfs\" is not supported by this node"
    );
    node.waiting("p", "ContainerCreating").await;
    node.api.delete_pod("ns", "p", 30);
    node.gone("p").await;
}

#[tokio::test]
async fn a_volume_that_outgrows_its_limit_evicts_its_pod() {
    let node = TestNode::start().await;
    node.pod("p", json!({
        "volumes": [{ "name": "v", "emptyDir": { "sizeLimit": "64Ki" } }],
        "containers": [{
            "name": "a", "image": "there:1", "command": ["run"], "volumeMounts": [{ "name": "v", "mountPath": "/v" }]
        }]
    }));
    node.phase("p", "Running").await;
    let mount = node.runtime.newest("a").unwrap().config.mounts[0].clone();
    std::fs::write(mount.host_path.join("big"), vec![1; 200 << 10]).unwrap();
    let pod = node.phase("p", "Failed").await;
    assert_eq!(pod["status"]["reason"], "Evicted");
    assert_eq!(pod["status"]["message"], "Usage of EmptyDir volume \"v\" exceeds the limit \"64Ki\". ");
    let gone = || (!mount.host_path.exists()).then_some(());
    eventually("its volumes are removed", gone, String::new).await;
}
