//! Deployments: each change of the pod template becomes a ReplicaSet, which takes over from the ones
//! before it.
//!
//! Flow: a change of a deployment or of one of its ReplicaSets → [`plan`] (pure) → [`act`]. As
//! [`crate::replicas`], the controller decides nothing before its caches show what it wrote last.

mod act;
pub(crate) mod alone;
mod limits;
mod plan;
mod scale;
mod sets;
mod status;
pub(crate) mod template;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use parking_lot::Mutex;
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{
    CachedPod, Change, EventType, ObjectKey, Reader, Recorder, SharedInformers, WorkQueue, WriteRevision,
};
use tokio_util::sync::CancellationToken;

use crate::ControllerError;
use crate::image_gate::{self, ImageGate, Update, Waiting};
use crate::ownership::{affected_owners, claim_all, controller_key, selector};
use crate::pods;
use crate::stand_in::StandIns;
use limits::Limits;
use plan::{Images, Observed, plan};

/// How many deployments are worked on at the same time.
const WORKERS: usize = 8;
/// How soon to check again whether the caches show the last write.
const CACHE_SYNC_RETRY: Duration = Duration::from_secs(1);

/// What was last written for a deployment.
#[derive(Clone, Copy, Debug, Default)]
struct Pending {
    sets: Option<WriteRevision>,
    deployment: Option<WriteRevision>,
    /// Whether a write failed, which the API may have made all the same.
    is_unsure: bool,
}

struct Controller {
    stand_ins: StandIns,
    clock: sampan_clock::Clock,
    client: kube::Client,
    recorder: Recorder,
    deployments: Reader<Deployment>,
    sets: Reader<ReplicaSet>,
    pods: Reader<CachedPod>,
    images: ImageGate,
    pending: Mutex<HashMap<ObjectKey, Pending>>,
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
    informers.on_change(move |change: &Change<Deployment>| sender.add(change.key()));
    let (deployments, sender) = (informers.reader::<Deployment>(), queue.clone());
    informers.on_change(move |change: &Change<ReplicaSet>| {
        for key in affected_owners(change, &deployments, selects) {
            sender.add(key);
        }
    });
    let (sets, sender) = (informers.reader::<ReplicaSet>(), queue.clone());
    informers.on_change(move |change: &Change<CachedPod>| {
        // `Recreate` waits until nodes have the new images, and then until the last old pod is deleted.
        if is_end(change) || is_pull_result(change) {
            let set = controller_key::<ReplicaSet>(&change.object().metadata).and_then(|key| sets.get(&key));
            let deployment = set.and_then(|set| controller_key::<Deployment>(&set.metadata));
            deployment.into_iter().for_each(|key| sender.add(key));
        }
    });
    StandIns::follow::<Deployment>(informers, &queue);
    let controller = Arc::new(Controller {
        clock: sampan_clock::Clock::default(),
        recorder: Recorder::new(client.clone(), "deployment-controller", ""),
        images: ImageGate::new(client.clone(), stand_ins.clone(), informers),
        client,
        stand_ins,
        deployments: informers.reader(),
        sets: informers.reader(),
        pods: informers.reader(),
        pending: Mutex::default(),
    });
    async move {
        let synced = controller.deployments.synced().await
            && controller.sets.synced().await
            && controller.images.synced().await
            && controller.pods.synced().await;
        if !synced {
            return;
        }
        run_workers("deployment", queue, WORKERS, shutdown, move |key: ObjectKey| {
            let controller = controller.clone();
            async move { controller.reconcile(key).await }
        })
        .await;
    }
}

fn selects(deployment: &Deployment, set: &ReplicaSet) -> bool {
    let spec = deployment.spec.as_ref();
    spec.is_some_and(|spec| selector(&spec.selector).matches(&set.metadata.labels.as_ref()))
}

/// Whether a pod is deleted or has ended.
fn is_end(change: &Change<CachedPod>) -> bool {
    match change {
        Change::Added(_) => false,
        Change::Updated { old, new } => pods::has_ended(new) && !pods::has_ended(old),
        Change::Deleted(_) => true,
    }
}

/// Whether a pod's node has reported on the images of the pod's successor.
fn is_pull_result(change: &Change<CachedPod>) -> bool {
    matches!(change, Change::Updated { old, new } if image_gate::report(old) != image_gate::report(new))
}

impl Controller {
    async fn reconcile(&self, key: ObjectKey) -> Result<Next, ControllerError> {
        let _turn = self.stand_ins.turn(&key.namespace).await;
        let current = self.is_current(&key).await?;
        let Some(deployment) = self.deployments.get(&key) else {
            self.pending.lock().remove(&key);
            return Ok(Next::Wait);
        };
        if !current {
            return Ok(Next::After(CACHE_SYNC_RETRY));
        }
        let Some(spec) = &deployment.spec else { return Ok(Next::Wait) };
        let selector = selector(&spec.selector);
        if selector.is_everything() {
            let message = "This deployment is selecting all pods. A non-empty selector is required.";
            self.event(&deployment, EventType::Warning, "SelectingAll", message.to_owned());
            return Ok(Next::Wait);
        }
        let Some(sets) = self.claim(&key, &deployment, &selector).await? else {
            return Ok(Next::After(CACHE_SYNC_RETRY));
        };
        let running = sets.iter().filter_map(|set| set.metadata.uid.clone()).filter(|uid| {
            let pods = self.pods.owned_by(uid);
            pods.iter().any(|pod| !pods::has_ended(pod))
        });
        let running: HashSet<String> = running.collect();
        let (images, waiting) = self.await_images(&deployment, &sets).await;
        let plan =
            plan(Observed { deployment: &deployment, sets, running, images, clock: self.clock.read() });
        let again = waiting.again(plan.again);
        let acted = self.act(&key, &deployment, plan).await;
        acted.inspect_err(|_| self.update_pending(&key, |pending| pending.is_unsure = true))?;
        Ok(again.map_or(Next::Wait, Next::After))
    }

    /// Asks the nodes of old pods for the new images, if the rollout would stop all these pods at once. `Recreate` waits
    /// for each node, as it waits for the end of each pod; a rolling update waits for the first.
    async fn await_images(&self, deployment: &Deployment, sets: &[Arc<ReplicaSet>]) -> (Images, Waiting) {
        let limits = Limits::of(deployment);
        let stops_all = limits.replicas > 0 && (!limits.rolling || limits.min_available() == 0);
        let spec = deployment.spec.as_ref().filter(|spec| stops_all && spec.paused != Some(true));
        let (mut all, mut old) = (Vec::new(), HashSet::new());
        for set in sets {
            let mut owned = self.pods.owned_by(set.metadata.uid.as_deref().unwrap_or_default());
            owned.retain(|pod| pods::is_active(pod));
            let held =
                set.spec.as_ref().and_then(|spec| spec.template.as_ref()).filter(|_| !owned.is_empty());
            if held.zip(spec).is_some_and(|(held, spec)| !template::same(held, &spec.template)) {
                old.extend(owned.iter().map(|pod| pod.metadata.uid.clone()));
            }
            all.extend(owned);
        }
        let replaces = |pod: &CachedPod| old.contains(&pod.metadata.uid);
        let next = spec.filter(|_| !old.is_empty()).map(|spec| &spec.template);
        let revision = next.map(|next| template::hash(next, None)).unwrap_or_default();
        let update = next.and_then(|next| next.spec.as_ref());
        let update = update.map(|spec| Update { revision: &revision, spec, replaces: &replaces });
        let waiting = self.images.sync(&self.recorder, deployment, update, &all).await;
        let count = all.iter().filter(|pod| waiting.contains(pod)).count();
        let is_awaited = count > 0 && (!limits.rolling || count == old.len());
        (if is_awaited { Images::Awaited } else { Images::Present }, waiting)
    }

    /// Whether the caches show all that was written for a deployment.
    async fn is_current(&self, key: &ObjectKey) -> Result<bool, ControllerError> {
        let mut pending = self.pending.lock().get(key).copied().unwrap_or_default();
        if pending.is_unsure {
            let api = kube::Api::<ReplicaSet>::namespaced(self.client.clone(), &key.namespace);
            let sets =
                WriteRevision::newest(&api).await.map_err(ControllerError::api("listing replica sets"))?;
            pending = Pending { sets, is_unsure: false, ..pending };
            self.update_pending(key, |held| *held = pending);
        }
        Ok(pending.sets.is_none_or(|written| self.sets.reflects(&written))
            && pending.deployment.is_none_or(|written| self.deployments.reflects(&written)))
    }

    fn update_pending(&self, key: &ObjectKey, update: impl FnOnce(&mut Pending)) {
        update(self.pending.lock().entry(key.clone()).or_default());
    }

    /// The deployment's ReplicaSets; nothing if some had to be adopted or released first.
    async fn claim(
        &self,
        key: &ObjectKey,
        deployment: &Deployment,
        selector: &sampan_api::selector::LabelSelector,
    ) -> Result<Option<Vec<Arc<ReplicaSet>>>, ControllerError> {
        let uid = deployment.metadata.uid.as_deref().unwrap_or_default();
        let mut sets = self.sets.owned_by(uid);
        sets.extend(self.sets.without_controller(&key.namespace));
        let expect_write = |set: &ReplicaSet| {
            self.update_pending(key, |pending| pending.sets = Some(WriteRevision::of(set)))
        };
        claim_all(&self.client, deployment, selector, sets, expect_write).await
    }
}
