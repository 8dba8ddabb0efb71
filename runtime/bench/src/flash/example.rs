//! `examples/gateway` at one reading a second. Its simulated cloud runs on the same server, but writes nothing to the device.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, Service};
use kube::api::{Api, ListParams, PostParams};
use serde_json::json;
use tokio::time::Instant;

use super::Workload;
use super::pods::object;
use crate::node::BenchError;

const FILES: [&str; 4] = [
    include_str!("../../../../examples/gateway/broker.yaml"),
    include_str!("../../../../examples/gateway/poller.yaml"),
    include_str!("../../../../examples/gateway/rules.yaml"),
    include_str!("../../../../examples/gateway/simulated.yaml"),
];
const PODS: usize = 6;
/// The first start compiles three images.
const START_TIMEOUT: Duration = Duration::from_mins(30);
/// The bridge may be in its longest pause when the link returns.
const DELIVERY_TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The example's manifests. The bridge gets a Service of its own, and the collector serves its count instead of logging.
fn manifests(workload: Workload) -> Result<String, BenchError> {
    let changes = [
        ("address cloud:1883", "address uplink:1883"),
        ("persistentVolumeClaim: {claimName: cloud}", "emptyDir: {medium: Memory}"),
        (
            "let readings = 0;",
            "let readings = 0; const console = { log() {} }; export const http = () => Response.json(readings);",
        ),
        ("max = 3000", if workload == Workload::Alarms { "max = 3000" } else { "max = 1900" }),
    ];
    changes.into_iter().try_fold(FILES.join("---\n"), |text, (old, new)| {
        let changed = text.contains(old).then(|| text.replace(old, new));
        changed.ok_or_else(|| BenchError::Failed(format!("examples/gateway does not contain {old:?}")))
    })
}

/// Applies the example to the server with the directory `data`, and waits until its pods run.
pub(super) async fn create(
    client: &kube::Client,
    sampan: &Path,
    data: &Path,
    workload: Workload,
) -> Result<(), BenchError> {
    let file = data.with_file_name("gateway.yaml");
    std::fs::write(&file, manifests(workload)?)?;
    let mut apply = Command::new(sampan);
    apply
        .args(["apply", "-f"])
        .arg(file)
        .env("KUBECONFIG", data.join("kubeconfig.yaml"))
        .stdout(Stdio::null());
    if !apply.status()?.success() {
        return Err(BenchError::Failed("failed to apply examples/gateway".to_owned()));
    }
    let (pods, deadline) = (Api::<Pod>::default_namespaced(client.clone()), Instant::now() + START_TIMEOUT);
    while pods.list(&ListParams::default().fields("status.phase=Running")).await?.items.len() < PODS {
        pause(deadline, "the example's pods have not started").await?;
    }
    if workload == Workload::Offline { Ok(()) } else { connect(client).await }
}

/// Lets the bridge reach the cloud.
async fn connect(client: &kube::Client) -> Result<(), BenchError> {
    let uplink = json!({"metadata": {"name": "uplink"}, "spec": {"selector": {"app": "cloud"}, "ports": [{"port": 1883}]}});
    Api::<Service>::default_namespaced(client.clone())
        .create(&PostParams::default(), &object(uplink)?)
        .await?;
    Ok(())
}

/// Fails unless the cloud gets a reading for each second of `time`. A few may be missing from the pods' start.
pub(super) async fn check(
    client: &kube::Client,
    workload: Workload,
    time: Duration,
) -> Result<(), BenchError> {
    let began = Instant::now();
    if workload == Workload::Offline {
        connect(client).await?;
    }
    while collected(client).await? < (time + began.elapsed()).as_secs() * 95 / 100 {
        pause(began + DELIVERY_TIMEOUT, "the readings have not reached the cloud").await?;
    }
    Ok(())
}

/// The number of readings that the collector has got.
async fn collected(client: &kube::Client) -> Result<u64, BenchError> {
    let pods = Api::<Pod>::default_namespaced(client.clone());
    let pods = pods.list(&ListParams::default().labels("app=collector")).await?;
    let name = pods.into_iter().find_map(|pod| pod.metadata.name).unwrap_or_default();
    let request =
        http::Request::get(format!("/api/v1/namespaces/default/pods/{name}:8080/proxy/")).body(Vec::new());
    Ok(client.request(request.map_err(|error| BenchError::Failed(error.to_string()))?).await?)
}

async fn pause(deadline: Instant, failure: &str) -> Result<(), BenchError> {
    tokio::time::sleep(POLL_INTERVAL).await;
    if Instant::now() < deadline { Ok(()) } else { Err(BenchError::Failed(failure.to_owned())) }
}
