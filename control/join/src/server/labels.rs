//! The labels that a token gives a node. They are recorded here; the API server's admission puts them on the Node and
//! keeps the node from changing them.

use std::collections::BTreeMap;

use sampan_api::status::Status;
use sampan_apiserver::ASSIGNED_LABELS;
use sampan_store::Op;
use serde_json::json;

use super::{Inner, records};
use crate::KeyId;

/// The step that gives the new owner of a name these labels, in place of those of an earlier owner.
pub(super) fn assign(name: &str, key: KeyId, labels: &BTreeMap<String, String>) -> Result<Op, Status> {
    if labels.is_empty() {
        return Ok(delete(name));
    }
    records::put(&format!("{ASSIGNED_LABELS}{name}"), &json!({"key": key, "labels": labels}))
}

/// The step that deletes the labels of a name.
pub(super) fn delete(name: &str) -> Op {
    records::delete(&format!("{ASSIGNED_LABELS}{name}"))
}

/// Records that the server with this key enforces the labels and sites of tokens. A server of version 0.7 creates such tokens only
/// if each member has these records.
pub(super) async fn record_enforcer(inner: &Inner, key: KeyId) -> Result<(), Status> {
    for kind in ["label", "site"] {
        let key = format!("/sampan/{kind}-enforcers/{key}");
        if inner.records.peek::<bool>(&key).await?.is_none() {
            inner.records.create(&key, &true).await?;
        }
    }
    Ok(())
}
