//! How two busy containers share a core, and what a container at its CPU limit costs the whole node.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, DeleteParams};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::node::{BenchError, NodeProcess, TEST_GUEST, create_pod};
use crate::report::row;
use crate::{http_load, process};

/// How long pods run before they are measured, and how long their end may take.
const SETTLING_TIME: Duration = Duration::from_secs(3);
/// The limit in thousandths of a core.
const LIMIT: f64 = 20.0;

/// What keeps a container busy.
#[derive(Clone, Copy, Debug)]
enum Load {
    Loop,
    /// Writes small files, and syncs each.
    Files,
    Log,
    /// An HTTP handler with so many clients.
    Clients(usize),
}

struct Bench {
    node: NodeProcess,
    pods: Api<Pod>,
    clients: JoinSet<()>,
    duration: Duration,
}

pub(crate) async fn run(sampan: &Path, seconds: u64) -> Result<(), BenchError> {
    if std::thread::available_parallelism()?.get() > 1 {
        return Err(BenchError::Failed(
            "this section needs a single core: run it with taskset -c 0".to_owned(),
        ));
    }
    let directory = tempfile::tempdir()?;
    let data = directory.path().join("data");
    let node = NodeProcess::ready(sampan, &data, 250).await?;
    process::import_image(sampan, &data, "bench/guest", TEST_GUEST.as_ref())?;
    let pods = Api::default_namespaced(node.client().await?);
    let mut bench = Bench { node, pods, clients: JoinSet::new(), duration: Duration::from_secs(seconds) };
    for (large, small) in [
        (Load::Loop, Load::Loop),
        (Load::Loop, Load::Clients(32)),
        (Load::Clients(2), Load::Loop),
        (Load::Clients(2), Load::Clients(32)),
        (Load::Loop, Load::Log),
    ] {
        let ratio = bench.ratio(large, small).await?;
        row(&format!("CPU time, {large:?} at 800m / {small:?} at 100m"), format!("{ratio:.1}"), "6.4 to 9.6");
    }
    let idle = bench.node_millis().await?;
    row("the idle node", format!("{idle:.1}m"), "—");
    for load in [Load::Loop, Load::Files, Load::Log, Load::Clients(32)] {
        bench.start("limited", load, json!({"limits": {"cpu": format!("{LIMIT}m")}})).await?;
        let cost = bench.node_millis().await? - idle;
        row(&format!("above that, {load:?} at a limit of {LIMIT}m"), format!("{cost:.1}m"), "23m");
        bench.clear().await?;
    }
    bench.node.stop()
}

async fn send_requests(address: SocketAddr) {
    while http_load::one_connection(address).await.is_ok() {}
}

impl Bench {
    async fn start(&mut self, name: &str, load: Load, resources: Value) -> Result<(), BenchError> {
        let (image, arguments) = match load {
            Load::Loop => ("bench/guest", "spin".to_owned()),
            Load::Files => ("bench/guest", "fill /f 4 then ".repeat(5000)),
            Load::Log => ("bench/guest", format!("flood {}", u64::MAX)),
            Load::Clients(_) => ("sampan/hello-http", String::new()),
        };
        let arguments: Vec<&str> = arguments.split_whitespace().collect();
        let container = json!({"name": "c", "image": image, "imagePullPolicy": "Never", "args": arguments, "resources": resources});
        create_pod(&self.pods, json!({"metadata": {"name": name}, "spec": {"containers": [container]}}))
            .await?;
        let address = http_load::wait_for_address(&self.pods, name).await?;
        if let Load::Clients(count) = load {
            for _ in 0..count {
                self.clients.spawn(send_requests(address));
            }
        }
        Ok(())
    }

    async fn clear(&mut self) -> Result<(), BenchError> {
        self.clients.shutdown().await;
        self.pods.delete_collection(&DeleteParams::default().grace_period(0), &Default::default()).await?;
        tokio::time::sleep(SETTLING_TIME).await;
        Ok(())
    }

    async fn ratio(&mut self, large: Load, small: Load) -> Result<f64, BenchError> {
        self.start("large", large, json!({"requests": {"cpu": "800m"}})).await?;
        self.start("small", small, json!({"requests": {"cpu": "100m"}})).await?;
        tokio::time::sleep(SETTLING_TIME).await;
        let (large_before, small_before) = self.pod_seconds().await?;
        tokio::time::sleep(self.duration).await;
        let (large_after, small_after) = self.pod_seconds().await?;
        self.clear().await?;
        Ok((large_after - large_before) / (small_after - small_before))
    }

    /// The CPU time of the large and of the small pod, as the node reports it.
    async fn pod_seconds(&self) -> Result<(f64, f64), BenchError> {
        let mut request = http::Request::new(Vec::new());
        *request.uri_mut() = http::Uri::from_static("/api/v1/nodes/bench/proxy/metrics/resource");
        let metrics = self.node.client().await?.request_text(request).await?;
        let of = |name: &str| {
            let line =
                metrics.lines().find(|line| line.starts_with("pod_cpu_usage") && line.contains(name))?;
            line.split(' ').nth(1)?.parse().ok()
        };
        of("large").zip(of("small")).ok_or_else(|| BenchError::Failed("a pod has no CPU metric".to_owned()))
    }

    /// The thousandths of a core that the node's process uses, as the kernel reports it.
    async fn node_millis(&self) -> Result<f64, BenchError> {
        tokio::time::sleep(SETTLING_TIME).await;
        let before = self.node.cpu()?;
        let started = Instant::now();
        // The kernel's figure has steps of 10 ms.
        tokio::time::sleep(4 * self.duration).await;
        Ok(1000.0 * (self.node.cpu()? - before).div_duration_f64(started.elapsed()))
    }
}
