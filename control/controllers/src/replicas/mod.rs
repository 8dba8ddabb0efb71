//! Sets of equal pods: what ReplicaSet and ReplicationController have in common, which is nearly all.
//!
//! Flow: a change of a set or of a pod → the set's key → [`plan`] (pure) → [`act`] → status. The
//! controller remembers what it wrote and decides nothing before its caches show it, so that a slow
//! watch never leads to too many pods.

mod act;
pub(crate) mod alone;
mod plan;
mod rank;
mod status;

use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::ResourceQuota;
use kube::api::{Api, Patch, PatchParams};
use parking_lot::Mutex;
use sampan_api::quantity::Quantity;
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{CachedPod, Change, ObjectKey, Reader, Recorder, SharedInformers, WorkQueue};
use tokio_util::sync::CancellationToken;

use crate::ControllerError;
use crate::ownership::{self, controller_of};
use crate::pod_control::{Expectations, Owner, PodControl};
use crate::pods;
use crate::stand_in::StandIns;
use plan::{Observed, plan};
use status::{Outcome, status};

pub(crate) use act::new_pod;
pub(crate) use plan::Spec;
pub(crate) use rank::deletion_order;
pub(crate) use status::Status;

/// How many sets are worked on at the same time.
const WORKERS: usize = 8;

/// How soon to check again whether the caches show the last write.
const CACHE_SYNC_RETRY: Duration = Duration::from_secs(1);

/// A kind that keeps a number of equal pods.
pub(crate) trait Replicated: Owner + kube::Resource<Scope = NamespaceResourceScope> {
    /// The controller's name in events.
    const COMPONENT: &'static str;

    /// What the object specifies.
    fn spec(&self) -> Spec<'_>;

    /// The last status.
    fn status(&self) -> Status;
}

struct Controller<K> {
    stand_ins: StandIns,
    client: kube::Client,
    sets: Reader<K>,
    pods: Reader<CachedPod>,
    recorder: Recorder,
    expectations: Expectations,
    /// Sets that lack pods: if a quota refused some, the set is tried again once the quota has room.
    lacking: Arc<Mutex<HashSet<ObjectKey>>>,
}

/// Adds the controller's handlers; the future is the controller. Must be called inside a tokio runtime.
pub(crate) fn run<K: Replicated>(
    client: kube::Client,
    stand_ins: StandIns,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    let queue = WorkQueue::<ObjectKey>::new();
    let sender = queue.clone();
    informers.on_change(move |change: &Change<K>| sender.add(change.key()));
    let (sets, sender) = (informers.reader::<K>(), queue.clone());
    informers.on_change(move |change: &Change<CachedPod>| {
        affected_owners(change, &sets).into_iter().for_each(|key| sender.add(key));
    });
    let lacking = Arc::new(Mutex::new(HashSet::new()));
    let (sender, waiting) = (queue.clone(), lacking.clone());
    informers.on_change(move |change: &Change<ResourceQuota>| {
        if has_more_headroom(change) {
            let namespace = change.key().namespace;
            waiting.lock().iter().filter(|set: &&ObjectKey| set.namespace == namespace).for_each(|set| {
                sender.forget(set);
                sender.add(set.clone());
            });
        }
    });
    let controller = Arc::new(Controller {
        recorder: Recorder::new(client.clone(), K::COMPONENT, ""),
        client,
        stand_ins,
        sets: informers.reader::<K>(),
        pods: informers.reader(),
        expectations: Expectations::default(),
        lacking,
    });
    async move {
        if !(controller.sets.synced().await && controller.pods.synced().await) {
            return;
        }
        run_workers(K::COMPONENT, queue, WORKERS, shutdown, move |key: ObjectKey| {
            let controller = controller.clone();
            async move { controller.reconcile(key).await }
        })
        .await;
    }
}

/// The sets that a change of a pod may matter to.
fn affected_owners<K: Replicated>(change: &Change<CachedPod>, sets: &Reader<K>) -> Vec<ObjectKey> {
    if let Change::Updated { old, new } = change
        && is_irrelevant_change(old, new)
    {
        return Vec::new();
    }
    ownership::affected_owners(change, sets, |set, pod| {
        set.spec().selector.matches(&pod.metadata.labels.as_ref())
    })
}

/// Whether nothing changed about a pod that a set looks at: most changes are of that sort.
fn is_irrelevant_change(old: &CachedPod, new: &CachedPod) -> bool {
    old.metadata.labels == new.metadata.labels
        && old.metadata.owner_references == new.metadata.owner_references
        && pods::has_ended(old) == pods::has_ended(new)
        && old.metadata.deletion_timestamp.is_some() == new.metadata.deletion_timestamp.is_some()
        && pods::readiness(old) == pods::readiness(new)
}

/// Whether a quota may let more through than before.
fn has_more_headroom(change: &Change<ResourceQuota>) -> bool {
    let (old, new) = match change {
        Change::Added(_) => return false,
        Change::Deleted(_) => return true,
        Change::Updated { old, new } => (old, new),
    };
    let hard = |quota: &ResourceQuota| quota.spec.as_ref().and_then(|spec| spec.hard.clone());
    let used = |quota: &ResourceQuota| {
        let used = quota.status.as_ref().and_then(|status| status.used.clone()).unwrap_or_default();
        let amount = |text: &str| Quantity::parse(text).map_or(0, Quantity::milli_value);
        used.into_iter().map(|(name, used)| (name, amount(&used.0))).collect::<HashMap<_, _>>()
    };
    let now = used(new);
    hard(old) != hard(new)
        || used(old).iter().any(|(name, before)| now.get(name).is_none_or(|now| now < before))
}

impl<K: Replicated> Controller<K> {
    async fn reconcile(&self, key: ObjectKey) -> Result<Next, ControllerError> {
        let _turn = self.stand_ins.turn(&key.namespace).await;
        let current = self.expectations.pods_are_current(&self.client, &key, &self.pods).await?;
        let has_last_status = self.expectations.owner_is_current(&key, &self.sets);
        let Some(set) = self.sets.get(&key) else {
            self.expectations.forget(&key);
            self.lacking.lock().remove(&key);
            return Ok(Next::Wait);
        };
        let (spec, now) = (set.spec(), Timestamp::now());
        let uid = set.meta().uid.as_deref().unwrap_or_default();
        let mut seen = self.pods.owned_by(uid);
        seen.extend(self.pods.without_controller(&key.namespace));
        let on_node = if seen.len() > spec.replicas { self.on_node(&set) } else { HashMap::new() };
        let mut plan = plan(Observed {
            uid,
            deleting: set.meta().deletion_timestamp.is_some(),
            spec: &spec,
            pods: seen,
            current,
            on_node,
            now,
        });
        let is_postponed = plan.create > 0 && self.stand_ins.awaits_rollback(set.meta());
        if is_postponed {
            plan.create = 0;
        }
        if plan.create > 0 {
            // Before it is tried: room may be made meanwhile.
            self.lacking.lock().insert(key.clone());
        }
        let control = PodControl { client: &self.client, recorder: &self.recorder, owner: set.as_ref() };
        let done = control.act(&plan, spec.template, current).await;
        self.expectations.changed(&key, &done.changed);
        if done.outcome == Outcome::Done {
            self.lacking.lock().remove(&key);
        }
        let (mut new, next) = status(&set.status(), &spec, &plan.replicas, &done.outcome, now);
        // A deployment relies on the count of pods once the generation is reported as observed.
        new.observed_generation = if current {
            set.meta().generation.unwrap_or_default()
        } else {
            set.status().observed_generation
        };
        if let Some(terminating) = &mut new.terminating {
            *terminating = i32::try_from(plan.terminating).unwrap_or(i32::MAX);
        }
        // When the cache shows the last status, this runs again.
        if has_last_status && new != set.status() {
            self.write_status(&key, &set, &new).await?;
        }
        match done.error {
            Some(error) => Err(error),
            // The awaited change queues the set again; this is for the case that it never comes.
            None if !current || is_postponed => Ok(Next::After(CACHE_SYNC_RETRY)),
            None => Ok(next.map_or(Next::Wait, Next::After)),
        }
    }

    /// How many pods of the same application each node has: of this set, and of its siblings under
    /// the same controller.
    fn on_node(&self, set: &K) -> HashMap<String, usize> {
        let siblings = match controller_of(set.meta()) {
            Some(owner) => self.sets.owned_by(&owner.uid),
            None => self.sets.get(&ObjectKey::of(set)).into_iter().collect(),
        };
        let mut on_node = HashMap::new();
        for pod in siblings
            .iter()
            .filter_map(|set| set.meta().uid.as_deref())
            .flat_map(|uid| self.pods.owned_by(uid))
        {
            let node = pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
            if let Some(node) = node.filter(|_| pods::is_active(&pod)) {
                *on_node.entry(node).or_default() += 1;
            }
        }
        on_node
    }

    async fn write_status(&self, key: &ObjectKey, set: &K, new: &Status) -> Result<(), ControllerError> {
        let patch = serde_json::json!({"metadata": {"uid": set.meta().uid}, "status": new.to_patch()});
        let api = Api::<K>::namespaced(self.client.clone(), &key.namespace);
        match api.patch_status(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Ok(set) => {
                self.expectations.wrote_owner(&set);
                Ok(())
            }
            // Deleted, or another set by this name.
            Err(kube::Error::Api(status)) if status.code == 404 || status.code == 409 => Ok(()),
            Err(error) => {
                Err(ControllerError::api(format!("writing the status of {}/{}", K::plural(&()), key.name))(
                    error,
                ))
            }
        }
    }
}

/// Seconds of a spec as a duration.
pub(crate) fn seconds(count: Option<i32>) -> Duration {
    Duration::from_secs(count.and_then(|count| u64::try_from(count).ok()).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_quota_has_room_when_it_grows_or_less_is_used() {
        let quota = |hard: &str, used: &str| -> Arc<ResourceQuota> {
            let quota =
                json!({"metadata": {}, "spec": {"hard": {"pods": hard}}, "status": {"used": {"pods": used}}});
            Arc::new(serde_json::from_value(quota).unwrap())
        };
        for (hard, used, expected) in
            [("5", "3", false), ("5", "4", false), ("5", "2", true), ("6", "3", true)]
        {
            let change = Change::Updated { old: quota("5", "3"), new: quota(hard, used) };
            assert_eq!(has_more_headroom(&change), expected, "{hard} {used}");
        }
        assert!(has_more_headroom(&Change::Deleted(quota("5", "5"))));
    }
}
