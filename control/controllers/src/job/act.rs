//! Carries out a plan for a job.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::batch::v1::{Job, JobStatus};
use k8s_openapi::api::core::v1::{
    Container, EnvVar, EnvVarSource, ObjectFieldSelector, Pod, PodTemplateSpec,
};
use kube::api::{Api, DeleteParams, ObjectMeta, Patch, PatchParams, Preconditions};
use sampan_client::{CachedPod, EventType, ObjectKey};
use serde_json::{Value, json};

use super::Controller;
use super::plan::{Create, IndexedPod, Plan};
use super::pod::{FAILURES, FINALIZER, IGNORED_FAILURES, INDEX, is_held};
use super::run::attempt;
use crate::ControllerError;
use crate::ownership::controller_reference;
use crate::pod_control::{PodControl, Refused};

/// The variable by which a program learns its index.
const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";

impl Controller {
    pub(super) async fn act(&self, key: &ObjectKey, job: &Job, plan: Plan) -> Result<(), ControllerError> {
        if plan.remove {
            return self.remove(key, job).await;
        }
        let control = PodControl { client: &self.client, recorder: &self.recorder, owner: job };
        for pod in plan.discard.iter().filter(|pod| is_held(pod)) {
            self.release(key, pod).await?;
        }
        let unneeded: Vec<Arc<CachedPod>> = plan.discard.iter().chain(&plan.delete).cloned().collect();
        let mut refused = None;
        if !unneeded.is_empty() {
            let changed = control.delete(&unneeded).await;
            self.expectations.changed(key, &changed);
            refused = changed.refused;
        }
        let mut missing = 0;
        if let Some(template) = job.spec.as_ref().map(|spec| &spec.template).filter(|_| plan.create.len() > 0)
        {
            let (make, runner) =
                (new_pods(job, template, &plan.create), self.stand_ins.runner(&job.metadata));
            let placed = |number: usize| match &runner {
                Some(node) => Arc::new(crate::placement::pinned(&make(number), node)),
                None => make(number),
            };
            let changed = control.create(plan.create.len(), placed).await;
            self.expectations.changed(key, &changed);
            missing = plan.create.len() - changed.made;
            refused = changed.refused.or(refused);
        }
        if let Some(mut status) = plan.status {
            let active = status.active.unwrap_or_default() - i32::try_from(missing).unwrap_or_default();
            status.active = Some(active).filter(|active| *active != 0);
            if !self.write_status(key, job, &status).await? {
                return Ok(());
            }
        }
        for notice in plan.notices {
            let kind = if notice.is_warning { EventType::Warning } else { EventType::Normal };
            control.event(kind, &notice.reason, notice.message);
        }
        for pod in &plan.release {
            self.release(key, pod).await?;
        }
        refused.map_or(Ok(()), |Refused { error, .. }| Err(error))
    }

    /// Takes the job's finalizer from a pod.
    async fn release(&self, key: &ObjectKey, pod: &CachedPod) -> Result<(), ControllerError> {
        let written = release(&self.client, pod, None).await?;
        written.iter().for_each(|pod| self.expectations.wrote_pod(key, pod));
        Ok(())
    }

    /// Writes the status; returns false if the job has changed meanwhile, so that the plan is outdated.
    async fn write_status(
        &self,
        key: &ObjectKey,
        job: &Job,
        status: &JobStatus,
    ) -> Result<bool, ControllerError> {
        let meta = json!({"uid": job.metadata.uid, "resourceVersion": job.metadata.resource_version});
        let patch = json!({"metadata": meta, "status": to_patch(status)});
        let api = Api::<Job>::namespaced(self.client.clone(), &key.namespace);
        match api.patch_status(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Ok(job) => {
                self.expectations.wrote_owner(&job);
                Ok(true)
            }
            Err(kube::Error::Api(status)) if status.code == 404 || status.code == 409 => Ok(false),
            Err(error) => Err(ControllerError::api(format!("writing the status of job {key}"))(error)),
        }
    }

    /// Deletes a job that has outlived its time, its pods first.
    async fn remove(&self, key: &ObjectKey, job: &Job) -> Result<(), ControllerError> {
        let this_one = Preconditions {
            uid: job.metadata.uid.clone(),
            resource_version: job.metadata.resource_version.clone(),
        };
        let api = Api::<Job>::namespaced(self.client.clone(), &key.namespace);
        match api.delete(&key.name, &DeleteParams::foreground().preconditions(this_one)).await {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(status)) if status.code == 404 || status.code == 409 => Ok(()),
            Err(error) => Err(ControllerError::api(format!("deleting job {key}"))(error)),
        }
    }
}

/// Takes the finalizer of jobs from a pod, if it still is at `version` where one is given. Returns what the API
/// has now; nothing if the pod does not exist any more or has changed.
pub(crate) async fn release(
    client: &kube::Client,
    pod: &CachedPod,
    version: Option<&str>,
) -> Result<Option<CachedPod>, ControllerError> {
    let ObjectKey { namespace, name } = ObjectKey::of(pod);
    let mut meta = json!({"uid": pod.metadata.uid, "$deleteFromPrimitiveList/finalizers": [FINALIZER]});
    if let (Some(version), Some(meta)) = (version, meta.as_object_mut()) {
        meta.insert("resourceVersion".to_owned(), version.into());
    }
    let patch = Patch::Strategic(json!({ "metadata": meta }));
    let api = Api::<CachedPod>::namespaced(client.clone(), &namespace);
    match api.patch(&name, &PatchParams::default(), &patch).await {
        Ok(pod) => Ok(Some(pod)),
        Err(kube::Error::Api(status)) if status.code == 404 || status.code == 409 => Ok(None),
        Err(error) => Err(ControllerError::api(format!("releasing pod {namespace}/{name}"))(error)),
    }
}

/// Makes the pods of a job by their numbers.
pub(super) fn new_pods<'a>(
    job: &'a Job,
    template: &PodTemplateSpec,
    create: &'a Create,
) -> impl Fn(usize) -> Arc<Pod> + 'a {
    let mut pod = new_pod(job, template);
    if matches!(create, Create::Parts(_)) {
        add_index_variable(&mut pod);
    }
    let plain = Arc::new(pod);
    move |number| match create {
        Create::Equal(_) => plain.clone(),
        Create::Parts(parts) => match parts.get(number) {
            Some(part) => Arc::new(for_part(job, &plain, *part)),
            None => plain.clone(),
        },
    }
}

/// A pod of a job, as it is sent to the API.
pub(super) fn new_pod(job: &Job, template: &PodTemplateSpec) -> Pod {
    let meta = template.metadata.clone().unwrap_or_default();
    let mut finalizers = meta.finalizers.unwrap_or_default();
    finalizers.push(FINALIZER.to_owned());
    let mut annotations = meta.annotations.unwrap_or_default();
    annotations.insert(sampan_runs::ANNOTATION.to_owned(), attempt(job, None).annotation());
    Pod {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", job.metadata.name.as_deref().unwrap_or_default())),
            labels: meta.labels,
            annotations: Some(annotations),
            finalizers: Some(finalizers),
            owner_references: Some(vec![controller_reference(job)]),
            ..Default::default()
        },
        spec: template.spec.clone(),
        status: None,
    }
}

/// Gives every program of a pod the index of its part.
fn add_index_variable(pod: &mut Pod) {
    let Some(spec) = &mut pod.spec else { return };
    let add = |container: &mut Container| {
        let variables = container.env.get_or_insert_default();
        if variables.iter().all(|variable| variable.name != INDEX_VARIABLE) {
            let field = ObjectFieldSelector {
                field_path: format!("metadata.labels['{INDEX}']"),
                ..Default::default()
            };
            let source = EnvVarSource { field_ref: Some(field), ..Default::default() };
            variables.push(EnvVar { name: INDEX_VARIABLE.to_owned(), value_from: Some(source), value: None });
        }
    };
    spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()).for_each(add);
}

pub(super) fn for_part(job: &Job, pod: &Pod, part: IndexedPod) -> Pod {
    let mut pod = pod.clone();
    let name = format!("{}-{}", job.metadata.name.as_deref().unwrap_or_default(), part.index);
    let insert = |map: &mut Option<BTreeMap<String, String>>, key: &str, value: u32| {
        map.get_or_insert_default().insert(key.to_owned(), value.to_string());
    };
    insert(&mut pod.metadata.labels, INDEX, part.index);
    insert(&mut pod.metadata.annotations, INDEX, part.index);
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(sampan_runs::ANNOTATION.to_owned(), attempt(job, Some(part.index)).annotation());
    if let Some(failures) = part.failures {
        insert(&mut pod.metadata.annotations, FAILURES, failures.counted);
        if failures.ignored > 0 {
            insert(&mut pod.metadata.annotations, IGNORED_FAILURES, failures.ignored);
        }
    }
    pod.metadata.generate_name = Some(format!("{name}-"));
    if let Some(spec) = &mut pod.spec {
        spec.hostname = Some(name);
    }
    pod
}

/// A merge patch that writes a status whole: what is not set is taken away.
pub(crate) fn to_patch(status: &JobStatus) -> Value {
    let uncounted = status.uncounted_terminated_pods.as_ref();
    json!({
        "active": status.active,
        "completedIndexes": status.completed_indexes,
        "completionTime": status.completion_time,
        "conditions": status.conditions,
        "failed": status.failed,
        "failedIndexes": status.failed_indexes,
        "ready": status.ready,
        "startTime": status.start_time,
        "succeeded": status.succeeded,
        "terminating": status.terminating,
        "uncountedTerminatedPods": {
            "succeeded": uncounted.and_then(|pods| pods.succeeded.as_ref()),
            "failed": uncounted.and_then(|pods| pods.failed.as_ref()),
        },
    })
}
