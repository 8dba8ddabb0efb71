//! What the stand-in keeps in the mirror, and under which names.

use bytes::Bytes;
use jiff::Timestamp;
use sampan_controllers::stand_in::{Delegation, Divergence, Share, WorkloadRef};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::mirror::Mirror;

/// The servers' Delegations on the shelf, by name.
pub(super) const DELEGATIONS: &str = "delegations/";
/// A [`Diverged`] for each Delegation under which the node has acted alone.
const DIVERGED: &str = "diverged/";
/// For each Delegation of a CronJob, the last time for which a pod has come to the node.
const STARTED: &str = "started/";
/// A [`Restore`] for each checkpoint to which the node has gone back.
const RESTORES: &str = "restores/";

/// A workload for which the node has acted alone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Diverged {
    pub(super) workload: WorkloadRef,
    pub(super) divergence: Divergence,
    /// It changes with each decision, so that an answer to an earlier report does not count.
    pub(super) report_id: String,
}

/// The node has gone back to a checkpoint, and the servers have not followed yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Restore {
    pub(super) namespace: String,
    /// The kinds and names of the workloads that it covers. One that the checkpoint lacks must have no pods.
    pub(super) workloads: Vec<(String, String)>,
}

pub(super) fn decode<T: DeserializeOwned>(text: &[u8]) -> Option<T> {
    serde_json::from_str(std::str::from_utf8(text).ok()?).ok()
}

pub(super) fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).unwrap_or_default().into()
}

/// The servers' Delegations, and those that they have withdrawn while the node goes on with them.
pub(super) fn delegations(mirror: &Mirror) -> Vec<Delegation> {
    let mut all: Vec<Delegation> =
        mirror.shelved(DELEGATIONS).iter().filter_map(|(_, text)| decode(text)).collect();
    for name in mirror.record_names(DIVERGED) {
        let is_listed = all.iter().any(|delegation| delegation.name() == name);
        // Otherwise the workload was deleted or has moved, and the node must not keep it running.
        if let Some(diverged) = diverged(mirror, &name).filter(|one| !is_listed && one.divergence.is_restored)
        {
            let mut delegation = Delegation::default();
            delegation.metadata.name = Some(name);
            delegation.spec.workload = diverged.workload;
            all.push(delegation);
        }
    }
    all
}

pub(super) fn delegation(mirror: &Mirror, name: &str) -> Option<Delegation> {
    decode(&mirror.shelved_one(&format!("{DELEGATIONS}{name}"))?)
}

/// The share that the node acts on.
pub(super) fn effective_share(mirror: &Mirror, delegation: &Delegation) -> Option<Share> {
    let own = diverged(mirror, delegation.name()).map(|diverged| diverged.divergence.share);
    own.or_else(|| delegation.share().ok())
}

pub(super) fn diverged(mirror: &Mirror, delegation: &str) -> Option<Diverged> {
    decode(&mirror.record(&format!("{DIVERGED}{delegation}"))?)
}

/// Those of a namespace, by the names of their Delegations.
pub(super) fn diverged_in(mirror: &Mirror, namespace: &str) -> Vec<(String, Diverged)> {
    let all =
        mirror.record_names(DIVERGED).into_iter().filter_map(|name| Some((diverged(mirror, &name)?, name)));
    all.filter(|(one, _)| one.workload.namespace == namespace).map(|(one, name)| (name, one)).collect()
}

pub(super) fn set_diverged(mirror: &Mirror, delegation: &str, diverged: Option<&Diverged>) {
    mirror.set_record(&format!("{DIVERGED}{delegation}"), diverged.map(encode));
}

pub(super) fn last_started(mirror: &Mirror, delegation: &str) -> Option<Timestamp> {
    let seconds = decode(&mirror.record(&format!("{STARTED}{delegation}"))?)?;
    Timestamp::from_second(seconds).ok()
}

pub(super) fn set_last_started(mirror: &Mirror, delegation: &str, time: Option<Timestamp>) {
    mirror.set_record(&format!("{STARTED}{delegation}"), time.map(|time| encode(&time.as_second())));
}

pub(super) fn restore(mirror: &Mirror, checkpoint: &str) -> Option<Restore> {
    decode(&mirror.record(&format!("{RESTORES}{checkpoint}"))?)
}

/// The names of their checkpoints.
pub(super) fn restored_checkpoints(mirror: &Mirror) -> Vec<String> {
    mirror.record_names(RESTORES)
}

pub(super) fn restores(mirror: &Mirror) -> Vec<Restore> {
    restored_checkpoints(mirror).iter().filter_map(|name| restore(mirror, name)).collect()
}

pub(super) fn set_restore(mirror: &Mirror, checkpoint: &str, restore: Option<&Restore>) {
    mirror.set_record(&format!("{RESTORES}{checkpoint}"), restore.map(encode));
}
