//! Applies a release's objects, prunes those that it no longer has, and puts the previous ones back. Each function can be
//! repeated after a crash at any point.

use std::collections::{BTreeSet, HashSet};

use sampan_api::phases::ReleaseReason;
use sampan_kinds::pod_settings;
use sampan_manifests::{DataDeletion, LAST_APPLIED, Pruned, Target, superfluous};
use serde_json::{Map, Value, json};

use super::scaling;
use crate::api::Release;
use crate::api::error::ReleaseError;
use crate::api::inventory::{applied, object_error, targets};
use crate::leader::plan::{displaced, groups, reads_at_start, with_refresh};
use crate::model::package::Rendering;
use crate::model::state::PendingEvent;
use crate::model::workloads::{describe, is_job, text};
use crate::sources::source_change::source_changes;

/// Maximum number of kept objects in a status. All have a label.
const MAX_KEPT: usize = 100;

/// The kinds that are created before the first hook if they are missing, because its pod may need them.
const PREREQUISITES: [&str; 14] = [
    "Namespace",
    "CustomResourceDefinition",
    "PriorityClass",
    "RuntimeClass",
    "StorageClass",
    "ServiceAccount",
    "Secret",
    "ConfigMap",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "ClusterRole",
    "ClusterRoleBinding",
    "Role",
    "RoleBinding",
];

/// A live object without what the API server has added.
fn as_manifest(mut live: Value) -> Value {
    let of = |key: &str| Some((key.to_owned(), live.get("metadata")?.get(key)?.clone()));
    let metadata: Map<String, Value> =
        ["name", "namespace", "labels", "annotations"].into_iter().filter_map(of).collect();
    if let Some(members) = live.as_object_mut() {
        members.remove("status");
        members.insert("metadata".to_owned(), metadata.into());
    }
    live
}

/// The objects that exist and that the new release takes over. A rollback restores them instead of deleting them.
pub(super) async fn snapshot(
    release: &Release,
    new: &[Value],
    previous: &[Value],
) -> Result<Vec<Value>, ReleaseError> {
    let (new, previous) = (targets(&release.applier, new).await?, targets(&release.applier, previous).await?);
    let mut found = Vec::new();
    for target in superfluous(&applied(new), &applied(previous), &BTreeSet::new()).iter().rev() {
        let live = release.applier.get(target).await?;
        found.extend(
            live.filter(|live| live.pointer("/metadata/deletionTimestamp").is_none()).map(as_manifest),
        );
    }
    Ok(found)
}

/// The objects that pruning has kept, and that nobody has deleted or taken over since.
pub(super) async fn kept(release: &Release) -> Result<Vec<Target>, ReleaseError> {
    let mut kept = Vec::new();
    let recorded = release.inventory().kept(&release.applier).await?;
    for target in recorded.into_iter().take(MAX_KEPT) {
        let live = release.applier.get(&target).await?;
        kept.extend(live.is_some_and(|live| sampan_manifests::is_kept(&live)).then_some(target));
    }
    Ok(kept)
}

/// The objects without those that would change how a Release gets its bundles.
async fn without_source_changes<'a>(
    release: &Release,
    objects: &'a [Value],
) -> Result<Vec<&'a Value>, ReleaseError> {
    let changes = source_changes(release, objects).await?;
    Ok(objects.iter().filter(|object| !changes.iter().any(|change| change.manifest == **object)).collect())
}

/// Applies objects other than Jobs as part of the release, and stops at the first error.
pub(super) async fn apply(release: &Release, objects: &[Value]) -> Result<(), ReleaseError> {
    // The inventory comes first, so that a rollback after a crash finds every object that was created.
    release.claim(objects).await?;
    Box::pin(record_baselines(release, objects)).await?;
    apply_each(release, objects, &|object| !is_job(object)).await?;
    // Now the kinds that the release defines are known too.
    release.claim(objects).await
}

/// Applies objects without recording them in the inventory, and stops at the first error.
pub(super) async fn apply_each(
    release: &Release,
    objects: &[Value],
    is_wanted: &(dyn Fn(&Value) -> bool + Sync),
) -> Result<(), ReleaseError> {
    let mut first_warning = None;
    let mut count = 0;
    for object in without_source_changes(release, objects).await? {
        if !is_wanted(object) {
            continue;
        }
        let (target, _, warnings) = release
            .applier
            .apply(&with_refresh(object))
            .await
            .map_err(|error| object_error(object, error))?;
        for warning in warnings {
            tracing::warn!(release = release.name, "{target}: {warning}");
            first_warning.get_or_insert_with(|| format!("{target}: {warning}"));
            count += 1;
        }
    }
    // One event for each warning would displace the events that tell how the update went.
    if let Some(first) = first_warning {
        let message = format!("{first} (warning 1 of {count}; the server's log has all of them)");
        release.record(PendingEvent { is_warning: true, reason: ReleaseReason::ApiWarning, message });
    }
    Ok(())
}

/// Applies those objects of a release and of a snapshot that the API accepts and that are no Jobs, and records an event for each of the others.
/// It fails if the store has no room for an object, but only after the others are applied.
pub(super) async fn restore(
    release: &Release,
    objects: &[Value],
    snapshot: &[Value],
) -> Result<(), ReleaseError> {
    let mut all: Vec<Value> =
        snapshot.iter().chain(objects).filter(|object| !is_job(object)).cloned().collect();
    all.sort_by_key(|object| sampan_manifests::rank(text(object, "/kind")));
    let snapshot: HashSet<&Value> = snapshot.iter().collect();
    let mut no_room = None;
    for object in without_source_changes(release, &all).await? {
        let restored = match release.applier.apply(&with_refresh(object)).await {
            Ok((target, ..)) if snapshot.contains(object) => {
                release.applier.patch(&target, &metadata_patch(object)).await
            }
            applied => applied.map(drop),
        };
        match restored {
            Err(error) if error.is_refusal() => {
                record_skipped(release, format!("failed to apply {}: {error}", describe(object)))
            }
            Err(error) if error.is_full() => no_room = no_room.or(Some(object_error(object, error))),
            restored => restored.map_err(|error| object_error(object, error))?,
        }
    }
    release.claim(objects).await?;
    no_room.map_or(Ok(()), Err)
}

/// Prunes the objects of other releases that `wanted` does not have, except the `spared` ones. As in Helm, hooks are
/// never pruned; the inventory has those that version 0.4 has applied.
pub(super) async fn prune(
    release: &Release,
    wanted: &Rendering,
    spared: &[Value],
    requested: DataDeletion,
) -> Result<(), ReleaseError> {
    let mut untouched = targets(&release.applier, spared).await?;
    untouched.append(&mut targets(&release.applier, &wanted.hooks).await?);
    let wanted = applied(targets(&release.applier, &wanted.objects).await?);
    let inventory = release.inventory();
    for (target, fate) in Box::pin(inventory.prune(&release.applier, &wanted, &untouched, requested)).await? {
        match fate {
            Pruned::Deleted => tracing::info!(release = release.name, %target, "deleted"),
            Pruned::Kept(why) => {
                let message = format!("Kept {target}, which the release does not have: {why}");
                release.record(PendingEvent { is_warning: false, reason: ReleaseReason::Kept, message });
            }
        }
    }
    Ok(())
}

/// Prunes only those objects of the previous version that have what the new one needs.
pub(super) async fn displace(
    release: &Release,
    version: &Rendering,
    previous: &Rendering,
) -> Result<(), ReleaseError> {
    let leaving: HashSet<&Value> = displaced(version, previous).into_iter().collect();
    let staying = previous.objects.iter().filter(|object| !leaving.contains(object));
    let spared: Vec<Value> = staying.chain(&previous.hooks).cloned().collect();
    prune(release, version, &spared, DataDeletion::Defer).await
}

/// Records the present settings of the live workloads that have no baseline yet, such as those that the release takes
/// over. It must come before their ConfigMaps change.
async fn record_baselines(release: &Release, objects: &[Value]) -> Result<(), ReleaseError> {
    for object in objects {
        if reads_at_start(object).is_empty() {
            continue;
        }
        let failed = |error| object_error(object, error);
        let target = release.applier.target(object).await.map_err(failed)?;
        let Some(live) = release.applier.get(&target).await.map_err(failed)? else { continue };
        if reads_at_start(&live).iter().all(|read| pod_settings::has_baseline(&live, read.group)) {
            continue;
        }
        let mut patch = json!({});
        pod_settings::request(&mut patch, groups(object));
        match release.applier.patch(&target, &patch).await {
            // A policy may refuse the old object, which the release is about to mend.
            Err(error) if error.is_refusal() => {}
            patched => patched.map_err(failed)?,
        }
    }
    Ok(())
}

/// Prunes what the failed release has added, and applies the snapshot with this key and the previous release.
pub(super) async fn revert(
    release: &Release,
    previous: &Rendering,
    snapshot: &str,
) -> Result<(), ReleaseError> {
    let (mut snapshot, _lease) = release.load::<Vec<Value>>(snapshot).await?;
    // The additions go first: a webhook among them might refuse the rest.
    prune(release, previous, &snapshot, DataDeletion::Withdraw).await?;
    // Nobody has asked for fewer replicas. The policy returns when those of the failed version are gone.
    scaling::retain_claims(&mut snapshot);
    if !previous.objects.iter().any(scaling::deletes_when_scaled) {
        return restore(release, &previous.objects, &snapshot).await;
    }
    let mut objects = previous.objects.clone();
    scaling::retain_claims(&mut objects);
    restore(release, &objects, &snapshot).await
}

/// Creates those objects that hooks may need and that do not exist. The others stay as they are until the hooks have run.
pub(super) async fn create_prerequisites(release: &Release, objects: &[Value]) -> Result<(), ReleaseError> {
    let mut missing = Vec::new();
    for object in objects {
        if PREREQUISITES.contains(&text(object, "/kind")) {
            let target = release.applier.target(object).await.map_err(|error| object_error(object, error))?;
            if release.applier.get(&target).await?.is_none() {
                missing.push(object.clone());
            }
        }
    }
    release.claim(&missing).await?;
    for object in missing {
        match apply_each(release, &[object], &|_| true).await {
            // A later hook may create its namespace. Other refusals come again with all objects.
            Err(error) if error.is_permanent() => {}
            created => created?,
        }
    }
    Ok(())
}

fn record_skipped(release: &Release, message: String) {
    release.record(PendingEvent { is_warning: true, reason: ReleaseReason::ObjectSkipped, message });
}

/// The patch that gives a restored object of a snapshot its own labels and annotations. Applying it has recorded all its
/// fields as applied, so that the next apply would try to remove those that the cluster has set.
fn metadata_patch(object: &Value) -> Value {
    let of = |key: &str| object.get("metadata").and_then(|metadata| metadata.get(key)?.as_object()).cloned();
    let mut annotations = of("annotations").unwrap_or_default();
    annotations.entry(LAST_APPLIED).or_insert(Value::Null);
    json!({"metadata": {"labels": of("labels").unwrap_or_default(), "annotations": annotations}})
}
