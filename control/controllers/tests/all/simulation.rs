//! Controllers that are interrupted at any point, over an API that is slow, refuses and loses answers, while people
//! change what they ask for: no pod is lost, doubled or left over.
//!
//! What goes wrong, and when, follows from a seed; time is simulated. `SIM_SEEDS=300` runs so many seeds, `SIM_SEED=n`
//! replays one.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use http::{Method, Request, Response};
use k8s_openapi::api::apps::v1::{ControllerRevision, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod, Secret, ServiceAccount};
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::runtime::watcher::{self, watcher};
use kube::{Client, ResourceExt};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use sampan_apiserver::{ApiServer, Body, UserInfo};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::cluster::{Cluster, controllers, node, server};

/// How many seeds are run by default.
const SEEDS: u64 = 3;
/// How many owners are deleted without their dependents.
const ORPHANS: usize = 2;
/// How long things go wrong.
const STORM: Duration = Duration::from_secs(15);

/// What goes wrong between the controllers and the API.
struct Faults {
    rng: Mutex<SmallRng>,
    is_calm: AtomicBool,
}

/// What happens to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// It is refused before anything is done.
    Refused,
    /// It is done, and the answer is lost.
    Lost,
}

impl Faults {
    fn new(seed: u64) -> Arc<Self> {
        Arc::new(Self { rng: Mutex::new(SmallRng::seed_from_u64(seed)), is_calm: AtomicBool::new(false) })
    }

    fn within(&self, most: u64) -> Duration {
        Duration::from_millis(self.rng.lock().random_range(0..=most))
    }

    fn strike(&self) -> Option<Fault> {
        let draw = self.rng.lock().random_range(0..100);
        match draw {
            _ if self.is_calm.load(Ordering::SeqCst) => None,
            0..4 => Some(Fault::Refused),
            4..8 => Some(Fault::Lost),
            _ => None,
        }
    }

    /// Every request takes time, also without faults: simulated time stands still while a controller is busy, and
    /// one that acts on a stale cache stays busy until its broken watch is retried.
    async fn delay(&self) {
        sleep(self.within(60)).await;
    }
}

/// A client whose API has these faults.
fn faulty(server: &ApiServer, faults: Arc<Faults>) -> Client {
    let service = server.service(UserInfo::component("system:kube-controller-manager"));
    let service = tower::service_fn(move |request: Request<kube::client::Body>| {
        let (mut service, faults) = (service.clone(), faults.clone());
        async move {
            let watching = request.uri().query().is_some_and(|query| query.contains("watch=true"));
            let fault = faults.strike().filter(|_| request.method() != Method::GET || watching);
            faults.delay().await;
            if fault == Some(Fault::Refused) {
                return Ok(unavailable());
            }
            let response = tower::Service::call(&mut service, request).await?;
            faults.delay().await;
            Ok::<_, Infallible>(match fault {
                Some(_) => unavailable(),
                None if watching => response.map(|body| late(body, faults)),
                None => response,
            })
        }
    });
    Client::new(service, "default")
}

fn unavailable() -> Response<Body> {
    let status = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "ServiceUnavailable",
        "message": "simulated", "code": 503});
    Response::builder().status(503).body(Body::from(status.to_string())).unwrap()
}

fn late(body: Body, faults: Arc<Faults>) -> Body {
    Body::from_stream(body.into_data_stream().then(move |chunk| {
        let faults = faults.clone();
        async move {
            faults.delay().await;
            chunk
        }
    }))
}

/// Runs the controllers, and ends them in the middle of whatever they do, again and again.
async fn restart_again_and_again(server: ApiServer, faults: Arc<Faults>) {
    loop {
        let shutdown = CancellationToken::new();
        let running = controllers(faulty(&server, faults.clone()), Duration::from_secs(86_400), &shutdown);
        if faults.is_calm.load(Ordering::SeqCst) {
            return running.await;
        }
        let life = Duration::from_millis(200) + faults.within(4000);
        drop(tokio::time::timeout(life, running).await);
    }
}

/// What was seen of pods, as clients see them.
#[derive(Default)]
struct Oracle {
    there: BTreeMap<String, Pod>,
    of_job: BTreeSet<String>,
    /// Whether the workloads were deleted. Until a controller sees that, it replaces what the garbage collector deletes.
    is_ending: bool,
}

impl Oracle {
    async fn watch(client: Client, oracle: Arc<Mutex<Self>>) {
        let mut events = std::pin::pin!(watcher(Api::<Pod>::all(client), watcher::Config::default()));
        while let Some(event) = events.next().await {
            let mut oracle = oracle.lock();
            match event {
                Ok(watcher::Event::Apply(pod) | watcher::Event::InitApply(pod)) => oracle.see(pod),
                Ok(watcher::Event::Delete(pod)) => drop(oracle.there.remove(&pod.uid().unwrap())),
                // A broken watch begins with a new list, without what was deleted meanwhile.
                Ok(watcher::Event::Init) => oracle.there.clear(),
                _ => {}
            }
        }
    }

    fn see(&mut self, pod: Pod) {
        let app = pod.labels().get("app").cloned().unwrap_or_default();
        if app == "job" {
            self.of_job.insert(pod.uid().unwrap());
        }
        self.there.insert(pod.uid().unwrap(), pod);
        let active = self.there.values().filter(|pod| pod.labels().get("app") == Some(&app));
        let active = active.filter(|pod| pod.metadata.deletion_timestamp.is_none()).count();
        // At most five pods, and one more while a new template is rolled out; a job's pods remain after they have
        // ended.
        assert!(self.is_ending || active <= 6, "{active} pods of {app}");
    }
}

fn workload(name: &str, more: Value) -> Value {
    let mut spec = json!({
        "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": {"containers": [{"name": "c", "image": "v1"}]}},
    });
    spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    json!({"metadata": {"name": name}, "spec": spec})
}

/// The users' writes, at times that the seed decides.
async fn people(cluster: &Cluster, faults: &Faults) {
    let rolling = json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 1}});
    cluster.create::<Deployment>(workload("web", json!({"replicas": 3, "strategy": rolling}))).await;
    cluster.create::<StatefulSet>(workload("db", json!({"replicas": 3, "serviceName": "db"}))).await;
    let pod = json!({"metadata": {"labels": {"app": "job"}},
        "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "done"}]}});
    let job = json!({"completions": 6, "parallelism": 2, "template": pod});
    cluster.create::<Job>(json!({"metadata": {"name": "job"}, "spec": job})).await;
    for (replicas, image) in [(5, "v1"), (4, "v2"), (2, "v3")] {
        sleep(faults.within(STORM.as_millis().try_into().unwrap()) / 3).await;
        let patch = Patch::Strategic(json!({"spec": {"replicas": replicas,
            "template": {"spec": {"containers": [{"name": "c", "image": image}]}}}}));
        cluster.api::<Deployment>().patch("web", &PatchParams::default(), &patch).await.unwrap();
        cluster.api::<StatefulSet>().patch("db", &PatchParams::default(), &patch).await.unwrap();
    }
}

/// Deletes owners, but not their dependents, while the watch of the dependents' kind is still behind.
async fn leave_orphans(cluster: &Cluster, faults: &Faults) {
    for number in 0..ORPHANS {
        let name = format!("orphan-{number}");
        let owner = cluster.create::<ConfigMap>(json!({"metadata": {"name": name}})).await;
        sleep(faults.within(5000)).await;
        for _ in 0..20 {
            cluster.create::<Secret>(json!({"metadata": {"generateName": "earlier-"}})).await;
            sleep(Duration::from_millis(1)).await;
        }
        let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": owner.uid()});
        cluster.create::<Secret>(json!({"metadata": {"name": name, "ownerReferences": [owner]}})).await;
        cluster.api::<ConfigMap>().delete(&name, &DeleteParams::orphan()).await.unwrap();
    }
}

/// The pods of an application that run with this image.
async fn running(cluster: &Cluster, app: &str, image: &str) -> Option<Vec<String>> {
    let pods =
        cluster.api::<Pod>().list(&ListParams::default().labels(&format!("app={app}"))).await.unwrap().items;
    let runs = |pod: &Pod| {
        let spec = pod.spec.as_ref().unwrap();
        pod.metadata.deletion_timestamp.is_none()
            && spec.containers[0].image.as_deref() == Some(image)
            && pod.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Running")
    };
    pods.iter().all(runs).then(|| pods.iter().map(ResourceExt::name_any).collect())
}

async fn none_left<K>(cluster: &Cluster) -> bool
where
    K: kube::Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>
        + Clone
        + serde::de::DeserializeOwned
        + std::fmt::Debug,
{
    cluster.api::<K>().list(&ListParams::default()).await.unwrap().items.is_empty()
}

/// Waits until something is so, looking seldom: simulated time costs what is done in it.
async fn until<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    for _ in 0..1500 {
        if let Some(seen) = look().await {
            return seen;
        }
        sleep(Duration::from_millis(200)).await;
    }
    panic!("never: {what}")
}

async fn run(seed: u64) {
    let faults = Faults::new(seed);
    let server = server().await;
    let client = Client::new(server.service(UserInfo::admin("test-admin")), "default");
    // Pods of nodes that do not exist would be collected.
    let machine: Node = serde_json::from_value(json!({"metadata": {"name": "n"}})).unwrap();
    Api::all(client.clone()).create(&PostParams::default(), &machine).await.unwrap();
    let cluster = Cluster::without_controllers(client.clone());
    let oracle = Arc::new(Mutex::new(Oracle::default()));
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(restart_again_and_again(server, faults.clone()));
    tasks.spawn(node(client.clone()));
    tasks.spawn(Oracle::watch(client, oracle.clone()));

    until("a service account", async || cluster.api::<ServiceAccount>().get_opt("default").await.unwrap())
        .await;
    let begun = Instant::now();
    tokio::join!(people(&cluster, &faults), leave_orphans(&cluster, &faults));
    sleep(STORM.saturating_sub(begun.elapsed())).await;
    faults.is_calm.store(true, Ordering::SeqCst);

    until("the deployment as it was last asked for", async || {
        running(&cluster, "web", "v3").await.filter(|pods| pods.len() == 2)
    })
    .await;
    until("the stateful set as it was last asked for", async || {
        running(&cluster, "db", "v3").await.filter(|pods| *pods == ["db-0", "db-1"])
    })
    .await;
    let status = until("the job to end", async || {
        cluster
            .api::<Job>()
            .get("job")
            .await
            .unwrap()
            .status
            .filter(|status| status.completion_time.is_some())
    })
    .await;
    assert_eq!((status.succeeded, status.failed), (Some(6), None));
    assert_eq!(oracle.lock().of_job.len(), 6, "each pod of the job ran for a purpose");

    for number in 0..ORPHANS {
        let released = async || {
            let orphan = cluster.api::<Secret>().get(&format!("orphan-{number}")).await.unwrap();
            orphan.owner_references().is_empty().then_some(())
        };
        until("an orphan to be released", released).await;
    }

    oracle.lock().is_ending = true;
    let params = DeleteParams::background();
    cluster.api::<Deployment>().delete("web", &params).await.unwrap();
    cluster.api::<StatefulSet>().delete("db", &params).await.unwrap();
    cluster.api::<Job>().delete("job", &params).await.unwrap();
    until("nothing to be left over", async || {
        let none = none_left::<Pod>(&cluster).await
            && none_left::<ReplicaSet>(&cluster).await
            && none_left::<ControllerRevision>(&cluster).await;
        none.then_some(())
    })
    .await;
    while let Some(ended) = tasks.try_join_next() {
        ended.unwrap();
    }
}

#[test]
fn no_pod_is_lost_doubled_or_left_over() {
    let number = |name: &str| std::env::var(name).ok()?.parse::<u64>().ok();
    let seeds = match number("SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("SIM_SEEDS").unwrap_or(SEEDS),
    };
    for seed in seeds {
        println!("SIM_SEED={seed}");
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(run(seed));
    }
}
