//! A workload as the servers have it, and the share that a node gets of it. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{
    ControllerRevision, DaemonSet, Deployment, DeploymentStrategy, ReplicaSet, RollingUpdateDeployment,
    StatefulSet,
};
use k8s_openapi::api::batch::v1::{CronJob, CronJobStatus, Job};
use k8s_openapi::api::core::v1::{PodSpec, PodTemplateSpec, ReplicationController};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use sampan_api::cron::{INSTANTIATE, SCHEDULED};
use sampan_client::CachedPod;

use super::seats::{Demand, Part};
use super::workload::{DaemonSetShare, DeploymentShare, Share, StatefulSetShare, Workload};
use crate::history::{self, HASH_LABEL};
use crate::ownership::controller_of;
use crate::{deployment, job, pods};

/// How many Jobs that have ended a node keeps of each outcome, at most. They must fit into its report.
const MAX_HISTORY: i32 = 10;

/// A workload with the objects between it and its pods.
#[derive(Clone, Debug)]
pub(super) enum Live {
    Deployment(Arc<Deployment>, Vec<Arc<ReplicaSet>>),
    ReplicaSet(Arc<ReplicaSet>),
    ReplicationController(Arc<ReplicationController>),
    StatefulSet(Arc<StatefulSet>, Vec<Arc<ControllerRevision>>),
    DaemonSet(Arc<DaemonSet>, Vec<Arc<ControllerRevision>>),
    Job(Arc<Job>),
    CronJob(Arc<CronJob>, Vec<Arc<Job>>),
}

/// The node for which a share is made.
pub(super) struct Recipient<'a> {
    pub(super) part: &'a Part,
    /// Whether the workload's newest template fits it.
    pub(super) fits: bool,
    /// Whether that template fits no other node.
    pub(super) is_sole: bool,
    /// The workload's pods on it that have not ended.
    pub(super) pods: &'a [Arc<CachedPod>],
}

fn count(number: Option<i32>) -> u32 {
    u32::try_from(number.unwrap_or(1)).unwrap_or_default()
}

/// The metadata that the plans read. The rest changes often, and each change would cross the node's link.
fn essential(metadata: &ObjectMeta) -> ObjectMeta {
    let ObjectMeta { name, namespace, uid, creation_timestamp, .. } = metadata.clone();
    ObjectMeta { name, namespace, uid, creation_timestamp, ..ObjectMeta::default() }
}

fn labelled(template: &PodTemplateSpec, revision: &str) -> PodTemplateSpec {
    let mut template = template.clone();
    let labels = template.metadata.get_or_insert_default().labels.get_or_insert_default();
    labels.insert(HASH_LABEL.to_owned(), revision.to_owned());
    template
}

impl Live {
    pub(super) fn metadata(&self) -> &ObjectMeta {
        match self {
            Self::Deployment(deployment, _) => &deployment.metadata,
            Self::ReplicaSet(set) => &set.metadata,
            Self::ReplicationController(set) => &set.metadata,
            Self::StatefulSet(set, _) => &set.metadata,
            Self::DaemonSet(set, _) => &set.metadata,
            Self::Job(job) => &job.metadata,
            Self::CronJob(cron_job, _) => &cron_job.metadata,
        }
    }

    /// The UIDs of the objects that control its pods.
    pub(super) fn owners(&self) -> Vec<&str> {
        let owners = match self {
            Self::Deployment(_, sets) => sets.iter().map(|set| &set.metadata).collect(),
            Self::CronJob(_, jobs) => jobs.iter().map(|job| &job.metadata).collect(),
            _ => vec![self.metadata()],
        };
        owners.into_iter().filter_map(|owner| owner.uid.as_deref()).collect()
    }

    /// Its Jobs.
    pub(super) fn jobs(&self) -> &[Arc<Job>] {
        match self {
            Self::Job(job) => std::slice::from_ref(job),
            Self::CronJob(_, jobs) => jobs,
            _ => &[],
        }
    }

    /// The spec of the pods of its newest template.
    pub(super) fn pod_spec(&self) -> Option<&PodSpec> {
        let template = match self {
            Self::Deployment(deployment, _) => &deployment.spec.as_ref()?.template,
            Self::ReplicaSet(set) => set.spec.as_ref()?.template.as_ref()?,
            Self::ReplicationController(set) => set.spec.as_ref()?.template.as_ref()?,
            Self::StatefulSet(set, _) => &set.spec.as_ref()?.template,
            Self::DaemonSet(set, _) => &set.spec.as_ref()?.template,
            Self::Job(job) => &job.spec.as_ref()?.template,
            Self::CronJob(cron_job, _) => &cron_job.spec.as_ref()?.job_template.spec.as_ref()?.template,
        };
        template.spec.as_ref()
    }

    /// What it asks for; `None` if no node may stand in for it. `active` is the number of its pods that count as replicas.
    pub(super) fn demand(&self, active: u32) -> Option<Demand> {
        let spec = self.pod_spec()?;
        let is_gated = spec.scheduling_gates.as_ref().is_some_and(|gates| !gates.is_empty());
        if is_gated || self.metadata().deletion_timestamp.is_some() {
            return None;
        }
        // A node must not create the pods that a quota refuses.
        let replicas = |wanted: Option<i32>, is_refused: bool| {
            Demand::Replicas(if is_refused { count(wanted).min(active) } else { count(wanted) })
        };
        let is_refused = |set: &ReplicaSet| {
            let mut conditions = set.status.iter().flat_map(|status| status.conditions.iter().flatten());
            conditions.any(|condition| condition.type_ == "ReplicaFailure")
        };
        Some(match self {
            Self::Deployment(deployment, sets) => {
                replicas(deployment.spec.as_ref()?.replicas, sets.iter().any(|set| is_refused(set)))
            }
            Self::ReplicaSet(set) => replicas(set.spec.as_ref()?.replicas, is_refused(set)),
            Self::ReplicationController(set) => {
                let mut conditions = set.status.iter().flat_map(|status| status.conditions.iter().flatten());
                replicas(set.spec.as_ref()?.replicas, conditions.any(|one| one.type_ == "ReplicaFailure"))
            }
            Self::StatefulSet(set, _) => {
                let spec = set.spec.as_ref()?;
                let start = count(spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).or(Some(0)));
                Demand::Ordinals(start..start.saturating_add(count(spec.replicas)))
            }
            Self::DaemonSet(..) => Demand::EachNode,
            Self::Job(one) if job::alone::is_delegable(one) => {
                Demand::Run(count(one.spec.as_ref()?.parallelism))
            }
            Self::Job(_) => return None,
            Self::CronJob(cron_job, _) => {
                let spec = cron_job.spec.as_ref()?.job_template.spec.clone();
                let is_delegable = job::alone::is_delegable(&Job { spec, ..Job::default() });
                is_delegable.then_some(Demand::Schedule)?
            }
        })
    }

    /// A node's share, with templates that have not passed admission yet. `None` while the workload's controller has not
    /// recorded its newest template.
    pub(super) fn share(&self, recipient: &Recipient<'_>) -> Option<Share> {
        let replicas = Some(i32::try_from(recipient.part.replicas).unwrap_or(i32::MAX));
        let metadata = essential(self.metadata());
        let workload = match self {
            Self::Deployment(deployment, sets) => {
                Workload::Deployment(Box::new(deployment_share(deployment, sets, recipient)?))
            }
            Self::ReplicaSet(set) => {
                let mut spec = set.spec.clone()?;
                spec.replicas = replicas;
                Workload::ReplicaSet(Box::new(ReplicaSet { metadata, spec: Some(spec), status: None }))
            }
            Self::ReplicationController(set) => {
                let mut spec = set.spec.clone()?;
                spec.replicas = replicas;
                let set = ReplicationController { metadata, spec: Some(spec), status: None };
                Workload::ReplicationController(Box::new(set))
            }
            Self::StatefulSet(set, revisions) => {
                let share = stateful_set_share(set, revisions, &recipient.part.ordinals)?;
                Workload::StatefulSet(Box::new(share))
            }
            Self::DaemonSet(set, revisions) => {
                let observed = set.status.as_ref()?.observed_generation;
                if observed < set.metadata.generation {
                    return None;
                }
                let newest = revisions.iter().max_by_key(|revision| revision.revision)?;
                let mut spec = set.spec.clone()?;
                spec.template = labelled(&spec.template, history::hash_of(newest));
                let set = DaemonSet { metadata, spec: Some(spec), status: None };
                Workload::DaemonSet(Box::new(DaemonSetShare { set }))
            }
            Self::Job(one) => Workload::Job(Box::new(job_share(one))),
            Self::CronJob(cron_job, jobs) => {
                let mut spec = cron_job.spec.clone()?;
                for limit in [&mut spec.successful_jobs_history_limit, &mut spec.failed_jobs_history_limit] {
                    *limit = Some(limit.unwrap_or(MAX_HISTORY).min(MAX_HISTORY));
                }
                let last_schedule_time =
                    cron_job.status.as_ref().and_then(|one| one.last_schedule_time.clone());
                let status = CronJobStatus { last_schedule_time, ..CronJobStatus::default() };
                let mut open: Vec<Job> = jobs
                    .iter()
                    .filter(|one| job::alone::is_delegable(one))
                    .map(|one| job_share(one))
                    .collect();
                open.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
                Workload::CronJob(
                    Box::new(CronJob { metadata, spec: Some(spec), status: Some(status) }),
                    open,
                )
            }
        };
        Some(Share { workload, has_other_nodes: recipient.part.has_other_nodes })
    }
}

fn job_share(one: &Job) -> Job {
    let mut metadata = essential(&one.metadata);
    // These say which run it is, and how its attempts are counted.
    let identity = [SCHEDULED, INSTANTIATE, sampan_runs::ANNOTATION, sampan_runs::RECORDED];
    let mut annotations = one.metadata.annotations.clone().unwrap_or_default();
    annotations.retain(|key, _| identity.contains(&key.as_str()));
    metadata.annotations = (!annotations.is_empty()).then_some(annotations);
    metadata.generation = one.metadata.generation;
    Job { metadata, spec: one.spec.clone().map(job::alone::portable_spec), status: job::alone::sums(one) }
}

fn deployment_share(
    whole: &Deployment,
    sets: &[Arc<ReplicaSet>],
    recipient: &Recipient<'_>,
) -> Option<DeploymentShare> {
    let mut spec = whole.spec.clone()?;
    let newest = deployment::alone::newest(whole, sets);
    if newest.is_none() && spec.paused != Some(true) {
        return None;
    }
    // A node must not get a template that is meant for others: it would be entitled to that template's Secrets.
    let newest = if recipient.fits { newest } else { None };
    let mut shared = Vec::new();
    for set in sets {
        let is_own = |pod: &&Arc<CachedPod>| {
            controller_of(&pod.metadata).map(|owner| &owner.uid) == set.metadata.uid.as_ref()
        };
        let own: Vec<_> = recipient.pods.iter().filter(is_own).collect();
        let is_newest = newest.is_some_and(|newest| newest.metadata.uid == set.metadata.uid);
        if own.is_empty() && !is_newest {
            continue;
        }
        let mut set_spec = set.spec.clone()?;
        if !recipient.is_sole {
            let active = own.iter().filter(|pod| pods::is_active(pod)).count();
            set_spec.replicas = set_spec.replicas.min(i32::try_from(active).ok());
        }
        let order = (is_newest, set.metadata.creation_timestamp.clone(), set.metadata.name.clone());
        shared.push((
            order,
            ReplicaSet { metadata: essential(&set.metadata), spec: Some(set_spec), status: None },
        ));
    }
    shared.sort_by(|a, b| a.0.cmp(&b.0));
    if newest.is_none() {
        spec.paused = Some(true);
    }
    if recipient.part.has_other_nodes && deployment::alone::is_rolling(whole) {
        // The other nodes may be updating too, so each keeps its own pods available.
        let one_more = RollingUpdateDeployment {
            max_surge: Some(IntOrString::Int(1)),
            max_unavailable: Some(IntOrString::Int(0)),
        };
        spec.strategy = Some(DeploymentStrategy { type_: None, rolling_update: Some(one_more) });
        if !deployment::alone::may_surge(whole) {
            spec.paused = Some(true);
        }
    }
    spec.replicas = i32::try_from(recipient.part.replicas).ok();
    spec.template = PodTemplateSpec::default();
    spec.revision_history_limit = None;
    let deployment = Deployment { metadata: essential(&whole.metadata), spec: Some(spec), status: None };
    Some(DeploymentShare { deployment, sets: shared.into_iter().map(|(_, set)| set).collect() })
}

fn stateful_set_share(
    set: &StatefulSet,
    revisions: &[Arc<ControllerRevision>],
    ordinals: &BTreeSet<u32>,
) -> Option<StatefulSetShare> {
    let status =
        set.status.as_ref().filter(|status| status.observed_generation >= set.metadata.generation)?;
    let update = status.update_revision.as_ref()?;
    let mut spec = set.spec.clone()?;
    spec.template = labelled(&spec.template, update);
    let current = status.current_revision.as_ref().filter(|current| *current != update).and_then(|name| {
        let revision = revisions.iter().find(|revision| revision.metadata.name.as_ref() == Some(name))?;
        Some(labelled(&history::template_of(revision)?, name))
    });
    let set = StatefulSet { metadata: essential(&set.metadata), spec: Some(spec), status: None };
    Some(StatefulSetShare { set, current, ordinals: ordinals.clone() })
}
