//! A handler for messages behind Mosquitto. Each call gets a new instance, and looks up a setting and a stored value.

use std::process::Stdio;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::api::Api;
use kube::runtime::wait::await_condition;
use serde_json::json;
use tokio::process::Command;

use super::{Bench, draw};
use crate::node::{BenchError, create_pod};
use crate::process;

pub(super) async fn handler(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let what = "a handler of MQTT messages / Mosquitto";
    if !bench.wants(what) {
        return Ok(());
    }
    let address = process::free_address()?;
    let port = address.port();
    let config = bench.path("broker.conf");
    let settings = "allow_anonymous true\nmax_queued_messages 0\nset_tcp_nodelay true\n";
    std::fs::write(&config, format!("listener {port} 127.0.0.1\n{settings}"))?;
    let broker =
        process::listening(Command::new("mosquitto").arg("-c").arg(config).stderr(Stdio::null()), address)
            .await?;
    bench.import("meter-alarm")?;
    start_handler(bench.pods(), port).await?;

    // Only the last reading raises an alarm. The session exists before, so the subscriber cannot miss it.
    let subscribe = format!("mosquitto_sub -p {port} -q 1 -c -i bench -t meter/alarm -W 60");
    process::run("sh", &["-c", &format!("{subscribe} -E")])?;
    let count = draw(10_000..20_000);
    let readings = format!("yes 'reading: 0 Wh' | head -n {}; echo 'reading: 1000 Wh'", count - 1);
    let publish = format!("({readings}) | mosquitto_pub -p {port} -q 1 -t in -l");
    let own =
        bench.node_cpu(|| process::run("sh", &["-c", &format!("{publish} & {subscribe} -C 1")]).map(drop))?;
    let peer = process::cpu(broker.id().unwrap_or(0))?;
    bench.add(what.to_owned(), own.as_secs_f64() / count as f64, peer.as_secs_f64() / count as f64, "150 µs");
    Ok(())
}

/// Returns when the pod is ready, which it is once it has subscribed.
async fn start_handler(pods: Api<Pod>, port: u16) -> Result<(), BenchError> {
    let env = json!([{"name": "SAMPAN_MQTT_BROKER", "value": format!("mqtt://127.0.0.1:{port}")},
        {"name": "SAMPAN_MQTT_TOPICS", "value": "in"}]);
    let container =
        json!({"name": "c", "image": "bench/meter-alarm", "imagePullPolicy": "Never", "env": env});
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
