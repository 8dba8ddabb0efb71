//! A Job on a node that stands in for this controller, and the way of its status there and back.

use std::collections::BTreeMap;

use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus};
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use sampan_client::{CachedPod, EventType};

use super::act::new_pods;
use super::plan::{Create, IndexedPod, Observed, plan};
use super::pod::{FINALIZER, Failures, has_failed, index, is_held};
use super::policy::{self, Effect};
use super::{is_managed_elsewhere, verdict};
use crate::pod_control::reference;
use crate::pods;
use crate::stand_in::Scene;

/// The labels with a Job's UID and name, which the API server adds to its template.
const UID_LABELS: [&str; 2] = ["batch.kubernetes.io/controller-uid", "controller-uid"];
const NAME_LABELS: [&str; 2] = ["batch.kubernetes.io/job-name", "job-name"];

/// Whether a Job is complete or has failed.
pub(crate) fn has_ended(job: &Job) -> bool {
    job.status.as_ref().and_then(verdict::ended).is_some()
}

/// Whether this controller still has work with a Job.
pub(crate) fn is_delegable(job: &Job) -> bool {
    !has_ended(job) && !is_managed_elsewhere(job) && job.metadata.deletion_timestamp.is_none()
}

/// Why a Job has failed, if it has.
pub(crate) fn failure(job: &Job) -> Option<String> {
    let mut conditions = job.status.as_ref()?.conditions.iter().flatten();
    let failed = conditions.find(|one| one.type_ == "Failed" && one.status == "True")?;
    Some(failed.message.clone().unwrap_or_default())
}

/// A spec without the selector and the labels that belong to one Job, so that all runs of a CronJob have one template.
pub(crate) fn portable_spec(mut spec: JobSpec) -> JobSpec {
    if spec.manual_selector == Some(true) {
        return spec;
    }
    spec.selector = None;
    if let Some(labels) = spec.template.metadata.as_mut().and_then(|metadata| metadata.labels.as_mut()) {
        labels.retain(|key, _| !UID_LABELS.contains(&key.as_str()) && !NAME_LABELS.contains(&key.as_str()));
    }
    spec
}

/// A portable template with the labels of this Job.
fn own_template(job: &Job, portable: &PodTemplateSpec) -> PodTemplateSpec {
    let mut template = portable.clone();
    if job.spec.as_ref().is_none_or(|spec| spec.manual_selector != Some(true)) {
        let labels: &mut BTreeMap<_, _> =
            template.metadata.get_or_insert_default().labels.get_or_insert_default();
        for (keys, value) in [(UID_LABELS, &job.metadata.uid), (NAME_LABELS, &job.metadata.name)] {
            labels.extend(keys.map(|key| (key.to_owned(), value.clone().unwrap_or_default())));
        }
    }
    template
}

/// The part of a Job's status that a node cannot tell from its pods.
pub(crate) fn sums(job: &Job) -> Option<JobStatus> {
    let status = job.status.clone()?;
    let uncounted = status.uncounted_terminated_pods.unwrap_or_default();
    let sum = |counted: Option<i32>, uids: Option<Vec<String>>| {
        let more = i32::try_from(uids.unwrap_or_default().len()).unwrap_or_default();
        Some(counted.unwrap_or_default() + more).filter(|sum| *sum > 0)
    };
    Some(JobStatus {
        start_time: status.start_time,
        conditions: status.conditions,
        completed_indexes: status.completed_indexes,
        failed_indexes: status.failed_indexes,
        succeeded: sum(status.succeeded, uncounted.succeeded),
        failed: sum(status.failed, uncounted.failed),
        ..JobStatus::default()
    })
}

/// Prepares a Job from the servers for counting on the node. Its status and its pods have come by different watches, so
/// either may be older: the pods that the node has are counted again, and the status keeps only the rest.
pub(crate) fn recount(job: &mut Job, scene: &mut Scene<'_>) {
    let (mut succeeded, mut failed) = (0, 0);
    for pod in scene.pods_of(&job.metadata) {
        // The servers take the finalizer from a pod that they delete without counting it.
        if !is_held(&pod) && pod.metadata.deletion_timestamp.is_some() {
            continue;
        }
        succeeded += i32::from(pods::phase(&pod) == "Succeeded");
        failed += i32::from(has_failed(job, &pod) && !matches!(policy::effect(job, &pod), Effect::Ignore));
        scene.hold(&pod);
    }
    let status = job.status.get_or_insert_default();
    status.succeeded = status.succeeded.map(|sum| (sum - succeeded).max(0));
    status.failed = status.failed.map(|sum| (sum - failed).max(0));
}

/// Carries out one plan. The Job stays after its time to live, until the servers have heard of its end.
pub(crate) fn step(job: &mut Job, scene: &mut Scene<'_>) {
    let plan = plan(Observed { job, pods: scene.pods_of(&job.metadata), clock: scene.clock.clone() });
    for pod in &plan.discard {
        scene.release(pod);
    }
    for pod in plan.discard.iter().chain(&plan.delete) {
        scene.delete(job, pod);
    }
    if let Some(spec) = &job.spec {
        let template = own_template(job, &spec.template);
        let make = new_pods(job, &template, &plan.create);
        for number in 0..plan.create.len() {
            scene.create(job, Pod::clone(&make(number)));
        }
    }
    for notice in plan.notices {
        let kind = if notice.is_warning { EventType::Warning } else { EventType::Normal };
        scene.notice(reference(job), kind, &notice.reason, notice.message);
    }
    for pod in &plan.release {
        scene.release(pod);
    }
    if let Some(status) = plan.status {
        job.status = Some(status);
    }
    scene.again(plan.again);
}

/// The pod of a Job that a node has reported, from a portable template.
pub(crate) fn pod_like(job: &Job, portable: &PodTemplateSpec, reported: &Pod) -> Pod {
    let reported = CachedPod::from(reported.clone());
    let spec = job.spec.clone().unwrap_or_default();
    let is_indexed = spec.completion_mode.as_deref() == Some("Indexed");
    let create = match index(&reported) {
        Some(index) if is_indexed => {
            let failures = spec.backoff_limit_per_index.map(|_| Failures::before(&reported));
            Create::Parts(vec![IndexedPod { index, failures }])
        }
        _ => Create::Equal(1),
    };
    let mut pod = Pod::clone(&new_pods(job, &own_template(job, portable), &create)(0));
    if !is_held(&reported) {
        pod.metadata.finalizers.get_or_insert_default().retain(|finalizer| finalizer != FINALIZER);
    }
    pod
}

/// The status that the servers' Job gets from the node's; `None` if they have come to a verdict themselves.
pub(crate) fn merged_status(held: &Job, reported: &Job) -> Option<JobStatus> {
    let own = held.status.clone().unwrap_or_default();
    if has_ended(held) || verdict::from_conditions(&own).is_some() {
        return None;
    }
    let mut status = reported.status.clone()?;
    status.start_time = own.start_time.or(status.start_time);
    status.succeeded = status.succeeded.max(own.succeeded);
    status.failed = status.failed.max(own.failed);
    // The node's clock may be behind the one that has set the start.
    if status.completion_time.is_some() {
        status.completion_time = status.completion_time.max(status.start_time.clone());
    }
    Some(status)
}
