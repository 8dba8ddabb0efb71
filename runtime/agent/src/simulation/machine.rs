//! A machine of the site: the real mirror, client and stand-in, and a kubelet whose containers only keep records.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt as _;
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use parking_lot::Mutex;
use sampan_api::next_images::{CONDITION, NextImages};
use sampan_client::Informer;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::clock::note;
use super::uplink::Uplink;
use crate::mirror::{Mirror, MirrorConfig};
use crate::offline::NodeApi;
use crate::stand_in::{StandIn, Supplies};

/// How long the pod of a Job runs.
const JOB_TIME: Duration = Duration::from_secs(4);

/// What runs at the site, and what is to go wrong there.
#[derive(Debug, Default)]
pub(super) struct World {
    /// By the pods' UIDs.
    pub(super) containers: BTreeMap<String, Container>,
    /// The name of each pod's owner, or its own for a StatefulSet, at each start.
    pub(super) starts: Vec<String>,
    /// The applications whose probes fail.
    pub(super) unready: BTreeSet<String>,
    /// The UIDs of the pods to evict.
    pub(super) evictions: BTreeSet<String>,
    /// How many more pods of Jobs of each application fail.
    pub(super) failures: BTreeMap<String, u32>,
}

#[derive(Clone, Debug)]
pub(super) struct Container {
    pub(super) node: String,
    pub(super) pod: String,
    pub(super) app: String,
    pub(super) image: String,
    since: Instant,
}

impl World {
    pub(super) fn is_ready(&self, container: &Container) -> bool {
        container.image != "broken" && !self.unready.contains(&container.app)
    }

    /// Runs a pod for another moment. Returns its phase and its readiness.
    fn step(&mut self, node: &str, pod: &Pod) -> (&'static str, bool) {
        let (uid, owner) = (pod.uid().unwrap(), &pod.owner_references()[0]);
        let is_job = owner.kind == "Job";
        if pod.metadata.deletion_timestamp.is_some() || self.evictions.remove(&uid) {
            note(&format!("{node} stops {}", pod.name_any()));
            self.containers.remove(&uid);
            return ("Failed", false);
        }
        if !self.containers.contains_key(&uid) {
            let name = pod.name_any();
            assert!(self.containers.values().all(|other| other.pod != name), "pod {name} runs twice");
            note(&format!("{node} starts {name}"));
            self.starts.push(if owner.kind == "StatefulSet" { name.clone() } else { owner.name.clone() });
            let image = pod.spec.as_ref().unwrap().containers[0].image.clone().unwrap();
            let app = pod.labels()["app"].clone();
            self.containers.insert(
                uid.clone(),
                Container { node: node.into(), pod: name, app, image, since: Instant::now() },
            );
        }
        let container = self.containers[&uid].clone();
        if is_job && container.since.elapsed() >= JOB_TIME {
            self.containers.remove(&uid);
            let failures = self.failures.entry(container.app).or_default();
            let has_failed = *failures > 0;
            *failures = failures.saturating_sub(1);
            return (if has_failed { "Failed" } else { "Succeeded" }, false);
        }
        ("Running", self.is_ready(&container) && container.since.elapsed() >= Duration::from_secs(2))
    }
}

/// A running machine. Dropping it is a power cut.
pub(super) struct Machine {
    pub(super) mirror: Arc<Mirror>,
    pub(super) stand_in: StandIn,
    pub(super) link: tokio::sync::watch::Receiver<sampan_client::ApiLink>,
    tasks: JoinSet<()>,
}

impl Machine {
    pub(super) fn boot(name: &str, directory: &Path, uplink: Uplink, world: &Arc<Mutex<World>>) -> Self {
        world.lock().containers.retain(|_, container| container.node != name);
        let config = MirrorConfig { directory: directory.join(name), node: name.into(), limit: 1 << 20 };
        let mirror = Mirror::open(config).unwrap();
        let link = (uplink.state.subscribe(), Arc::default());
        let api = NodeApi::over(Box::new(uplink.clone()), link, Arc::clone(&mirror), Duration::from_secs(3));
        let stand_in = StandIn::new(api.clone(), Arc::clone(&mirror));
        let link = api.link();
        let mut tasks = JoinSet::new();
        tasks.spawn(uplink.run());
        tasks.spawn(Arc::clone(&mirror).run(CancellationToken::new()));
        tasks.spawn(stand_in.clone().run());
        tasks.spawn(supply(stand_in.clone()));
        let node = Informer::<Node>::new(Api::all(api.client()), &format!("metadata.name={name}"));
        tasks.spawn(node.run(CancellationToken::new()));
        let pods = Informer::<Pod>::new(Api::all(api.client()), &format!("spec.nodeName={name}"));
        tasks.spawn(kubelet(name.into(), api.client(), pods.reader(), Arc::clone(world)));
        tasks.spawn(pods.run(CancellationToken::new()));
        Self { mirror, stand_in, link, tasks }
    }

    /// Passes on the panic of a task.
    pub(super) fn check(&mut self) {
        while let Some(ended) = self.tasks.try_join_next() {
            ended.unwrap();
        }
    }
}

/// Has all images and objects at once.
async fn supply(stand_in: StandIn) {
    let mut templates = stand_in.templates();
    loop {
        let keys: Vec<String> = templates.borrow_and_update().keys().cloned().collect();
        keys.iter().for_each(|key| stand_in.set_supplies(key, Supplies::All));
        templates.changed().await.unwrap();
    }
}

/// The revision whose images the servers ask for.
fn next_revision(pod: &Pod) -> Option<String> {
    NextImages::of(pod.metadata.annotations.as_ref()).map(|next| next.revision)
}

fn state_of(pod: &Pod) -> (&str, bool) {
    let status = pod.status.as_ref().unwrap();
    let is_ready = status.conditions.iter().flatten().any(|one| one.type_ == "Ready" && one.status == "True");
    (status.phase.as_deref().unwrap(), is_ready)
}

async fn kubelet(
    node: String,
    client: kube::Client,
    pods: sampan_client::Reader<Pod>,
    world: Arc<Mutex<World>>,
) {
    // By UID: the state that was written last with the pod's version at that time, and the phases of pods that have ended.
    let (mut written, mut ended) = (BTreeMap::new(), BTreeMap::new());
    loop {
        sleep(Duration::from_secs(1)).await;
        let pods = pods.list();
        let is_there = |uid: &String| pods.iter().any(|pod| pod.metadata.uid.as_ref() == Some(uid));
        world.lock().containers.retain(|uid, container| container.node != node || is_there(uid));
        let mut writes = Vec::new();
        for pod in &pods {
            let uid = pod.uid().unwrap();
            let state = match (ended.get(&uid), state_of(pod).0) {
                (Some(phase), _) => (*phase, false),
                (None, "Succeeded") => ("Succeeded", false),
                (None, "Failed") => ("Failed", false),
                (None, _) => world.lock().step(&node, pod),
            };
            if state.0 != "Running" {
                ended.insert(uid.clone(), state.0);
            }
            let is_known = match written.get(&uid) {
                Some((last, version)) => {
                    *last == state && (*version == pod.resource_version() || state_of(pod) == state)
                }
                None => state_of(pod) == state,
            };
            let is_leaving = pod.metadata.deletion_grace_period_seconds.is_some_and(|grace| grace > 0);
            let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
            let is_asked = next_revision(pod)
                .is_some_and(|next| !conditions.any(|one| one.reason.as_ref() == Some(&next)));
            if !is_known || is_leaving || is_asked {
                writes.push(report(client.clone(), Arc::clone(pod), state));
            }
        }
        for (pod, state) in futures::future::join_all(writes).await.into_iter().flatten() {
            written.insert(pod.uid().unwrap(), (state, pod.resource_version()));
        }
    }
}

async fn report(
    client: kube::Client,
    pod: Arc<Pod>,
    state: (&'static str, bool),
) -> Option<(Arc<Pod>, (&'static str, bool))> {
    let (api, name) = (Api::<Pod>::namespaced(client, &pod.namespace()?), pod.name_any());
    let (now, ready) =
        (sampan_api::time::format_seconds(jiff::Timestamp::now()), if state.1 { "True" } else { "False" });
    let condition = json!({"type": "Ready", "status": ready, "reason": null, "lastTransitionTime": now});
    let pulled = next_revision(&pod).map(|next| json!({"type": CONDITION, "status": "True", "reason": next}));
    let conditions: Vec<_> = pulled.into_iter().chain([condition]).collect();
    let patch =
        json!({"metadata": {"uid": pod.uid()}, "status": {"phase": state.0, "conditions": conditions}});
    api.patch_status(&name, &PatchParams::default(), &Patch::Strategic(patch)).await.ok()?;
    if pod.metadata.deletion_timestamp.is_some() {
        let this_one = kube::api::Preconditions { uid: pod.uid(), resource_version: None };
        api.delete(&name, &DeleteParams::default().grace_period(0).preconditions(this_one)).await.ok()?;
    }
    Some((pod, state))
}
