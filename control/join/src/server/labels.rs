//! The labels that a token gives a node. They are recorded here; the API server's admission puts them on the Node and
//! keeps the node from changing them.

use std::collections::BTreeMap;

use sampan_api::status::Status;
use sampan_apiserver::ASSIGNED_LABELS;
use sampan_store::Op;
use serde_json::json;

use super::{Inner, members, records};
use crate::KeyId;

/// A restriction that older servers do not enforce.
#[derive(Clone, Copy)]
pub(super) struct Restriction {
    /// Has a record for the key of each server that enforces it.
    prefix: &'static str,
    name: &'static str,
}

pub(super) const LABELS: Restriction =
    Restriction { prefix: "/sampan/label-enforcers/", name: "the labels of tokens" };
pub(super) const SITES: Restriction = Restriction { prefix: "/sampan/site-enforcers/", name: "sites" };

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

/// Records that the server with this key enforces the restrictions.
pub(super) async fn record_enforcer(inner: &Inner, key: KeyId) -> Result<(), Status> {
    for Restriction { prefix, .. } in [LABELS, SITES] {
        let key = format!("{prefix}{key}");
        if inner.records.peek::<bool>(&key).await?.is_none() {
            inner.records.create(&key, &true).await?;
        }
    }
    Ok(())
}

/// Fails if a node could evade a restriction through an older server.
pub(super) async fn check_enforced(
    inner: &Inner,
    Restriction { prefix, name }: Restriction,
) -> Result<(), Status> {
    for state in members::list(inner).await? {
        if !inner.records.read_one(&format!("{prefix}{}", state.member.key)).await?.exists() {
            let why = format!("the server {:?} does not enforce {name}; upgrade it first", state.member.name);
            return Err(Status::failure(409, "Conflict", why));
        }
    }
    Ok(())
}
