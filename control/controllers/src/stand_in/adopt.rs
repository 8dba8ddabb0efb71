//! Carries out the plan of an adoption. Each write can be repeated.

use std::time::Duration;

use http::HeaderValue;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use sampan_client::shared::Watched;
use sampan_client::{CachedPod, ObjectKey};
use serde_json::{Value, json};

use super::adoption::Plan;
use super::delegation::WorkloadRef;
use super::report::status_patch;
use crate::{ControllerError, api_message, job};

/// A quota counts a removed pod for a moment longer, so a creation that is forbidden is tried again.
const FORBIDDEN_TRIES: u32 = 5;
const FORBIDDEN_PAUSE: Duration = Duration::from_millis(400);

/// Writes for one report.
pub(super) struct Adopter<'a> {
    pub(super) client: &'a kube::Client,
    pub(super) node: &'a str,
    pub(super) workload: &'a WorkloadRef,
    /// The names of what the API has refused, with its messages.
    pub(super) refusals: Vec<(String, String)>,
}

impl Adopter<'_> {
    /// Returns an error only if the adoption has to be repeated.
    pub(super) async fn act(&mut self, plan: Plan) -> Result<(), ControllerError> {
        for pod in &plan.update {
            self.update(pod).await?;
        }
        for pod in &plan.remove {
            self.remove(pod).await?;
        }
        for one in &plan.remove_jobs {
            self.delete::<Job>(&ObjectKey::of(one.as_ref()).name, one.metadata.uid.clone(), None).await?;
        }
        let mut created_jobs = Vec::new();
        for one in &plan.create_jobs {
            if self.create(one).await? {
                created_jobs.push(one);
            }
        }
        for pod in &plan.create {
            if self.create(pod).await? {
                self.write_status(pod).await?;
            }
        }
        for (name, status) in &plan.job_statuses {
            let patch = Patch::Merge(json!({"status": job::to_patch(status)}));
            let written = self.api::<Job>().patch_status(name, &PatchParams::default(), &patch).await;
            let created = created_jobs.iter().find(|one| one.metadata.name.as_ref() == Some(name));
            if let (false, Some(created)) = (self.check(name, written)?, created) {
                // Without its status it would run again.
                self.delete::<Job>(name, created.metadata.uid.clone(), None).await?;
            }
        }
        for (set, size) in &plan.sizes {
            let name = ObjectKey::of(set.as_ref()).name;
            let patch =
                Patch::Merge(json!({"metadata": {"uid": set.metadata.uid}, "spec": {"replicas": size}}));
            let written = self.api::<ReplicaSet>().patch(&name, &PatchParams::default(), &patch).await;
            self.check(&name, written)?;
        }
        if let Some(time) = plan.last_schedule {
            let name = &self.workload.name;
            let patch = Patch::Merge(json!({"status": {"lastScheduleTime": Time(time)}}));
            let written = self.api::<CronJob>().patch_status(name, &PatchParams::default(), &patch).await;
            self.check(name, written)?;
        }
        Ok(())
    }

    fn api<K: Watched + kube::Resource<Scope = k8s_openapi::NamespaceResourceScope>>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.workload.namespace)
    }

    /// Whether a write has succeeded. A refusal is final, and must not hold up the rest of the report.
    fn check<T>(&mut self, name: &str, result: Result<T, kube::Error>) -> Result<bool, ControllerError> {
        match result {
            Ok(_) => Ok(true),
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(false),
            Err(kube::Error::Api(status)) if (400..429).contains(&status.code) => {
                self.refusals.push((name.to_owned(), api_message(&kube::Error::Api(status))));
                Ok(false)
            }
            Err(error) => {
                Err(ControllerError::api(format!("adopting {name} from node {}", self.node))(error))
            }
        }
    }

    async fn update(&mut self, pod: &Pod) -> Result<(), ControllerError> {
        let cached = CachedPod::from(pod.clone());
        let name = ObjectKey::of(pod).name;
        self.write_status(pod).await?;
        if !job::is_held(&cached) {
            self.release(&cached).await?;
        }
        if pod.metadata.deletion_timestamp.is_some() {
            // The node removes the object when the pod has ended.
            let grace =
                pod.metadata.deletion_grace_period_seconds.and_then(|seconds| u32::try_from(seconds).ok());
            self.delete::<CachedPod>(&name, pod.metadata.uid.clone(), grace).await?;
        }
        Ok(())
    }

    async fn remove(&mut self, pod: &CachedPod) -> Result<(), ControllerError> {
        self.release(pod).await?;
        self.delete::<CachedPod>(&ObjectKey::of(pod).name, pod.metadata.uid.clone(), Some(0)).await
    }

    /// Takes the finalizer of Jobs from a pod: the node's status of the Job has counted it, or it does not count.
    async fn release(&self, pod: &CachedPod) -> Result<(), ControllerError> {
        if !matches!(self.workload.kind.as_str(), "Job" | "CronJob") {
            return Ok(());
        }
        let mut pod = pod.clone();
        pod.metadata.namespace = Some(self.workload.namespace.clone());
        job::release_pod(self.client, &pod, None).await.map(drop)
    }

    async fn delete<K>(
        &mut self,
        name: &str,
        uid: Option<String>,
        grace: Option<u32>,
    ) -> Result<(), ControllerError>
    where
        K: Watched + kube::Resource<Scope = k8s_openapi::NamespaceResourceScope>,
    {
        let mut params =
            DeleteParams::background().preconditions(Preconditions { uid, resource_version: None });
        params.grace_period_seconds = grace;
        let deleted = self.api::<K>().delete(name, &params).await;
        self.check(name, deleted).map(drop)
    }

    async fn create<K>(&mut self, object: &K) -> Result<bool, ControllerError>
    where
        K: Watched + kube::Resource<Scope = k8s_openapi::NamespaceResourceScope> + serde::Serialize,
    {
        let mut tries = 1;
        loop {
            match self.api::<K>().create(&PostParams::default(), object).await {
                Err(kube::Error::Api(status))
                    if status.code == 403 && tries < FORBIDDEN_TRIES && self.refusals.is_empty() =>
                {
                    tries += 1;
                    tokio::time::sleep(FORBIDDEN_PAUSE).await;
                }
                created => return self.check(&ObjectKey::of(object).name, created),
            }
        }
    }

    /// Writes a pod's status in the node's name, so that admission checks it as that of any node.
    async fn write_status(&mut self, pod: &Pod) -> Result<(), ControllerError> {
        let name = ObjectKey::of(pod).name;
        let written = self.patch_as_node(&name, status_patch(pod)).await;
        self.check(&name, written).map(drop)
    }

    async fn patch_as_node(&self, name: &str, patch: Value) -> Result<String, kube::Error> {
        let pods = kube::core::Request::new(self.api::<CachedPod>().resource_url());
        let request =
            pods.patch_subresource("status", name, &PatchParams::default(), &Patch::Strategic(patch));
        let mut request = request.map_err(kube::Error::BuildRequest)?;
        let user = HeaderValue::from_bytes(format!("system:node:{}", self.node).as_bytes());
        let user = user.map_err(|error| kube::Error::HttpError(error.into()))?;
        request.headers_mut().insert("impersonate-user", user);
        request.headers_mut().insert("impersonate-group", HeaderValue::from_static("system:nodes"));
        self.client.request_text(request).await
    }
}
