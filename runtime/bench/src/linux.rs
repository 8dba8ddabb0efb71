//! Linux pods: what the bridge to containerd costs when idle, a pod's start beside `ctr run`, and a full node.

use std::path::Path;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, DeleteParams, ListParams, PostParams};
use sampan_cri::ContainerRuntime as _;
use sampan_linux::testing::{BUSYBOX, Containerd};
use sampan_linux::{Client, Config, LinuxRuntime, Rotation};
use serde_json::json;

use crate::density::wait_running;
use crate::node::{BenchError, NodeProcess, create_http_pod};
use crate::pod_start::watch_running;
use crate::report::{megabytes, millis, percentile, row};

/// How many starts of each kind are timed.
const ROUNDS: usize = 11;
const COMMAND: [&str; 2] = ["sleep", "3600"];
const TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) async fn run(
    sampan: &Path,
    idle_seconds: u64,
    (linux, wasm): (usize, usize),
) -> Result<(), BenchError> {
    let (containerd, folder) = (Containerd::start(), tempfile::tempdir()?);
    let max_pods = linux + wasm + ROUNDS;
    let plain = start(sampan, &folder.path().join("plain"), "none", max_pods).await?;
    let (memory, cpu) = idle(&plain, idle_seconds).await?;
    plain.stop()?;
    let socket = containerd.socket().display().to_string();
    let node = start(sampan, &folder.path().join("both"), &socket, max_pods).await?;
    let with = idle(&node, idle_seconds).await?;
    row("bridge to containerd, idle, resident", format!("{:.1} MB", with.0 - memory), "3 MB");
    row("bridge to containerd, idle CPU", format!("{:.2} % of a core", with.1 - cpu), "0.1 %");

    let pods: Api<Pod> = Api::default_namespaced(node.client().await?);
    compare_starts(&pods, &containerd, folder.path()).await?;
    delete_all(&pods).await?;

    let begin = Instant::now();
    for number in 0..wasm {
        create_http_pod(&pods, &format!("wasm-{number}")).await?;
    }
    for number in 0..linux {
        create_linux_pod(&pods, &format!("linux-{number}")).await?;
    }
    wait_running(&pods, linux + wasm).await?;
    let what = format!("{linux} Linux pods and {wasm} WebAssembly pods");
    row(&format!("{what}, all running after"), format!("{:.1} s", begin.elapsed().as_secs_f64()), "—");
    row(&format!("{what}, sampan resident"), megabytes(node.resident()?), "—");
    delete_all(&pods).await?;
    node.stop()
}

fn failed(error: impl ToString) -> BenchError {
    BenchError::Failed(error.to_string())
}

async fn start(
    sampan: &Path,
    data: &Path,
    endpoint: &str,
    max_pods: usize,
) -> Result<NodeProcess, BenchError> {
    let (max_pods, plugins) = (max_pods.to_string(), data.with_extension("plugins").display().to_string());
    let mut flags = vec!["--container-runtime-endpoint", endpoint, "--max-pods", &max_pods];
    if endpoint != "none" {
        flags.extend(["--device-plugin-dir", &plugins]);
    }
    let mut node = NodeProcess::spawn_with(sampan, data, &flags)?;
    node.wait_ready().await?;
    node.wait_account().await?;
    Ok(node)
}

/// Resident memory in MB and CPU in percent of a core.
async fn idle(node: &NodeProcess, seconds: u64) -> Result<(f64, f64), BenchError> {
    // The controllers are still creating their default objects.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let before = node.cpu()?;
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    Ok((node.resident()? as f64 / 1e6, (node.cpu()? - before).as_secs_f64() * 100.0 / seconds as f64))
}

async fn compare_starts(pods: &Api<Pod>, containerd: &Containerd, folder: &Path) -> Result<(), BenchError> {
    let rotation = Rotation { max_bytes: 1 << 20, max_files: 2 };
    let config = Config {
        directory: folder.join("direct"),
        keeps_running: false,
        host_addresses: tokio::sync::watch::channel(vec![]).1,
        host_port_policy: std::sync::Arc::new(sampan_linux::NoClients),
        rotation,
        journal: std::sync::Arc::new(sampan_store::journal::Journal::new(folder.join("direct/journal"))),
    };
    let direct = LinuxRuntime::new(Client::new(&containerd.socket()), config)?;
    let mut running = watch_running(pods.clone());
    let (mut by_ctr, mut by_cri, mut by_api) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        let (name, image) =
            (format!("timed-{}-{round}", std::process::id()), format!("docker.io/library/{BUSYBOX}"));
        let begin = Instant::now();
        containerd
            .ctr(&[&["run", "--detach", "--snapshotter", "native", &image, &name][..], &COMMAND].concat());
        by_ctr.push(begin.elapsed());

        let begin = Instant::now();
        create_linux_pod(pods, &name).await?;
        let seen = tokio::time::timeout(TIMEOUT, running.recv()).await.map_err(failed)?;
        by_api.push(seen.ok_or_else(|| failed("the watch has ended"))?.1 - begin);
        by_cri.push(time_cri(&direct, &name, folder).await?);
    }
    let [ctr, cri, api] = [by_ctr, by_cri, by_api].map(|mut times| percentile(&mut times, 0.5));
    let beside = |time: Duration| format!("{}, {:.2} × ctr run", millis(time), time.div_duration_f64(ctr));
    row("ctr run, p50", millis(ctr), "—");
    row("sandbox and container by CRI calls alone, without a network, p50", beside(cri), "—");
    row("Linux pod POST to Running, p50", beside(api), "1.2 ×");
    Ok(())
}

/// The time that containerd needs for the smallest pod: unlike `ctr run`, it starts a sandbox container first.
async fn time_cri(runtime: &LinuxRuntime, name: &str, folder: &Path) -> Result<Duration, BenchError> {
    let sandbox = json!({
        "pod": { "namespace": "direct", "name": name, "uid": name }, "attempt": 0, "hostname": name,
        "addresses": [], "host_network": true, "log_directory": folder, "host_aliases": [],
    });
    let container = json!({
        "name": "c", "attempt": 0, "image_id": BUSYBOX, "image": BUSYBOX, "command": COMMAND, "args": [], "env": [],
        "mounts": [], "resources": {}, "ports": [], "stdin": false, "read_only_root": false, "log_path": "c.log",
        "annotations": {},
    });
    let begin = Instant::now();
    let sandbox =
        runtime.run_sandbox(serde_json::from_value(sandbox).map_err(failed)?).await.map_err(failed)?;
    let container =
        runtime.create_container(&sandbox, serde_json::from_value(container).map_err(failed)?).await;
    runtime.start_container(&container.map_err(failed)?).await.map_err(failed)?;
    let took = begin.elapsed();
    runtime.stop_sandbox(&sandbox).await.map_err(failed)?;
    runtime.remove_sandbox(&sandbox).await.map_err(failed)?;
    Ok(took)
}

async fn create_linux_pod(pods: &Api<Pod>, name: &str) -> Result<(), BenchError> {
    let containers = json!([{ "name": "c", "image": BUSYBOX, "command": COMMAND }]);
    let spec = json!({ "automountServiceAccountToken": false, "terminationGracePeriodSeconds": 1, "containers": containers });
    let pod =
        serde_json::from_value(json!({ "metadata": { "name": name }, "spec": spec })).map_err(failed)?;
    pods.create(&PostParams::default(), &pod).await?;
    Ok(())
}

async fn delete_all(pods: &Api<Pod>) -> Result<(), BenchError> {
    pods.delete_collection(&DeleteParams::default(), &ListParams::default()).await?;
    let begin = Instant::now();
    while !pods.list_metadata(&ListParams::default().limit(1)).await?.items.is_empty() {
        if begin.elapsed() > TIMEOUT {
            return Err(failed("the pods were not removed"));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}
