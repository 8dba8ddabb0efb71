//! A program with a cluster inside: it runs one pod, prints the pod's log, and stops the cluster.
//!
//! `cargo run --example embedded`

use std::alloc::System;
use std::error::Error;
use std::io::Write as _;
use std::process::ExitCode;

use sampan::k8s_openapi::api::core::v1::Pod;
use sampan::kube::api::{Api, LogParams, PostParams};
use sampan::kube::runtime::wait::await_condition;
use sampan::{Cluster, CountingAllocator};

#[global_allocator]
static ALLOCATOR: CountingAllocator<System> = CountingAllocator(System);

fn main() -> Result<ExitCode, Box<dyn Error>> {
    if let Some(code) = sampan::run_child_process() {
        return Ok(code);
    }
    tokio::runtime::Runtime::new()?.block_on(greet())?;
    Ok(ExitCode::SUCCESS)
}

async fn greet() -> Result<(), Box<dyn Error>> {
    let data = tempfile::tempdir()?;
    let builder = Cluster::builder(data.path()).option("container-runtime-endpoint", "none");
    let cluster = builder.option("https-listen-port", "0").start().await?;

    let pods: Api<Pod> = Api::default_namespaced(cluster.client().await?);
    let pod = serde_json::from_value(serde_json::json!({
        "metadata": {"name": "hello"},
        "spec": {"restartPolicy": "Never", "containers": [{"name": "hello", "image": "sampan/hello"}]},
    }))?;
    pods.create(&PostParams::default(), &pod).await?;
    let has_ended = |pod: Option<&Pod>| {
        matches!(pod.and_then(|pod| pod.status.as_ref()?.phase.as_deref()), Some("Succeeded" | "Failed"))
    };
    await_condition(pods.clone(), "hello", has_ended).await?;
    std::io::stdout().write_all(pods.logs("hello", &LogParams::default()).await?.as_bytes())?;

    Ok(cluster.stop().await?)
}
