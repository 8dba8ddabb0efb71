//! Which platform images and runtime classes are for (WebAssembly or Linux containers), and which nodes run Linux
//! containers besides WebAssembly. Part of the cache; no I/O.
//!
//! Users need not set labels for this. The platform follows from the images that nodes hold, and from registries, which
//! the server's process queries for the scheduler through the trait `LookUp`.

use std::collections::HashMap;

use k8s_openapi::api::core::v1::{Node, PodSpec};
use k8s_openapi::api::node::v1::RuntimeClass;
use sampan_api::images::{LINUX_LABEL, NOT_SUPPORTED, WASM_HANDLERS, stand_in};
use sampan_client::CachedPod;

use crate::images::Images;

/// The platform that an image is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Platform {
    /// WebAssembly, which every node runs.
    Wasm,
    /// Linux containers, which need a runtime for them on the node.
    Linux,
}

/// Which platform a pod needs on its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequiredPlatform {
    /// Any node will do.
    Any,
    /// A node that runs Linux containers.
    Linux,
    /// The platform is unknown and cannot be looked up: a node that runs both is the safer choice.
    Unknown,
    /// Unknown until the platforms of these images have been looked up.
    NeedsLookUp(Vec<String>),
}

/// The known platforms of images and runtime classes, and the number of nodes that run each.
#[derive(Debug, Default)]
pub struct Platforms {
    /// How many nodes run Linux containers.
    linux: usize,
    /// How many nodes do not.
    others: usize,
    /// Platforms by image, as pods name it; `None` if the look-up failed.
    images: HashMap<String, Option<Platform>>,
    classes: HashMap<String, Platform>,
}

/// Whether a node runs Linux containers.
pub fn runs_linux(node: &Node) -> bool {
    node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(LINUX_LABEL))
}

/// The image that a pod's node cannot run, if the pod waits for this reason.
pub fn unsupported(pod: &CachedPod) -> Option<&str> {
    let (spec, status) = (pod.spec.as_ref()?, pod.status.as_ref()?);
    let mut statuses =
        [&status.init_container_statuses, &status.container_statuses].into_iter().flatten().flatten();
    let waits = statuses.find(|status| {
        let waiting = status.state.as_ref().and_then(|state| state.waiting.as_ref());
        waiting.is_some_and(|waiting| waiting.reason.as_deref() == Some(NOT_SUPPORTED))
    })?;
    let mut containers = spec.init_containers.iter().flatten().chain(&spec.containers);
    containers.find(|container| container.name == waits.name)?.image.as_deref()
}

/// Whether a controller replaces the pod once it is deleted, by a pod that may go to another node.
pub fn is_replaced_when_deleted(pod: &CachedPod) -> bool {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let owner = owners.find(|owner| owner.controller == Some(true));
    owner.is_some_and(|owner| !matches!(owner.kind.as_str(), "DaemonSet" | "Node"))
}

impl Platforms {
    /// Whether some nodes run Linux containers and others do not: only then does a pod's platform matter.
    pub fn is_mixed(&self) -> bool {
        self.linux > 0 && self.others > 0
    }

    /// What a pod needs, by its runtime class and images. `held`: the images that nodes report to hold; `is_linux`:
    /// whether the node with this name runs Linux containers.
    pub fn need(&self, spec: &PodSpec, held: &Images, is_linux: impl Fn(&str) -> bool) -> RequiredPlatform {
        let class = spec.runtime_class_name.as_deref().and_then(|class| self.classes.get(class));
        match class {
            Some(Platform::Wasm) => return RequiredPlatform::Any,
            Some(Platform::Linux) => return RequiredPlatform::Linux,
            None => {}
        }
        let (mut unclear, mut ask) = (false, Vec::new());
        let containers = spec.init_containers.iter().flatten().chain(&spec.containers);
        for image in containers.filter_map(|container| container.image.as_deref()) {
            // A node without Linux containers holds this image, so any node can run it.
            let runs = held.get(image).is_some_and(|image| image.nodes.iter().any(|node| !is_linux(node)));
            match self.images.get(image) {
                _ if runs => {}
                Some(Some(Platform::Wasm)) => {}
                // Nodes without Linux containers can run the toolbox in place of this image.
                _ if stand_in(image).is_some() => unclear = true,
                Some(Some(Platform::Linux)) => return RequiredPlatform::Linux,
                Some(None) => unclear = true,
                None => ask.push(image.to_owned()),
            }
        }
        match (ask.is_empty(), unclear) {
            (false, _) => RequiredPlatform::NeedsLookUp(ask),
            (true, true) => RequiredPlatform::Unknown,
            (true, false) => RequiredPlatform::Any,
        }
    }

    /// Records the platform of an image; `None`: the look-up failed.
    pub fn learn(&mut self, image: &str, platform: Option<Platform>) {
        self.images.insert(image.to_owned(), platform);
    }

    /// Removes the platform of an image, as it is no longer valid.
    pub fn forget(&mut self, image: &str) {
        self.images.remove(image);
    }

    /// Adds or updates a runtime class.
    pub fn set_class(&mut self, class: &RuntimeClass) {
        let wasm = WASM_HANDLERS.contains(&class.handler.as_str());
        let name = class.metadata.name.clone().unwrap_or_default();
        self.classes.insert(name, if wasm { Platform::Wasm } else { Platform::Linux });
    }

    /// Removes a runtime class.
    pub fn remove_class(&mut self, name: &str) {
        self.classes.remove(name);
    }

    /// Updates the numbers of nodes after a node was added, changed or removed.
    pub(crate) fn replace(&mut self, old: Option<&Node>, new: Option<&Node>) {
        if let Some(old) = old {
            let count = if runs_linux(old) { &mut self.linux } else { &mut self.others };
            *count = count.saturating_sub(1);
        }
        if let Some(new) = new {
            *(if runs_linux(new) { &mut self.linux } else { &mut self.others }) += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn pods_are_found_that_wait_for_an_image_which_their_node_does_not_run() {
        let pod = |reason: &str, owner: &str| -> CachedPod {
            let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
            let status = |name: &str, state| json!({"name": name, "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state});
            serde_json::from_value(json!({
                "metadata": {"ownerReferences": [
                    {"apiVersion": "v1", "kind": owner, "name": "o", "uid": "u", "controller": true}
                ]},
                "spec": {"containers": [{"name": "a", "image": "app"}, {"name": "b", "image": "nginx"}]},
                "status": {"containerStatuses": [
                    status("a", waiting("ContainerCreating")), status("b", waiting(reason))
                ]},
            }))
            .unwrap()
        };
        assert_eq!(unsupported(&pod(NOT_SUPPORTED, "ReplicaSet")), Some("nginx"));
        assert_eq!(unsupported(&pod("ErrImagePull", "ReplicaSet")), None);
        for (owner, again) in [("ReplicaSet", true), ("Job", true), ("DaemonSet", false), ("Node", false)] {
            assert_eq!(is_replaced_when_deleted(&pod("", owner)), again, "{owner}");
        }
        assert!(!is_replaced_when_deleted(&CachedPod::default()));
    }
}
