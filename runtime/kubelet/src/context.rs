//! The state that all parts of the node agent share.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use parking_lot::{Mutex, RwLock};
use sampan_client::{EventType, Recorder};
use sampan_cri::ContainerId;
use tokio::sync::Notify;

use crate::config::Config;
use crate::devices::Devices;
use crate::env::field::PodAddresses;
use crate::objects::Objects;
use crate::paths::Paths;
use crate::pod::admission::NodeView;
use crate::pod::ledger::Ledger;
use crate::pod::resources::Amounts;
use crate::pod::spec;
use crate::runs::RunRecords;
use crate::status::StatusManager;
use crate::volumes::Volumes;

/// The state that all parts of the node agent share. One per node, behind an `Arc`.
#[derive(Debug)]
pub struct Context {
    /// The agent's configuration.
    pub config: Config,
    /// The node's directories.
    pub paths: Paths,
    /// Records events.
    pub recorder: Recorder,
    /// Writes pods' statuses.
    pub statuses: StatusManager,
    /// The config maps and secrets that pods refer to.
    pub objects: Arc<Objects>,
    /// Sets up volumes.
    pub volumes: Volumes,
    /// Assigns devices.
    pub devices: Devices,
    /// The node's allocatable resources.
    pub allocatable: Amounts,
    /// The node's state for admission.
    pub node: RwLock<NodeView>,
    /// Notified when another component has set the node's status to `Unknown`.
    pub status_unknown: Notify,
    /// Notified when the node's object says that the node is not ready, whoever has written that.
    pub status_unready: Notify,
    /// Notified when the object of a site's node was deleted.
    pub site_node_deleted: Notify,
    /// Notified when the node's status must be written again.
    pub report: Notify,
    /// Notified when the container runtime responds again.
    pub runtime_recovered: Notify,
    /// The node's data plan in the API.
    pub data_plan: Mutex<crate::node::data_plan::View>,
    /// The resources that pods have reserved.
    pub ledger: Mutex<Ledger>,
    /// Containers that ended only because the node was shut down.
    pub interrupted: HashSet<ContainerId>,
    /// The record of runs.
    pub runs: Arc<RunRecords>,
    /// The addresses that pods had before the agent started, by UID.
    pub former_addresses: Mutex<HashMap<String, Vec<IpAddr>>>,
    /// The IDs of the images that were pulled for pods' successors, by the UIDs of those pods. They count as in use.
    pub next_images: Mutex<HashMap<String, HashSet<String>>>,
}

impl Context {
    /// Records a Kubernetes event about a pod, or a container of it.
    pub fn record_event(
        &self,
        pod: &Pod,
        container: Option<&str>,
        kind: EventType,
        reason: &str,
        message: impl Into<String>,
    ) {
        self.recorder.event(&spec::object_reference(pod, container), kind, reason, message);
    }

    /// Records an event of the node itself.
    pub fn record_node_event(&self, kind: EventType, reason: &str, message: impl Into<String>) {
        let name = &self.config.node_name;
        let node = ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("Node".into()),
            name: Some(name.clone()),
            // Clients find a node's events by its name in this field, not by its UID.
            uid: Some(name.clone()),
            ..ObjectReference::default()
        };
        self.recorder.event(&node, kind, reason, message);
    }

    /// The facts of a pod with these addresses.
    pub fn pod_addresses(&self, addresses: &[IpAddr]) -> PodAddresses {
        PodAddresses { pod_ips: addresses.to_vec(), host_ips: self.config.network.node_addresses() }
    }
}
