//! The scheduler in a large cluster: 5,000 nodes that exist only as objects and heartbeats, without machines,
//! and 50,000 pods. First the whole path through the API, then its decisions alone.

mod rollout;
mod standing;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Client;
use kube::api::{Api, Patch, PatchParams, PostParams, WatchEvent, WatchParams};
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
    let plane = NodeProcess::control_plane(sampan, &directory.path().join("data")).await?;
    let client = plane.client().await?;
    let nodes: Api<Node> = Api::all(client.clone());
    let made = futures::stream::iter(0..NODES).map(|number| make_node(nodes.clone(), number));
    let made: Vec<Result<(), BenchError>> = made.buffer_unordered(CONCURRENT_REQUESTS).collect().await;
    made.into_iter().collect::<Result<(), _>>()?;
    let heartbeats = tokio::spawn(heartbeats(client.clone()));
    standing::create(&client, &plane).await?;
    for (rule, what, budget) in Rule::ALL {
        let begin = Instant::now();
        let bound = tokio::spawn(wait_bound(client.clone(), format!("{rule:?}").to_lowercase()));
        make_pods(&client, rule, PLACED).await?;
        let joined = bound.await.map_err(|error| BenchError::Failed(error.to_string()))??;
        let rate = PLACED as f64 / joined.duration_since(begin).as_secs_f64();
        row(&format!("pods created and bound a second, {what}"), format!("{rate:.0}"), budget);
    }
    rollout::count_writes(&client).await?;
    row("control plane of 5,000 nodes and 70,000 pods, resident", megabytes(plane.resident()?), "—");
    heartbeats.abort();
    plane.stop()
}

async fn make_node(nodes: Api<Node>, number: usize) -> Result<(), BenchError> {
    let node = node(number);
    let name = format!("hollow-{number}");
    nodes.create(&PostParams::default(), &object(node.clone())?).await?;
    let status = json!({"status": node.get("status")});
    nodes.patch_status(&name, &PatchParams::default(), &Patch::Merge(status)).await?;
    Ok(())
}

/// Renews all nodes' leases every ten seconds, as kubelets do.
async fn heartbeats(client: Client) {
    let leases: Api<Lease> = Api::namespaced(client, "kube-node-lease");
    let apply = PatchParams::apply("bench").force();
    loop {
        let begin = Instant::now();
        let renewed = futures::stream::iter(0..NODES).map(|number| {
            let (leases, apply, name) = (leases.clone(), apply.clone(), format!("hollow-{number}"));
            async move {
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
        tokio::time::sleep(Duration::from_secs(10).saturating_sub(begin.elapsed())).await;
    }
}

async fn make_pods(client: &Client, rule: Rule, count: usize) -> Result<(), BenchError> {
    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    let made = futures::stream::iter(0..count).map(|number| {
        let pods = pods.clone();
        async move {
            let pod = object(pod(&format!("{rule:?}").to_lowercase(), number, rule))?;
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

/// When the last pod of an application was bound.
async fn wait_bound(client: Client, app: String) -> Result<Instant, BenchError> {
    let pods: Api<Pod> = Api::default_namespaced(client);
    let mut bound = std::collections::HashSet::new();
    let watch = WatchParams::default().labels(&format!("app={app}")).timeout(290);
    let mut events = std::pin::pin!(pods.watch(&watch, "0").await?);
    while let Some(event) = events.next().await {
        let (WatchEvent::Added(pod) | WatchEvent::Modified(pod)) = event? else { continue };
        if pod.spec.and_then(|spec| spec.node_name).is_some() {
            bound.insert(pod.metadata.name);
        }
        if bound.len() == PLACED {
            return Ok(Instant::now());
        }
    }
    Err(BenchError::Failed(format!("only {} of {PLACED} pods were bound in time", bound.len())))
}
