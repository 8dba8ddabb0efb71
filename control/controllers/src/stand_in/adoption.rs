//! What the servers take over from a node's report. Pure.
//!
//! The node names pods and Jobs, and says what has become of them. Their specs are constructed here, from the servers'
//! own objects and from templates that the node was given, so a node gets nothing by lying that it would not get anyway.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::batch::v1::{CronJob, Job, JobStatus};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sampan_client::CachedPod;

use super::delegation::Delegation;
use super::identity;
use super::report::Report;
use super::seats::{node_of, ordinal_of};
use super::share::Live;
use super::workload::Workload;
use crate::deployment::template::HASH_LABEL;
use crate::ownership::controller_of;
use crate::{cron_job, daemon_set, job, pods, replicas, stateful_set};

/// The most Jobs and pods that one report may add.
const MAX_JOBS: usize = 64;
const MAX_PODS: usize = 256;
/// How far a node's clock may be ahead for its Jobs to be adopted.
const MAX_CLOCK_LEAD: SignedDuration = SignedDuration::from_hours(3);
/// The length of the random end of a generated name.
const SUFFIX_LENGTH: usize = 5;

/// The state that an adoption is based on.
pub(super) struct Observed<'a> {
    pub(super) delegation: &'a Delegation,
    pub(super) report: &'a Report,
    pub(super) live: &'a Live,
    /// All pods of the workload at the servers.
    pub(super) pods: &'a [Arc<CachedPod>],
    pub(super) now: Timestamp,
}

/// What to do, in this order.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The node's versions of pods that the servers have: their statuses, deletions and Jobs' finalizers count.
    pub(super) update: Vec<Pod>,
    /// Pods that the node has removed, or has never got and made others in place of.
    pub(super) remove: Vec<Arc<CachedPod>>,
    /// Jobs of which the same is true.
    pub(super) remove_jobs: Vec<Arc<Job>>,
    /// Jobs that the node has started.
    pub(super) create_jobs: Vec<Job>,
    /// Pods that it has started, with their statuses.
    pub(super) create: Vec<Pod>,
    /// The statuses of Jobs, by name.
    pub(super) job_statuses: Vec<(String, JobStatus)>,
    /// The sizes that ReplicaSets must have, so that a Deployment's update goes on where the node has left it.
    pub(super) sizes: Vec<(Arc<ReplicaSet>, i32)>,
    /// The CronJob's `lastScheduleTime`.
    pub(super) last_schedule: Option<Timestamp>,
    /// The names of what is not adopted, with the reasons.
    pub(super) refusals: Vec<(String, Refusal)>,
}

/// Why a pod or a Job is not adopted. The node then ends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the node was not given its template")]
    Template,
    #[error("its owner does not exist")]
    Owner,
    #[error("its name is not one that its controller would give")]
    Name,
    #[error("another one has its name")]
    Taken,
    #[error("the node has more than its share")]
    Surplus,
}

pub(super) fn plan(observed: &Observed<'_>) -> Plan {
    let mut plan = Plan::default();
    let node = observed.delegation.spec.node_name.as_str();
    for pod in observed.pods.iter().filter(|pod| node_of(pod) == Some(node)) {
        let reported = observed.report.pods.iter().find(|one| one.metadata.uid == pod.metadata.uid);
        if let Some(reported) = reported {
            // The name and the namespace are the servers' own.
            let mut reported = reported.clone();
            reported.metadata.name.clone_from(&pod.metadata.name);
            plan.update.push(reported);
        } else if !observed.report.has(pod.metadata.uid.as_ref()) && !pods::has_ended(pod) {
            plan.remove.push(Arc::clone(pod));
        }
    }
    if let Live::CronJob(cron_job, _) = observed.live {
        observed.adopt_schedule(cron_job, &mut plan);
    }
    observed.adopt_job_statuses(&mut plan);
    observed.adopt_pods(&mut plan);
    observed.remove_unbound(&mut plan);
    if let Live::Deployment(_, sets) = observed.live {
        plan.sizes = observed.sizes(sets, &plan);
    }
    plan
}

fn is_active(pod: &Pod) -> bool {
    pods::is_active(&pod.clone().into())
}

fn is_controlled_by(pod: &ObjectMeta, owner: &ObjectMeta) -> bool {
    controller_of(pod).map(|one| &one.uid) == owner.uid.as_ref()
}

impl Observed<'_> {
    /// Whether the node has created an object, by its UID.
    fn is_made(&self, metadata: &ObjectMeta) -> bool {
        metadata.uid.as_ref().is_some_and(|uid| identity::is_made_under(self.delegation.name(), uid))
    }

    /// Replaces the runs that the servers have started in vain by those of the node.
    fn adopt_schedule(&self, schedule: &CronJob, plan: &mut Plan) {
        let Workload::CronJob(reported, reported_jobs) = &self.report.share.workload else { return };
        let node = self.delegation.spec.node_name.as_str();
        let is_plausible = |time: &Timestamp| time.duration_since(self.now) <= MAX_CLOCK_LEAD;
        for held in self.live.jobs().iter().filter(|held| cron_job::is_scheduled(held)) {
            let is_known = reported_jobs.iter().any(|one| one.metadata.uid == held.metadata.uid);
            let mut own = self.pods.iter().filter(|pod| is_controlled_by(&pod.metadata, &held.metadata));
            let has_pods = own.any(|pod| {
                self.report.has(pod.metadata.uid.as_ref()) || node_of(pod).is_some_and(|other| other != node)
            });
            // If both Jobs of a run have reached the node, the one whose pod it has started stays.
            let is_namesake = |one: &&Job| one.metadata.name == held.metadata.name;
            let has_rival = reported_jobs.iter().filter(is_namesake).any(|one| self.has_started(one));
            let has_lost = has_rival && !self.has_started(held);
            if !is_known && (has_lost || !has_pods) && !job::alone::has_ended(held) {
                plan.remove_jobs.push(Arc::clone(held));
            }
        }
        for one in reported_jobs.iter().filter(|one| self.is_made(&one.metadata)) {
            let name = one.metadata.name.clone().unwrap_or_default();
            let namesake = self.live.jobs().iter().find(|held| held.metadata.name == one.metadata.name);
            if namesake.is_some_and(|held| held.metadata.uid == one.metadata.uid) {
                continue;
            }
            let is_removed = |held: &Arc<Job>| plan.remove_jobs.iter().any(|other| Arc::ptr_eq(other, held));
            let due = cron_job::alone::time_of(schedule, &name).filter(is_plausible);
            match due.and_then(|due| cron_job::new_job(schedule, due)) {
                None => plan.refusals.push((name, Refusal::Name)),
                Some(_) if namesake.is_some_and(|held| !is_removed(held)) => {
                    plan.refusals.push((name, Refusal::Taken));
                }
                Some(_) if plan.create_jobs.len() >= MAX_JOBS => plan.refusals.push((name, Refusal::Surplus)),
                Some(mut made) => {
                    made.metadata.uid.clone_from(&one.metadata.uid);
                    made.metadata.creation_timestamp.clone_from(&one.metadata.creation_timestamp);
                    plan.create_jobs.push(made);
                }
            }
        }
        let last = |one: &CronJob| one.status.as_ref()?.last_schedule_time.as_ref().map(|time| time.0);
        // If a run of the servers is removed, they decide again about its time.
        let decides_again = !plan.remove_jobs.is_empty();
        // A time in the future would stop the schedule until then. The node's record keeps its run from being repeated.
        let past = last(reported).filter(|time| !cron_job::is_future(*time, self.now));
        plan.last_schedule = past.filter(|time| decides_again || Some(*time) > last(schedule));
    }

    /// Whether the node has started a container of one of its Jobs.
    fn has_started(&self, job: &Job) -> bool {
        let own = self.report.pods.iter().filter(|pod| is_controlled_by(&pod.metadata, &job.metadata));
        let statuses = own.filter_map(|pod| pod.status.as_ref());
        let mut containers = statuses.flat_map(|status| {
            status.container_statuses.iter().chain(&status.init_container_statuses).flatten()
        });
        containers.any(|container| container.container_id.is_some())
    }

    fn adopt_job_statuses(&self, plan: &mut Plan) {
        for reported in self.report.share.workload.jobs() {
            let held = self.live.jobs().iter().map(Arc::as_ref).chain(&plan.create_jobs);
            let mut held = held.filter(|held| held.metadata.uid == reported.metadata.uid);
            let Some(held) = held.next() else { continue };
            if let Some(status) = job::alone::merged_status(held, reported) {
                plan.job_statuses.push((held.metadata.name.clone().unwrap_or_default(), status));
            }
        }
    }

    fn adopt_pods(&self, plan: &mut Plan) {
        // During an update a node has an old and a new pod for each replica.
        let mut room = match self.live {
            Live::Job(_) | Live::CronJob(..) => MAX_PODS,
            _ => usize::try_from(self.delegation.spec.replicas).unwrap_or(MAX_PODS).saturating_mul(2),
        };
        room = room.saturating_sub(plan.update.iter().filter(|pod| is_active(pod)).count());
        for reported in &self.report.pods {
            let is_known = self.pods.iter().any(|pod| pod.metadata.uid == reported.metadata.uid);
            let is_ending = reported.metadata.deletion_timestamp.is_some();
            if is_known || is_ending || !self.is_made(&reported.metadata) {
                continue;
            }
            let mut built = self.build(reported, plan);
            if plan.create.len() >= MAX_PODS || (is_active(reported) && room == 0) {
                built = Err(Refusal::Surplus);
            }
            match built.and_then(|pod| self.free_name(&pod, plan).map(|()| pod)) {
                Ok(pod) => {
                    room -= usize::from(is_active(reported));
                    plan.create.push(pod);
                }
                Err(refusal) => {
                    plan.refusals.push((reported.metadata.name.clone().unwrap_or_default(), refusal))
                }
            }
        }
    }

    /// Constructs a pod that the node has made, as its controller would have.
    fn build(&self, reported: &Pod, plan: &Plan) -> Result<Pod, Refusal> {
        let template = self.report.share.workload.template_of(&reported.metadata);
        let is_issued = |template: &&_| self.delegation.spec.issued.contains(&identity::digest(template));
        let template = template.filter(is_issued).ok_or(Refusal::Template)?;
        let is_owner = |owner: &ObjectMeta| is_controlled_by(&reported.metadata, owner);
        let node = self.delegation.spec.node_name.as_str();
        let built = match self.live {
            Live::Deployment(_, sets) => {
                let hash = |one: Option<&ObjectMeta>| one?.labels.as_ref()?.get(HASH_LABEL).cloned();
                // By the hash, because a rollback may have made the ReplicaSet again.
                let set =
                    sets.iter().find(|set| hash(Some(&set.metadata)) == hash(template.metadata.as_ref()));
                set.map(|set| replicas::new_pod(set.as_ref(), template))
            }
            Live::ReplicaSet(set) => Some(replicas::new_pod(set.as_ref(), template)),
            Live::ReplicationController(set) => Some(replicas::new_pod(set.as_ref(), template)),
            Live::StatefulSet(set, _) => {
                let ordinal = ordinal_of(&reported.clone().into());
                let ordinal = ordinal.filter(|ordinal| self.delegation.spec.ordinals.contains(ordinal));
                Some(stateful_set::alone::pod(set, template, ordinal.ok_or(Refusal::Surplus)?))
            }
            Live::DaemonSet(set, _) => daemon_set::alone::pod(set, template, node),
            Live::Job(_) | Live::CronJob(..) => {
                let mut jobs = self.live.jobs().iter().map(Arc::as_ref).chain(&plan.create_jobs);
                let owner = jobs.find(|one| is_owner(&one.metadata));
                owner.map(|owner| job::alone::pod_like(owner, template, reported))
            }
        };
        let mut pod = built.ok_or(Refusal::Owner)?;
        let name = reported.metadata.name.as_deref().unwrap_or_default();
        let is_named_so = match (&pod.metadata.name, &pod.metadata.generate_name) {
            (Some(own), _) => own == name,
            (None, Some(base)) => {
                // A long base is cut, so the name is compared with one that is generated from it.
                let sample = sampan_api::meta::generate_name(base);
                let prefix = sample.get(..sample.len().saturating_sub(SUFFIX_LENGTH)).unwrap_or_default();
                name.len() == sample.len() && name.starts_with(prefix)
            }
            (None, None) => false,
        };
        if !is_named_so {
            return Err(Refusal::Name);
        }
        pod.metadata.name = Some(name.to_owned());
        pod.metadata.uid.clone_from(&reported.metadata.uid);
        pod.metadata.creation_timestamp.clone_from(&reported.metadata.creation_timestamp);
        pod.spec.get_or_insert_default().node_name = Some(node.to_owned());
        pod.status.clone_from(&reported.status);
        Ok(pod)
    }

    /// Removes the earlier pod with this name, unless another node has it.
    fn free_name(&self, pod: &Pod, plan: &mut Plan) -> Result<(), Refusal> {
        let Some(namesake) = self.pods.iter().find(|held| held.metadata.name == pod.metadata.name) else {
            return Ok(());
        };
        if node_of(namesake).is_some_and(|node| node != self.delegation.spec.node_name) {
            return Err(Refusal::Taken);
        }
        if !plan.remove.iter().any(|removed| Arc::ptr_eq(removed, namesake)) {
            plan.remove.push(Arc::clone(namesake));
        }
        Ok(())
    }

    /// Removes the pods that wait for a node, as far as the adopted ones take their places.
    fn remove_unbound(&self, plan: &mut Plan) {
        let node = self.delegation.spec.node_name.as_str();
        let unbound = self.pods.iter().filter(|pod| pods::is_active(pod) && node_of(pod).is_none());
        let superseded: Vec<_> = match self.live {
            Live::StatefulSet(..) => Vec::new(),
            Live::DaemonSet(..) => unbound.filter(|pod| daemon_set::target(pod) == Some(node)).collect(),
            Live::Job(_) | Live::CronJob(..) => unbound.collect(),
            _ => unbound.take(plan.create.iter().filter(|pod| is_active(pod)).count()).collect(),
        };
        plan.remove.extend(superseded.into_iter().cloned());
    }

    /// The sizes of the sets that have to change. Outside an update, the one set with pods keeps its size.
    fn sizes(&self, sets: &[Arc<ReplicaSet>], plan: &Plan) -> Vec<(Arc<ReplicaSet>, i32)> {
        let stays = |pod: &&Arc<CachedPod>| {
            let is_ending = |one: &Pod| one.metadata.uid == pod.metadata.uid && !is_active(one);
            pods::is_active(pod)
                && !plan.update.iter().any(is_ending)
                && !plan.remove.iter().any(|removed| Arc::ptr_eq(removed, pod))
        };
        let staying = self.pods.iter().filter(stays).map(|pod| &pod.metadata);
        let adopted = plan.create.iter().filter(|pod| is_active(pod)).map(|pod| &pod.metadata);
        let mut counts: BTreeMap<&str, i32> = BTreeMap::new();
        for owner in staying.chain(adopted).filter_map(controller_of) {
            *counts.entry(&owner.uid).or_default() += 1;
        }
        let size = |set: &ReplicaSet| set.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1);
        let actual =
            |set: &ReplicaSet| *set.metadata.uid.as_deref().and_then(|uid| counts.get(uid)).unwrap_or(&0);
        let used = sets.iter().filter(|set| size(set) > 0 || actual(set) > 0).count();
        let has_grown = sets.iter().any(|set| size(set) == 0 && actual(set) > 0);
        if used <= 1 && !has_grown {
            return Vec::new();
        }
        let changed = sets.iter().filter(|set| size(set) != actual(set));
        changed.map(|set| (Arc::clone(set), actual(set))).collect()
    }
}
