//! Applies a release's objects, deletes those that it no longer has, and puts the previous ones back. Each function can be
//! repeated after a crash at any point.

use std::collections::BTreeSet;

use sampan_manifests::{Applied, Applier, ApplyError, Inventory, Target, superfluous, union};
use serde_json::{Map, Value, json};

use crate::api::Release;
use crate::state::{Notice, Report};
use crate::workloads::text;

/// The annotation with which a chart keeps an object that it no longer has.
const RESOURCE_POLICY: &str = "/metadata/annotations/helm.sh~1resource-policy";

/// An object in messages.
pub(super) fn describe(object: &Value) -> String {
    format!("{} {}", text(object, "/kind"), text(object, "/metadata/name"))
}

/// The report for an error of the API about an object.
pub(super) fn fault(object: &Value, error: &ApplyError) -> Report {
    let message = format!("{}: {error}", describe(object));
    if error.is_refusal() { Report::Failed(message) } else { Report::Pending(message) }
}

fn pending(error: ApplyError) -> Report {
    Report::Pending(error.to_string())
}

/// The addresses of those objects whose kinds the API serves.
pub(super) async fn targets(applier: &Applier, objects: &[Value]) -> Result<BTreeSet<Target>, Report> {
    let mut targets = BTreeSet::new();
    for object in objects {
        match applier.target(object).await {
            Ok(target) => drop(targets.insert(target)),
            Err(error) if error.is_unknown_kind() => {}
            Err(error) => return Err(pending(error)),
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
    fn inventory(&self) -> Inventory {
        Inventory::new(format!("release.{}", self.name))
    }

    /// Records that these objects belong to the release, so that no directory of manifests deletes them.
    pub(crate) async fn claim(&self, objects: &[Value]) -> Result<(), Report> {
        let wanted = applied(targets(&self.applier, objects).await?);
        let (own, _) = self.inventory().read(&self.applier).await.map_err(pending)?;
        self.inventory().write(&self.applier, &own, &union(&own, &wanted)).await.map_err(pending)
    }

    /// The objects that exist and that the new release takes over. A rollback restores them instead of deleting them.
    pub(super) async fn snapshot(&self, new: &[Value], previous: &[Value]) -> Result<Value, Report> {
        let (new, previous) = (targets(&self.applier, new).await?, targets(&self.applier, previous).await?);
        let mut found = Vec::new();
        for target in superfluous(&applied(new), &applied(previous), &BTreeSet::new()).iter().rev() {
            let live = self.applier.get(target).await.map_err(pending)?;
            found.extend(
                live.filter(|live| live.pointer("/metadata/deletionTimestamp").is_none()).map(as_manifest),
            );
        }
        Ok(json!(found))
    }

    /// Applies the objects, and stops at the first error.
    pub(super) async fn apply(&self, objects: &[Value]) -> Result<(), Report> {
        self.claim(objects).await?;
        for object in objects {
            let (target, _, warnings) =
                self.applier.apply(object).await.map_err(|error| fault(object, &error))?;
            warnings.iter().for_each(|warning| tracing::warn!(release = self.name, "{target}: {warning}"));
        }
        // Now the kinds that the release defines are known too.
        self.claim(objects).await
    }

    /// Applies all objects that the API accepts, and records an event for each of the others.
    pub(super) async fn restore(&self, objects: &[Value]) -> Result<(), Report> {
        for object in objects {
            match self.applier.apply(object).await {
                Ok(_) => {}
                Err(error) if error.is_refusal() => {
                    self.skip(format!("failed to apply {}: {error}", describe(object)))
                }
                Err(error) => return Err(fault(object, &error)),
            }
        }
        self.claim(objects).await
    }

    /// Deletes the objects of earlier releases that this one does not have.
    pub(super) async fn prune(&self, objects: &[Value]) -> Result<(), Report> {
        let wanted = applied(targets(&self.applier, objects).await?);
        let (own, others) = self.inventory().read(&self.applier).await.map_err(pending)?;
        for target in superfluous(&own, &wanted, &others) {
            let live = self.applier.get(&target).await.map_err(pending)?;
            if live.is_some_and(|live| text(&live, RESOURCE_POLICY) != "keep" && !is_needed(&live, objects)) {
                self.delete(&target).await?;
            }
        }
        self.inventory().write(&self.applier, &own, &wanted).await.map_err(pending)
    }

    /// Deletes what the failed release has added, and applies the snapshot and the previous release.
    pub(super) async fn roll_back(
        &self,
        failed: &[Value],
        previous: &[Value],
        snapshot: &[Value],
    ) -> Result<(), Report> {
        let (failed, found) =
            (targets(&self.applier, failed).await?, targets(&self.applier, snapshot).await?);
        let (failed, kept) = (applied(failed), applied(targets(&self.applier, previous).await?));
        // The additions go first: a webhook among them might refuse the rest.
        for target in superfluous(&failed, &kept, &found) {
            self.delete(&target).await?;
        }
        let mut objects: Vec<Value> = snapshot.iter().chain(previous).cloned().collect();
        objects.sort_by_key(|object| sampan_manifests::rank(text(object, "/kind")));
        self.restore(&objects).await?;
        let (own, _) = self.inventory().read(&self.applier).await.map_err(pending)?;
        self.inventory().write(&self.applier, &own, &kept).await.map_err(pending)
    }

    async fn delete(&self, target: &Target) -> Result<(), Report> {
        if target.api_version == "sampan.dev/v1" && target.kind == "Release" && target.name == self.name {
            return Ok(());
        }
        match self.applier.delete(target).await {
            Ok(()) => tracing::info!(release = self.name, %target, "deleted"),
            Err(error) if error.is_refusal() => self.skip(format!("failed to delete {target}: {error}")),
            Err(error) => return Err(Report::Pending(format!("{target}: {error}"))),
        }
        Ok(())
    }

    fn skip(&self, message: String) {
        self.record(Notice { is_warning: true, reason: "ObjectSkipped", message });
    }
}

/// Whether deleting a namespace or a definition would delete one of these objects with it.
fn is_needed(live: &Value, objects: &[Value]) -> bool {
    objects.iter().any(|object| match text(live, "/kind") {
        "Namespace" => text(object, "/metadata/namespace") == text(live, "/metadata/name"),
        "CustomResourceDefinition" => {
            text(object, "/kind") == text(live, "/spec/names/kind")
                && text(object, "/apiVersion").split('/').next() == Some(text(live, "/spec/group"))
        }
        _ => false,
    })
}
