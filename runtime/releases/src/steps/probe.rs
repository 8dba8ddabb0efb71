//! Looks at a release's live workloads and their pods.

use sampan_api::selector::LabelSelector;
use sampan_manifests::Target;
use serde_json::Value;

use crate::api::{Release, escape, optional};
use crate::health::{self, Sample};
use crate::workloads::{is, text};

/// Kinds that are always ready, and may be large.
const PASSIVE: [&str; 3] = ["ConfigMap", "Secret", "CustomResourceDefinition"];
/// Kinds whose pods must keep running.
const WORKLOADS: [&str; 5] =
    ["Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController"];

impl Release {
    /// The readiness of these objects, and the restarts of their pods.
    pub(super) async fn sample(&self, targets: &[Target]) -> Result<Sample, String> {
        let mut sample = Sample::default();
        for target in targets {
            if PASSIVE.contains(&target.kind.as_str()) {
                continue;
            }
            let Some(live) = self.applier.get(target).await.map_err(|error| error.to_string())? else {
                // A Job may delete itself when it is complete.
                if target.kind != "Job" {
                    sample.unready.get_or_insert_with(|| format!("{target} does not exist"));
                }
                continue;
            };
            let unready = health::unready(&live);
            let pods = if target.kind == "Pod" { vec![live] } else { self.pods_of(target, &live).await? };
            for pod in &pods {
                let name = format!("{}/{}", text(pod, "/metadata/namespace"), text(pod, "/metadata/name"));
                sample.restarts.insert(name, health::restarts(pod));
            }
            if let Some(why) = unready {
                let cause = pods.iter().find_map(health::pod_trouble).filter(|cause| *cause != why);
                let cause = cause.map(|cause| format!(" ({cause})")).unwrap_or_default();
                sample.unready.get_or_insert_with(|| format!("{target}: {why}{cause}"));
            }
        }
        Ok(sample)
    }

    /// The pods of a workload that are not being deleted.
    async fn pods_of(&self, target: &Target, live: &Value) -> Result<Vec<Value>, String> {
        let is_built_in = ["apps/v1", "v1"].contains(&target.api_version.as_str());
        if !is_built_in || !WORKLOADS.contains(&target.kind.as_str()) {
            return Ok(Vec::new());
        }
        let selector = live.pointer("/spec/selector");
        let set = serde_json::json!({"matchLabels": selector});
        let selector =
            LabelSelector::from_json(if target.api_version == "v1" { Some(&set) } else { selector })?;
        let namespace = target.namespace.as_deref().unwrap_or_default();
        let path =
            format!("/api/v1/namespaces/{namespace}/pods?labelSelector={}", escape(&selector.to_string()));
        let mut pods = self.list(&path).await?;
        pods.retain(|pod| pod.pointer("/metadata/deletionTimestamp").is_none());
        Ok(pods)
    }

    /// Deletes the pods of a failed revision of StatefulSets: their controller waits for ever for such a pod to get ready.
    pub(super) async fn replace_stuck_pods(&self, targets: &[Target]) -> Result<(), String> {
        for target in targets {
            if target.kind != "StatefulSet" {
                continue;
            }
            let Some(set) = self.applier.get(target).await.map_err(|error| error.to_string())? else {
                continue;
            };
            if set.pointer("/status/observedGeneration") != set.pointer("/metadata/generation") {
                continue;
            }
            for pod in self.pods_of(target, &set).await? {
                let revision = text(&pod, "/metadata/labels/controller-revision-hash");
                if !is(&pod, "Ready") && revision != text(&set, "/status/updateRevision") {
                    let (namespace, name) = (text(&pod, "/metadata/namespace"), text(&pod, "/metadata/name"));
                    let path = format!("/api/v1/namespaces/{namespace}/pods/{name}");
                    optional(self.applier.request(http::Method::DELETE, &path, None).await)?;
                }
            }
        }
        Ok(())
    }
}
