//! The scheduler in a large cluster: 5,000 nodes that exist only as objects and heartbeats, without machines,
//! and 50,000 pods. First the whole path through the API, then its decisions alone.

mod rollout;
mod standing;

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{AsyncBufReadExt, StreamExt};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Client;
use kube::api::{Api, ListParams, Patch, PatchParams, PostParams, WatchParams};
use kube::core::Request;
use sampan_scheduler::cache::Cache;
use sampan_scheduler::plugins::default_framework;
use sampan_scheduler::pod::PodInfo;
use sampan_scheduler::schedule::schedule;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::node::{BenchError, NodeProcess};
use crate::report::{megabytes, millis, percentile, row};

const NODES: usize = 5_000;
const PODS: usize = 50_000;
/// How many pods are scheduled for each figure.
const PLACED: usize = 5_000;
/// How often a kubelet renews its lease.
const HEARTBEAT: Duration = Duration::from_secs(10);
/// How many requests are in progress at the same time.
const CONCURRENT_REQUESTS: usize = 64;

/// The scheduling rule of a pod.
#[derive(Clone, Copy, Debug)]
enum Rule {
    None,
    Apart,
    Spread,
}

impl Rule {
    const ALL: [(Self, &'static str, &'static str); 3] = [
        (Self::None, "without rules", "5,000"),
        (Self::Apart, "never two on a node", "1,000"),
        (Self::Spread, "spread over zones", "1,000"),
    ];

    /// The name of the pods' application, and of their scheduler.
    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

pub(crate) async fn run(sampan: &Path) -> Result<(), BenchError> {
    // In this order: the first measures the growth of this process, which freed memory would hide.
    through_the_api(sampan).await?;
    decisions()
}

fn object<K: DeserializeOwned>(value: Value) -> Result<K, BenchError> {
    serde_json::from_value(value).map_err(|error| BenchError::Failed(error.to_string()))
}

fn node(number: usize) -> Value {
    let name = format!("hollow-{number}");
    json!({
        "metadata": {"name": name, "labels": {
            "kubernetes.io/hostname": name, "topology.kubernetes.io/zone": format!("zone-{}", number % 3),
        }},
        "status": {
            "allocatable": {"cpu": "16", "memory": "64Gi", "pods": "110"},
            "capacity": {"cpu": "16", "memory": "64Gi", "pods": "110"},
            "conditions": [{"type": "Ready", "status": "True", "reason": "KubeletReady", "message": "hollow"}],
        },
    })
}

fn pod(app: &str, number: usize, rule: Rule) -> Value {
    let labels = json!({"app": app});
    let selector = json!({"matchLabels": labels});
    let spec = match rule {
        Rule::None => json!({}),
        Rule::Apart => json!({"affinity": {"podAntiAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution":
                [{"labelSelector": selector, "topologyKey": "kubernetes.io/hostname"}]}}}),
        Rule::Spread => json!({"topologySpreadConstraints": [{"maxSkew": 1, "labelSelector": selector,
            "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "DoNotSchedule"}]}),
    };
    let mut pod = json!({
        "metadata": {"name": format!("{app}-{number}"), "namespace": "default", "labels": labels},
        "spec": {"containers": [{"name": "c", "image": "sampan/hello",
            "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}}}]},
    });
    if let (Some(whole), Value::Object(spec)) = (pod.get_mut("spec").and_then(Value::as_object_mut), spec) {
        whole.extend(spec);
    }
    pod
}

/// Measures decisions alone, made one after the other as in the scheduler's task.
fn decisions() -> Result<(), BenchError> {
    let framework = default_framework();
    let mut cache = Cache::default();
    for number in 0..NODES {
        cache.set_node(Arc::new(object(node(number))?));
    }
    let identified = |app: &str, number, rule| -> Result<PodInfo, BenchError> {
        let mut pod = pod(app, number, rule);
        let uid = json!(format!("{app}-{number}"));
        pod.pointer_mut("/metadata")
            .and_then(Value::as_object_mut)
            .map(|meta| meta.insert("uid".into(), uid));
        Ok(PodInfo::new(Arc::new(object(pod)?)))
    };
    for number in 0..PODS {
        let pod = identified(&format!("standing-{}", number % 500), number, Rule::None)?;
        cache.set_pod(&pod.pod, &format!("hollow-{}", number % NODES));
    }
    for (rule, what, budget) in Rule::ALL {
        let pods: Vec<PodInfo> = (0..PLACED)
            .map(|number| identified(&format!("{rule:?}"), number, rule))
            .collect::<Result<_, _>>()?;
        let mut times = Vec::with_capacity(PLACED);
        for (tie, pod) in pods.iter().enumerate() {
            let begin = Instant::now();
            let node = schedule(pod, &cache, &framework, tie * 7919).map(|node| node.name.to_string());
            let node = node.map_err(|error| BenchError::Failed(error.to_string()))?;
            cache.assume(&pod.pod, &node);
            times.push(begin.elapsed());
        }
        let all: Duration = times.iter().sum();
        let rate = PLACED as f64 / all.as_secs_f64();
        row(&format!("decisions a second, {what}"), format!("{rate:.0}"), budget);
        row(&format!("one decision, {what}, p99"), millis(percentile(&mut times, 0.99)), "5 ms");
    }
    Ok(())
}

async fn through_the_api(sampan: &Path) -> Result<(), BenchError> {
    let directory = tempfile::tempdir()?;
    let plane = NodeProcess::control_plane(sampan, &directory.path().join("data"), &[]).await?;
    let client = plane.client().await?;
    let nodes: Api<Node> = Api::all(client.clone());
    let made = futures::stream::iter(0..NODES).map(|number| make_node(nodes.clone(), number));
    let made: Vec<Result<(), BenchError>> = made.buffer_unordered(CONCURRENT_REQUESTS).collect().await;
    made.into_iter().collect::<Result<(), _>>()?;
    let heartbeats = tokio::spawn(heartbeats(client.clone()));
    standing::create(&client, &plane).await?;
    rollout::count_writes(&client).await?;
    for (rule, ..) in Rule::ALL {
        make_pods(&client, rule, PLACED).await?;
    }
    row("control plane of 5,000 nodes and 70,000 pods, resident", megabytes(plane.resident()?), "—");
    heartbeats.abort();
    plane.stop()?;
    for (rule, what, _) in Rule::ALL {
        let rate = bind_waiting(sampan, directory.path(), rule).await?;
        row(&format!("pods bound a second, {what}"), format!("{rate:.0}"), "2,000");
    }
    Ok(())
}

/// Starts the server with the scheduler profile that the pods of a rule wait for; returns how many it binds a second.
async fn bind_waiting(sampan: &Path, directory: &Path, rule: Rule) -> Result<f64, BenchError> {
    let file = directory.join("scheduler.json");
    let config = json!({
        "apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration",
        "profiles": [{"schedulerName": rule.name()}],
    });
    std::fs::write(&file, config.to_string())?;
    let flag = format!("--scheduler-config={}", file.display());
    let plane = NodeProcess::control_plane(sampan, &directory.join("data"), &[&flag]).await?;
    let client = plane.client().await?;
    let heartbeats = tokio::spawn(heartbeats(client.clone()));
    let bound = watch_bindings(&client, &rule.name()).await?.await?;
    heartbeats.abort();
    plane.stop()?;
    Ok(PLACED as f64 / (bound.end - bound.start).as_secs_f64())
}

async fn make_node(nodes: Api<Node>, number: usize) -> Result<(), BenchError> {
    let node = node(number);
    let name = format!("hollow-{number}");
    nodes.create(&PostParams::default(), &object(node.clone())?).await?;
    let status = json!({"status": node.get("status")});
    nodes.patch_status(&name, &PatchParams::default(), &Patch::Merge(status)).await?;
    Ok(())
}

/// Renews all nodes' leases, one after the other.
async fn heartbeats(client: Client) {
    let leases: Api<Lease> = Api::namespaced(client, "kube-node-lease");
    let apply = PatchParams::apply("bench").force();
    loop {
        let begin = tokio::time::Instant::now();
        let renewed = futures::stream::iter(0..NODES).map(|number| {
            let (leases, apply, name) = (leases.clone(), apply.clone(), format!("hollow-{number}"));
            async move {
                tokio::time::sleep_until(begin + HEARTBEAT.mul_f64((number + 1) as f64 / NODES as f64)).await;
                let now = k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime(
                    k8s_openapi::jiff::Timestamp::now(),
                );
                let lease = json!({
                    "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": name},
                    "spec": {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": now},
                });
                // The next heartbeat replaces a lost one.
                drop(leases.patch(&name, &apply, &Patch::Apply(lease)).await);
            }
        });
        renewed.buffer_unordered(8).collect::<Vec<()>>().await;
    }
}

async fn make_pods(client: &Client, rule: Rule, count: usize) -> Result<(), BenchError> {
    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    let made = futures::stream::iter(0..count).map(|number| {
        let pods = pods.clone();
        async move {
            let mut pod: Pod = object(pod(&rule.name(), number, rule))?;
            pod.spec.get_or_insert_default().scheduler_name = Some(rule.name());
            pods.create(&PostParams::default(), &pod).await?;
            Ok(())
        }
    });
    made.buffer_unordered(CONCURRENT_REQUESTS)
        .collect::<Vec<Result<(), BenchError>>>()
        .await
        .into_iter()
        .collect()
}

/// Opens a watch; the returned future tells when it saw the first and the last binding of an application's pods.
async fn watch_bindings(
    client: &Client,
    app: &str,
) -> Result<impl Future<Output = Result<Range<Instant>, BenchError>> + use<>, BenchError> {
    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    let (labels, bound) = (format!("app={app}"), "spec.nodeName!=");
    let early = pods.list(&ListParams::default().labels(&labels).fields(bound).limit(1)).await?;
    if !early.items.is_empty() {
        return Err(BenchError::Failed("the scheduler began before the measurement".to_owned()));
    }
    let options = WatchParams::default().labels(&labels).fields(bound).disable_bookmarks();
    let watch = Request::new(pods.resource_url())
        .watch_metadata(&options, &early.metadata.resource_version.unwrap_or_default());
    let events = client.request_stream(watch.map_err(kube::Error::BuildRequest)?).await?.lines();
    // Events are not parsed: this process shares the cores with the server.
    let added =
        events.filter_map(async |line| line.ok()?.starts_with(r#"{"type":"ADDED""#).then(Instant::now));
    Ok(async move {
        let times: Vec<Instant> = added.take(PLACED).collect().await;
        match (times.first(), times.get(PLACED - 1)) {
            (Some(first), Some(last)) => Ok(*first..*last),
            _ => Err(BenchError::Failed(format!("only {} of {PLACED} pods were bound in time", times.len()))),
        }
    })
}
