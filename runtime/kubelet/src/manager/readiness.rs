//! The readiness of the node and its pods as this process has observed it. The statuses in the API may still be those
//! of an earlier process.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use sampan_cri::RuntimeError;
use tokio::sync::watch;

use super::{Manager, Slot};
use crate::pod::spec;

/// Reads the readiness; it does not keep the kubelet alive.
#[derive(Clone, Debug)]
pub struct Readiness {
    manager: Weak<Manager>,
    reported: watch::Receiver<bool>,
}

/// A pod that is meant to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodReadiness {
    /// Its UID.
    pub uid: String,
    /// `NAMESPACE/NAME`.
    pub name: String,
    /// Whether it is ready, whatever problems its programs report.
    pub is_ready: bool,
    /// Whether the node has rejected or evicted it.
    pub has_failed: bool,
}

impl Readiness {
    pub(crate) fn new(manager: &Arc<Manager>, reported: watch::Receiver<bool>) -> Self {
        Self { manager: Arc::downgrade(manager), reported }
    }

    /// Whether the node is registered and has reported itself ready.
    #[must_use]
    pub fn has_reported(&self) -> bool {
        *self.reported.borrow()
    }

    /// Under disk pressure: a sentence that names the disk's largest users.
    #[must_use]
    pub fn disk_users(&self) -> Option<String> {
        self.manager.upgrade()?.context().node.read().disk_users.clone()
    }

    /// The pods that have neither completed nor been deleted; `None` until the node knows all its pods.
    #[must_use]
    pub fn pods(&self) -> Option<Vec<PodReadiness>> {
        let manager = self.manager.upgrade().filter(|manager| manager.mirrors().is_some())?;
        Some(manager.all().iter().filter_map(|slot| describe(slot)).collect())
    }

    /// The node's conditions as they were last observed, whether or not a server has them.
    #[must_use]
    pub fn conditions(&self) -> Vec<k8s_openapi::api::core::v1::NodeCondition> {
        self.manager
            .upgrade()
            .map(|manager| manager.context().node.read().conditions.clone())
            .unwrap_or_default()
    }

    /// Calls `visit` with the metadata of each pod, and with the status that this process has seen.
    pub fn visit_pods(&self, visit: &mut dyn FnMut(&serde_json::Value)) {
        let Some(manager) = self.manager.upgrade() else { return };
        for slot in manager.all() {
            let inner = slot.inner.lock();
            if inner.state.gone {
                continue;
            }
            // Of an earlier process's status, only a pod's end still holds.
            let has_ended = spec::is_terminal(spec::reported_phase(&inner.pod));
            let ended = if has_ended { inner.pod.status.as_ref() } else { None };
            let object = serde_json::json!({
                "apiVersion": "v1",
                "kind": "Pod",
                "metadata": inner.pod.metadata,
                "spec": {"nodeName": manager.context().config.node_name},
                "status": inner.reported.as_ref().or(ended),
            });
            drop(inner);
            visit(&object);
        }
    }

    /// Takes and releases the lock of each pod, and so never returns if one is deadlocked.
    pub fn wait_for_locks(&self) {
        let slots = self.manager.upgrade().map(|manager| manager.all());
        slots.iter().flatten().for_each(|slot| drop(slot.inner.lock()));
    }

    /// The IDs of the images of these pods' containers.
    ///
    /// # Errors
    /// When the runtime cannot list its containers.
    pub async fn images(&self) -> Result<Vec<String>, RuntimeError> {
        let Some(manager) = self.manager.upgrade() else { return Ok(Vec::new()) };
        let pods: BTreeSet<String> =
            manager.all().iter().filter_map(|slot| describe(slot)).map(|pod| pod.uid).collect();
        let containers = manager.context().config.runtime.list_containers(None).await?;
        let own = containers.into_iter().filter(|container| pods.contains(container.pod.uid.as_str()));
        Ok(own.map(|container| container.image_id).collect::<BTreeSet<_>>().into_iter().collect())
    }
}

fn describe(slot: &Slot) -> Option<PodReadiness> {
    let inner = slot.inner.lock();
    let (pod, own) = (&inner.pod, inner.reported.as_ref());
    let phase = own.and_then(|status| status.phase.as_deref()).unwrap_or(spec::reported_phase(pod));
    let policy = spec::spec(pod).and_then(|spec| spec.restart_policy.as_deref());
    let has_completed = spec::is_terminal(phase) && policy.is_some_and(|policy| policy != "Always");
    if has_completed || inner.state.gone || spec::is_deleted(pod) {
        return None;
    }
    let observed = serde_json::json!({"status": own});
    Some(PodReadiness {
        uid: spec::uid(pod).to_owned(),
        name: format!("{}/{}", spec::namespace(pod), spec::name(pod)),
        is_ready: !spec::is_terminal(phase) && sampan_readiness::runtime_readiness(&observed).is_ready(),
        has_failed: spec::is_terminal(phase),
    })
}
