//! What a working gateway writes to its device: a sole server with nine probed pods, one that logs a line a second, and a
//! CronJob that runs each minute. The data directory is on an ext4 of its own.

use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams, PostParams};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::disk::PrivateDisk;
use crate::node::{BenchError, NodeProcess};
use crate::report::{megabytes, row};

const MINUTE: Duration = Duration::from_secs(60);
const MINUTES_A_DAY: u64 = 24 * 60;
/// By then the CronJob has its three old Jobs, and deletes one for each new one.
const WARM_UP: Duration = Duration::from_secs(4 * 60);
/// Prints 80 bytes a second.
const LOGGER: &str = "while true; do echo 'sensor=boiler-1 temperature=61.25 pressure=1.82 flow=12.40 state=heating ok=yes'; sleep 1; done";

/// Counts for `minutes`. Every `writeback` the file system is synced, as the kernel does after `vm.dirty_expire_centisecs`.
pub(crate) async fn run(
    sampan: &Path,
    minutes: u32,
    writeback: Duration,
    options: &[String],
) -> Result<(), BenchError> {
    let disk = PrivateDisk::mount()?;
    let fixed = ["--bind-address=127.0.0.1", "--container-runtime-endpoint=none", "--log-level=warn"];
    let options: Vec<&str> = fixed.into_iter().chain(options.iter().map(String::as_str)).collect();
    let mut node = NodeProcess::spawn_as("server", sampan, &disk.path(), &options)?;
    node.wait_ready().await?;
    node.wait_account().await?;
    let client = node.client().await?;
    create_workload(&client).await?;
    tokio::time::sleep(WARM_UP).await;
    disk.sync()?;
    let (bytes, flushes) = (disk.written()?, disk.flushes()?);
    let end = Instant::now() + MINUTE * minutes;
    while Instant::now() < end {
        tokio::time::sleep_until(end.min(Instant::now() + writeback)).await;
        disk.sync()?;
    }
    let (bytes, flushes) = (disk.written()? - bytes, disk.flushes()? - flushes);
    check_workload(&client).await?;
    let daily = |count: u64| count * MINUTES_A_DAY / u64::from(minutes.max(1));
    row("a working gateway's writes a day", megabytes(daily(bytes)), "150 MB");
    row("its flushes a day", daily(flushes), "—");
    node.stop()
}

async fn create_workload(client: &kube::Client) -> Result<(), BenchError> {
    let probe = json!({"httpGet": {"path": "/", "port": 8080}});
    let web = json!({"metadata": {"name": "web"}, "spec": {
        "replicas": 9,
        "selector": {"matchLabels": {"app": "web"}},
        "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [
            {"name": "c", "image": "sampan/hello-http", "readinessProbe": probe, "livenessProbe": probe}]}},
    }});
    let logger = json!({"metadata": {"name": "logger"}, "spec": {"terminationGracePeriodSeconds": 1, "containers": [
        {"name": "c", "image": "sampan/toolbox", "command": ["sh", "-c", LOGGER]}]}});
    let report = json!({"metadata": {"name": "report"}, "spec": {
        "schedule": "* * * * *",
        "jobTemplate": {"spec": {"template": {"spec": {
            "restartPolicy": "Never", "containers": [{"name": "c", "image": "sampan/hello"}]}}}},
    }});
    let post = PostParams::default();
    Api::<Deployment>::default_namespaced(client.clone()).create(&post, &object(web)?).await?;
    Api::<Pod>::default_namespaced(client.clone()).create(&post, &object(logger)?).await?;
    Api::<CronJob>::default_namespaced(client.clone()).create(&post, &object(report)?).await?;
    Ok(())
}

/// Fails unless the workload has run: a node without it would write nothing.
async fn check_workload(client: &kube::Client) -> Result<(), BenchError> {
    let pods = Api::<Pod>::default_namespaced(client.clone()).list(&ListParams::default()).await?;
    let phases: Vec<String> = pods.into_iter().filter_map(|pod| pod.status?.phase).collect();
    let count = |wanted: &str| phases.iter().filter(|phase| *phase == wanted).count();
    if count("Running") >= 10 && count("Succeeded") >= 3 {
        return Ok(());
    }
    Err(BenchError::Failed(format!("the workload has not run; its pods are {phases:?}")))
}

fn object<T: DeserializeOwned>(manifest: Value) -> Result<T, BenchError> {
    serde_json::from_value(manifest).map_err(|error| BenchError::Failed(error.to_string()))
}
