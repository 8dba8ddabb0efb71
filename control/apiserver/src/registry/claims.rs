//! Claims of objects in the store.
//!
//! A claim is a key of its own, written and deleted in the transaction that writes or deletes its object:
//! nothing is given twice whichever servers write, and nothing stays taken without an object that has it. What a
//! client leaves open is drawn; where another write took the same, it is drawn again.

use sampan_api::field::FieldError;
use sampan_api::status::Status;
use sampan_store::{Compare, Op, OpResult, RangeRequest, Revision, Storage};
use serde_json::Value;

use super::Registry;
use crate::admission::Write;
use crate::errors::storage_status;
use crate::stored::ROOT;
use sampan_kinds::strategy::claims::{Allocator, Claim};

/// The result of a write.
pub(super) enum Put {
    /// It is written, at this revision.
    Written(u64),
    /// Another write changed the object.
    Changed,
    /// Something that was drawn for it is taken: another draw will do.
    Unlucky,
}

/// The steps of a transaction that concern claims.
#[derive(Default)]
pub(super) struct ClaimOps {
    pub(super) compares: Vec<Compare>,
    pub(super) success: Vec<Op>,
    pub(super) failure: Vec<Op>,
    /// What is claimed anew, in the order of `failure`.
    added: Vec<Claim>,
}

impl Registry {
    /// What has to happen to claims when an object changes from `old` to `new`.
    pub(super) fn claims_between(
        &self,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> Result<ClaimOps, Status> {
        let of = |object: Option<&Value>| object.map(|o| self.strategy.claims(o)).unwrap_or_default();
        let (before, after) = (of(old), of(new));
        let among = |claims: &[Claim], key: &str| claims.iter().any(|claim| claim.key == key);
        let mut steps = ClaimOps::default();
        for claim in before.iter().filter(|claim| !among(&after, &claim.key)) {
            steps.success.push(Op::Delete { key: storage_key(&claim.key).into(), end: None });
        }
        for claim in after {
            if among(&before, &claim.key) || among(&steps.added, &claim.key) {
                continue;
            }
            let key: bytes::Bytes = storage_key(&claim.key).into();
            let value = serde_json::to_vec(&claim.holder).map_err(|e| Status::internal(e.to_string()))?;
            steps.compares.push(Compare::ModRevision { key: key.clone(), revision: Revision(0) });
            steps.failure.push(Op::Get { key: key.clone() });
            steps.success.push(Op::Put { key, value: value.into() });
            steps.added.push(claim);
        }
        Ok(steps)
    }

    /// Why a transaction with claims did not succeed: refuses a requested value that is taken; for
    /// values that were drawn, notes which are taken.
    pub(super) async fn check_claim_failure(
        &self,
        write: &Write<'_>,
        name: &str,
        steps: ClaimOps,
        results: &[OpResult],
        draw: &mut Allocator,
    ) -> Result<Put, Status> {
        let taken = steps.added.into_iter().zip(results);
        let taken: Vec<Claim> = taken
            .filter(|(_, result)| matches!(result, OpResult::Got { kv: Some(_) }))
            .map(|(c, _)| c)
            .collect();
        if taken.is_empty() {
            return Ok(Put::Changed);
        }
        refuse(write, name, &taken, draw)?;
        for claim in &taken {
            let Some((range, _)) = claim.key.rsplit_once('/') else { continue };
            let prefix = format!("{range}/");
            let request = RangeRequest { keys_only: true, ..RangeRequest::prefix(storage_key(&prefix)) };
            let found = self.storage.range(request).await.map_err(|e| storage_status(&e))?;
            let keys =
                found.kvs.iter().filter_map(|kv| std::str::from_utf8(&kv.key).ok()?.strip_prefix(ROOT));
            draw.set_taken(&prefix, keys.map(str::to_owned));
        }
        Ok(Put::Unlucky)
    }

    /// Refuses a dry run as the write itself would be refused for its claims.
    pub(super) async fn try_claims(
        &self,
        write: &Write<'_>,
        name: &str,
        old: Option<&Value>,
        new: &Value,
        draw: &Allocator,
    ) -> Result<(), Status> {
        let mut taken = Vec::new();
        for claim in self.claims_between(old, Some(new))?.added {
            let found = self.storage.range(RangeRequest::key(storage_key(&claim.key))).await;
            if !found.map_err(|e| storage_status(&e))?.kvs.is_empty() {
                taken.push(claim);
            }
        }
        refuse(write, name, &taken, draw)
    }
}

fn refuse(write: &Write<'_>, name: &str, taken: &[Claim], draw: &Allocator) -> Result<(), Status> {
    let asked = taken.iter().filter(|claim| !draw.is_allocated(&claim.key));
    let errors: Vec<FieldError> = asked.map(|claim| claim.refusal.clone()).collect();
    if errors.is_empty() { Ok(()) } else { Err(Status::invalid(&write.cx.requested, name, &errors)) }
}

fn storage_key(key: &str) -> String {
    format!("{ROOT}{key}")
}
