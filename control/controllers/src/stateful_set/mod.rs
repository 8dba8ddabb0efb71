//! Stateful sets: pods that each have a name and volumes of their own.
//!
//! Flow: a change of a set, of one of its pods or claims → the newest [`crate::history`] → [`plan`] (pure) → [`act`].

mod act;
pub(crate) mod alone;
mod claims;
mod identity;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use parking_lot::Mutex;
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{
    CachedPod, Change, EventType, ObjectKey, Reader, Recorder, SharedInformers, WorkQueue, WriteRevision,
};
use tokio_util::sync::CancellationToken;

use crate::ControllerError;
use crate::history::{HASH_LABEL, History, Synced, template_of};
use crate::image_gate::{ImageGate, Update};
use crate::ownership::{affected_owners, claim_all, selector};
use crate::pod_control::{Expectations, PodControl};
use crate::stand_in::StandIns;
use claims::ClaimsByName;
use identity::ordinal;
use plan::{Observed, Revision, is_replaced, plan};

/// How many sets are worked on at the same time.
const WORKERS: usize = 8;
/// How soon to check again whether the caches show the last write.
const CACHE_SYNC_RETRY: Duration = Duration::from_secs(1);

struct Controller {
    stand_ins: StandIns,
    client: kube::Client,
    recorder: Recorder,
    sets: Reader<StatefulSet>,
    pods: Reader<CachedPod>,
    claims: Reader<PersistentVolumeClaim>,
    revisions: Reader<ControllerRevision>,
    images: ImageGate,
    expectations: Expectations,
    /// The last write of a claim, by set.
    written_claims: Mutex<HashMap<ObjectKey, WriteRevision>>,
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
    informers.on_change(move |change: &Change<StatefulSet>| sender.add(change.key()));
    let (sets, sender) = (informers.reader::<StatefulSet>(), queue.clone());
    informers.on_change(move |change: &Change<CachedPod>| {
        let selects = |set: &StatefulSet, pod: &CachedPod| {
            let spec = set.spec.as_ref();
            let selected =
                spec.is_some_and(|spec| selector(&spec.selector).matches(&pod.metadata.labels.as_ref()));
            selected && ordinal(set, pod).is_some()
        };
        affected_owners(change, &sets, selects).into_iter().for_each(|key| sender.add(key));
    });
    let (sets, sender) = (informers.reader::<StatefulSet>(), queue.clone());
    informers.on_change(move |change: &Change<PersistentVolumeClaim>| {
        // A pod may wait until the claim of the former pod is deleted.
        if let Change::Deleted(claim) = change {
            let ObjectKey { namespace, name } = ObjectKey::of(claim.as_ref());
            let named_after = |set: &Arc<StatefulSet>| {
                name.rsplit_once('-')
                    .is_some_and(|(rest, _)| rest.ends_with(&ObjectKey::of(set.as_ref()).name))
            };
            let sets = sets.in_namespace(&namespace).into_iter().filter(named_after);
            sets.for_each(|set| sender.add(ObjectKey::of(set.as_ref())));
        }
    });
    StandIns::follow::<StatefulSet>(informers, &queue);
    let controller = Arc::new(Controller {
        recorder: Recorder::new(client.clone(), "statefulset-controller", ""),
        images: ImageGate::new(client.clone(), stand_ins.clone(), informers),
        client,
        stand_ins,
        sets: informers.reader(),
        pods: informers.reader(),
        claims: informers.reader(),
        revisions: informers.reader(),
        expectations: Expectations::default(),
        written_claims: Mutex::default(),
    });
    async move {
        let synced = controller.sets.synced().await
            && controller.pods.synced().await
            && controller.images.synced().await
            && controller.revisions.synced().await;
        if !synced {
            return;
        }
        run_workers("stateful-set", queue, WORKERS, shutdown, move |key: ObjectKey| {
            let controller = controller.clone();
            async move { controller.reconcile(key).await }
        })
        .await;
    }
}

impl Controller {
    async fn reconcile(&self, key: ObjectKey) -> Result<Next, ControllerError> {
        let _turn = self.stand_ins.turn(&key.namespace).await;
        let current = self.is_current(&key).await?;
        let Some(set) = self.sets.get(&key) else {
            self.expectations.forget(&key);
            self.written_claims.lock().remove(&key);
            return Ok(Next::Wait);
        };
        let Some(spec) = &set.spec else { return Ok(Next::Wait) };
        let has_claims = spec.volume_claim_templates.as_ref().is_some_and(|all| !all.is_empty());
        if !current || (has_claims && !self.claims.is_synced()) {
            return Ok(Next::After(CACHE_SYNC_RETRY));
        }
        let labels = selector(&spec.selector);
        if labels.is_everything() {
            let control = PodControl { client: &self.client, recorder: &self.recorder, owner: set.as_ref() };
            let text = "This stateful set is selecting all pods. A non-empty selector is required.";
            control.event(EventType::Warning, "SelectingAll", text);
            return Ok(Next::Wait);
        }
        let mut seen = self.pods.owned_by(set.metadata.uid.as_deref().unwrap_or_default());
        let free = self.pods.without_controller(&key.namespace);
        seen.extend(free.into_iter().filter(|pod| ordinal(&set, pod).is_some()));
        let note = |pod: &CachedPod| self.expectations.wrote_pod(&key, pod);
        let Some(pods) = claim_all(&self.client, set.as_ref(), &labels, seen, note).await? else {
            return Ok(Next::After(CACHE_SYNC_RETRY));
        };
        let Some([current, update]) = self.sync_history(&key, &set, &pods).await? else {
            return Ok(Next::After(CACHE_SYNC_RETRY));
        };
        let replaces = |pod: &CachedPod| is_replaced(&set, &update, pod);
        let next = spec.template.spec.as_ref();
        let next = next.map(|spec| Update { revision: &update.name, spec, replaces: &replaces });
        let waiting = &self.images.sync(&self.recorder, set.as_ref(), next, &pods).await;
        let now = Timestamp::now();
        let claims = if has_claims { self.claims_by_name(&key.namespace) } else { ClaimsByName::new() };
        let plan = plan(Observed {
            set: &set,
            current: &current,
            update: &update,
            pods,
            share: None,
            waiting,
            claims,
            now,
        });
        let again = waiting.again(plan.again);
        self.act(&key, &set, plan).await?;
        Ok(again.map_or(Next::Wait, Next::After))
    }

    /// Whether the caches show all that was done for a set.
    async fn is_current(&self, key: &ObjectKey) -> Result<bool, ControllerError> {
        let written = self.written_claims.lock().get(key).copied();
        Ok(self.expectations.owner_is_current(key, &self.sets)
            && self.expectations.pods_are_current(&self.client, key, &self.pods).await?
            && written.is_none_or(|written| self.claims.reflects(&written)))
    }

    /// The claims of a namespace.
    fn claims_by_name(&self, namespace: &str) -> ClaimsByName {
        let all = self.claims.in_namespace(namespace);
        all.into_iter().map(|claim| (ObjectKey::of(claim.as_ref()).name, claim)).collect()
    }

    /// Makes the newest revision that of the set's template. Returns the one that all pods had last, and the newest;
    /// nothing where a name was taken.
    async fn sync_history(
        &self,
        key: &ObjectKey,
        set: &StatefulSet,
        pods: &[Arc<CachedPod>],
    ) -> Result<Option<[Revision; 2]>, ControllerError> {
        let Some(spec) = &set.spec else { return Ok(None) };
        let status = set.status.clone().unwrap_or_default();
        let history = History {
            client: &self.client,
            owner: set,
            template: &spec.template,
            collisions: status.collision_count,
        };
        let mut revisions = self.revisions.owned_by(set.metadata.uid.as_deref().unwrap_or_default());
        let Synced::Current(newest) = history.sync(&revisions).await? else {
            let mut status = status;
            status.collision_count = Some(status.collision_count.unwrap_or_default() + 1);
            self.write_status(key, set, &status).await?;
            return Ok(None);
        };
        let name = |revision: &ControllerRevision| revision.metadata.name.clone().unwrap_or_default();
        let update = Revision { name: name(&newest), template: spec.template.clone() };
        let held = revisions.iter().find(|revision| revision.metadata.name == status.current_revision);
        let current = held.and_then(|held| Some(Revision { name: name(held), template: template_of(held)? }));
        let current = current.unwrap_or_else(|| update.clone());
        let labels = pods.iter().filter_map(|pod| pod.metadata.labels.as_ref()?.get(HASH_LABEL));
        let used: HashSet<String> =
            labels.cloned().chain([current.name.clone(), update.name.clone()]).collect();
        revisions.retain(|revision| revision.metadata.name != newest.metadata.name);
        // A negative limit keeps all revisions.
        let limit = usize::try_from(spec.revision_history_limit.unwrap_or(10)).unwrap_or(usize::MAX);
        history.forget(&revisions, limit, |revision| used.contains(&name(revision))).await?;
        Ok(Some([current, update]))
    }
}
