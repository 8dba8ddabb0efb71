//! What guests report as wrong: in the API, in the commands, and for Releases.

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use crate::cluster::{Cluster, is_ready, sampan};
use crate::releases::{Site, Vendor};

const GUEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../modules/dist/sdkguest.wasm");

/// Runs a command on the cluster; returns its exit code and its output.
fn run(cluster: &Cluster, arguments: &[&str]) -> (Option<i32>, String) {
    let output = sampan().args(arguments).arg("--data-dir").arg(cluster.data_dir()).output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

fn problem(pod: &Pod) -> Option<&str> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == "sampan.dev/Problem")?.message.as_deref()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_problem_shows_everywhere_until_it_is_cleared_and_the_pod_stays_ready() {
    let cluster = Cluster::start().await;
    assert_eq!(run(&cluster, &["image", "import", "test/guest:1", GUEST]).0, Some(0));
    let site = Site(cluster.client().await);
    let maps = "/api/v1/namespaces/default/configmaps";
    site.send("POST", maps, &json!({"metadata": {"name": "steps"}})).await.unwrap();
    let step = async |step: &str| {
        site.send("PATCH", &format!("{maps}/steps"), &json!({"data": {"step": step}})).await.unwrap();
    };
    let calls = [
        "problem LogFull other raise-the-limit",
        "keeps /scratch/log",
        "ready true",
        "await step 1",
        "problem Typo settings line-3",
        "await step 2",
        "clear Typo",
        "clear LogFull",
        "stop",
    ];
    let mounts =
        json!([{"name": "config", "mountPath": "/etc/config"}, {"name": "scratch", "mountPath": "/scratch"}]);
    let container = json!({"name": "c", "image": "test/guest:1", "args": calls, "volumeMounts": mounts});
    let volumes =
        json!([{"name": "config", "configMap": {"name": "steps"}}, {"name": "scratch", "emptyDir": {}}]);
    cluster
        .create_pod(
            json!({"metadata": {"name": "p"}, "spec": {"containers": [container], "volumes": volumes}}),
        )
        .await;

    assert_eq!(problem(&cluster.wait_for("p", is_ready).await), Some("raise-the-limit"));
    let (_, table) = run(&cluster, &["get", "pods"]);
    assert!(table.contains("1/1") && table.contains("Running:LogFull"), "{table}");
    let (code, health) = run(&cluster, &["health", "--wait"]);
    assert!(code == Some(0) && health.contains("pod default/p: LogFull: raise-the-limit"), "{health}");

    step("1").await;
    assert!(is_ready(&cluster.wait_for("p", |pod| problem(pod) == Some("line-3; raise-the-limit")).await));
    let (code, health) = run(&cluster, &["health"]);
    assert!(code == Some(4) && health.contains("invalid settings: default/p"), "{health}");

    step("2").await;
    let pod = cluster.wait_for("p", |pod| problem(pod).is_none()).await;
    assert!(!json!(pod.status).to_string().contains("sampan.dev/"), "{pod:?}");
    assert_eq!(run(&cluster, &["health"]).0, Some(0));
    for (reason, part) in [
        ("LogFull", "raise-the-limit"),
        ("Typo", "line-3"),
        ("ProblemResolved", "Typo"),
        ("DataNotPersistent", "/scratch/log, which is on no claim and is lost with the pod"),
    ] {
        let path = format!("/api/v1/events?fieldSelector=reason%3D{reason}");
        site.until(&path, &|events| events.to_string().contains(part)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_release_is_rolled_back_for_its_settings_but_never_for_a_peer() {
    let vendor = Vendor::new();
    let cluster = Cluster::start().await;
    let site = Site(cluster.client().await);
    let apply = |version: &str, calls: &[&str], flags: &[&str]| {
        let labels = json!({"app": "web"});
        let container = json!({"name": "c", "image": "test/guest:1", "args": calls});
        let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [container]}});
        let spec = json!({"selector": {"matchLabels": labels}, "template": template});
        let deployment =
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec});
        let bundle = vendor.pack_with(version, &[deployment], &[&format!("--image=test/guest:1={GUEST}")]);
        vendor.apply(&bundle, &cluster.data_dir(), flags)
    };
    let current = |release: &Value| release["status"]["current"]["version"].clone();

    site.configure(json!({"minReady": "0s"})).await;
    assert_eq!(apply("1", &["problem Away peer no-cloud", "ready true", "stop"], &["--wait"]), None);

    site.configure(json!({"readyTimeout": "8s"})).await;
    let late = apply("2", &["problem Away peer no-meter", "stop"], &["--wait"]).unwrap();
    assert!(late.contains("Away: no-meter"), "{late}");
    assert_eq!(current(&site.reaches("Verifying", "Away: no-meter").await), "1");

    // The next version does not wait for the peer of the one before.
    site.configure(json!({"readyTimeout": "5m"})).await;
    assert_eq!(apply("3", &["ready true", "stop"], &["--wait"]), None);

    site.configure(json!({"readyTimeout": "8s"})).await;
    let failed = apply("4", &["problem Typo settings line-3", "ready true", "stop"], &["--wait"]).unwrap();
    assert!(failed.contains("not ready within 8s") && failed.contains("Typo: line-3"), "{failed}");
    assert_eq!(current(&site.reaches("RolledBack", "version 4 failed").await), "3");
}
