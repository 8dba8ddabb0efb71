//! The labels, such as a site, that a machine got when it joined. Enrolment records them in the store; they outlive the Node.

use std::collections::BTreeMap;

use sampan_api::sites;
use sampan_api::status::Status;
use sampan_store::{Op, RangeRequest, Storage, Txn};
use serde::{Deserialize, Serialize};

use crate::errors::storage_status;

/// The prefix in the store below which enrolment records, for a node's name, a machine's `key` and its `labels`.
pub const ASSIGNED_LABELS: &str = "/sampan/node-labels/";
/// The prefix below which enrolment records, for each allocated part of the pod addresses, the `name` of its node.
pub const NODE_PARTS: &str = "/sampan/node-indexes/";
/// The key of the cluster's address ranges, among them `cluster-cidr` and `node-cidr-mask-size`.
pub const CLUSTER_FACTS: &str = "/sampan/cluster-facts";
/// The prefix of the records with the `key` that owns a node's name.
pub(crate) const OWNERS: &str = "/sampan/identities/node/";
/// The annotation of a Node with the key of the machine whose labels were applied: a Node may outlive its machine.
pub const LABELS_APPLIED: &str = "sampan.dev/token-labels-applied";

/// A machine's key and labels.
#[derive(Deserialize, Serialize)]
pub(crate) struct Record {
    pub(crate) key: String,
    #[serde(default)]
    pub(crate) labels: BTreeMap<String, String>,
}

impl Record {
    pub(crate) fn site(&self) -> Option<&str> {
        sites::site_of(Some(&self.labels))
    }
}

async fn read(storage: &dyn Storage, key: String) -> Result<Option<Record>, Status> {
    let found = storage.range(RangeRequest::key(key)).await.map_err(|error| storage_status(&error))?;
    let record = found.kvs.first().map(|kv| serde_json::from_slice(&kv.value)).transpose();
    record.map_err(|error| Status::internal(format!("failed to read the node's assigned labels: {error}")))
}

/// The key that owns a node's name, as a record without labels.
pub(crate) async fn owner(storage: &dyn Storage, node: &str) -> Result<Option<Record>, Status> {
    read(storage, format!("{OWNERS}{node}")).await
}

/// The record of the machine that owns a node's name, if it has one.
pub(crate) async fn assigned(storage: &dyn Storage, node: &str) -> Result<Option<Record>, Status> {
    let Some(assigned) = read(storage, format!("{ASSIGNED_LABELS}{node}")).await? else { return Ok(None) };
    // An older server may have given the name to another machine, and left the record.
    let owner = owner(storage, node).await?;
    Ok(owner.is_some_and(|owner| owner.key == assigned.key).then_some(assigned))
}

/// Records the site at which the machine with this name will register again.
pub(crate) async fn record_site(storage: &dyn Storage, node: &str, site: Option<&str>) -> Result<(), Status> {
    let assigned = assigned(storage, node).await?;
    if assigned.as_ref().and_then(Record::site) == site {
        return Ok(());
    }
    let owner = owner(storage, node).await?;
    let Some(mut record) = assigned.or(owner) else { return Ok(()) };
    match site {
        Some(site) => record.labels.insert(sites::LABEL.to_owned(), site.to_owned()),
        None => record.labels.remove(sites::LABEL),
    };
    let value = serde_json::to_vec(&record).map_err(|error| Status::internal(error.to_string()))?;
    let put = Op::Put { key: format!("{ASSIGNED_LABELS}{node}").into(), value: value.into() };
    let written = storage.txn(Txn { success: vec![put], ..Txn::default() }).await;
    written.map(drop).map_err(|error| storage_status(&error))
}
