//! Passes the objects of a site to an inspection of `sampan_problems`.
//!
//! They come from the controllers' caches. Those lack the details of pods, so a pod that may have a problem is read from the API.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{
    Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, Secret, Service,
};
use kube::ResourceExt as _;
use kube::api::Api;
use sampan_api::problems;
use sampan_client::shared::Watched;
use sampan_client::{CachedPod, ObjectKey, Reader};
use sampan_problems::Inspection;
use sampan_volumes::Binding;
use serde::Serialize;
use serde_json::json;

/// At most this many pods of a site are read. The workloads of the others speak for them.
const MAX_PODS: usize = 10;

/// The caches of what runs at sites.
pub(super) struct Caches {
    pub(super) client: kube::Client,
    pub(super) deployments: Reader<Deployment>,
    pub(super) stateful_sets: Reader<StatefulSet>,
    pub(super) daemon_sets: Reader<DaemonSet>,
    pub(super) cron_jobs: Reader<CronJob>,
    pub(super) jobs: Reader<Job>,
    pub(super) services: Reader<Service>,
    pub(super) claims: Reader<PersistentVolumeClaim>,
    pub(super) volumes: Reader<PersistentVolume>,
    pub(super) pods: Reader<CachedPod>,
}

impl Caches {
    pub(super) async fn synced(&self) -> bool {
        self.deployments.synced().await
            && self.stateful_sets.synced().await
            && self.daemon_sets.synced().await
            && self.cron_jobs.synced().await
            && self.jobs.synced().await
            && self.services.synced().await
            && self.claims.synced().await
            && self.volumes.synced().await
            && self.pods.synced().await
    }

    /// Adds these nodes and namespaces, and what is on or in them.
    pub(super) async fn inspect(
        &self,
        inspection: &mut Inspection,
        nodes: &[Arc<Node>],
        namespaces: &[Arc<Namespace>],
        certificates: &Reader<Secret>,
    ) -> Result<(), kube::Error> {
        let mut pods = Vec::new();
        for node in nodes {
            inspection.add(&json!(**node));
            pods.extend(self.pods.on_node(&node.name_any()));
        }
        for namespace in namespaces {
            inspection.add(&json!(**namespace));
            let namespace = &namespace.name_any();
            add_all(inspection, &self.deployments, namespace);
            add_all(inspection, &self.stateful_sets, namespace);
            add_all(inspection, &self.daemon_sets, namespace);
            add_all(inspection, &self.cron_jobs, namespace);
            add_all(inspection, &self.jobs, namespace);
            add_all(inspection, &self.services, namespace);
            add_all(inspection, certificates, namespace);
            for claim in self.claims.in_namespace(namespace) {
                inspection.add(&json!(*claim));
                if let Binding::Complete(name) = Binding::of(&claim)
                    && let Some(volume) = self.volumes.get(&ObjectKey::new("", name))
                {
                    inspection.add(&json!(*volume));
                }
            }
            pods.extend(self.pods.in_namespace(namespace));
        }

        pods.retain(|pod| may_have_problem(pod));
        pods.sort_by_cached_key(|pod| (rank(pod), pod.namespace(), pod.name_any()));
        pods.dedup_by_key(|pod| (pod.namespace(), pod.name_any()));
        for pod in pods.iter().take(MAX_PODS) {
            let api = Api::<Pod>::namespaced(self.client.clone(), &pod.namespace().unwrap_or_default());
            if let Some(pod) = api.get_opt(&pod.name_any()).await? {
                inspection.add(&json!(pod));
            }
        }
        Ok(())
    }
}

fn add_all<K: Watched + Serialize>(inspection: &mut Inspection, reader: &Reader<K>, namespace: &str) {
    for object in reader.in_namespace(namespace) {
        inspection.add(&json!(*object));
    }
}

fn phase(pod: &CachedPod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

fn holds(pod: &CachedPod, kind: &str) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == kind && condition.status == "True")
}

/// The order in which pods are read, so that mere warnings do not hide a failure.
fn rank(pod: &CachedPod) -> u8 {
    let is_run = pod.owner_references().iter().any(|owner| owner.kind == "Job");
    if holds(pod, problems::INVALID_SETTINGS) || holds(pod, problems::CALLS_FAILING) {
        0
    } else if phase(pod) == "Failed" {
        3
    } else if is_run || holds(pod, "Ready") || holds(pod, problems::WAITING_FOR_PEER) {
        2
    } else {
        1
    }
}

fn may_have_problem(pod: &CachedPod) -> bool {
    match phase(pod) {
        _ if pod.metadata.deletion_timestamp.is_some() => false,
        "Succeeded" => false,
        "Failed" => pod.owner_references().is_empty(),
        _ => !holds(pod, "Ready") || holds(pod, problems::PROBLEM),
    }
}
