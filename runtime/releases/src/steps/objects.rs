//! Applies a release's objects, prunes those that it no longer has, and puts the previous ones back. Each function can be
//! repeated after a crash at any point.

use std::collections::BTreeSet;

use http::Method;
use sampan_manifests::{
    Applied, Applier, ApplyError, DataDeletion, DryRun, Inventory, LAST_APPLIED, Pruned, Target, superfluous,
    union,
};
use serde_json::{Map, Value, json};

use super::jobs::is_job;
use super::probe::affects_readiness;
use super::settings::with_refresh;
use crate::api::{Release, optional};
use crate::error::ReleaseError;
use crate::package::Rendering;
use crate::spec::NAMESPACE;
use crate::state::{PendingEvent, Revision};
use crate::workloads::{is, text};

/// Maximum number of kept objects in a status. All have a label.
const MAX_KEPT: usize = 100;

/// An object in messages.
pub(crate) fn describe(object: &Value) -> String {
    format!("{} {}", text(object, "/kind"), text(object, "/metadata/name"))
}

/// An error of the API about one of the release's objects.
pub(super) fn object_error(object: &Value, source: ApplyError) -> ReleaseError {
    ReleaseError::Object { object: describe(object), source }
}

/// The addresses of those objects whose kinds the API serves.
pub(super) async fn targets<'a>(
    applier: &Applier,
    objects: impl IntoIterator<Item = &'a Value, IntoIter: Send> + Send,
) -> Result<BTreeSet<Target>, ReleaseError> {
    let mut targets = BTreeSet::new();
    for object in objects {
        match applier.target(object).await {
            Ok(target) => drop(targets.insert(target)),
            Err(error) if error.is_unknown_kind() => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(targets)
}

fn applied(targets: BTreeSet<Target>) -> Applied {
    Applied::from([("release".to_owned(), targets)])
}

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

impl Release {
    pub(super) fn inventory(&self) -> Inventory {
        Inventory::new(self.inventory_name())
    }

    fn inventory_name(&self) -> String {
        let site = self.site.as_ref().map(|site| format!(".{}", site.namespace));
        format!("release.{}{}", self.name, site.unwrap_or_default())
    }

    /// Makes the Release the owner of a site's inventory, so that the deletion of a Release leaves none behind.
    pub(super) async fn own_inventory(&self) -> Result<(), ReleaseError> {
        if self.site.is_none() {
            return Ok(());
        }
        let path = format!("/api/v1/namespaces/{NAMESPACE}/configmaps/{}", self.inventory_name());
        let patch = json!({"metadata": {"ownerReferences": [self.as_owner()]}});
        optional(self.applier.request(Method::PATCH, &path, Some(&patch)).await).map(drop)
    }

    /// Records that these objects belong to the release, so that no directory of manifests deletes them.
    pub(crate) async fn claim(&self, objects: &[Value]) -> Result<(), ReleaseError> {
        let wanted = applied(targets(&self.applier, objects).await?);
        let (own, _) = self.inventory().read(&self.applier).await?;
        self.inventory().write(&self.applier, &own, &union(&own, &wanted)).await?;
        self.own_inventory().await
    }

    /// The objects that exist and that the new release takes over. A rollback restores them instead of deleting them.
    pub(super) async fn snapshot(
        &self,
        new: &[Value],
        previous: &[Value],
    ) -> Result<Vec<Value>, ReleaseError> {
        let (new, previous) = (targets(&self.applier, new).await?, targets(&self.applier, previous).await?);
        let mut found = Vec::new();
        for target in superfluous(&applied(new), &applied(previous), &BTreeSet::new()).iter().rev() {
            let live = self.applier.get(target).await?;
            found.extend(
                live.filter(|live| live.pointer("/metadata/deletionTimestamp").is_none()).map(as_manifest),
            );
        }
        Ok(found)
    }

    /// The objects of a revision that take part in its readiness.
    pub(super) async fn readiness_targets(
        &self,
        revision: Option<&Revision>,
    ) -> Result<Vec<Target>, ReleaseError> {
        let Some(revision) = revision else { return Ok(Vec::new()) };
        let all = targets(&self.applier, &self.render(revision).await?.objects).await?;
        Ok(all.into_iter().filter(affects_readiness).collect())
    }

    /// The objects that pruning has kept, and that nobody has deleted or taken over since.
    pub(super) async fn kept(&self) -> Result<Vec<Target>, ReleaseError> {
        let mut kept = Vec::new();
        let recorded = self.inventory().kept(&self.applier).await?;
        for target in recorded.into_iter().take(MAX_KEPT) {
            let live = self.applier.get(&target).await?;
            kept.extend(live.is_some_and(|live| sampan_manifests::is_kept(&live)).then_some(target));
        }
        Ok(kept)
    }

    /// The objects without those that would change how a Release gets its bundles.
    async fn without_source_changes<'a>(&self, objects: &'a [Value]) -> Result<Vec<&'a Value>, ReleaseError> {
        let changes = self.source_changes(objects).await?;
        Ok(objects
            .iter()
            .filter(|object| !changes.iter().any(|change| change.manifest == **object))
            .collect())
    }

    /// Applies objects as part of the release, and stops at the first error.
    pub(super) async fn apply(&self, objects: &[Value]) -> Result<(), ReleaseError> {
        // The inventory comes first, so that a rollback after a crash finds every object that was created.
        self.claim(objects).await?;
        Box::pin(self.record_baselines(objects)).await?;
        self.apply_each(objects).await?;
        // Now the kinds that the release defines are known too.
        self.claim(objects).await
    }

    /// Applies objects without recording them in the inventory, and stops at the first error.
    pub(super) async fn apply_each(&self, objects: &[Value]) -> Result<(), ReleaseError> {
        let mut first_warning = None;
        let mut count = 0;
        for object in self.without_source_changes(objects).await? {
            let (target, _, warnings) = self
                .applier
                .apply(&with_refresh(object))
                .await
                .map_err(|error| object_error(object, error))?;
            for warning in warnings {
                tracing::warn!(release = self.name, "{target}: {warning}");
                first_warning.get_or_insert_with(|| format!("{target}: {warning}"));
                count += 1;
            }
        }
        // One event for each warning would displace the events that tell how the update went.
        if let Some(first) = first_warning {
            let message = format!("{first} (warning 1 of {count}; the server's log has all of them)");
            self.record(PendingEvent { is_warning: true, reason: "ApiWarning", message });
        }
        Ok(())
    }

    /// Applies all objects of a release and of a snapshot that the API accepts, and records an event for each of the others.
    /// It fails if the store has no room for an object, but only after the others are applied.
    pub(super) async fn restore(&self, objects: &[Value], snapshot: &[Value]) -> Result<(), ReleaseError> {
        let mut all: Vec<Value> = snapshot.iter().chain(objects).cloned().collect();
        all.sort_by_key(|object| sampan_manifests::rank(text(object, "/kind")));
        let mut no_room = None;
        for object in self.without_source_changes(&all).await? {
            let restored = match self.applier.apply(&with_refresh(object)).await {
                Ok((target, ..)) if snapshot.contains(object) => {
                    self.applier.patch(&target, &metadata_patch(object)).await
                }
                applied => applied.map(drop),
            };
            match restored {
                Err(error) if error.is_refusal() => {
                    self.record_skipped(format!("failed to apply {}: {error}", describe(object)))
                }
                Err(error) if error.is_full() => no_room = no_room.or(Some(object_error(object, error))),
                restored => restored.map_err(|error| object_error(object, error))?,
            }
        }
        self.claim(objects).await?;
        no_room.map_or(Ok(()), Err)
    }

    /// Prunes the objects of other releases that `wanted` does not have, except the `spared` ones. As in Helm, hooks are
    /// never pruned; the inventory has those that version 0.4 has applied.
    pub(super) async fn prune(
        &self,
        wanted: &Rendering,
        spared: &[Value],
        requested: DataDeletion,
    ) -> Result<(), ReleaseError> {
        let mut untouched = targets(&self.applier, spared).await?;
        untouched.append(&mut targets(&self.applier, &wanted.hooks).await?);
        let wanted = applied(targets(&self.applier, &wanted.objects).await?);
        let inventory = self.inventory();
        for (target, fate) in Box::pin(inventory.prune(&self.applier, &wanted, &untouched, requested)).await?
        {
            match fate {
                Pruned::Deleted => tracing::info!(release = self.name, %target, "deleted"),
                Pruned::Kept(why) => {
                    let message = format!("Kept {target}, which the release does not have: {why}");
                    self.record(PendingEvent { is_warning: false, reason: "Kept", message });
                }
            }
        }
        Ok(())
    }

    /// Prunes what the failed release has added, and applies the snapshot and the previous release.
    pub(super) async fn roll_back(
        &self,
        mut previous: Rendering,
        snapshot: &[Value],
        requested: DataDeletion,
    ) -> Result<(), ReleaseError> {
        // The additions go first: a webhook among them might refuse the rest.
        self.prune(&previous, snapshot, requested).await?;
        let (jobs, objects): (Vec<_>, Vec<_>) =
            std::mem::take(&mut previous.objects).into_iter().partition(is_job);
        let snapshot: Vec<_> = snapshot.iter().filter(|object| !is_job(object)).cloned().collect();
        self.restore(&objects, &snapshot).await?;
        for job in &jobs {
            match Box::pin(self.restore_job(job)).await {
                Err(error) if error.is_refusal() => {
                    self.record_skipped(format!("failed to restore {}: {error}", describe(job)))
                }
                restored => restored?,
            }
        }
        Ok(())
    }

    /// Puts a Job back without running it again. One that cannot be changed back is deleted. One that is gone stays so,
    /// unless its manifest suspends it.
    async fn restore_job(&self, job: &Value) -> Result<(), ApplyError> {
        let target = self.applier.target(job).await?;
        // A Job that has not finished, such as a suspended one, must not delete itself if it fails later.
        let mut without_ttl = job.clone();
        sampan_manifests::remove_ttl(&mut without_ttl);

        if let Some(live) = self.applier.get(&target).await? {
            let has_finished = ["Complete", "Failed", "FailureTarget"].into_iter().any(|end| is(&live, end));
            let wanted = if has_finished { job } else { &without_ttl };
            match self.applier.apply_once(&target, wanted, Some(&live), DryRun::None).await {
                Err(error) if error.code() == 422 => self.applier.delete(&target).await?,
                applied => return applied.map(drop),
            }
        }

        if job.pointer("/spec/suspend") != Some(&Value::Bool(true)) {
            return Ok(());
        }
        // A finalizer may hold the deleted Job for ever, and the rollback must not wait for that.
        if self.applier.get(&target).await?.is_some() {
            self.record_skipped(format!(
                "failed to restore {}: a finalizer delays its deletion",
                describe(job)
            ));
            return Ok(());
        }
        self.applier.apply_once(&target, &without_ttl, None, DryRun::None).await.map(drop)
    }

    pub(super) fn record_skipped(&self, message: String) {
        self.record(PendingEvent { is_warning: true, reason: "ObjectSkipped", message });
    }
}

/// The patch that gives a restored object of a snapshot its own labels and annotations. Applying it has recorded all its
/// fields as applied, so that the next apply would try to remove those that the cluster has set.
fn metadata_patch(object: &Value) -> Value {
    let of = |key: &str| object.get("metadata").and_then(|metadata| metadata.get(key)?.as_object()).cloned();
    let mut annotations = of("annotations").unwrap_or_default();
    annotations.entry(LAST_APPLIED).or_insert(Value::Null);
    json!({"metadata": {"labels": of("labels").unwrap_or_default(), "annotations": annotations}})
}
