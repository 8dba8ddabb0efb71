//! The work of `sampan dev PATH` after the cluster's start: it applies the manifests, and then [`follow`]s the objects.

mod browser;
mod cron_jobs;
mod current;
mod follow;
mod hints;
mod import;
mod jobs;
mod linux_images;
mod reach;
mod stops;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use k8s_openapi::jiff::Timestamp;
use sampan_images::Library;
use tokio::sync::watch;

use self::browser::Relays;
use self::follow::Follower;
use crate::pods::{Foreground, Selection};
use crate::sources::{Content, Sources, report};
pub(crate) use linux_images::LinuxImages;
pub(crate) use reach::NodeAddresses;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::output::{print, print_notice};
use sampan_manifests::{Applied, Applier, ApplyError, Inventory, Manifest, Target, random, union};
use sampan_process::health::Health;
use sampan_runs::JobRecord;

/// The field manager's name.
const MANAGER: &str = "sampan-dev";
/// The name of the record of which objects were applied from which path.
const INVENTORY: &str = "sampan-dev-files";

/// How far the manifests have come. The strings name the objects that are not ready, with the causes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Applying,
    /// All objects are applied, and some may still become ready.
    Waiting(String),
    /// Further waiting is in vain.
    Failed(String),
    Ready,
}

/// An object that was applied.
struct AppliedObject {
    target: Target,
    /// The record of a Job's run when it was applied.
    run: Option<JobRecord>,
}

/// The sources, and the cluster to which they are applied.
pub(crate) struct BringUp<'a> {
    pub(crate) sources: &'a Sources,
    /// The directory of the node's images.
    pub(crate) images: &'a Path,
    pub(crate) node: NodeAddresses,
    pub(crate) health: &'a Health,
    /// The check for Linux images, if the node cannot run them.
    pub(crate) linux: Option<LinuxImages>,
    /// The images of the node's container runtime, if it has one.
    pub(crate) linux_runtime: Option<std::sync::Arc<dyn sampan_cri::ImageLoader>>,
    pub(crate) shared_ports: Option<crate::rootless::SharedPorts>,
    /// The ports of 127.0.0.1 that Services have had.
    pub(crate) port_record: sampan_network::LocalPorts,
    pub(crate) progress: &'a watch::Sender<Progress>,
    /// Gets the objects before they are applied, so that no pod of theirs is missed.
    pub(crate) selection: &'a watch::Sender<Selection>,
    pub(crate) foreground: Option<Foreground>,
    /// When the cluster had started.
    pub(crate) started: Timestamp,
}

impl BringUp<'_> {
    /// Applies the manifests of the sources and follows their objects; with `--watch`, again after each
    /// change of the files. Returns only with an error.
    ///
    /// # Errors
    /// When the API refuses one of the objects, or a module is not valid WebAssembly. With `--watch` in the foreground, and
    /// after a change of watched files, errors are only printed; the next change is applied again.
    pub(crate) async fn run(mut self, client: kube::Client) -> Result<(), CommandError> {
        let (applier, sources) = (Applier::new(client, MANAGER), self.sources);
        let mut relays = Relays::new(self.shared_ports.take(), self.port_record.clone());
        let mut content = sources.first.clone();
        let mut applied = None;
        if !sources.has_failed {
            match self.apply(&applier, &content).await {
                Ok(targets) => applied = Some(targets),
                Err(error) if sources.watch && self.foreground.is_some() => error.print(),
                Err(error) => return Err(error),
            }
        }
        self.progress.send_replace(Progress::Waiting("the objects have only just been applied".to_owned()));
        loop {
            if let Some(applied) = &applied {
                let mut follower =
                    Follower::new(&applier, applied, &self.node, self.health, &mut relays, self.started);
                follower.images = known_images(&content);
                follower.keeps_jobs = sources.watch;
                tokio::select! {
                    () = Box::pin(follower.run(self.progress)) => {}
                    () = sources.changed(), if sources.watch => {}
                }
            } else {
                print_notice("waiting for a change of the files, to try again after the error above");
                sources.changed().await;
            }
            print("\nSomething changed.\n");
            let outcome = self.reapply(&applier, &mut content).await;
            applied = outcome.inspect_err(CommandError::print).ok();
        }
    }

    /// Builds, reads and applies the sources again.
    async fn reapply(
        &mut self,
        applier: &Applier,
        content: &mut Content,
    ) -> Result<Vec<AppliedObject>, CommandError> {
        let reader = self.sources.clone();
        let read = tokio::task::spawn_blocking(move || reader.read()).await;
        *content =
            read.map_err(|error| CommandError::caused("the sources cannot be read", error)).flatten()?;
        self.apply(applier, content).await
    }

    /// Applies all objects of the sources, and deletes those that were applied from them before and are no longer in
    /// them.
    async fn apply(
        &mut self,
        applier: &Applier,
        content: &Content,
    ) -> Result<Vec<AppliedObject>, CommandError> {
        for module in &content.modules {
            let imported = Box::pin(import::import(module, self.images, self.linux_runtime.as_deref())).await;
            imported.with_context(|| format!("image {}", module.name))?;
        }
        let sources = self.sources;
        let mut manifests = content.manifests.clone();
        let objects = manifests.iter_mut().map(|manifest| &mut manifest.object).collect();
        let warnings = Box::pin(random::keep_present(applier, objects))
            .await
            .with_context(|| "failed to read the values that a chart has generated".to_owned())?;
        for warning in warnings {
            print(&format!("warning: {warning}\n"));
        }
        let manifests = &manifests;
        for duplicate in sampan_manifests::duplicates(manifests) {
            print(&format!("warning: {duplicate}\n"));
        }
        if let Some(linux) = &mut self.linux {
            print(&linux.warnings(manifests).await);
        }
        let mut mistakes = Vec::new();
        // Objects are checked first, so that an invalid one prevents all changes if possible.
        let checkable = |manifest: &&Manifest| !manifests.iter().any(|other| other.defines(manifest));
        for manifest in manifests.iter().filter(checkable) {
            if let Err(refusal) = applier.check(&manifest.object).await {
                mistakes.push(manifest.error(refusal.to_string()));
            }
        }
        if !mistakes.is_empty() {
            return Err(report(&mistakes));
        }
        self.selection.send_replace(Selection::of(manifests.iter().map(|manifest| &manifest.object)));
        let mut applied = Vec::new();
        // This includes paths that no longer contain any object.
        let mut wanted: Applied = sources.names().map(|name| (name, BTreeSet::new())).collect();
        for manifest in manifests {
            let mut object = manifest.object.clone();
            // After a start, the pods may already run with the values of the last one.
            if sources.watch || sources.has_device_settings() {
                current::annotate(&mut object);
            }
            match Box::pin(apply_current(applier, &object, self.started)).await {
                Ok((AppliedObject { target, run }, outcome, warnings)) => {
                    let mut text = format!("{target} {outcome}\n");
                    for warning in warnings {
                        // Writing to a String cannot fail.
                        let _ = writeln!(text, "  {}: {warning}", manifest.location);
                    }
                    print(&text);
                    let source = sources.name_of(&manifest.location.file).unwrap_or_default();
                    wanted.entry(source).or_default().insert(target.clone());
                    applied.push(AppliedObject { target, run });
                }
                Err(refusal) => mistakes.push(manifest.error(refusal.to_string())),
            }
        }
        if !mistakes.is_empty() {
            return Err(report(&mistakes));
        }
        prune(applier, wanted)
            .await
            .with_context(|| "failed to delete objects that were removed from the manifests".to_owned())?;
        Ok(applied)
    }
}

/// Applies an object, and deletes what would not follow it.
async fn apply_current(
    applier: &Applier,
    object: &serde_json::Value,
    started: Timestamp,
) -> Result<(AppliedObject, sampan_manifests::Outcome, Vec<String>), ApplyError> {
    let target = applier.target(object).await?;
    if target.is("", "Pod")
        && let Some(live) = applier.get(&target).await?
        && stops::has_ended_by_stop(&live, started)
    {
        applier.delete(&target).await?;
    }
    if target.is("batch", "Job") {
        let (record, outcome, warnings) = jobs::apply(applier, &target, object, started).await?;
        return Ok((AppliedObject { target, run: Some(record) }, outcome, warnings));
    }
    let (_, outcome, warnings) = applier.apply(object).await?;
    if cron_jobs::is_cron_job(object)
        && let Some(live) = applier.get(&target).await?
    {
        cron_jobs::delete_outdated_jobs(applier, &live).await?;
    }
    Ok((AppliedObject { target, run: None }, outcome, warnings))
}

/// The names of the projects' images and of the built-in ones.
fn known_images(content: &Content) -> Vec<String> {
    let built_in = Library::built_in().flat_map(|image| image.info.names);
    let short = |name: String| name.trim_start_matches("docker.io/").trim_end_matches(":latest").to_owned();
    content.modules.iter().map(|module| module.name.clone()).chain(built_in.map(short)).collect()
}

/// Prunes objects that were in these sources when they were last applied, also by an earlier process, and are not
/// any more. Objects from other sources stay.
async fn prune(applier: &Applier, wanted: Applied) -> Result<(), ApplyError> {
    let notes = Inventory::new(INVENTORY.to_owned());
    let (before, _) = notes.read(applier).await?;
    let mut now = before.clone();
    now.extend(wanted);
    // The record is written first, so that it lists every object even if the process ends before all are deleted.
    let both = union(&before, &now);
    notes.write(applier, &before, &both).await?;
    for (target, fate) in
        Box::pin(notes.prune(applier, &now, &BTreeSet::new(), sampan_manifests::DataDeletion::Delete)).await?
    {
        print(&format!("{target} {fate}\n"));
    }
    Ok(())
}
