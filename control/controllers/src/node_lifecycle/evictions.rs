//! The thin shell around evictions: pods are deleted from nodes whose taints they do not tolerate, or no
//! longer.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Namespace, Node, ObjectReference, Taint};
use kube::api::{Api, DeleteParams, Patch, PatchParams, Preconditions};
use parking_lot::Mutex;
use sampan_api::sites::site_of;
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{CachedPod, Change, EventType, ObjectKey, Reader, Recorder, SharedInformers, WorkQueue};
use sampan_clock::{Clock, Reading};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::eviction::{TolerationPeriod, autonomy_of, never_arrived, toleration_period_on, toleration_start};
use super::plan::{OutageState, is_lost, is_outage, lost_since};
use crate::ControllerError;
use crate::stand_in::is_kept_by_its_site;

/// Adds the handlers; the future evicts pods until `shutdown`.
pub(super) fn run(
    client: kube::Client,
    config: super::NodeLifecycleConfig,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static + use<> {
    let queue = WorkQueue::<ObjectKey>::new();
    let (sender, pods) = (queue.clone(), informers.reader::<CachedPod>());
    informers.on_change(move |change: &Change<Node>| {
        let node = change.object();
        let is_same = matches!(change, Change::Updated { old, .. }
            if no_execute_taints(old).eq(no_execute_taints(node)) && autonomy_of(old) == autonomy_of(node));
        if !is_same && no_execute_taints(node).next().is_some() {
            pods.on_node(&change.key().name).iter().for_each(|pod| sender.add(ObjectKey::of(&**pod)));
        }
    });
    let (sender, nodes) = (queue.clone(), informers.reader::<Node>());
    informers.on_change(move |change: &Change<CachedPod>| {
        let pod = change.object();
        let tainted = node_of(pod).and_then(|name| nodes.get(&ObjectKey::new("", name)));
        if tainted.is_some_and(|node| no_execute_taints(&node).next().is_some())
            && !matches!(change, Change::Deleted(_))
        {
            sender.add(change.key());
        }
    });
    let evictor = Arc::new(Evictor {
        recorder: Recorder::new(client.clone(), "taint-eviction-controller", ""),
        client,
        config,
        nodes: informers.reader(),
        pods: informers.reader(),
        namespaces: informers.reader(),
        clock: Clock::default(),
        outage: Mutex::default(),
    });
    async move {
        if !(evictor.nodes.synced().await && evictor.pods.synced().await && evictor.namespaces.synced().await)
        {
            return;
        }
        run_workers("taint-eviction", queue, 8, shutdown, move |key: ObjectKey| {
            let evictor = evictor.clone();
            async move { evictor.reconcile(&key).await }
        })
        .await;
    }
}

/// How soon a pod is looked at again that stays because its whole site is cut off.
const SITE_RECHECK: Duration = Duration::from_secs(60);

/// The taints that evict pods.
fn no_execute_taints(node: &Node) -> impl Iterator<Item = &Taint> {
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.filter(|taint| taint.effect == "NoExecute")
}

fn node_of(pod: &CachedPod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|name| !name.is_empty())
}

struct Evictor {
    client: kube::Client,
    recorder: Recorder,
    config: super::NodeLifecycleConfig,
    nodes: Reader<Node>,
    pods: Reader<CachedPod>,
    namespaces: Reader<Namespace>,
    clock: Clock,
    /// When an outage was seen last.
    outage: Mutex<Option<Instant>>,
}

impl Evictor {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Next, ControllerError> {
        let Some(pod) = self.pods.get(key).filter(|pod| pod.metadata.deletion_timestamp.is_none()) else {
            return Ok(Next::Wait);
        };
        let node = node_of(&pod).and_then(|name| self.nodes.get(&ObjectKey::new("", name)));
        let Some(node) = node else { return Ok(Next::Wait) };
        let now = self.clock.read();
        let left =
            no_execute_taints(&node).filter_map(|taint| self.time_left(&pod, &node, taint, &now)).min();
        match left {
            None => Ok(Next::Wait),
            Some(left) if !left.is_zero() => Ok(Next::After(left)),
            Some(_) => self.evict(key, &pod, &node).await.map(|()| Next::Wait),
        }
    }

    /// How long a pod may stay yet in spite of a taint; `None`: for ever.
    fn time_left(&self, pod: &CachedPod, node: &Node, taint: &Taint, now: &Reading) -> Option<Duration> {
        let TolerationPeriod::For(stay) = toleration_period_on(node, pod, taint) else { return None };
        // Time that passed before this server led, or before its clock was set, does not count.
        let since = now.correct(toleration_start(pod, taint, now.now())).max(now.stable_since());
        let passed = Duration::try_from(now.now().duration_since(since)).unwrap_or_default();
        // By then it would have been noticed that other nodes are silent, too. It also slows down a workload whose
        // pods name an unreachable node and tolerate nothing.
        let settled = self.config.grace / 4;
        if !is_lost(taint) {
            let least = if never_arrived(pod, node) { settled } else { Duration::ZERO };
            return Some(stay.max(least).saturating_sub(passed));
        }
        let left = stay.max(settled).saturating_sub(passed);
        if !left.is_zero() {
            return Some(left);
        }
        let is_site_bound = self.namespaces.get(&ObjectKey::new("", ObjectKey::of(pod).namespace));
        let is_site_bound = is_site_bound.is_some_and(|one| site_of(one.metadata.labels.as_ref()).is_some());
        if is_site_bound
            && !never_arrived(pod, node)
            && is_kept_by_its_site(node, &self.nodes.list(), now.now())
        {
            return Some(SITE_RECHECK);
        }
        Some(self.outage_left(node))
    }

    /// How long the pods of a lost node stay because too many others were lost with it, or are back only
    /// since a moment.
    fn outage_left(&self, node: &Node) -> Duration {
        let own = self.config.own_node.as_deref();
        let seen = |node: &Arc<Node>| OutageState {
            lost: lost_since(node),
            remote: node.metadata.name.as_deref() != own,
        };
        let nodes: Vec<OutageState> = self.nodes.list().iter().map(seen).collect();
        let window = SignedDuration::try_from(self.config.grace).unwrap_or(SignedDuration::MAX);
        let mut outage = self.outage.lock();
        if lost_since(node).is_some_and(|since| is_outage(since, &nodes, window)) {
            if outage.is_none() {
                tracing::warn!("too many nodes are unreachable at once; their pods are not evicted");
            }
            *outage = Some(Instant::now());
        }
        let left = outage.map_or(Duration::ZERO, |seen| self.config.grace.saturating_sub(seen.elapsed()));
        if left.is_zero() {
            *outage = None;
        }
        left
    }

    async fn evict(&self, key: &ObjectKey, pod: &CachedPod, node: &Node) -> Result<(), ControllerError> {
        let about = ObjectReference {
            kind: Some("Pod".to_owned()),
            api_version: Some("v1".to_owned()),
            namespace: Some(key.namespace.clone()),
            name: Some(key.name.clone()),
            uid: pod.metadata.uid.clone(),
            ..ObjectReference::default()
        };
        let message = format!("Marking for deletion Pod {key}");
        self.recorder.event(&about, EventType::Normal, "TaintManagerEviction", message);
        let api = Api::<CachedPod>::namespaced(self.client.clone(), &key.namespace);
        let condition = json!({
            "type": "DisruptionTarget", "status": "True", "reason": "DeletionByTaintManager",
            "message": "Taint manager: deleting due to NoExecute taint",
            "lastTransitionTime": sampan_api::time::format_seconds(Timestamp::now()),
        });
        let patch = json!({"metadata": {"uid": pod.metadata.uid}, "status": {"conditions": [condition]}});
        let told =
            api.patch_status(&key.name, &PatchParams::default(), &Patch::Strategic(patch)).await.map(drop);
        let preconditions = Preconditions { uid: pod.metadata.uid.clone(), resource_version: None };
        let grace_period_seconds = never_arrived(pod, node).then_some(0);
        let deletion =
            DeleteParams { grace_period_seconds, ..DeleteParams::default() }.preconditions(preconditions);
        let result = match told {
            Ok(()) => api.delete(&key.name, &deletion).await.map(drop),
            failed => failed,
        };
        match result {
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
            result => result.map_err(ControllerError::api(format!("evicting pod {key}"))),
        }
    }
}
