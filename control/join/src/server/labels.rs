//! The labels that a token gives a node. They are recorded here; the API server's admission puts them on the Node and
//! keeps the node from changing them.

use std::collections::BTreeMap;

use sampan_api::status::Status;
use sampan_apiserver::ASSIGNED_LABELS;
use sampan_store::Op;
use serde_json::json;

use super::{Inner, members, records};
use crate::KeyId;

/// Has a record for the key of each server that enforces such labels.
const ENFORCERS: &str = "/sampan/label-enforcers/";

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

/// Records that the server with this key enforces the labels.
pub(super) async fn record_enforcer(inner: &Inner, key: KeyId) -> Result<(), Status> {
    let key = format!("{ENFORCERS}{key}");
    if inner.records.peek::<bool>(&key).await?.is_none() {
        inner.records.create(&key, &true).await?;
    }
    Ok(())
}

/// Fails if a node could register without its labels, or change them, through an older server.
pub(super) async fn check_enforced(inner: &Inner) -> Result<(), Status> {
    for state in members::list(inner).await? {
        if !inner.records.read_one(&format!("{ENFORCERS}{}", state.member.key)).await?.exists() {
            let why = format!(
                "the server {:?} does not enforce the labels of tokens; upgrade it first",
                state.member.name
            );
            return Err(Status::failure(409, "Conflict", why));
        }
    }
    Ok(())
}
