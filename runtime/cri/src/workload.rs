//! What a runtime learns about a pod's workload, for state that outlasts the pod: the sessions of message handlers.

use serde::{Deserialize, Serialize};

/// The controller that replaces a pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// Its kind. The pods of a Deployment name the Deployment, not their ReplicaSet.
    pub kind: String,
    /// Its name, in the pod's namespace.
    pub name: String,
}

/// Who continues the work of a pod that ends for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Succession {
    /// Pods of its workload run on other nodes.
    Peers,
    /// None does, and a successor would run on this node.
    ThisNode,
    /// A successor may run on any node, or the API server did not respond.
    Unknown,
}
