//! Claims of objects in the store.
//!
//! A claim is a key of its own, written and deleted in the transaction that writes or deletes its object:
//! nothing is given twice whichever servers write, and nothing stays taken without an object that has it. What a
//! client leaves open is drawn; where another write took the same, it is drawn again.
//!
//! A node port may be held once at each site. Its key then has a list of holders, which a transaction replaces if it is unchanged.

use std::collections::BTreeMap;

use bytes::Bytes;
use sampan_api::field::FieldError;
use sampan_api::meta::ObjectMeta;
use sampan_api::sites;
use sampan_api::status::Status;
use sampan_store::{Compare, Op, OpResult, RangeRequest, Revision, Storage};
use serde_json::Value;

use super::Registry;
use crate::admission::Write;
use crate::errors::storage_status;
use crate::objects::ObjectReader;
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
    /// The claims that are compared, in the order of `failure`.
    compared: Vec<(Claim, Expected)>,
}

/// What a transaction expects of a claim's key.
#[derive(Clone, Copy)]
enum Expected {
    /// It does not exist. If it does, the value is taken.
    Absent,
    /// It is as it was read. If not, its holders must be read again.
    Unchanged(Revision),
}

impl ClaimOps {
    fn push(&mut self, claim: Claim, expected: Expected, holders: &[Value]) {
        let key: Bytes = storage_key(&claim.key).into();
        let revision = match expected {
            Expected::Absent => Revision(0),
            Expected::Unchanged(revision) => revision,
        };
        self.compares.push(Compare::ModRevision { key: key.clone(), revision });
        self.failure.push(Op::Get { key: key.clone() });
        self.success.push(match holders {
            [] => Op::Delete { key, end: None },
            [holder] => Op::Put { key, value: holder.to_string().into() },
            several => Op::Put { key, value: Value::from(several).to_string().into() },
        });
        self.compared.push((claim, expected));
    }
}

impl Registry {
    /// What has to happen to claims when an object changes from `old` to `new`.
    pub(super) async fn claims_between(
        &self,
        write: &Write<'_>,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> Result<ClaimOps, Status> {
        let of = |object: Option<&Value>| {
            let claims = object.map(|object| self.strategy.claims(object)).unwrap_or_default();
            // TCP and UDP may have the same port, and the first one's field is named in a refusal.
            claims.into_iter().rev().map(|claim| (claim.key.clone(), claim)).collect::<BTreeMap<_, _>>()
        };
        let (before, after) = (of(old), of(new));
        let mut steps = ClaimOps::default();
        for claim in before.values().filter(|claim| !after.contains_key(&claim.key)) {
            if claim.is_per_site {
                let (revision, others) = self.other_holders(claim).await?;
                steps.push(claim.clone(), Expected::Unchanged(revision), &others);
            } else {
                steps.success.push(Op::Delete { key: storage_key(&claim.key).into(), end: None });
            }
        }
        let Some(new) = new else { return Ok(steps) };
        // A Service that becomes shared leaves its site, and needs its ports for itself.
        let leaves_site = is_shared(new) && !old.is_some_and(is_shared);
        for claim in after.into_values() {
            if before.contains_key(&claim.key) && !(claim.is_per_site && leaves_site) {
                continue;
            }
            let mut holders = Vec::new();
            let mut expected = Expected::Absent;
            if claim.is_per_site {
                let (revision, others) = self.other_holders(&claim).await?;
                if are_apart(write, new, &others).await? {
                    (holders, expected) = (others, Expected::Unchanged(revision));
                }
            }
            holders.push(claim.holder.clone());
            steps.push(claim, expected, &holders);
        }
        Ok(steps)
    }

    /// Lets the objects with node ports take turns. A wave of sites would otherwise replace one list of holders all at once, and
    /// only one of them could succeed in each round.
    pub(super) async fn claim_turn(&self, object: &Value) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        let has_ports = self.strategy.claims(object).iter().any(|claim| claim.is_per_site);
        if has_ports { Some(self.claim_turns.lock().await) } else { None }
    }

    /// The revision of a claim's key, and its holders but the claim's own.
    async fn other_holders(&self, claim: &Claim) -> Result<(Revision, Vec<Value>), Status> {
        let found = self.storage.range(RangeRequest::key(storage_key(&claim.key))).await;
        let Some(held) = found.map_err(|e| storage_status(&e))?.kvs.pop() else {
            return Ok((Revision(0), Vec::new()));
        };
        let mut holders = match serde_json::from_slice(&held.value).unwrap_or_default() {
            Value::Array(several) => several,
            one => vec![one],
        };
        holders.retain(|holder| *holder != claim.holder);
        Ok((held.mod_revision, holders))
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
        let mut taken = Vec::new();
        let mut has_raced = false;
        for ((claim, expected), result) in steps.compared.into_iter().zip(results) {
            let OpResult::Got { kv } = result else { continue };
            match expected {
                Expected::Absent => taken.extend(kv.is_some().then_some(claim)),
                Expected::Unchanged(revision) => {
                    has_raced |= kv.as_ref().map_or(Revision(0), |kv| kv.mod_revision) != revision
                }
            }
        }
        if taken.is_empty() {
            return Ok(if has_raced { Put::Unlucky } else { Put::Changed });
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
        let compared = self.claims_between(write, old, Some(new)).await?.compared;
        for (claim, _) in compared.into_iter().filter(|(_, expected)| matches!(expected, Expected::Absent)) {
            let found = self.storage.range(RangeRequest::key(storage_key(&claim.key))).await;
            if !found.map_err(|e| storage_status(&e))?.kvs.is_empty() {
                taken.push(claim);
            }
        }
        refuse(write, name, &taken, draw)
    }
}

fn label<'a>(object: &'a Value, name: &str) -> Option<&'a str> {
    object.pointer("/metadata/labels")?.get(name)?.as_str().filter(|value| !value.is_empty())
}

fn is_shared(service: &Value) -> bool {
    label(service, sites::SHARED_LABEL) == Some("true")
}

/// The only site whose nodes serve a Service's node ports; `None` if central nodes do.
async fn serving_site(objects: &ObjectReader, service: &Value) -> Result<Option<String>, Status> {
    if is_shared(service) {
        return Ok(None);
    }
    let namespace = objects.core("namespaces", "", ObjectMeta::of(service).namespace()).await?;
    Ok(namespace.and_then(|namespace| label(&namespace, sites::LABEL).map(str::to_owned)))
}

/// Whether no node serves a Service's node ports and those of one of these holders.
async fn are_apart(write: &Write<'_>, service: &Value, holders: &[Value]) -> Result<bool, Status> {
    if holders.is_empty() {
        return Ok(true);
    }
    let Some(objects) = &write.admission.objects else { return Ok(false) };
    let Some(own) = serving_site(objects, service).await? else { return Ok(false) };
    for holder in holders {
        let field = |name| {
            holder
                .pointer("/spec/parentRef")
                .and_then(|parent| parent.get(name)?.as_str())
                .unwrap_or_default()
        };
        let Some(other) = objects.core("services", field("namespace"), field("name")).await? else {
            return Ok(false);
        };
        if serving_site(objects, &other).await?.is_none_or(|site| site == own) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn refuse(write: &Write<'_>, name: &str, taken: &[Claim], draw: &Allocator) -> Result<(), Status> {
    let asked = taken.iter().filter(|claim| !draw.is_allocated(&claim.key));
    let errors: Vec<FieldError> = asked.map(|claim| claim.refusal.clone()).collect();
    if errors.is_empty() { Ok(()) } else { Err(Status::invalid(&write.cx.requested, name, &errors)) }
}

fn storage_key(key: &str) -> String {
    format!("{ROOT}{key}")
}
