//! A node's share of a workload: the objects that the controllers' plans need, as if that node were the whole cluster.

use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec, ReplicationController};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

use crate::history::HASH_LABEL;
use crate::ownership::controller_of;
use crate::{cron_job, job, stateful_set};

/// See the module. Its pod templates have passed admission.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Share {
    /// The objects.
    pub workload: Workload,
    /// Whether other nodes have pods of the workload too. The node then stops no pod for an update, unless that pod's
    /// successor is available or the servers have begun to stop the old pods.
    pub has_other_nodes: bool,
}

/// The objects of a [`Share`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Workload {
    /// A Deployment.
    Deployment(Box<DeploymentShare>),
    /// A ReplicaSet that belongs to no Deployment.
    ReplicaSet(Box<ReplicaSet>),
    /// A ReplicationController.
    ReplicationController(Box<ReplicationController>),
    /// A StatefulSet.
    StatefulSet(Box<StatefulSetShare>),
    /// A DaemonSet.
    DaemonSet(Box<DaemonSetShare>),
    /// A Job that belongs to no CronJob.
    Job(Box<Job>),
    /// A CronJob, with its Jobs that the servers have not seen end.
    CronJob(Box<CronJob>, Vec<Job>),
}

/// A Deployment without its template, and the ReplicaSets that matter to the node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DeploymentShare {
    pub(crate) deployment: Deployment,
    /// The last one counts as having the Deployment's template.
    pub(crate) sets: Vec<ReplicaSet>,
}

/// A StatefulSet whose template is the newest one. Templates have the name of their revision as a label.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StatefulSetShare {
    pub(crate) set: StatefulSet,
    /// The template that all pods had last, if it is another one.
    pub(crate) current: Option<PodTemplateSpec>,
    pub(crate) ordinals: BTreeSet<u32>,
}

/// A DaemonSet whose template has the hash of its revision as a label.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DaemonSetShare {
    pub(crate) set: DaemonSet,
}

/// The revision in the labels of a template of a StatefulSet or a DaemonSet, or in those of one of their pods.
pub(crate) fn revision_of(metadata: Option<&ObjectMeta>) -> &str {
    let labels = metadata.and_then(|metadata| metadata.labels.as_ref());
    labels.and_then(|labels| labels.get(HASH_LABEL)).map_or("", String::as_str)
}

fn set_template(set: &ReplicaSet) -> Option<&PodTemplateSpec> {
    set.spec.as_ref()?.template.as_ref()
}

fn job_template(job: &Job) -> Option<&PodTemplateSpec> {
    Some(&job.spec.as_ref()?.template)
}

impl Workload {
    /// The metadata of the workload itself.
    pub fn metadata(&self) -> &ObjectMeta {
        match self {
            Self::Deployment(share) => &share.deployment.metadata,
            Self::ReplicaSet(set) => &set.metadata,
            Self::ReplicationController(set) => &set.metadata,
            Self::StatefulSet(share) => &share.set.metadata,
            Self::DaemonSet(share) => &share.set.metadata,
            Self::Job(job) => &job.metadata,
            Self::CronJob(cron_job, _) => &cron_job.metadata,
        }
    }

    /// Its Jobs.
    pub(super) fn jobs(&self) -> &[Job] {
        match self {
            Self::Job(job) => std::slice::from_ref(job),
            Self::CronJob(_, jobs) => jobs,
            _ => &[],
        }
    }

    /// Whether one of its Jobs has not ended.
    pub fn has_open_jobs(&self) -> bool {
        self.jobs().iter().any(|job| !job::alone::has_ended(job))
    }

    /// Whether it controls a pod, directly or through one of its ReplicaSets or Jobs.
    pub fn controls(&self, pod: &ObjectMeta) -> bool {
        let Some(controller) = controller_of(pod) else { return false };
        let is_controller = |owner: &ObjectMeta| owner.uid.as_ref() == Some(&controller.uid);
        match self {
            // A ReplicaSet that the share lacks has its Deployment's name in its own.
            Self::Deployment(share) => {
                let parent = share.deployment.metadata.name.as_deref().unwrap_or_default();
                let hash = controller.name.rsplit('-').next().unwrap_or_default();
                let is_sibling = controller.kind == "ReplicaSet"
                    && controller.name == sampan_readiness::replica_set_name(parent, hash);
                is_sibling || share.sets.iter().any(|set| is_controller(&set.metadata))
            }
            Self::CronJob(_, jobs) => jobs.iter().any(|job| is_controller(&job.metadata)),
            _ => is_controller(self.metadata()),
        }
    }

    /// The time of a CronJob's schedule for which a pod was started.
    pub fn scheduled_time(&self, pod: &ObjectMeta) -> Option<Timestamp> {
        let Self::CronJob(cron_job, _) = self else { return None };
        let owner = controller_of(pod).filter(|owner| owner.kind == "Job")?;
        cron_job::alone::time_of(cron_job, &owner.name)
    }

    /// Its pod templates.
    pub(super) fn templates(&self) -> Vec<&PodTemplateSpec> {
        let found = match self {
            Self::Deployment(share) => share.sets.iter().map(set_template).collect(),
            Self::ReplicaSet(set) => vec![set_template(set)],
            Self::ReplicationController(set) => {
                vec![set.spec.as_ref().and_then(|spec| spec.template.as_ref())]
            }
            Self::StatefulSet(share) => {
                vec![share.current.as_ref(), share.set.spec.as_ref().map(|spec| &spec.template)]
            }
            Self::DaemonSet(share) => vec![share.set.spec.as_ref().map(|spec| &spec.template)],
            Self::Job(job) => vec![job_template(job)],
            Self::CronJob(cron_job, jobs) => {
                let spec = cron_job.spec.as_ref().and_then(|spec| spec.job_template.spec.as_ref());
                jobs.iter().map(job_template).chain([spec.map(|spec| &spec.template)]).collect()
            }
        };
        found.into_iter().flatten().collect()
    }

    /// The same templates, to be changed.
    pub(super) fn templates_mut(&mut self) -> Vec<&mut PodTemplateSpec> {
        fn of_set(set: &mut ReplicaSet) -> Option<&mut PodTemplateSpec> {
            set.spec.as_mut()?.template.as_mut()
        }
        fn of_job(job: &mut Job) -> Option<&mut PodTemplateSpec> {
            Some(&mut job.spec.as_mut()?.template)
        }
        let found = match self {
            Self::Deployment(share) => share.sets.iter_mut().map(of_set).collect(),
            Self::ReplicaSet(set) => vec![of_set(set)],
            Self::ReplicationController(set) => {
                vec![set.spec.as_mut().and_then(|spec| spec.template.as_mut())]
            }
            Self::StatefulSet(share) => {
                vec![share.current.as_mut(), share.set.spec.as_mut().map(|spec| &mut spec.template)]
            }
            Self::DaemonSet(share) => vec![share.set.spec.as_mut().map(|spec| &mut spec.template)],
            Self::Job(job) => vec![of_job(job)],
            Self::CronJob(cron_job, jobs) => {
                let spec = cron_job.spec.as_mut().and_then(|spec| spec.job_template.spec.as_mut());
                jobs.iter_mut().map(of_job).chain([spec.map(|spec| &mut spec.template)]).collect()
            }
        };
        found.into_iter().flatten().collect()
    }

    /// The template from which a pod of the workload was made.
    pub(super) fn template_of(&self, pod: &ObjectMeta) -> Option<&PodTemplateSpec> {
        let owner = controller_of(pod)?;
        let is_owner = |metadata: &ObjectMeta| metadata.uid.as_ref() == Some(&owner.uid);
        match self {
            Self::Deployment(share) => set_template(share.sets.iter().find(|set| is_owner(&set.metadata))?),
            Self::Job(_) | Self::CronJob(..) => {
                job_template(self.jobs().iter().find(|job| is_owner(&job.metadata))?)
            }
            Self::StatefulSet(_) | Self::DaemonSet(_) => {
                let mut templates = self.templates().into_iter();
                templates.find(|template| revision_of(template.metadata.as_ref()) == revision_of(Some(pod)))
            }
            Self::ReplicaSet(_) | Self::ReplicationController(_) => self.templates().pop(),
        }
    }

    /// A pod for each template, and for each ordinal of a StatefulSet: what these name, the node must hold. They have the
    /// workload's name.
    pub fn sample_pods(&self) -> Vec<Pod> {
        let mut pods: Vec<Pod> = Vec::new();
        for template in self.templates() {
            let specs = match self {
                Self::StatefulSet(share) => {
                    let numbered =
                        |ordinal: &u32| stateful_set::alone::pod(&share.set, template, *ordinal).spec;
                    share.ordinals.iter().map(numbered).collect()
                }
                _ => vec![template.spec.clone()],
            };
            for spec in specs {
                let ObjectMeta { name, namespace, .. } = self.metadata().clone();
                let metadata = ObjectMeta { name, namespace, ..ObjectMeta::default() };
                let pod = Pod { metadata, spec, status: None };
                if !pods.contains(&pod) {
                    pods.push(pod);
                }
            }
        }
        pods
    }

    /// Whether a pod of the workload is from its newest template.
    fn is_updated(&self, pod: &ObjectMeta) -> bool {
        let newest = self.templates().pop();
        self.template_of(pod).is_some_and(|template| Some(template) == newest)
    }

    /// Whether a pod is certainly from the newest template that the servers have. They pause the share of a Deployment
    /// whose newest template they withhold from the node.
    pub fn is_known_to_be_updated(&self, pod: &ObjectMeta) -> bool {
        !self.is_paused() && self.is_updated(pod)
    }

    fn is_paused(&self) -> bool {
        let Self::Deployment(share) = self else { return false };
        share.deployment.spec.as_ref().is_none_or(|spec| spec.paused == Some(true))
    }

    /// How many pods should run at all times; a Job's pods come and go.
    pub fn wanted_pods(&self) -> usize {
        let count = |replicas: Option<i32>| usize::try_from(replicas.unwrap_or(1)).unwrap_or_default();
        match self {
            Self::Deployment(share) => count(share.deployment.spec.as_ref().and_then(|spec| spec.replicas)),
            Self::ReplicaSet(set) => count(set.spec.as_ref().and_then(|spec| spec.replicas)),
            Self::ReplicationController(set) => count(set.spec.as_ref().and_then(|spec| spec.replicas)),
            Self::StatefulSet(share) => share.ordinals.len(),
            Self::DaemonSet(_) => 1,
            Self::Job(_) | Self::CronJob(..) => 0,
        }
    }

    /// Whether a pod that runs or starts is not from the newest template, though an update is to replace it.
    pub(super) fn is_outdated(&self, pod: &ObjectMeta) -> bool {
        let is_replaced = match self {
            Self::Deployment(_) => !self.is_paused(),
            Self::StatefulSet(share) => stateful_set::alone::rolls(&share.set, pod),
            Self::DaemonSet(share) => {
                let strategy = share.set.spec.as_ref().and_then(|spec| spec.update_strategy.as_ref());
                strategy.and_then(|strategy| strategy.type_.as_deref()) != Some("OnDelete")
            }
            _ => false,
        };
        is_replaced && !self.is_updated(pod)
    }
}

impl Share {
    /// Whether all that keeps the workload's pods on this node from being ready is a peer that is away.
    pub fn waits_for_peer(&self, pods: &[Pod]) -> bool {
        let described =
            pods.iter().map(|pod| (serde_json::json!(pod), self.workload.is_outdated(&pod.metadata)));
        let (outdated, current): (Vec<_>, Vec<_>) = described.partition(|(_, is_outdated)| *is_outdated);
        sampan_readiness::pods_wait_for_peer(
            current.iter().map(|(pod, _)| pod),
            outdated.iter().map(|(pod, _)| pod),
        )
    }

    /// Why the workload is not ready on this node, given its pods there; `None` if it is.
    pub fn shortfall(&self, pods: &[Pod]) -> Option<String> {
        let workload = &self.workload;
        if let Workload::Job(job) = workload {
            return job::alone::failure(job);
        }
        // An old pod that waits for its turn among several nodes is no fault of the new template.
        let counts = |pod: &&Pod| self.has_other_nodes || !workload.is_outdated(&pod.metadata);
        let staying = pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none()).filter(counts);
        let (mut ready, mut cause) = (0, None);
        for pod in staying {
            let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
            // A workload replaces the pods that have ended.
            if matches!(phase, Some("Succeeded" | "Failed")) {
                continue;
            }
            let name = pod.metadata.name.as_deref().unwrap_or_default();
            match sampan_readiness::pod_readiness(&serde_json::json!(pod)).cause() {
                Some(why) => cause = Some(format!("pod {name}: {why}")),
                None => ready += 1,
            }
        }
        let wanted = workload.wanted_pods();
        if wanted == 0 {
            return None;
        }
        cause.or_else(|| (ready < wanted).then(|| format!("{ready} of {wanted} pods are ready")))
    }
}
