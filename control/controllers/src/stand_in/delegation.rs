//! The object by which the servers give a node its part of one workload, and by which the node reports back.

use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::ClusterResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

use super::workload::Share;

/// The label with the name of a Delegation's node. The API server shows a node only the objects that have its name.
pub(super) const NODE_LABEL: &str = "sampan.dev/node";

/// See the module. Its name is the workload's UID, a dot, and the node's name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Delegation {
    /// Its metadata.
    pub metadata: ObjectMeta,
    /// What the servers have written.
    pub spec: DelegationSpec,
    /// What the node has written, and the servers' answer.
    pub status: DelegationStatus,
}

/// The servers' part of a [`Delegation`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DelegationSpec {
    /// The node.
    pub node_name: String,
    /// The workload.
    pub workload: WorkloadRef,
    /// How many pods the node keeps running.
    pub replicas: u32,
    /// Which pods of a StatefulSet these are.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub ordinals: BTreeSet<u32>,
    /// Whether an update is going to stop pods of the node, and waits for [`DelegationStatus::held_generation`].
    pub is_updating: bool,
    /// The digest of the share before admission: while it stays, no dry run is repeated.
    pub source_digest: String,
    /// The digests of the latest templates that the node was given. Only pods from these are adopted.
    pub issued: Vec<String>,
    /// Since when some of these are no longer in the share.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub superseded_at: Option<Timestamp>,
    /// The objects of the workload's namespace that the node may read for the templates, as `PLURAL/NAME`.
    pub references: Vec<String>,
    /// The [`Share`] as JSON. As text it takes a tenth of the memory, and the servers' cache drops it.
    pub share: String,
}

/// Names a workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkloadRef {
    /// Its kind.
    pub kind: String,
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its UID.
    pub uid: String,
    /// The generation from which the share was made.
    pub generation: i64,
}

/// The node's part of a [`Delegation`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DelegationStatus {
    /// The workload's generation whose share the node has on its disk, with the objects that the templates name.
    pub held_generation: i64,
    /// Whether the node has gone back to an earlier version alone. It reports its pods once the servers have followed.
    pub has_gone_back: bool,
    /// The node's [`Report`](super::Report) as JSON. The servers remove it when they have adopted it.
    pub report: String,
    /// The ID of that report.
    pub report_id: String,
    /// The ID of the report that the servers have adopted last.
    pub adopted_id: String,
}

impl Delegation {
    /// Its name.
    pub fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    /// Decodes the share.
    ///
    /// # Errors
    /// When it is from a later version whose format this one does not know.
    pub fn share(&self) -> serde_json::Result<Share> {
        serde_json::from_str(&self.spec.share)
    }

    /// Whether the node has sent a report that waits for adoption.
    pub(super) fn has_open_report(&self) -> bool {
        !self.status.report_id.is_empty() && self.status.report_id != self.status.adopted_id
    }
}

/// The name of the Delegation of a workload to a node.
pub(super) fn name(workload_uid: &str, node: &str) -> String {
    format!("{workload_uid}.{node}")
}

impl k8s_openapi::Resource for Delegation {
    const API_VERSION: &'static str = "sampan.dev/v1";
    const GROUP: &'static str = "sampan.dev";
    const KIND: &'static str = "Delegation";
    const VERSION: &'static str = "v1";
    const URL_PATH_SEGMENT: &'static str = "delegations";
    type Scope = ClusterResourceScope;
}

impl k8s_openapi::Metadata for Delegation {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
