//! The SDK in a cluster. The ignored test builds the samples, with the toolchains that `.ci/deep languages` installs.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::Command;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ListParams, LogParams, Patch, PatchParams};
use rustix::pty::{OpenptFlags, openpt, ptsname, unlockpt};
use serde_json::json;

use crate::cluster::{Cluster, is_ready, restarts_of, sampan};
use crate::examples::eventually;
use crate::privileges::Privileges;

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
    let mut cluster = Cluster::prepared(Privileges::usual(), &[project.path().to_str().unwrap()]);
    // This compiles the guest. Beside other tests, the compiler's low priority can make that take longer than any wait below.
    let import = ["image", "import", "test/guest:1", &format!("{ROOT}/modules/dist/sdkguest.wasm"), "-d"];
    assert!(sampan().args(import).arg(cluster.data_dir()).status().unwrap().success());
    cluster.resume().await;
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

/// A new pseudo-terminal: the far end of the line, and the port's path.
fn serial_line() -> (File, String) {
    let far = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    unlockpt(&far).unwrap();
    let port = ptsname(&far, Vec::new()).unwrap().into_string().unwrap();
    (far.into(), port)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_container_that_asks_for_a_serial_port_reads_the_meter_on_it() {
    let (mut far, port) = serial_line();
    let cluster = Cluster::start_with(&["--device", &format!("sampan.dev/serial={port}")]).await;
    let import = ["image", "import", "test/guest:1", &format!("{ROOT}/modules/dist/sdkguest.wasm"), "-d"];
    assert!(sampan().args(import).arg(cluster.data_dir()).status().unwrap().success());
    let meter = std::thread::spawn(move || {
        let mut request = [0; 8];
        far.read_exact(&mut request).unwrap();
        far.write_all(&[0x11, 0x03, 0x06, 0xae, 0x41, 0x56, 0x52, 0x43, 0x40, 0x49, 0xad]).unwrap();
        (request, far)
    });
    cluster.create_pod(json!({"metadata": {"name": "p"}, "spec": {"restartPolicy": "Never", "containers": [
        {"name": "asks", "image": "test/guest:1", "args": ["rtu sampan.dev/serial"], "resources": {"limits": {"sampan.dev/serial": "1"}}},
        {"name": "other", "image": "test/guest:1", "args": [format!("rtu {port}")]},
    ]}})).await;
    cluster.wait_for_phase("p", "Succeeded").await;
    for (container, part) in [("asks", "[44609, 22098, 17216]"), ("other", "is not granted")] {
        let of = LogParams { container: Some(container.into()), ..LogParams::default() };
        let log = cluster.pods().await.logs("p", &of).await.unwrap();
        assert!(log.contains(part), "{log}");
    }
    assert_eq!(meter.join().unwrap().0, [0x11, 0x03, 0x00, 0x6b, 0x00, 0x03, 0x76, 0x87]);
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
