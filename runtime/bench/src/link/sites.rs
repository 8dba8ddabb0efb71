//! `examples/fleet` at many simulated sites: the server's memory and CPU, the time of a rollout, and the traffic of one site,
//! which must not grow with their number. Each site is a metered [`Agent`] with a [`hollow`] kubelet.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Namespace;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams};
use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::agents::{Agent, raise_file_limit};
use super::{Site, failed, hollow, until};
use crate::application::nodes::Member;
use crate::node::BenchError;
use crate::report::{median, megabytes, row};

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/fleet");
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(3600);
/// The time after a rollout in which its last changes reach the nodes.
const SETTLE: Duration = Duration::from_secs(30);
const MONTH_SECONDS: f64 = 30.0 * 86_400.0;

pub(crate) async fn run(sampan: &Path, counts: &[usize], seconds: u64) -> Result<(), BenchError> {
    raise_file_limit()?;
    let mut smallest = None;
    for count in counts {
        let bytes = measure(&Site::new(sampan)?, *count, Duration::from_secs(seconds.max(1))).await?;
        let (first, first_bytes) = *smallest.get_or_insert((*count, bytes));
        if first != *count {
            let what = format!("a site's traffic for an update, with {count} sites / with {first}");
            row(&what, format!("{:.2}", bytes / first_bytes), "1");
        }
    }
    Ok(())
}

/// Prints the rows for one number of sites; returns the bytes that an update costs a site.
async fn measure(cloud: &Site, count: usize, idle: Duration) -> Result<f64, BenchError> {
    let server = cloud.start_server()?;
    let (client, _) = cloud.access().await?;
    let stop = CancellationToken::new();
    let _stopping = stop.clone().drop_guard();
    let agents = join(cloud, &client, count, &stop).await?;
    let row =
        |what: &str, measured: String, budget: &str| row(&format!("{count} sites: {what}"), measured, budget);

    cloud.command(&["bundle", "key", "vendor.pem"])?;
    cloud.command(&["apply", "--kubeconfig=kubeconfig", "-f", &format!("{EXAMPLE}/release.yaml")])?;
    roll_out(cloud, &client, &server, 1, count).await?;
    sleep(SETTLE).await;

    let before = Counters::read(&server, &agents)?;
    let (time, peak) = roll_out(cloud, &client, &server, 2, count).await?;
    sleep(SETTLE).await;
    let updated = Counters::read(&server, &agents)?;
    sleep(idle).await;
    let (update, rest) = (updated.since(&before), Counters::read(&server, &agents)?.since(&updated));

    row("an update in three waves", format!("{:.0} s", time.as_secs_f64()), "—");
    row("the server's CPU time for it", format!("{:.1} s", update.cpu), "—");
    row("its most anonymous memory meanwhile", megabytes(peak), "200 MB");
    row("its anonymous memory afterwards", megabytes(server.allocated()?), "200 MB");
    row("its CPU afterwards", format!("{:.1} % of a core", 100.0 * rest.cpu / rest.seconds), "5 %");
    let rate = rest.bytes / rest.seconds;
    row("an idle site's traffic, a month", format!("{:.1} MB", rate * MONTH_SECONDS / 1e6), "30 MB");
    let bytes = update.bytes - rate * update.seconds;
    row("a site's traffic for the update, beyond that", format!("{:.1} kB", bytes / 1e3), "—");
    Ok(bytes)
}

/// Joins a node for each site with one token, and labels the sites as the example's Release expects.
async fn join(
    cloud: &Site,
    client: &kube::Client,
    count: usize,
    stop: &CancellationToken,
) -> Result<Vec<Agent>, BenchError> {
    let token = cloud.command(&["token", "create", "--data-dir=server", "--site-from-name"])?;
    let (namespaces, watching) = (Api::<Namespace>::all(client.clone()), Arc::new(AtomicUsize::new(0)));
    let (mut agents, mut watches) = (Vec::new(), 0);
    for number in 0..count {
        let name = format!("shop-{number:04}");
        let stage = if number == 0 { "canary" } else { "production" };
        let labels = json!({"sampan.dev/site": name, "kind": "shop", "stage": stage});
        let own = format!("site-{name}");
        let metadata = json!({"name": own, "labels": labels});
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
        namespaces.patch(&own, &PatchParams::apply("bench"), &Patch::Apply(namespace)).await?;
        let agent = Box::pin(Agent::start(cloud, token.trim(), name, "metered", stop)).await?;
        watches += agent.watch(|path| !path.starts_with("/api/v1/pods"), &watching, stop);
        hollow::start(&agent, stop);
        agents.push(agent);
    }
    until("the watches", async || watching.load(Ordering::Relaxed) == watches).await?;
    Ok(agents)
}

/// Releases a version, and waits until every site runs it. Returns the time, and the server's highest anonymous memory.
async fn roll_out(
    cloud: &Site,
    client: &kube::Client,
    server: &Member,
    version: u32,
    count: usize,
) -> Result<(Duration, u64), BenchError> {
    let manifests = std::fs::read_to_string(format!("{EXAMPLE}/shop/page.yaml"))?;
    std::fs::write(cloud.file("page.yaml"), manifests.replace("version 1", &format!("version {version}")))?;
    let version = version.to_string();
    cloud.command(&[
        "bundle",
        "make",
        "shop.bundle",
        "page.yaml",
        "--key=vendor.pem",
        "--version",
        &version,
    ])?;
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("sampan.dev", "v1", "Release"));
    let releases = Api::<DynamicObject>::all_with(client.clone(), &kind);
    let (begun, mut peak) = (Instant::now(), 0);
    cloud.command(&["bundle", "apply", "shop.bundle", "--key=vendor.pem.pub", "--data-dir=server"])?;
    loop {
        peak = peak.max(server.allocated()?);
        let release = releases.get("shop").await?.data;
        let field = |name: &str| release.pointer(&format!("/status/{name}")).cloned().unwrap_or_default();
        if field("current/version") == version && field("rollout/sites/updated") == count {
            return Ok((begun.elapsed(), peak));
        }
        if field("phase") == "Stopped" || field("phase") == "Rejected" || begun.elapsed() > ROLLOUT_TIMEOUT {
            return Err(failed(format!(
                "version {version} has not reached every site: {}",
                field("message")
            )));
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// The server's CPU time and each site's bytes at one moment.
struct Counters {
    at: Instant,
    cpu: Duration,
    bytes: Vec<u64>,
}

/// What was used between two moments: seconds, the server's CPU seconds, and the bytes of the median site.
struct Usage {
    seconds: f64,
    cpu: f64,
    bytes: f64,
}

impl Counters {
    fn read(server: &Member, agents: &[Agent]) -> Result<Self, BenchError> {
        Ok(Self { at: Instant::now(), cpu: server.cpu()?, bytes: agents.iter().map(Agent::bytes).collect() })
    }

    fn since(&self, before: &Self) -> Usage {
        let bytes =
            self.bytes.iter().zip(&before.bytes).map(|(now, before)| now.saturating_sub(*before) as f64);
        let (seconds, cpu) = ((self.at - before.at).as_secs_f64(), (self.cpu - before.cpu).as_secs_f64());
        Usage { seconds, cpu, bytes: median(bytes) }
    }
}
