//! Finds what is not ready at a site, by the verdicts of `sampan_readiness`.
//!
//! The caches suffice while all is ready. They lack the details of pods, so a cause is read from the API.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use kube::ResourceExt as _;
use kube::api::{Api, ApiResource, DynamicObject, ListParams};
use sampan_client::{CachedPod, Reader};
use sampan_readiness::{Readiness, node_readiness, pod_readiness, pod_selector, readiness};
use serde_json::{Value, json};

/// Causes are read for at most this many workloads of a site, and as many other pods.
const MAX_EXAMINED: usize = 5;
/// At most this many pods of a workload are read.
const MAX_PODS: u32 = 50;

/// An object that is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Problem {
    /// Its kind and name.
    pub(super) object: String,
    pub(super) verdict: Readiness,
}

/// The caches of what runs at sites.
pub(super) struct Workloads {
    pub(super) client: kube::Client,
    pub(super) deployments: Reader<Deployment>,
    pub(super) stateful_sets: Reader<StatefulSet>,
    pub(super) daemon_sets: Reader<DaemonSet>,
    pub(super) pods: Reader<CachedPod>,
}

impl Workloads {
    pub(super) async fn synced(&self) -> bool {
        self.deployments.synced().await
            && self.stateful_sets.synced().await
            && self.daemon_sets.synced().await
            && self.pods.synced().await
    }

    /// What is not ready, in a stable order: nodes, workloads, other pods, and releases that have never run.
    pub(super) async fn problems(
        &self,
        nodes: &[Arc<Node>],
        namespaces: &[Arc<Namespace>],
        releases: &[Arc<DynamicObject>],
    ) -> Result<Vec<Problem>, kube::Error> {
        let mut problems = Vec::new();
        let mut add = |kind: &str, name: &str, verdict: Readiness| {
            problems
                .extend((!verdict.is_ready()).then(|| Problem { object: format!("{kind} {name}"), verdict }));
        };
        for node in nodes {
            let conditions = node.status.as_ref().map(|status| &status.conditions);
            add("Node", &node.name_any(), node_readiness(&json!({"status": {"conditions": conditions}})));
        }
        let namespaces: Vec<String> = namespaces.iter().map(|namespace| namespace.name_any()).collect();
        for workload in self.unready_workloads(&namespaces) {
            let text = |pointer| workload.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
            let selector = pod_selector(&workload).unwrap_or_default();
            let pods =
                self.read_pods(text("/metadata/namespace"), ListParams::default().labels(&selector)).await?;
            add(text("/kind"), text("/metadata/name"), readiness(&workload, &pods));
        }
        for pod in self.unready_pods(nodes, &namespaces) {
            let (namespace, name) = (pod.namespace().unwrap_or_default(), pod.name_any());
            let only = ListParams::default().fields(&format!("metadata.name={name}"));
            for pod in self.read_pods(&namespace, only).await? {
                add("Pod", &format!("{namespace}/{name}"), pod_readiness(&pod));
            }
        }
        for release in releases.iter().filter(|release| super::summary::running_version(release).is_none()) {
            let status = release.data.get("status");
            let object = json!({"apiVersion": "sampan.dev/v1", "kind": "Release", "status": status});
            add("Release", &release.name_any(), readiness(&object, &[]));
        }
        Ok(problems)
    }

    fn unready_workloads(&self, namespaces: &[String]) -> Vec<Value> {
        let of_namespace = |namespace: &String| {
            let deployments = self.deployments.in_namespace(namespace).into_iter().map(|one| json!(*one));
            let stateful_sets = self.stateful_sets.in_namespace(namespace).into_iter().map(|one| json!(*one));
            let daemon_sets = self.daemon_sets.in_namespace(namespace).into_iter().map(|one| json!(*one));
            deployments.chain(stateful_sets).chain(daemon_sets)
        };
        let all = namespaces.iter().flat_map(of_namespace);
        all.filter(|workload| !readiness(workload, &[]).is_ready()).take(MAX_EXAMINED).collect()
    }

    /// The pods that no workload of the site speaks for: those of the fleet's workloads, and those without a controller.
    fn unready_pods(&self, nodes: &[Arc<Node>], namespaces: &[String]) -> Vec<Arc<CachedPod>> {
        let is_foreign = |pod: &Arc<CachedPod>| pod.namespace().is_none_or(|own| !namespaces.contains(&own));
        let foreign = nodes.iter().flat_map(|node| self.pods.on_node(&node.name_any())).filter(is_foreign);
        let bare = namespaces.iter().flat_map(|namespace| self.pods.without_controller(namespace));
        let mut pods: Vec<_> = foreign.chain(bare).filter(|pod| should_be_ready_but_is_not(pod)).collect();
        // The counts of a workload do not show a pod with invalid settings, which stays in its Services.
        let all = nodes.iter().flat_map(|node| self.pods.on_node(&node.name_any()));
        pods.extend(all.filter(|pod| has_invalid_settings(pod)));
        pods.sort_by_key(|pod| (pod.namespace(), pod.name_any()));
        pods.dedup_by_key(|pod| (pod.namespace(), pod.name_any()));
        pods.truncate(MAX_EXAMINED);
        pods
    }

    async fn read_pods(&self, namespace: &str, selection: ListParams) -> Result<Vec<Value>, kube::Error> {
        let kind = ApiResource::erase::<Pod>(&());
        let api = Api::<DynamicObject>::namespaced_with(self.client.clone(), namespace, &kind);
        Ok(api.list(&selection.limit(MAX_PODS)).await?.items.iter().map(|pod| json!(pod)).collect())
    }
}

fn has_invalid_settings(pod: &CachedPod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == sampan_api::problems::INVALID_SETTINGS)
}

/// Pods that have ended or are ending, and those of Jobs, which come and go, say nothing about a site.
fn should_be_ready_but_is_not(pod: &CachedPod) -> bool {
    let status = pod.status.as_ref();
    let has_ended = matches!(status.and_then(|status| status.phase.as_deref()), Some("Succeeded" | "Failed"));
    let mut conditions = status.into_iter().flat_map(|status| status.conditions.iter().flatten());
    !has_ended
        && pod.metadata.deletion_timestamp.is_none()
        && pod.owner_references().iter().all(|owner| owner.kind != "Job")
        && !conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}
