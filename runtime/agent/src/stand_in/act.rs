//! Decides for each delegated workload whenever something changes. Without a server the decision is carried out. With one
//! it only shows whether the servers leave work undone, which is a reason to ask whether they are still there. So an
//! idle link needs no traffic to find that out.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use sampan_api::meta::ObjectMeta;
use sampan_apiserver::PodDeletion;
use sampan_clock::Clock;
use sampan_controllers::stand_in::{Decision, Delegation, Notice, Share, Situation, decide, is_future};
use sampan_util::backoff::Backoff;
use serde_json::json;
use tokio::time::Instant;

use super::records::{self, Diverged, Restore};
use super::{StandIn, Supplies, Templates, core};
use crate::offline::{copy_deletion, delete_pod};

/// Changes within this time are handled together.
const DEBOUNCE: Duration = Duration::from_millis(100);
/// The servers get this long to do the work, before the node first asks for them;
const PATIENCE: Duration = Duration::from_secs(3);
/// and it asks at least this often while the work stays undone.
const MAX_PATIENCE: Duration = Duration::from_secs(600);
/// A Job that runs for longer is written to the mirror's file, so that a power cut does not lose it.
const LONG_JOB: Duration = Duration::from_secs(20);

/// Work that the servers have not done yet.
struct Undone {
    next_question: Instant,
    backoff: Backoff,
}

/// The state of the loop.
struct Actor<'a> {
    stand_in: &'a StandIn,
    clock: Clock,
    /// By the names of the Delegations.
    undone: BTreeMap<String, Undone>,
    /// Since when the servers' shares have had a Job that has not ended.
    open_jobs_since: Option<Instant>,
    /// When to decide again although nothing changes.
    due: Option<Instant>,
    /// The events about what is not on the disk yet.
    notices: Vec<Notice>,
}

/// The key of a share's group of templates.
pub(super) fn supplies_key(pods: &[Pod]) -> String {
    let mut hasher = DefaultHasher::new();
    records::encode(&pods).hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

pub(super) async fn run(stand_in: &StandIn) {
    let (mirror, api) = (&stand_in.0.mirror, &stand_in.0.api);
    let mut actor = Actor {
        stand_in,
        clock: Clock::default(),
        undone: BTreeMap::new(),
        open_jobs_since: None,
        due: None,
        notices: Vec::new(),
    };
    let (mut changes, mut reach) = (mirror.changes(), api.reach());
    loop {
        changes.mark_unchanged();
        reach.mark_unchanged();
        if actor.decide_all() {
            // A pod must not start before a power cut would leave a trace of it.
            mirror.save_overlay().await;
            mirror.announce();
        }
        // An event would wake the kubelet too early.
        for notice in actor.notices.drain(..) {
            stand_in.0.recorder.event(&notice.about, notice.kind, &notice.reason, notice.message);
        }
        let timer = async {
            match actor.due {
                Some(due) => tokio::time::sleep_until(due).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = changes.changed() => {}
            () = reach.changed() => {}
            () = timer => {}
        }
        tokio::time::sleep(DEBOUNCE).await;
    }
}

impl Actor<'_> {
    fn wake_at(&mut self, time: Instant) {
        self.due = Some(self.due.map_or(time, |due| due.min(time)));
    }

    /// Returns whether the overlay has changed.
    fn decide_all(&mut self) -> bool {
        let stand_in = self.stand_in;
        let (mirror, _deciding) = (&stand_in.0.mirror, stand_in.0.deciding.lock());
        self.due = None;
        let delegations = records::delegations(mirror);
        self.undone.retain(|name, _| delegations.iter().any(|delegation| delegation.name() == name));
        // Most nodes have no Delegations, and need not decode their pods.
        let pods = if delegations.is_empty() { BTreeMap::new() } else { stand_in.pods() };
        let node = if delegations.is_empty() { None } else { stand_in.node() };
        let restores = records::restores(mirror);
        let (mut templates, mut has_open_jobs, mut has_changed) = (Templates::new(), false, false);
        for delegation in &delegations {
            let diverged = records::diverged(mirror, delegation.name());
            let own = diverged.as_ref().map(|diverged| diverged.divergence.share.clone());
            let (Some(share), Some(node)) = (own.or_else(|| delegation.share().ok()), &node) else {
                continue;
            };
            has_open_jobs |= diverged.is_none() && share.workload.has_open_jobs();
            let samples = share.workload.sample_pods();
            templates.insert(supplies_key(&samples), Arc::new(samples));
            let pods = pods.get(&delegation.spec.workload.namespace).map(Vec::as_slice).unwrap_or_default();
            has_changed |= self.decide_one(delegation, &share, diverged, (node, pods), &restores);
        }
        stand_in.0.supplies.lock().retain(|key, _| templates.contains_key(key));
        stand_in.0.templates.send_if_modified(|held| {
            let differs = !held.keys().eq(templates.keys());
            if differs {
                *held = templates;
            }
            differs
        });
        self.keep_long_jobs(has_open_jobs);
        has_changed
    }

    fn decide_one(
        &mut self,
        delegation: &Delegation,
        share: &Share,
        diverged: Option<Diverged>,
        (node, pods): (&Node, &[Pod]),
        restores: &[Restore],
    ) -> bool {
        let (stand_in, workload) = (self.stand_in, &delegation.spec.workload);
        let restore = restores.iter().filter(|restore| restore.namespace == workload.namespace);
        let mut covering = restore.clone().flat_map(|restore| &restore.workloads);
        let is_covered = covering.any(|(kind, name)| *kind == workload.kind && *name == workload.name);
        if is_covered && !diverged.as_ref().is_some_and(|diverged| diverged.divergence.is_restored) {
            return stand_in.end_pods(share, pods);
        }
        let mut decision = stand_in.decide(delegation, share, diverged.as_ref(), (node, pods), &self.clock);
        if let Some(again) = decision.again {
            self.wake_at(Instant::now() + again);
        }
        // The servers' controllers work for a version that the node has left, so their presence does not count.
        if stand_in.is_alone() || restore.count() > 0 {
            self.undone.remove(delegation.name());
            let notices = std::mem::take(&mut decision.notices);
            let has_changed = (decision.has_acted || diverged.is_some())
                && stand_in.commit(delegation, diverged, pods, decision);
            if has_changed {
                self.notices.extend(notices);
            }
            return has_changed;
        }
        if !decision.has_acted {
            self.undone.remove(delegation.name());
            return false;
        }
        let now = Instant::now();
        let undone = self.undone.entry(delegation.name().to_owned()).or_insert_with(|| Undone {
            next_question: now + PATIENCE,
            backoff: Backoff::new(PATIENCE * 3, MAX_PATIENCE),
        });
        if undone.next_question <= now {
            stand_in.0.api.doubt_presence();
            undone.next_question = now + undone.backoff.next_delay();
        }
        let next_question = undone.next_question;
        self.wake_at(next_question);
        false
    }

    fn keep_long_jobs(&mut self, has_open_jobs: bool) {
        let mirror = &self.stand_in.0.mirror;
        mirror.set_has_open_jobs(has_open_jobs);
        if !has_open_jobs || mirror.file_has_open_jobs() {
            self.open_jobs_since = None;
            return;
        }
        let deadline = *self.open_jobs_since.get_or_insert_with(Instant::now) + LONG_JOB;
        if deadline <= Instant::now() {
            mirror.save_soon(Duration::ZERO);
        } else {
            self.wake_at(deadline);
        }
    }
}

impl StandIn {
    pub(crate) fn node(&self) -> Option<Node> {
        let mirror = &self.0.mirror;
        sampan_client::from_json(&mirror.get(core("nodes")?, "", mirror.node())?).ok()
    }

    /// What the node holds for a share.
    pub(super) fn supplies(&self, share: &Share) -> Option<Supplies> {
        self.0.supplies.lock().get(&supplies_key(&share.workload.sample_pods())).copied()
    }

    /// The decision for a workload. `pods` are those of its namespace.
    pub(super) fn decide(
        &self,
        delegation: &Delegation,
        share: &Share,
        diverged: Option<&Diverged>,
        (node, pods): (&Node, &[Pod]),
        clock: &Clock,
    ) -> Decision {
        let (mirror, name) = (&self.0.mirror, delegation.name());
        let clock = clock.read();
        let noted = records::last_started(mirror, name);
        let seen = pods.iter().filter_map(|pod| share.workload.scheduled_time(&pod.metadata));
        // A time in the future is from a clock that was ahead, and gives way to any other.
        let last_started = seen.chain(noted).max_by_key(|time| (!is_future(*time, clock.now()), *time));
        if last_started != noted {
            records::set_last_started(mirror, name, last_started);
        }
        let situation = Situation {
            delegation: name,
            node,
            pods: pods.iter().filter(|pod| share.workload.controls(&pod.metadata)).cloned().collect(),
            is_supplied: self.supplies(share) == Some(Supplies::All),
            last_started,
            clock,
        };
        decide(share, diverged.map(|diverged| diverged.divergence.clone()), situation)
    }

    /// Writes a decision into the overlay. `before` are the pods of the namespace that it was based on. Returns whether
    /// anything has changed.
    pub(super) fn commit(
        &self,
        delegation: &Delegation,
        diverged: Option<Diverged>,
        before: &[Pod],
        decision: Decision,
    ) -> bool {
        let (mirror, workload) = (&self.0.mirror, &delegation.spec.workload);
        let Some(resource) = core("pods") else { return false };
        let based_on = match &diverged {
            Some(diverged) => Some(diverged.divergence.share.clone()),
            None => delegation.share().ok(),
        };
        let is_own =
            |pod: &&Pod| based_on.as_ref().is_some_and(|share| share.workload.controls(&pod.metadata));
        let before: Vec<&Pod> = before.iter().filter(is_own).collect();
        let is_same = diverged.as_ref().is_some_and(|diverged| diverged.divergence == decision.divergence);
        if is_same && before.iter().copied().eq(&decision.pods) {
            return false;
        }
        mirror.withhold(&workload.namespace);
        let uid_of = |pod: &Pod| pod.metadata.uid.clone().unwrap_or_default();
        let name_of = |pod: &Pod| pod.metadata.name.clone().unwrap_or_default();
        // Only what the decision has changed is written: the kubelet may have reported a status meanwhile.
        for old in &before {
            let new = decision.pods.iter().find(|new| new.metadata.uid == old.metadata.uid);
            mirror.change(resource, (&workload.namespace, &name_of(old)), |held| {
                let Some(pod) = held.as_mut().filter(|pod| ObjectMeta::of(pod).uid() == uid_of(old)) else {
                    return;
                };
                match new {
                    Some(new) if new.metadata != old.metadata => copy_deletion(new, pod),
                    Some(_) => {}
                    None => *held = None,
                }
            });
        }
        let known: BTreeSet<String> = before.iter().map(|pod| uid_of(pod)).collect();
        for new in decision.pods.iter().filter(|pod| !known.contains(&uid_of(pod))) {
            mirror.change(resource, (&workload.namespace, &name_of(new)), |held| {
                held.get_or_insert_with(|| json!(new));
            });
        }
        let report_id = sampan_api::meta::random_suffix(16);
        let diverged = Diverged { workload: workload.clone(), divergence: decision.divergence, report_id };
        records::set_diverged(mirror, delegation.name(), Some(&diverged));
        true
    }

    /// Deletes the pods of a workload that the version to which the node has gone back does not have.
    fn end_pods(&self, share: &Share, pods: &[Pod]) -> bool {
        let mut has_changed = false;
        let is_running =
            |pod: &&Pod| share.workload.controls(&pod.metadata) && pod.metadata.deletion_timestamp.is_none();
        for (pod, resource) in pods.iter().filter(is_running).filter_map(|pod| Some((pod, core("pods")?))) {
            let deletion = PodDeletion {
                namespace: pod.metadata.namespace.as_deref().unwrap_or_default(),
                name: pod.metadata.name.as_deref().unwrap_or_default(),
                uid: pod.metadata.uid.as_deref(),
                grace_seconds: None,
                is_dry_run: false,
            };
            has_changed |= delete_pod(&self.0.mirror, resource, deletion).is_ok();
        }
        has_changed
    }
}
