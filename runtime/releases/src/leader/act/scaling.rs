//! `whenScaled: Delete` of StatefulSets. A rollback never acts on it, and an update only when no rollback can come any more.

use sampan_manifests::Target;
use serde_json::{Value, json};

use super::read::claims;
use crate::api::Release;
use crate::api::error::ReleaseError;
use crate::api::inventory::targets;
use crate::leader::plan::{has_claim, name_of, ordinal};
use crate::model::package::Rendering;
use crate::model::workloads::{is_observed, text};

/// The field by which a StatefulSet deletes the claims of the replicas that it no longer has.
const WHEN_SCALED: &str = "/spec/persistentVolumeClaimRetentionPolicy/whenScaled";
/// The annotation of a StatefulSet whose policy is withheld, with the replicas that it had before.
const SCALED_FROM: &str = "sampan.dev/scaled-from";

pub(super) fn deletes_when_scaled(object: &Value) -> bool {
    text(object, "/kind") == "StatefulSet" && text(object, WHEN_SCALED) == "Delete"
}

/// Lets the StatefulSets among these objects keep the claims of their surplus replicas.
pub(super) fn retain_claims(objects: &mut [Value]) {
    for set in objects.iter_mut().filter(|object| deletes_when_scaled(object)) {
        set.pointer_mut(WHEN_SCALED).into_iter().for_each(|policy| *policy = "Retain".into());
    }
}

fn replicas(set: &Value) -> Option<u64> {
    set.pointer("/spec/replicas")?.as_u64()
}

fn scaled_from(set: &Value) -> Option<u64> {
    set.pointer("/metadata/annotations")?.get(SCALED_FROM)?.as_str()?.parse().ok()
}

/// Lets the StatefulSets that an update scales down keep their claims for now.
pub(super) async fn withhold_policies(release: &Release, objects: &mut [Value]) -> Result<(), ReleaseError> {
    for set in objects {
        if !deletes_when_scaled(set) {
            continue;
        }
        let Some(live) = release.applier.get(&release.applier.target(set).await?).await? else { continue };
        let before = replicas(&live).max(scaled_from(&live)).unwrap_or_default();
        if replicas(set).is_none_or(|wanted| wanted >= before) {
            continue;
        }
        set.pointer_mut(WHEN_SCALED).into_iter().for_each(|policy| *policy = "Retain".into());
        if let Some(metadata) = set.get_mut("metadata").and_then(Value::as_object_mut) {
            let mut annotations =
                metadata.get("annotations").and_then(Value::as_object).cloned().unwrap_or_default();
            annotations.insert(SCALED_FROM.to_owned(), before.to_string().into());
            metadata.insert("annotations".to_owned(), annotations.into());
        }
    }
    Ok(())
}

/// Deletes the claims that [`withhold_policies`] has kept, and gives their StatefulSets the policy back.
pub(super) async fn complete_scaling(release: &Release, targets: &[Target]) -> Result<(), ReleaseError> {
    for target in targets {
        if !target.is("apps", "StatefulSet") {
            continue;
        }
        let Some(live) = release.applier.get(target).await? else { continue };
        let Some(before) = scaled_from(&live) else { continue };
        let start = live.pointer("/spec/ordinals/start").and_then(Value::as_u64).unwrap_or_default();
        let surplus = start.saturating_add(replicas(&live).unwrap_or(1))..start.saturating_add(before);
        for claim in claims(release).await? {
            let (namespace, name) = name_of(&claim);
            if has_claim(&live, (namespace, name))
                && ordinal(&live, name).is_some_and(|it| surplus.contains(&it))
            {
                let path = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}");
                crate::api::optional(release.applier.request(http::Method::DELETE, &path, None).await)?;
            }
        }
        let patch = json!({
        "metadata": {"annotations": {SCALED_FROM: null}},
        "spec": {"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}},
        });
        release.applier.patch(target, &patch).await?;
    }
    Ok(())
}

/// Gives StatefulSets their `whenScaled: Delete` back, as far as they have no surplus pods. Returns whether all have it.
pub(super) async fn restore_policies(release: &Release, previous: &Rendering) -> Result<bool, ReleaseError> {
    let sets: Vec<&Value> = previous.objects.iter().filter(|object| deletes_when_scaled(object)).collect();
    let mut is_complete = true;
    for target in targets(&release.applier, sets).await? {
        let Some(live) = release.applier.get(&target).await? else { continue };
        let number = |pointer: &str| live.pointer(pointer).and_then(Value::as_u64).unwrap_or_default();
        if deletes_when_scaled(&live) {
            continue;
        }
        if is_observed(&live) && number("/status/replicas") <= number("/spec/replicas") {
            let policy = json!({"spec": {"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}}});
            release.applier.patch(&target, &policy).await?;
        } else {
            is_complete = false;
        }
    }
    Ok(is_complete)
}
