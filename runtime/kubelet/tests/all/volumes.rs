//! Volumes as containers see them.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::harness::{TestNode, eventually};

fn mounted(node: &TestNode, path: &str) -> (PathBuf, bool) {
    let container = node.runtime.newest("a").unwrap();
    let mount = container.config.mounts.iter().find(|mount| mount.container_path == path).unwrap().clone();
    (mount.host_path, mount.read_only)
}

fn pod(volumes: Value, mounts: Value) -> Value {
    json!({
        "volumes": volumes,
        "containers": [{ "name": "a", "image": "there:1", "command": ["run"], "volumeMounts": mounts,
            "env": [{ "name": "PART", "value": "deep" }] }]
    })
}

#[tokio::test]
async fn every_kind_of_volume_contains_its_files() {
    let node = TestNode::start().await;
    let host = tempfile::tempdir().unwrap();
    node.api.create("configmaps", "ns", json!({ "metadata": { "name": "cfg" }, "data": { "k": "v1" } }));
    node.api.create("secrets", "ns", json!({ "metadata": { "name": "sec" }, "data": { "s": "c2VjcmV0" } }));
    let volumes = json!([
        { "name": "empty", "emptyDir": {} },
        { "name": "host", "hostPath": { "path": host.path(), "type": "Directory" } },
        { "name": "cfg", "configMap": { "name": "cfg" } },
        { "name": "sec", "secret": { "secretName": "sec", "defaultMode": 0o400 } },
        { "name": "down", "downwardAPI": { "items": [{ "path": "name", "fieldRef": { "fieldPath": "metadata.name" } }] } },
        { "name": "opt", "configMap": { "name": "nowhere", "optional": true } },
        { "name": "unused", "configMap": { "name": "nowhere" } },
        { "name": "proj", "projected": { "sources": [
            { "configMap": { "name": "cfg", "items": [{ "key": "k", "path": "renamed" }] } },
            { "secret": { "name": "sec" } },
            { "serviceAccountToken": { "path": "token", "expirationSeconds": 600 } }
        ] } }
    ]);
    let mounts = json!([
        { "name": "empty", "mountPath": "/empty" }, { "name": "host", "mountPath": "/host", "readOnly": true },
        { "name": "cfg", "mountPath": "/cfg" }, { "name": "sec", "mountPath": "/sec" },
        { "name": "down", "mountPath": "/down" }, { "name": "opt", "mountPath": "/opt" },
        { "name": "proj", "mountPath": "/proj" }, { "name": "cfg", "mountPath": "/one", "subPath": "k" },
        { "name": "empty", "mountPath": "/part", "subPathExpr": "$(PART)/er" }
    ]);
    node.pod("p", pod(volumes, mounts));
    node.phase("p", "Running").await;
    let read = |path: &str, file: &str| fs::read_to_string(mounted(&node, path).0.join(file)).unwrap();
    assert_eq!(read("/cfg", "k"), "v1");
    assert_eq!(read("/sec", "s"), "secret");
    assert_eq!(read("/down", "name"), "p");
    assert_eq!((read("/proj", "renamed"), read("/proj", "s")), ("v1".into(), "secret".into()));
    assert_eq!(read("/proj", "token"), "token-1");
    assert_eq!(fs::read_to_string(mounted(&node, "/one").0).unwrap(), "v1");
    assert!(mounted(&node, "/part").0.ends_with("deep/er") && mounted(&node, "/part").0.is_dir());
    let container = node.runtime.newest("a").unwrap();
    assert_eq!(container.config.sub_paths, [mounted(&node, "/part").0]);
    assert_eq!(mounted(&node, "/host"), (host.path().to_owned(), true));
    let read_only: Vec<bool> = ["/empty", "/cfg", "/sec", "/proj"].map(|path| mounted(&node, path).1).into();
    assert_eq!(read_only, [false, true, true, true]);
    fs::write(host.path().join("kept"), "x").unwrap();
    let places = ["/empty", "/cfg", "/sec", "/proj"].map(|path| mounted(&node, path).0);
    node.api.delete_pod("ns", "p", 30);
    node.gone("p").await;
    assert!(places.iter().all(|place| !place.exists()));
    assert!(host.path().join("kept").exists(), "what is the node's stays");
}

#[tokio::test]
async fn a_job_has_its_config_maps_beside_its_secrets_unless_they_are_programs() {
    for (policy, mode, is_beside) in
        [("Never", 0o644, true), ("Never", 0o755, false), ("Always", 0o644, false)]
    {
        let node = TestNode::start().await;
        node.api.create("configmaps", "ns", json!({ "metadata": { "name": "cfg" }, "data": { "k": "v1" } }));
        node.api.create("secrets", "ns", json!({ "metadata": { "name": "sec" }, "data": {} }));
        let volumes = json!([
            { "name": "cfg", "configMap": { "name": "cfg", "defaultMode": mode } },
            { "name": "sec", "secret": { "secretName": "sec" } },
            { "name": "empty", "emptyDir": {} }
        ]);
        let mounts =
            ["cfg", "sec", "empty"].map(|name| json!({ "name": name, "mountPath": format!("/{name}") }));
        let mut spec = pod(volumes, json!(mounts));
        spec["restartPolicy"] = json!(policy);
        node.pod("p", spec);
        node.phase("p", "Running").await;
        let place = |path: &str| mounted(&node, path).0.ancestors().nth(2).unwrap().to_owned();
        // Without a tmpfs, all volumes are in one place.
        let has_tmpfs = sampan_util::disk::available_space("/dev/shm").is_ok_and(|free| free > 1 << 30);
        assert!(!has_tmpfs || place("/sec") != place("/empty"));
        let neighbour = if is_beside { "/sec" } else { "/empty" };
        assert_eq!(place("/cfg"), place(neighbour), "{policy} {mode:o}");
        let file = mounted(&node, "/cfg").0.join("k");
        assert_eq!(fs::read_to_string(&file).unwrap(), "v1");
        node.api.delete_pod("ns", "p", 30);
        node.gone("p").await;
        assert!(!file.exists());
    }
}

#[tokio::test]
async fn changes_reach_running_pods() {
    let node = TestNode::start().await;
    node.api.create("configmaps", "ns", json!({ "metadata": { "name": "cfg" }, "data": { "k": "v1" } }));
    let volumes = json!([
        { "name": "cfg", "configMap": { "name": "cfg" } },
        { "name": "down", "downwardAPI": { "items": [{ "path": "l", "fieldRef": { "fieldPath": "metadata.labels" } }] } }
    ]);
    let mounts = json!([{ "name": "cfg", "mountPath": "/cfg" }, { "name": "down", "mountPath": "/down" }]);
    node.pod("p", pod(volumes, mounts));
    node.phase("p", "Running").await;
    let content =
        |path: &str, file: &str| fs::read_to_string(mounted(&node, path).0.join(file)).unwrap_or_default();
    node.api.edit("configmaps", "ns", "cfg", |map| map["data"] = json!({ "k": "v2", "new": "n" }));
    // As in Kubernetes, the link of a new key is the last step of an update.
    eventually("the new key", || (content("/cfg", "new") == "n").then_some(()), String::new).await;
    assert_eq!(content("/cfg", "k"), "v2");
    node.api.edit("pods", "ns", "p", |pod| pod["metadata"]["labels"] = json!({ "a": "b" }));
    eventually("labels", || (content("/down", "l") == "a=\"b\"").then_some(()), String::new).await;
}

#[tokio::test]
async fn a_container_with_a_sub_path_of_a_changed_map_is_restarted() {
    let node = TestNode::start().await;
    node.api.create(
        "configmaps",
        "ns",
        json!({ "metadata": { "name": "cfg" }, "data": { "k": "v1", "o": "" } }),
    );
    let volumes = json!([{ "name": "cfg", "configMap": { "name": "cfg" } }]);
    node.pod("p", pod(volumes, json!([{ "name": "cfg", "mountPath": "/one", "subPath": "k" }])));
    node.phase("p", "Running").await;
    let restarts = |pod: &Value| pod["status"]["containerStatuses"][0]["restartCount"].as_i64().unwrap();
    node.api.edit("configmaps", "ns", "cfg", |map| map["data"]["o"] = json!("another key"));
    node.api.edit("configmaps", "ns", "cfg", |map| map["data"]["k"] = json!("v2"));
    let seen = || fs::read_to_string(mounted(&node, "/one").0).unwrap_or_default();
    let pod = node.until("p", "a restart", |pod| restarts(pod) > 0 && seen() == "v2").await;
    assert_eq!(restarts(&pod), 1);
    let told = node.event("p", "Killing").await;
    assert_eq!(told, "Container a has subPath mounts whose files changed, will be restarted");
}

/// A claim `data` that is bound to the volume `v`.
fn claim(node: &TestNode, spec: Value, made_by: &str) {
    let claim = node.api.create(
        "persistentvolumeclaims",
        "ns",
        json!({
            "metadata": { "name": "data", "annotations": { "pv.kubernetes.io/bind-completed": "yes" } },
            "spec": { "volumeName": "v" }, "status": { "phase": "Bound" }
        }),
    );
    let mut spec = spec;
    spec["claimRef"] = json!({ "namespace": "ns", "name": "data", "uid": claim["metadata"]["uid"] });
    let annotations = json!({ "pv.kubernetes.io/provisioned-by": made_by });
    let volume = json!({ "metadata": { "name": "v", "annotations": annotations }, "spec": spec });
    node.api.create("persistentvolumes", "", volume);
}

fn with_claim() -> Value {
    pod(
        json!([{ "name": "d", "persistentVolumeClaim": { "claimName": "data" } }]),
        json!([{ "name": "d", "mountPath": "/data" }]),
    )
}

#[tokio::test]
async fn a_claims_folder_outlives_pods_and_is_removed_on_request() {
    let node = TestNode::start().await;
    let folder = node.path().join("storage/pvc-1_ns_data");
    let path = folder.to_str().unwrap();
    claim(
        &node,
        json!({ "hostPath": { "path": path, "type": "DirectoryOrCreate" } }),
        "rancher.io/local-path",
    );
    node.pod("p", with_claim());
    node.phase("p", "Running").await;
    assert_eq!(mounted(&node, "/data"), (folder.clone(), false));
    fs::write(folder.join("kept"), "x").unwrap();
    assert_eq!(node.tell("DELETE", &format!("/claimFolders?path={path}")).await.0, 503, "a pod uses it");
    node.api.delete_pod("ns", "p", 30);
    node.gone("p").await;
    assert!(folder.join("kept").exists());
    for other in [node.path().join("pods"), node.path().join("storage"), "/etc".into()] {
        let (code, why) = node.tell("DELETE", &format!("/claimFolders?path={}", other.display())).await;
        assert!(code == 400 && why.contains("is not a claim's directory"), "{code} {why}");
    }
    assert_eq!(node.tell("DELETE", &format!("/claimFolders?path={path}")).await.0, 200);
    assert!(!folder.exists());
    assert_eq!(node.tell("DELETE", &format!("/claimFolders?path={path}")).await.0, 200, "it is gone already");
}

#[tokio::test]
async fn a_pod_reports_why_its_claim_cannot_be_mounted() {
    let node = TestNode::start().await;
    node.pod("p", with_claim());
    let told = node.event("p", "FailedMount").await;
    assert_eq!(told, "MountVolume.SetUp failed for volume \"d\" : persistentvolumeclaim \"data\" not found");
    let place = node.path().join("disk");
    fs::write(&place, "a file").unwrap();
    claim(&node, json!({ "local": { "path": place.to_str().unwrap() } }), "");
    let wrong = "hostPath type check failed";
    let events = || {
        node.api.list("events").into_iter().any(|event| event["message"].as_str().unwrap().contains(wrong))
    };
    eventually("an event about the file", || events().then_some(()), String::new).await;
    fs::remove_file(&place).unwrap();
    fs::create_dir(&place).unwrap();
    node.phase("p", "Running").await;
}

#[tokio::test]
async fn a_pod_waits_for_its_volumes() {
    let node = TestNode::start().await;
    node.pod(
        "p",
        pod(
            json!([{ "name": "c", "configMap": { "name": "late" } }]),
            json!([{ "name": "c", "mountPath": "/c" }]),
        ),
    );
    let told = node.event("p", "FailedMount").await;
    assert_eq!(told, "MountVolume.SetUp failed for volume \"c\" : configmap \"late\" not found");
    node.api.create("configmaps", "ns", json!({ "metadata": { "name": "late" }, "data": {} }));
    node.phase("p", "Running").await;
}

#[tokio::test]
async fn the_environment_is_built_from_everything_a_pod_refers_to() {
    let node = TestNode::start_with(|config| config.api_service = Some(("10.43.0.1".into(), 443))).await;
    node.api.create("secrets", "ns", json!({ "metadata": { "name": "sec" }, "data": { "PASS": "eA==" } }));
    node.pod("p", json!({ "containers": [{
        "name": "a", "image": "there:1", "command": ["run", "$(IP)"], "args": ["$(KUBERNETES_SERVICE_HOST)"],
        "envFrom": [{ "secretRef": { "name": "sec" } }],
        "env": [
            { "name": "IP", "valueFrom": { "fieldRef": { "fieldPath": "status.podIP" } } },
            { "name": "MEM", "valueFrom": { "resourceFieldRef": { "resource": "limits.memory", "divisor": "1Mi" } } }
        ],
        "resources": { "limits": { "memory": "64Mi", "cpu": "250m" } }
    }] }));
    node.phase("p", "Running").await;
    let config = node.runtime.newest("a").unwrap().config;
    assert_eq!(config.command, ["run", "127.42.0.1"]);
    assert_eq!(config.args, ["10.43.0.1"]);
    let value =
        |name: &str| config.env.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str());
    assert_eq!((value("PASS"), value("MEM"), value("IP")), (Some("x"), Some("64"), Some("127.42.0.1")));
    assert_eq!(config.resources.cpu_limit_millis, Some(250));
    assert_eq!(config.resources.memory_limit_bytes, Some(64 << 20));
}

#[tokio::test]
async fn a_new_pod_gets_a_replaced_immutable_object_and_the_edit_for_which_it_was_created() {
    for (is_immutable, annotations) in
        [(true, json!({})), (false, json!({ "sampan.dev/settings-hash": "h" }))]
    {
        let node = TestNode::start().await;
        let source =
            json!({ "metadata": { "name": "cfg" }, "immutable": is_immutable, "data": { "k": "1" } });
        node.api.create("configmaps", "ns", source);
        let mut spec = pod(
            json!([{ "name": "cfg", "configMap": { "name": "cfg" } }]),
            json!([{ "name": "cfg", "mountPath": "/cfg" }]),
        );
        node.pod("old", spec.clone());
        node.phase("old", "Running").await;
        node.api.edit_unnoticed("configmaps", "ns", "cfg", |source| source["data"]["k"] = json!("2"));

        spec["nodeName"] = json!("n1");
        spec["containers"][0]["name"] = json!("b");
        spec["containers"][0]["envFrom"] = json!([{ "configMapRef": { "name": "cfg" } }]);
        let metadata = json!({ "name": "new", "annotations": annotations });
        node.api.create("pods", "ns", json!({ "metadata": metadata, "spec": spec }));
        node.phase("new", "Running").await;
        let variables = node.runtime.newest("b").unwrap().config.env;
        assert!(variables.contains(&("k".into(), "2".into())), "{variables:?}");
    }
}
