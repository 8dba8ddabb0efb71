//! A pod as the scheduler and the controllers keep it in memory. Pods are by far the most numerous objects, so this
//! has only what these components read, and replicas share one spec. Fields have the names of the API's.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::ops::Deref;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStatus, Pod, PodCondition, PodIP, PodSpec, PodStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::{Metadata, Resource};
use serde::Deserialize;

/// What an object carries only for `kubectl apply`.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The conditions that a pod reaches on its way to `Ready`.
const START_CONDITIONS: [&str; 4] =
    ["PodScheduled", "PodReadyToStartContainers", "Initialized", "ContainersReady"];

/// See the module. It cannot be serialised, so that it is never written back in place of the whole pod.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(from = "Pod")]
pub struct CachedPod {
    /// Without managed fields, `generateName` and the annotation of `kubectl apply`.
    pub metadata: ObjectMeta,
    /// What was asked for.
    pub spec: Option<CachedSpec>,
    /// What was reported.
    pub status: Option<CachedStatus>,
}

/// A pod's spec. What replicas have in common is reached by [`Deref`]: of containers it has name, image, ports,
/// resources and restart policy, and of volumes those that are claims.
#[derive(Clone, Debug, PartialEq)]
pub struct CachedSpec {
    /// The node that the pod is bound to.
    pub node_name: Option<String>,
    /// The pod's own host name.
    pub hostname: Option<String>,
    common: Arc<PodSpec>,
}

/// A pod's status.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(from = "PodStatus")]
pub struct CachedStatus {
    /// `Pending`, `Running`, `Succeeded` or `Failed`.
    pub phase: Option<String>,
    /// Why the pod is in its phase, such as `Evicted`.
    pub reason: Option<String>,
    /// Its conditions. Those of its start that are true are kept only once the pod has failed or is being deleted:
    /// a job's failure policy may name them then.
    pub conditions: Option<Vec<PodCondition>>,
    /// The node on which the scheduler makes room for it.
    pub nominated_node_name: Option<String>,
    /// `Guaranteed`, `Burstable` or `BestEffort`.
    pub qos_class: Option<String>,
    /// Its first address.
    pub pod_ip: Option<String>,
    /// All its addresses.
    pub pod_ips: Option<Vec<PodIP>>,
    /// When its node accepted it.
    pub start_time: Option<Time>,
    /// Of its init containers and sidecars.
    pub init_container_statuses: Option<Vec<CachedContainerStatus>>,
    /// Of its other containers.
    pub container_statuses: Option<Vec<CachedContainerStatus>>,
}

/// A container's status.
#[derive(Clone, Debug, PartialEq)]
pub struct CachedContainerStatus {
    /// The container's name.
    pub name: String,
    /// How often it was restarted.
    pub restart_count: i32,
    /// Why it waits, or how it ended; `None` while it runs.
    pub state: Option<Box<ContainerState>>,
}

impl From<Pod> for CachedPod {
    fn from(pod: Pod) -> Self {
        let mut metadata = ObjectMeta { managed_fields: None, generate_name: None, ..pod.metadata };
        metadata.annotations.iter_mut().for_each(|all| drop(all.remove(LAST_APPLIED)));
        metadata.annotations.take_if(|all| all.is_empty());
        metadata.owner_references = metadata.owner_references.map(exact);
        let mut status = pod.status;
        if let Some(PodStatus { phase, conditions: Some(conditions), .. }) = &mut status
            && phase.as_deref() != Some("Failed")
            && metadata.deletion_timestamp.is_none()
        {
            conditions.retain(|one| one.status != "True" || !START_CONDITIONS.contains(&one.type_.as_str()));
        }
        Self { metadata, spec: pod.spec.map(Into::into), status: status.map(Into::into) }
    }
}

impl From<PodSpec> for CachedSpec {
    fn from(mut spec: PodSpec) -> Self {
        let trim = |container: Container| {
            let Container { name, image, ports, resources, restart_policy, .. } = container;
            Container { name, image, ports, resources, restart_policy, ..Default::default() }
        };
        spec.containers = exact(spec.containers.into_iter().map(trim));
        spec.init_containers = spec.init_containers.map(|all| exact(all.into_iter().map(trim)));
        spec.volumes = spec.volumes.map(|mut volumes| {
            volumes.retain(|volume| volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some());
            exact(volumes)
        });
        Self { node_name: spec.node_name.take(), hostname: spec.hostname.take(), common: Arc::new(spec) }
    }
}

impl From<PodStatus> for CachedStatus {
    fn from(status: PodStatus) -> Self {
        let trim = |status: ContainerStatus| CachedContainerStatus {
            name: status.name,
            restart_count: status.restart_count,
            state: status.state.filter(|state| state.running.is_none()).map(Box::new),
        };
        let trim_all = |all: Vec<ContainerStatus>| exact(all.into_iter().map(trim));
        Self {
            phase: status.phase,
            reason: status.reason,
            conditions: status.conditions.map(exact),
            nominated_node_name: status.nominated_node_name,
            qos_class: status.qos_class,
            pod_ip: status.pod_ip,
            pod_ips: status.pod_ips.map(exact),
            start_time: status.start_time,
            init_container_statuses: status.init_container_statuses.map(trim_all),
            container_statuses: status.container_statuses.map(trim_all),
        }
    }
}

/// The items in a new vector without spare room. Shrinking one in place would leave holes in the heap.
fn exact<T>(items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>) -> Vec<T> {
    let items = items.into_iter();
    let mut exact = Vec::with_capacity(items.len());
    exact.extend(items);
    exact
}

impl Deref for CachedSpec {
    type Target = PodSpec;

    fn deref(&self) -> &PodSpec {
        &self.common
    }
}

impl Resource for CachedPod {
    const API_VERSION: &'static str = Pod::API_VERSION;
    const GROUP: &'static str = Pod::GROUP;
    const KIND: &'static str = Pod::KIND;
    const VERSION: &'static str = Pod::VERSION;
    const URL_PATH_SEGMENT: &'static str = Pod::URL_PATH_SEGMENT;
    type Scope = <Pod as Resource>::Scope;
}

impl Metadata for CachedPod {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// The different specs of an informer's pods.
#[derive(Default)]
pub(crate) struct SharedSpecs {
    by_hash: HashMap<u64, Arc<PodSpec>>,
    /// The number of specs at which those that no pod has any more are dropped.
    sweep_at: usize,
}

impl SharedSpecs {
    /// Replaces a pod's spec by an equal one that other pods have.
    pub(crate) fn share(&mut self, pod: &mut CachedPod) {
        let Some(spec) = &mut pod.spec else { return };
        let Ok(text) = serde_json::to_vec(&*spec.common) else { return };
        let hash = self.by_hash.hasher().hash_one(text);
        let known = self.by_hash.entry(hash).or_insert_with(|| Arc::clone(&spec.common));
        if *known == spec.common {
            spec.common = Arc::clone(known);
        }
        if self.by_hash.len() > self.sweep_at {
            self.by_hash.retain(|_, spec| Arc::strong_count(spec) > 1);
            self.sweep_at = self.by_hash.len() * 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(node: &str, image: &str, phase: &str) -> CachedPod {
        serde_json::from_value(json!({
            "metadata": {"name": "p", "annotations": {LAST_APPLIED: "{}", "cost": "5"}},
            "spec": {
                "nodeName": node,
                "containers": [{"name": "c", "image": image, "env": [{"name": "A"}], "ports": [{"containerPort": 80}]}],
                "volumes": [
                    {"name": format!("token-{node}"), "emptyDir": {}},
                    {"name": "d", "persistentVolumeClaim": {"claimName": "data"}},
                ],
            },
            "status": {
                "phase": phase,
                "conditions": [{"type": "Initialized", "status": "True"}, {"type": "Ready", "status": "True"}],
                "containerStatuses": [{"name": "c", "restartCount": 3, "state": {"terminated": {"exitCode": 7}}}],
            },
        }))
        .unwrap()
    }

    #[test]
    fn a_pod_keeps_what_controllers_read() {
        let CachedPod { metadata, spec, status } = pod("n", "i", "Running");
        assert_eq!(json!(metadata), json!({"name": "p", "annotations": {"cost": "5"}}));
        let common = json!({
            "containers": [{"name": "c", "image": "i", "ports": [{"containerPort": 80}]}],
            "volumes": [{"name": "d", "persistentVolumeClaim": {"claimName": "data"}}],
        });
        assert_eq!(json!(spec.as_deref()), common);
        let status = status.unwrap();
        assert_eq!(json!(status.conditions), json!([{"type": "Ready", "status": "True"}]));
        assert_eq!(
            json!(status.container_statuses.unwrap()[0].state),
            json!({"terminated": {"exitCode": 7}})
        );
        assert_eq!(pod("n", "i", "Failed").status.unwrap().conditions.unwrap().len(), 2);
    }

    #[test]
    fn replicas_share_their_spec_and_unused_specs_are_dropped() {
        let mut specs = SharedSpecs::default();
        let mut shared = |node: &str, image: &str| {
            let mut pod = pod(node, image, "Running");
            specs.share(&mut pod);
            pod.spec.unwrap()
        };
        let (first, other) = (shared("a", "v1"), shared("a", "v2"));
        (0..100).for_each(|number| drop(shared("a", &number.to_string())));
        let second = shared("b", "v1");
        assert!(Arc::ptr_eq(&first.common, &second.common) && !Arc::ptr_eq(&first.common, &other.common));
        assert_eq!((first.node_name.as_deref(), second.node_name.as_deref()), (Some("a"), Some("b")));
        assert!(specs.by_hash.len() < 10);
    }
}
