//! The SDK in a cluster. The ignored tests build projects, with the toolchains that `.ci/deep languages` installs.

use std::path::Path;
use std::process::Command;

use k8s_openapi::api::core::v1::{ConfigMap, Service};
use kube::api::{Api, ListParams, LogParams, Patch, PatchParams};
use serde_json::json;

use crate::cluster::{Cluster, is_ready, restarts_of, sampan};
use crate::examples::{answers, eventually};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_follows_its_config_map_and_decides_whether_it_is_ready() {
    let project = tempfile::tempdir().unwrap();
    let calls = ["await step 1", "ready true", "await step 2", "ready false", "stop"];
    let mounts = json!([{"name": "config", "mountPath": "/etc/config"}]);
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "guest"}, "spec": {
        "containers": [{"name": "c", "image": "guest", "args": calls, "volumeMounts": mounts}],
        "volumes": [{"name": "config", "configMap": {"name": "steps"}}]}});
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "steps"}});
    let images = json!([{"name": "guest", "module": format!("{ROOT}/modules/dist/sdkguest.wasm")}]);
    let file = json!({"images": images, "manifests": ["map.json", "pod.json"]});
    for (name, content) in [("sampan.yaml", file), ("map.json", map), ("pod.json", pod)] {
        std::fs::write(project.path().join(name), content.to_string()).unwrap();
    }
    let cluster = Cluster::start_with(&[project.path().to_str().unwrap()]).await;
    cluster.said("pod/guest created").await;
    assert!(!is_ready(&cluster.wait_for_phase("guest", "Running").await));
    let maps: Api<ConfigMap> = Api::default_namespaced(cluster.client().await);
    for (step, ready) in [("1", true), ("2", false)] {
        maps.patch("steps", &PatchParams::default(), &Patch::Merge(json!({"data": {"step": step}})))
            .await
            .unwrap();
        assert_eq!(restarts_of(&cluster.wait_for("guest", |pod| is_ready(pod) == ready).await), 0);
    }
}

/// Runs a project. Its first build may take longer than a cluster's start, so it is done before.
async fn run(project: &Path) -> Cluster {
    let file = std::fs::read_to_string(project.join("sampan.yaml")).unwrap();
    let build = file.lines().find_map(|line| line.trim().strip_prefix("build: ")).unwrap();
    assert!(Command::new("sh").args(["-c", build]).current_dir(project).status().unwrap().success());
    let cluster = Cluster::start_with(&[project.to_str().unwrap()]).await;
    cluster.said("Everything runs.").await;
    cluster
}

#[ignore = "needs the toolchains"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sample_of_each_language_publishes_readings() {
    for language in ["c", "go", "js", "python"] {
        let cluster = run(&Path::new(ROOT).join("sdk").join(language)).await;
        let pods = cluster.pods().await;
        let name = pods.list(&ListParams::default()).await.unwrap().items[0].metadata.name.clone().unwrap();
        for (container, part) in
            [("collector", "sample/energy: reading 2: "), ("sample", "INFO sample: reading 2: ")]
        {
            let of = LogParams { container: Some(container.into()), ..LogParams::default() };
            eventually(&cluster, language, async || {
                pods.logs(&name, &of).await.ok().filter(|log| log.contains(part))
            })
            .await;
        }
    }
}

#[ignore = "needs the toolchains"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_new_project_builds_and_greets() {
    for language in ["c", "rust", "js", "python"] {
        let parent = tempfile::tempdir().unwrap();
        let project = parent.path().join("my-app");
        assert!(sampan().arg("new").arg(&project).args(["--lang", language]).status().unwrap().success());
        if let Ok(compiler) = std::env::var("SAMPAN_WASM_RUSTC") {
            std::fs::create_dir(project.join(".cargo")).unwrap();
            std::fs::write(project.join(".cargo/config.toml"), format!("build.rustc = {compiler:?}"))
                .unwrap();
        }
        let cluster = run(&project).await;
        if language == "c" {
            let pods = cluster.pods().await;
            let name =
                pods.list(&ListParams::default()).await.unwrap().items[0].metadata.name.clone().unwrap();
            let greeting = async || pods.logs(&name, &LogParams::default()).await.ok()?.find("Hello from C");
            eventually(&cluster, "a greeting", greeting).await;
        } else {
            let service =
                Api::<Service>::default_namespaced(cluster.client().await).get("my-app").await.unwrap();
            let url = format!("http://{}:8080/", service.spec.unwrap().cluster_ip.unwrap());
            answers(&cluster, &[&url], "Hello from").await;
        }
    }
}
