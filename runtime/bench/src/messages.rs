//! A handler for messages behind Mosquitto. Each call gets a new instance, and looks up a setting and a stored value.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use kube::api::Api;
use kube::runtime::wait::await_condition;
use serde_json::json;
use tokio::process::Command;

use crate::node::{BenchError, NodeProcess, create_pod};
use crate::process;
use crate::report::{row, spread};

const GUEST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../modules/dist/meter-alarm.wasm");
const MESSAGES: u32 = 10_000;

pub(crate) async fn run(sampan: &Path, rounds: usize) -> Result<(), BenchError> {
    let (directory, address) = (tempfile::tempdir()?, process::free_address()?);
    let (data, config, port) =
        (directory.path().join("data"), directory.path().join("broker.conf"), address.port());
    let settings = "allow_anonymous true\nmax_queued_messages 0\nset_tcp_nodelay true\n";
    std::fs::write(&config, format!("listener {port} 127.0.0.1\n{settings}"))?;
    let _broker =
        process::listening(Command::new("mosquitto").arg("-c").arg(config).stderr(Stdio::null()), address)
            .await?;
    let node = NodeProcess::ready(sampan, &data, 20).await?;
    process::import_image(sampan, &data, "bench/handler", GUEST.as_ref())?;
    start_handler(Api::default_namespaced(node.client().await?), port).await?;

    let mut measured = Vec::new();
    for round in 0..rounds.max(1) {
        // Only the last reading raises an alarm. The session exists before, so the subscriber cannot miss it.
        let subscribe = format!("mosquitto_sub -p {port} -q 1 -c -i bench -t meter/alarm -W 60");
        process::run("sh", &["-c", &format!("{subscribe} -E")])?;
        let energy = 1000 * (round + 1);
        let readings = format!("yes 'reading: 0 Wh' | head -n {}; echo 'reading: {energy} Wh'", MESSAGES - 1);
        let publish = format!("({readings}) | mosquitto_pub -p {port} -q 1 -t in -l");
        let (before, begun) = (node.cpu()?, Instant::now());
        process::run("sh", &["-c", &format!("{publish} & {subscribe} -C 1")])?;
        measured.push((begun.elapsed() / MESSAGES, (node.cpu()? - before) / MESSAGES));
    }
    row(
        "thousands of messages a second, QoS 1",
        spread(measured.iter().map(|(time, _)| 1e-3 / time.as_secs_f64())),
        "—",
    );
    row(
        "the node's CPU time for one, µs",
        spread(measured.iter().map(|(_, cpu)| 1e6 * cpu.as_secs_f64())),
        "—",
    );
    node.stop()
}

/// Returns when the pod is ready, which it is once it has subscribed.
async fn start_handler(pods: Api<Pod>, port: u16) -> Result<(), BenchError> {
    let env = json!([{"name": "SAMPAN_MQTT_BROKER", "value": format!("mqtt://127.0.0.1:{port}")},
        {"name": "SAMPAN_MQTT_TOPICS", "value": "in"}]);
    let container = json!({"name": "c", "image": "bench/handler", "imagePullPolicy": "Never", "env": env});
    create_pod(
        &pods,
        json!({"metadata": {"name": "handler"}, "spec": {"hostNetwork": true, "containers": [container]}}),
    )
    .await?;
    let is_ready = |pod: Option<&Pod>| {
        pod.and_then(|pod| pod.status.as_ref()?.container_statuses.as_ref()?.first())
            .is_some_and(|status| status.ready)
    };
    match tokio::time::timeout(Duration::from_secs(60), Box::pin(await_condition(pods, "handler", is_ready)))
        .await
    {
        Ok(Ok(_)) => Ok(()),
        _ => Err(BenchError::Failed("the handler did not become ready".to_owned())),
    }
}
