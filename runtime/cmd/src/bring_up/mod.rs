//! The work of `sampan dev PATH` after the cluster's start: it applies the manifests, waits until
//! all objects are ready, prints which are not and why, and prints how each service is reached.

mod linux_images;
mod reach;
mod state;

use std::collections::{BTreeSet, HashSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use sampan_images::Library;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;

use self::state::{State, text};
use crate::error::{CommandError, Doing};
use crate::output::print;
use crate::sources::{Content, Module, Sources, report};
pub(crate) use linux_images::LinuxImages;
pub(crate) use reach::NodeAddresses;
use sampan_manifests::{Applied, Applier, ApplyError, Inventory, Manifest, Target, union};

/// The field manager's name.
const MANAGER: &str = "sampan-dev";
/// The name of the record of which objects were applied from which path.
const NOTES: &str = "sampan-dev-files";
/// The shortest and the longest pause between two checks of the objects; it grows with the time since they were applied.
const FIRST_LOOK: Duration = Duration::from_millis(10);
const LOOK: Duration = Duration::from_millis(100);
/// An object that is not ready after this time is printed with the reason.
const SLOW: Duration = Duration::from_secs(2);
/// After this time without a change the remaining services are announced too.
const STUCK: Duration = Duration::from_secs(10);
/// Parts of the reasons for which a pod waits in vain: its image cannot be pulled, or cannot run here.
const IMAGE_ERRORS: [&str; 4] = ["ErrImage", "InvalidImageName", sampan_api::images::NOT_SUPPORTED, "Linux"];

/// How far the manifests have come, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Progress {
    Applying,
    /// All objects are applied, and some are not ready yet.
    Applied,
    /// Nothing has changed for a while.
    Stuck,
    /// An object has failed, or is stuck because of its image.
    Failed,
    Ready,
}

/// Applies the manifests of the sources and waits until all objects are ready; with `--watch`, again after each
/// change of the files.
///
/// # Errors
/// When the API refuses one of the objects, or a module is not valid WebAssembly. Errors that occur after a change of
/// watched files are only printed; the next change is applied again.
pub(crate) async fn run(
    client: kube::Client,
    sources: &Sources,
    images: &Path,
    node: NodeAddresses,
    mut linux: Option<LinuxImages>,
    progress: &watch::Sender<Progress>,
) -> Result<(), CommandError> {
    let applier = Arc::new(Applier::new(client, MANAGER));
    let mut content = sources.first.clone();
    let mut applied = apply(&applier, sources, &content, images, linux.as_mut()).await?;
    progress.send_replace(Progress::Applied);
    loop {
        let following = Following {
            applier: Arc::clone(&applier),
            applied: applied.clone(),
            printed: HashSet::new(),
            failed: false,
            node: node.clone(),
        };
        if !sources.watch {
            following.until_ready(progress).await;
            return Ok(());
        }
        let followed = async {
            following.until_ready(progress).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = followed => {}
            () = sources.changed(&content) => {}
        }
        loop {
            print("\nSomething changed.\n");
            match again(&applier, sources, images, linux.as_mut()).await {
                Ok((new, targets)) => {
                    (content, applied) = (new, targets);
                    break;
                }
                Err((seen, error)) => {
                    error.print();
                    content = seen;
                    sources.changed(&content).await;
                }
            }
        }
    }
}

/// Builds, reads and applies the sources again. An error comes with the state of the files that caused it, so that
/// the next change is detected.
async fn again(
    applier: &Applier,
    sources: &Sources,
    images: &Path,
    linux: Option<&mut LinuxImages>,
) -> Result<(Content, Vec<Target>), (Content, CommandError)> {
    let seen = sources.seen();
    let reader = sources.clone();
    let read = tokio::task::spawn_blocking(move || reader.read()).await;
    let read = read.map_err(|error| CommandError::caused("the sources cannot be read", error)).flatten();
    let content = match read {
        Ok(content) => content,
        Err(error) => return Err((seen, error)),
    };
    match apply(applier, sources, &content, images, linux).await {
        Ok(targets) => Ok((content, targets)),
        Err(error) => Err((content, error)),
    }
}

/// Applies all objects of the sources, and deletes those that were applied from them before and are no longer in
/// them.
async fn apply(
    applier: &Applier,
    sources: &Sources,
    content: &Content,
    images: &Path,
    linux: Option<&mut LinuxImages>,
) -> Result<Vec<Target>, CommandError> {
    import(content.modules.clone(), images.to_owned()).await?;
    let manifests = &content.manifests;
    for duplicate in sampan_manifests::duplicates(manifests) {
        print(&format!("warning: {duplicate}\n"));
    }
    if let Some(linux) = linux {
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
    let mut applied = Vec::new();
    // This includes paths that no longer contain any object.
    let mut wanted: Applied = sources.names().map(|name| (name, BTreeSet::new())).collect();
    for manifest in manifests {
        match applier.apply(&manifest.object).await {
            Ok((target, outcome, warnings)) => {
                let mut text = format!("{target} {outcome}\n");
                for warning in warnings {
                    // Writing to a String cannot fail.
                    let _ = writeln!(text, "  {}: {warning}", manifest.location);
                }
                print(&text);
                let source = sources.name_of(&manifest.location.file).unwrap_or_default();
                wanted.entry(source).or_default().insert(target.clone());
                applied.push(target);
            }
            Err(refusal) => mistakes.push(manifest.error(refusal.to_string())),
        }
    }
    if !mistakes.is_empty() {
        return Err(report(&mistakes));
    }
    delete_others(applier, wanted)
        .await
        .doing(|| "failed to delete objects that were removed from the manifests".to_owned())?;
    Ok(applied)
}

/// Imports the built modules into the node's images.
async fn import(modules: Vec<Module>, images: PathBuf) -> Result<(), CommandError> {
    let imported = tokio::task::spawn_blocking(move || {
        if modules.is_empty() {
            return Ok(());
        }
        let library =
            Library::open(&images).doing(|| format!("the images in {} cannot be used", images.display()))?;
        for module in modules {
            library.import(&module.image, &module.file).doing(|| format!("image {}", module.name))?;
        }
        Ok(())
    });
    imported.await.map_err(|error| CommandError::caused("failed to import the modules", error)).flatten()
}

/// Prunes objects that were in these sources when they were last applied, also by an earlier process, and are not
/// any more. Objects from other sources stay.
async fn delete_others(applier: &Applier, wanted: Applied) -> Result<(), ApplyError> {
    let notes = Inventory::new(NOTES.to_owned());
    let (before, _) = notes.read(applier).await?;
    let mut now = before.clone();
    now.extend(wanted);
    // The record is written first, so that it lists every object even if the process ends before all are deleted.
    let both = union(&before, &now);
    notes.write(applier, &before, &both).await?;
    for (target, fate) in Box::pin(notes.prune(applier, &now, &BTreeSet::new())).await? {
        print(&format!("{target} {fate}\n"));
    }
    Ok(())
}

struct Following {
    applier: Arc<Applier>,
    applied: Vec<Target>,
    /// The messages that were printed already.
    printed: HashSet<(Target, String)>,
    /// Whether some object has failed and will not recover by itself.
    failed: bool,
    node: NodeAddresses,
}

/// An object that is not ready, with the reason.
type Open = (Target, String);

impl Following {
    async fn until_ready(mut self, progress: &watch::Sender<Progress>) {
        let begun = Instant::now();
        let (mut before, mut changed, mut announced) = (Vec::new(), begun, false);
        loop {
            let open = self.look(begun.elapsed() >= SLOW).await;
            if open.is_empty() {
                break;
            }
            if open != before {
                (before, changed) = (open, Instant::now());
            } else if changed.elapsed() >= STUCK && !announced {
                announced = true;
                self.announce(&before).await;
            }
            if announced {
                let is_hopeless =
                    self.failed || before.iter().any(|(target, _)| self.has_image_error(target));
                progress.send_replace(if is_hopeless { Progress::Failed } else { Progress::Stuck });
            }
            let pause = if announced { SLOW } else { (begun.elapsed() / 10).clamp(FIRST_LOOK, LOOK) };
            tokio::time::sleep(pause).await;
        }
        self.announce(&[]).await;
        progress.send_replace(if self.failed { Progress::Failed } else { Progress::Ready });
    }

    fn has_image_error(&self, target: &Target) -> bool {
        let mut reasons = self.printed.iter().filter(|(about, _)| about == target);
        reasons.any(|(_, reason)| IMAGE_ERRORS.iter().any(|part| reason.contains(part)))
    }

    /// Returns the objects that are not ready yet; with `explain` prints them with their reasons.
    async fn look(&mut self, explain: bool) -> Vec<Open> {
        let mut open = Vec::new();
        for target in self.applied.clone() {
            let object = match self.applier.get(&target).await {
                Ok(Some(object)) => object,
                // It was deleted meanwhile.
                Ok(None) => continue,
                Err(_) => {
                    open.push((target, "the API does not respond".to_owned()));
                    continue;
                }
            };
            match state::of(&object) {
                State::Ready => {}
                State::Failed(why) => {
                    self.print(&target, &format!("failed: {why}"));
                    self.failed = true;
                }
                State::Waiting(progress) => {
                    if explain && let Some(why) = self.why(&target, &object).await {
                        self.print(&target, &format!("is not ready: {why}"));
                    }
                    open.push((target, progress));
                }
            }
        }
        open
    }

    /// Prints a message once. A message that only says that a retry follows is not printed again.
    fn print(&mut self, target: &Target, what: &str) {
        let again = what.contains("BackOff") && self.printed.iter().any(|(known, _)| known == target);
        if !again && self.printed.insert((target.clone(), what.to_owned())) {
            print(&format!("{target} {what}\n"));
        }
    }

    /// Why an object is not ready, according to its status or its pods.
    async fn why(&self, target: &Target, object: &Value) -> Option<String> {
        if target.kind == "Pod" {
            return self.pod_problem(object).await;
        }
        if let Some(complaint) = state::complaint(object) {
            return Some(complaint);
        }
        let namespace = target.namespace.as_deref()?;
        let selector =
            object.pointer("/spec/selector/matchLabels").or_else(|| object.pointer("/spec/selector"))?;
        let labels = selector.as_object()?.iter();
        let labels: Vec<_> =
            labels.filter_map(|(key, value)| Some(format!("{key}={}", value.as_str()?))).collect();
        let pods = self
            .applier
            .list(namespace, "pods", "labelSelector", &labels.join(","))
            .await
            .unwrap_or_default();
        for pod in pods.iter().filter(|pod| state::pod(pod) != State::Ready) {
            if let Some(why) = self.pod_problem(pod).await {
                return Some(format!("pod {}: {why}", text(pod, "/metadata/name")));
            }
        }
        None
    }

    async fn pod_problem(&self, pod: &Value) -> Option<String> {
        let (namespace, name) = (text(pod, "/metadata/namespace"), text(pod, "/metadata/name"));
        let about = format!("involvedObject.name={name},type=Warning");
        let mut events =
            self.applier.list(namespace, "events", "fieldSelector", &about).await.unwrap_or_default();
        events.sort_by_key(|event| text(event, "/lastTimestamp").to_owned());
        state::problem(pod, &events)
    }

    /// Prints how each service is reached, and what is not ready yet.
    async fn announce(&self, open: &[Open]) {
        let mut lines = Vec::new();
        for target in self.applied.iter().filter(|target| target.kind == "Service") {
            let Ok(Some(service)) = self.applier.get(target).await else { continue };
            let ways = reach::ways(&service, &self.node).await;
            lines.extend(ways.into_iter().map(|way| (target.name.clone(), way)));
        }
        let width = lines.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
        let mut text = match open {
            [] if self.failed => "\nEverything else runs.\n".to_owned(),
            [] => "\nEverything runs.\n".to_owned(),
            open => {
                let open: Vec<_> =
                    open.iter().map(|(target, progress)| format!("{target} ({progress})")).collect();
                format!("\nStill waiting for {}.\n", open.join(", "))
            }
        };
        if !lines.is_empty() {
            text.push('\n');
        }
        for (name, way) in lines {
            let _ = writeln!(text, "  {name:<width$}  {way}");
        }
        print(&text);
    }
}
