//! What a node without a server does about one workload. It does no I/O, and the time comes in as data; the names and
//! UIDs of new objects are random.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use sampan_clock::Reading;
use serde::{Deserialize, Serialize};

use super::scene::{Notice, Scene};
use super::workload::{Share, Workload};
use crate::{cron_job, daemon_set, deployment, job, pods, replicas, stateful_set};

/// How many plans may follow each other in one decision, if none of them waits for a pod.
const MAX_ROUNDS: usize = 32;
/// How many pods that have ended a set of replicas keeps for diagnosis.
const KEPT_ENDED_PODS: usize = 5;
/// The pause before the second replacement in a row, which doubles, and the longest one. No scheduler keeps new pods from a
/// node that has to reject them.
const PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// Failures that are further apart are not in a row.
const FAILURE_MEMORY: Duration = Duration::from_secs(300);

/// A share as the node has carried it on since it first acted alone. It lasts until the servers have adopted its report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Divergence {
    /// The share.
    pub share: Share,
    /// Whether the node has gone back to it from a later one.
    pub is_restored: bool,
    failures: Option<Failures>,
}

/// The pods that have failed in a row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Failures {
    count: u32,
    /// When the last one was noticed, and its UID.
    last: Timestamp,
    uid: String,
}

/// The state that a decision is based on.
#[derive(Clone, Debug)]
pub struct Situation<'a> {
    /// The name of the Delegation.
    pub delegation: &'a str,
    /// The node itself.
    pub node: &'a Node,
    /// The workload's pods on it.
    pub pods: Vec<Pod>,
    /// Whether the node holds the images and objects of all templates.
    pub is_supplied: bool,
    /// The last time of a CronJob's schedule for which a pod has come to the node.
    pub last_started: Option<Timestamp>,
    /// The time.
    pub clock: Reading,
}

/// The state after a decision.
#[derive(Clone, Debug)]
pub struct Decision {
    /// The share.
    pub divergence: Divergence,
    /// All pods of the workload.
    pub pods: Vec<Pod>,
    /// The events to record.
    pub notices: Vec<Notice>,
    /// Whether a pod or a Job was created or deleted. If not, a node that has not diverged yet need keep nothing.
    pub has_acted: bool,
    /// When to decide again although nothing changes.
    pub again: Option<Duration>,
}

impl Divergence {
    /// Begins with the servers' share.
    pub fn new(share: Share) -> Self {
        Self { share, is_restored: false, failures: None }
    }

    /// Goes back to an earlier share of the same workload, as a rollback of its object would: the pods of the present one
    /// are replaced by its strategy, and no Job runs again.
    pub fn restore(&mut self, mut earlier: Share) {
        match (&mut earlier.workload, &self.share.workload) {
            (Workload::Deployment(then), Workload::Deployment(now)) => {
                let kept = std::mem::replace(&mut then.sets, now.sets.clone());
                for mut set in kept {
                    let at = then.sets.iter().position(|held| held.metadata.uid == set.metadata.uid);
                    let present = at.and_then(|at| then.sets.remove(at).spec?.replicas);
                    set.spec.get_or_insert_default().replicas = present.or(Some(0));
                    then.sets.push(set);
                }
            }
            (Workload::CronJob(then, then_jobs), Workload::CronJob(now, jobs)) => {
                then.status.clone_from(&now.status);
                then_jobs.clone_from(jobs);
            }
            _ => {}
        }
        *self = Self { share: earlier, is_restored: true, failures: None };
    }

    /// Counts the newest pod that has failed, and returns how long its replacement still has to wait.
    fn pause(&mut self, scene: &Scene<'_>) -> Option<Duration> {
        let now = scene.clock.now();
        let mut failed = scene.all_pods();
        failed.retain(|pod| pods::has_ended(pod) && pod.metadata.deletion_timestamp.is_none());
        let newest = failed.iter().max_by_key(|pod| (&pod.metadata.creation_timestamp, &pod.metadata.uid));
        if let Some(uid) = newest.and_then(|pod| pod.metadata.uid.clone())
            && self.failures.as_ref().is_none_or(|failures| failures.uid != uid)
        {
            let is_recent = |failures: &&Failures| sampan_clock::elapsed(failures.last, now) < FAILURE_MEMORY;
            let before = self.failures.as_ref().filter(is_recent).map_or(0, |failures| failures.count);
            self.failures = Some(Failures { count: before.saturating_add(1), last: now, uid });
        }
        // A date in the future is from before the clock was set back.
        let failures = self.failures.as_ref().filter(|failures| failures.last <= now)?;
        let pause = sampan_util::backoff::exponential(PAUSE, MAX_PAUSE, failures.count.checked_sub(2)?);
        pause.checked_sub(sampan_clock::elapsed(failures.last, now)).filter(|rest| !rest.is_zero())
    }
}

/// Runs the plans of the workload's controllers until they have nothing more to do. `divergence` is the result of the last
/// decision that was carried out; without one, the node begins with the servers' `share`.
pub fn decide(share: &Share, divergence: Option<Divergence>, situation: Situation<'_>) -> Decision {
    let Situation { delegation, node, pods, is_supplied, last_started, clock } = situation;
    let is_first = divergence.is_none();
    let mut divergence = divergence.unwrap_or_else(|| Divergence::new(share.clone()));
    let is_cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
    let mut scene = Scene {
        delegation,
        namespace: share.workload.metadata().namespace.clone().unwrap_or_default(),
        node,
        clock,
        may_stop_old_pods: divergence.is_restored || (is_supplied && !divergence.share.has_other_nodes),
        is_supplied: divergence.is_restored || is_supplied,
        is_restored: divergence.is_restored,
        may_create: !is_cordoned || matches!(share.workload, Workload::DaemonSet(_)),
        pods,
        notices: Vec::new(),
        has_acted: false,
        again: None,
    };
    if matches!(share.workload, Workload::Job(_) | Workload::CronJob(..)) {
        // The kubelet would reject each pod, until the Job has failed. The scheduler would let it wait.
        scene.may_create &= !is_under_pressure(node);
    }
    match &mut divergence.share.workload {
        Workload::Job(one) if is_first => job::alone::recount(one, &mut scene),
        Workload::CronJob(schedule, jobs) => {
            cron_job::alone::note_started(schedule, last_started, scene.clock.now());
            if is_first {
                jobs.iter_mut().for_each(|one| job::alone::recount(one, &mut scene));
            }
        }
        // A Job has pauses of its own.
        Workload::Job(_) => {}
        _ => {
            let pause = divergence.pause(&scene);
            scene.may_create &= pause.is_none();
            scene.again(pause);
        }
    }
    for _ in 0..MAX_ROUNDS {
        let before = (divergence.share.workload.clone(), scene.pods.clone());
        step(&mut divergence.share.workload, &mut scene);
        if divergence.share.workload == before.0 && scene.pods == before.1 {
            break;
        }
    }
    if scene.has_acted && divergence.share.workload.wanted_pods() > 0 {
        collect_ended(&mut scene);
    }
    let Scene { pods, notices, has_acted, again, .. } = scene;
    Decision { divergence, pods, notices, has_acted, again }
}

fn is_under_pressure(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_.ends_with("Pressure") && condition.status == "True")
}

fn step(workload: &mut Workload, scene: &mut Scene<'_>) {
    match workload {
        Workload::Deployment(share) => deployment::alone::step(share, scene),
        Workload::ReplicaSet(set) => replicas::alone::step(set.as_ref(), scene),
        Workload::ReplicationController(set) => replicas::alone::step(set.as_ref(), scene),
        Workload::StatefulSet(share) => stateful_set::alone::step(share, scene),
        Workload::DaemonSet(share) => daemon_set::alone::step(share, scene),
        Workload::Job(one) => job::alone::step(one, scene),
        Workload::CronJob(schedule, jobs) => cron_job::alone::step(schedule, jobs, scene),
    }
}

/// Deletes the oldest pods that have ended, so that a long outage does not fill the node with them.
fn collect_ended(scene: &mut Scene<'_>) {
    let mut ended = scene.all_pods();
    ended.retain(|pod| pods::has_ended(pod));
    ended.sort_by_key(|pod| pod.metadata.creation_timestamp.clone());
    ended.truncate(ended.len().saturating_sub(KEPT_ENDED_PODS));
    for pod in ended {
        scene.end(&pod);
    }
}
