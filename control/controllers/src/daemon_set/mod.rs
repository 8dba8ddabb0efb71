//! Daemon sets: a pod on every node that takes one.
//!
//! Flow: a change of a set, of one of its pods or of a node → the newest [`crate::history`] → [`plan`] (pure) →
//! `act`. Pods are meant for one node each; that they are bound to it is the scheduler's work.

pub(crate) mod alone;
mod placement;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, DaemonSetStatus};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use kube::api::{Api, Patch, PatchParams};
use parking_lot::Mutex;
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{CachedPod, Change, EventType, ObjectKey, Reader, Recorder, SharedInformers, WorkQueue};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::ControllerError;
use crate::history::{HASH_LABEL, History, Synced, hash_of};
use crate::image_gate::{ImageGate, Update};
use crate::node_lifecycle::plan::is_offline;
use crate::ownership::{affected_owners, claim_all, selector};
use crate::pod_control::{Expectations, Owner, PodControl};
use crate::stand_in::StandIns;
use crate::{pods, site_rules};
use placement::template_pod;
pub(crate) use placement::{for_node, target};
use plan::{Failures, Observed, Plan, has_hash, plan, stops_pods_first};

/// How many sets are worked on at the same time.
const WORKERS: usize = 4;
/// How soon to check again whether the caches show the last write.
const CACHE_SYNC_RETRY: Duration = Duration::from_secs(1);

impl Owner for DaemonSet {}

struct Controller {
    stand_ins: StandIns,
    client: kube::Client,
    recorder: Recorder,
    sets: Reader<DaemonSet>,
    pods: Reader<CachedPod>,
    nodes: Reader<Node>,
    namespaces: Reader<Namespace>,
    revisions: Reader<ControllerRevision>,
    images: ImageGate,
    expectations: Expectations,
    /// By set and node.
    failures: Mutex<HashMap<ObjectKey, Failures>>,
}

/// Adds the controller's handlers; the future is the controller. Must be called inside a tokio runtime.
pub(crate) fn run(
    client: kube::Client,
    stand_ins: StandIns,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    let queue = WorkQueue::<ObjectKey>::new();
    let sender = queue.clone();
    informers.on_change(move |change: &Change<DaemonSet>| sender.add(change.key()));
    let (sets, sender) = (informers.reader::<DaemonSet>(), queue.clone());
    informers.on_change(move |change: &Change<CachedPod>| {
        let selects = |set: &DaemonSet, pod: &CachedPod| {
            let spec = set.spec.as_ref();
            spec.is_some_and(|spec| selector(&spec.selector).matches(&pod.metadata.labels.as_ref()))
        };
        affected_owners(change, &sets, selects).into_iter().for_each(|key| sender.add(key));
    });
    let (sets, sender) = (informers.reader::<DaemonSet>(), queue.clone());
    informers.on_change(move |change: &Change<Node>| {
        if !matches!(change, Change::Updated { old, new } if has_same_eligibility(old, new)) {
            sets.list().iter().for_each(|set| sender.add(ObjectKey::of(set.as_ref())));
        }
    });
    let (sets, sender) = (informers.reader::<DaemonSet>(), queue.clone());
    informers.on_change(move |change: &Change<Namespace>| {
        if site_rules::has_moved(change) {
            sets.in_namespace(&change.key().name)
                .iter()
                .for_each(|set| sender.add(ObjectKey::of(set.as_ref())));
        }
    });
    StandIns::follow::<DaemonSet>(informers, &queue);
    let controller = Arc::new(Controller {
        recorder: Recorder::new(client.clone(), "daemonset-controller", ""),
        images: ImageGate::new(client.clone(), stand_ins.clone(), informers),
        client,
        stand_ins,
        sets: informers.reader(),
        pods: informers.reader(),
        nodes: informers.reader(),
        namespaces: informers.reader(),
        revisions: informers.reader(),
        expectations: Expectations::default(),
        failures: Mutex::default(),
    });
    async move {
        let synced = controller.sets.synced().await
            && controller.pods.synced().await
            && controller.nodes.synced().await
            && controller.namespaces.synced().await
            && controller.images.synced().await
            && controller.revisions.synced().await;
        if !synced {
            return;
        }
        run_workers("daemon-set", queue, WORKERS, shutdown, move |key: ObjectKey| {
            let controller = controller.clone();
            async move { controller.reconcile(key).await }
        })
        .await;
    }
}

/// Whether a node takes the same pods as before: most changes are reports of its status.
fn has_same_eligibility(old: &Node, new: &Node) -> bool {
    old.metadata.labels == new.metadata.labels && old.spec == new.spec && is_offline(old) == is_offline(new)
}

impl Controller {
    async fn reconcile(&self, key: ObjectKey) -> Result<Next, ControllerError> {
        let _turn = self.stand_ins.turn(&key.namespace).await;
        let current = self.expectations.owner_is_current(&key, &self.sets)
            && self.expectations.pods_are_current(&self.client, &key, &self.pods).await?;
        let Some(set) = self.sets.get(&key) else {
            self.expectations.forget(&key);
            self.failures.lock().remove(&key);
            return Ok(Next::Wait);
        };
        if !current {
            return Ok(Next::After(CACHE_SYNC_RETRY));
        }
        let Some(spec) = &set.spec else { return Ok(Next::Wait) };
        let labels = selector(&spec.selector);
        if labels.is_everything() {
            let text = "This daemon set is selecting all pods. A non-empty selector is required.";
            self.control(&set).event(EventType::Warning, "SelectingAll", text);
            return Ok(Next::Wait);
        }
        let uid = set.metadata.uid.as_deref().unwrap_or_default();
        let mut seen = self.pods.owned_by(uid);
        seen.extend(self.pods.without_controller(&key.namespace));
        let note = |pod: &CachedPod| self.expectations.wrote_pod(&key, pod);
        let Some(pods) = claim_all(&self.client, set.as_ref(), &labels, seen, note).await? else {
            return Ok(Next::After(CACHE_SYNC_RETRY));
        };
        let Some(hash) = self.sync_history(&key, &set, &pods).await? else {
            return Ok(Next::After(CACHE_SYNC_RETRY));
        };
        let Some(pod) = template_pod(&set, &hash) else { return Ok(Next::Wait) };
        let replaces = |pod: &CachedPod| !has_hash(pod, &hash);
        let next = spec.template.spec.as_ref().filter(|_| stops_pods_first(&set));
        let update = next.map(|spec| Update { revision: &hash, spec, replaces: &replaces });
        let waiting = self.images.sync(&self.recorder, set.as_ref(), update, &pods).await;
        let failures = self.failures.lock().get(&key).cloned().unwrap_or_default();
        let plan = plan(Observed {
            set: &set,
            hash: &hash,
            pod: &pod,
            nodes: site_rules::allowed_nodes(
                &self.nodes,
                &self.namespaces,
                &key.namespace,
                pod.spec.as_ref(),
            ),
            pods,
            waiting: &waiting,
            failures: &failures,
            now: Timestamp::now(),
        });
        let again = waiting.again(plan.again);
        self.act(&key, &set, &pod, plan).await?;
        Ok(again.map_or(Next::Wait, Next::After))
    }

    fn control<'a>(&'a self, set: &'a DaemonSet) -> PodControl<'a, DaemonSet> {
        PodControl { client: &self.client, recorder: &self.recorder, owner: set }
    }

    /// Makes the newest revision that of the set's template; returns its hash, or nothing where a name was taken.
    async fn sync_history(
        &self,
        key: &ObjectKey,
        set: &DaemonSet,
        pods: &[Arc<CachedPod>],
    ) -> Result<Option<String>, ControllerError> {
        let Some(spec) = &set.spec else { return Ok(None) };
        let collisions = set.status.as_ref().and_then(|status| status.collision_count);
        let history = History { client: &self.client, owner: set, template: &spec.template, collisions };
        let revisions = self.revisions.owned_by(set.metadata.uid.as_deref().unwrap_or_default());
        let Synced::Current(newest) = history.sync(&revisions).await? else {
            let mut status = set.status.clone().unwrap_or_default();
            status.collision_count = Some(collisions.unwrap_or_default() + 1);
            self.write_status(key, set, &status).await?;
            return Ok(None);
        };
        let hash = hash_of(&newest).to_owned();
        let mut used: HashSet<&str> = pods
            .iter()
            .filter_map(|pod| pod.metadata.labels.as_ref()?.get(HASH_LABEL))
            .map(String::as_str)
            .collect();
        used.insert(&hash);
        let limit = spec.revision_history_limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(10);
        history.forget(&revisions, limit, |revision| used.contains(hash_of(revision))).await?;
        Ok(Some(hash))
    }

    async fn act(
        &self,
        key: &ObjectKey,
        set: &DaemonSet,
        pod: &Pod,
        plan: Plan,
    ) -> Result<(), ControllerError> {
        let control = self.control(set);
        self.record_failures(key, &control, &plan);
        if let [first, others @ ..] = plan.suspects.as_slice() {
            let text = format!(
                "Node {first} and {} more went offline right after their update, and count towards maxUnavailable",
                others.len()
            );
            control.event(EventType::Warning, "UpdatedNodesOffline", text);
        }
        let mut refused = None;
        if !plan.delete.is_empty() {
            let changed = control.delete(&plan.delete).await;
            self.expectations.changed(key, &changed);
            refused = changed.refused;
        }
        if !plan.create.is_empty() {
            let make = |number: usize| {
                let node = plan.create.get(number).map(String::as_str).unwrap_or_default();
                Arc::new(for_node(pod, node))
            };
            let changed = control.create(plan.create.len(), make).await;
            self.expectations.changed(key, &changed);
            refused = changed.refused.or(refused);
        }
        if set.status.as_ref() != Some(&plan.status) {
            self.write_status(key, set, &plan.status).await?;
        }
        refused.map_or(Ok(()), |refused| Err(refused.error))
    }

    /// Records events for pods that have ended, and remembers how often that happened on each node.
    fn record_failures(&self, key: &ObjectKey, control: &PodControl<'_, DaemonSet>, plan: &Plan) {
        let mut all = self.failures.lock();
        let failures = all.entry(key.clone()).or_default();
        failures.retain(|node, _| !plan.healthy_nodes.contains(node));
        for ended in &plan.ended {
            let entry = failures.entry(ended.node.clone()).or_insert((0, Timestamp::now()));
            *entry = (entry.0.saturating_add(1), Timestamp::now());
            let (name, node) = (ObjectKey::of(ended.pod.as_ref()), &ended.node);
            if pods::phase(&ended.pod) == "Failed" {
                let text = format!("Found failed daemon pod {name} on node {node}, will try to kill it");
                control.event(EventType::Warning, "FailedDaemonPod", text);
            } else {
                let text = format!("Found succeeded daemon pod {name} on node {node}, will try to delete it");
                control.event(EventType::Normal, "SucceededDaemonPod", text);
            }
        }
    }

    async fn write_status(
        &self,
        key: &ObjectKey,
        set: &DaemonSet,
        status: &DaemonSetStatus,
    ) -> Result<(), ControllerError> {
        let patch = json!({"metadata": {"uid": set.metadata.uid}, "status": to_patch(status)});
        let api = Api::<DaemonSet>::namespaced(self.client.clone(), &key.namespace);
        match api.patch_status(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Ok(set) => {
                self.expectations.wrote_owner(&set);
                Ok(())
            }
            Err(kube::Error::Api(status)) if status.code == 404 || status.code == 409 => Ok(()),
            Err(error) => Err(ControllerError::api(format!("writing the status of daemon set {key}"))(error)),
        }
    }
}

/// A merge patch that writes a status whole: what is not set is taken away.
fn to_patch(status: &DaemonSetStatus) -> Value {
    json!({
        "collisionCount": status.collision_count,
        "currentNumberScheduled": status.current_number_scheduled,
        "desiredNumberScheduled": status.desired_number_scheduled,
        "numberAvailable": status.number_available,
        "numberMisscheduled": status.number_misscheduled,
        "numberReady": status.number_ready,
        "numberUnavailable": status.number_unavailable,
        "observedGeneration": status.observed_generation,
        "updatedNumberScheduled": status.updated_number_scheduled,
    })
}
