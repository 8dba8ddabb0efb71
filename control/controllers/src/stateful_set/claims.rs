//! Whether a set's volume claims are kept, or deleted with their pod or with the set.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use sampan_client::CachedPod;

use super::identity::claims;
use crate::ownership::controller_of;
use crate::pod_control::reference;
use sampan_client::shared::Watched;

/// The claims that there are, by name.
pub(super) type ClaimsByName = HashMap<String, Arc<PersistentVolumeClaim>>;

/// The owner with which a claim is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClaimOwner {
    Nobody,
    Set,
    Pod,
}

/// A change of a claim's owners.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Change {
    pub(super) claim: Arc<PersistentVolumeClaim>,
    pub(super) add: Option<OwnerReference>,
    /// UIDs of owners to remove.
    pub(super) remove: Vec<String>,
}

fn claim_owner(set: &StatefulSet, is_surplus: bool) -> ClaimOwner {
    let policy = set.spec.as_ref().and_then(|spec| spec.persistent_volume_claim_retention_policy.as_ref());
    let deletes = |when: Option<&String>| when.map(String::as_str) == Some("Delete");
    if is_surplus && deletes(policy.and_then(|policy| policy.when_scaled.as_ref())) {
        ClaimOwner::Pod
    } else if deletes(policy.and_then(|policy| policy.when_deleted.as_ref())) {
        ClaimOwner::Set
    } else {
        ClaimOwner::Nobody
    }
}

fn owner<K: Watched>(object: &K) -> OwnerReference {
    let reference = reference(object);
    OwnerReference {
        api_version: reference.api_version.unwrap_or_default(),
        kind: reference.kind.unwrap_or_default(),
        name: reference.name.unwrap_or_default(),
        uid: reference.uid.unwrap_or_default(),
        controller: None,
        block_owner_deletion: None,
    }
}

/// The claims of a pod whose owners are to change. `is_surplus` says that the pod is one too many.
pub(super) fn changes(
    set: &StatefulSet,
    ordinal: u32,
    pod: &CachedPod,
    is_surplus: bool,
    held: &ClaimsByName,
) -> Vec<Change> {
    let (set_owner, pod_owner) = (owner(set), owner(pod));
    let change = |name: String| {
        let claim = held.get(&name)?.clone();
        // The retention policy must not delete a claim that another object controls.
        let controller = controller_of(&claim.metadata);
        let is_foreign =
            controller.is_some_and(|other| other.uid != set_owner.uid && other.uid != pod_owner.uid);
        let policy = if is_foreign { ClaimOwner::Nobody } else { claim_owner(set, is_surplus) };
        let (wanted, unwanted) = match policy {
            ClaimOwner::Nobody => (None, vec![&set_owner, &pod_owner]),
            ClaimOwner::Set => (Some(&set_owner), vec![&pod_owner]),
            ClaimOwner::Pod => (Some(&pod_owner), vec![&set_owner]),
        };
        let owners = claim.metadata.owner_references.as_deref().unwrap_or_default();
        let has = |owner: &OwnerReference| owners.iter().any(|held| held.uid == owner.uid);
        let add = wanted.filter(|owner| !has(owner)).cloned();
        let remove: Vec<_> =
            unwanted.iter().filter(|owner| has(owner)).map(|owner| owner.uid.clone()).collect();
        (add.is_some() || !remove.is_empty()).then(|| Change { claim: claim.clone(), add, remove })
    };
    claims(set, ordinal).into_iter().filter_map(|claim| claim.metadata.name).filter_map(change).collect()
}

/// Whether a claim of a pod that is to be made is about to be deleted with the former pod: the new pod
/// waits for a new claim.
pub(super) fn is_going(set: &StatefulSet, ordinal: u32, held: &ClaimsByName) -> bool {
    let goes = |claim: &Arc<PersistentVolumeClaim>| {
        let mut owners = claim.metadata.owner_references.iter().flatten();
        claim.metadata.deletion_timestamp.is_some() || owners.any(|owner| owner.kind == "Pod")
    };
    let names = claims(set, ordinal).into_iter().filter_map(|claim| claim.metadata.name);
    names.filter_map(|name| held.get(&name)).any(goes)
}
