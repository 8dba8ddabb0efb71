//! The work with images: before an update nodes get the new ones, and between updates they lose the old ones.

use std::collections::BTreeSet;

use super::action::{Effect, Query};
use super::stamps;
use super::turn::{Flow, MIN_PAUSE, Milestone, NODE_WAIT, Turn, attempt, failed, pending};
use crate::model::calls::install::Task;
use crate::model::package::Package;
use crate::model::spec::UndefinedVariables;
use crate::model::state::{Bundle, Naming, Report, Revision};

fn package<'a>(turn: &Turn<'a>, bundle: &Bundle) -> Flow<&'a Package> {
    turn.need(turn.seen.packages.get(bundle), || Query::Images(bundle.clone()))
}

/// Has the nodes fetch and compile the images, and decides how workloads name these.
pub(super) fn prepare(turn: &mut Turn<'_>, revision: &Revision) -> Flow<Report> {
    let status = turn.at.status;
    let running = status.current.as_ref().map(|current| current.bundle.clone());
    turn.ensure(Effect::CheckMemory(revision.bundle.clone(), running))?;
    turn.ensure(Effect::StoreVariables)?;
    let (mut pinned, unchanged) = match &status.current {
        Some(current) => {
            package(turn, &revision.bundle)?.pins_after(package(turn, &current.bundle)?, &current.pinned)
        }
        None => (BTreeSet::new(), BTreeSet::new()),
    };
    let new = Revision { pinned: pinned.clone(), ..revision.clone() };
    let version = turn.need(turn.seen.versions.get(&new), || Query::RenderNew(new.clone()))?;
    let policy = turn.at.spec.post_build.as_ref().map(|post_build| post_build.undefined_variables);
    if !version.undefined.is_empty() && policy != Some(UndefinedVariables::Empty) {
        return failed(format!(
            "these variables have neither a value nor a default: {}; give them values in the Secret \
             kube-system/device-settings or in the Release's postBuild.substitute, and the update goes on",
            version.undefined.join(", ")
        ));
    }
    if status.is_fenced() {
        // The nodes cannot say which plain names have other content there. They get the images when they are back.
        let names = version.images.iter().map(|image| image.name.clone());
        return Ok(Report::Prepared(Naming::Pinned, names.filter(|name| !name.contains('@')).collect()));
    }

    // At a server's first start, its node registers a moment later. It may have data that install hooks must spare.
    let needs_node = !version.images.is_empty() || !version.hooks.is_empty();
    let nodes = turn.nodes()?;
    if turn.age() < NODE_WAIT && needs_node && nodes.is_empty() {
        return pending("the cluster has no node yet");
    }
    if let Some(image) = version.lacks_runtime(nodes) {
        return failed(format!("image {image} needs a node with a runtime for Linux containers"));
    }
    let supply = turn.distribute(version, Task::Stage)?;
    supply.all()?;
    pinned.extend(supply.taken.difference(&unchanged).cloned());
    Ok(Report::Prepared(Naming::Pinned, pinned))
}

/// Has the nodes remove the images of an update that the present one has displaced.
pub(super) fn remove_displaced(turn: &mut Turn<'_>) -> Flow<Report> {
    // A node that does not respond gets its turn after the update.
    if turn.at.status.is_fenced() || settle(turn)? || turn.age() > NODE_WAIT {
        return Ok(Report::Done);
    }
    pending("removing the images of a displaced update")
}

/// The same between updates, until it has succeeded.
pub(super) fn settle_at_rest(turn: &mut Turn<'_>) -> Flow<()> {
    if turn.has_reached(Milestone::Images) || turn.at.status.current.is_none() {
        return Ok(());
    }
    if settle(turn)? {
        turn.reach(Milestone::Images);
    } else {
        turn.wake_within((turn.age() / 2).max(MIN_PAUSE));
    }
    Ok(())
}

/// Gives nodes the running release's images and stamp, and removes what nothing needs. Returns whether that is complete.
fn settle(turn: &Turn<'_>) -> Flow<bool> {
    let is_stamped = stamps::stamp_running(turn)?;
    turn.ensure(Effect::CollectRecords)?;
    Ok(attempt(settle_images(turn))?.is_ok() && is_stamped)
}

fn settle_images(turn: &Turn<'_>) -> Flow<()> {
    let status = turn.at.status;
    let mut keep = turn.need(turn.seen.images_in_use.clone(), || Query::ImagesInUse)?;
    for bundle in status.bundles().chain(&status.previous) {
        keep.extend(package(turn, bundle)?.image_names().cloned());
    }
    let running = turn.version(status.current.as_ref())?;
    let mut task = Task::Settle { keep };
    for probation in status.probations() {
        // A fallback without images, as one that version 0.4 has applied, needs what the plain names have now.
        let names: Vec<&String> = package(turn, &probation.fallback.bundle)?.image_names().collect();
        if running.pinned.iter().any(|name| probation.keeps_tags || !names.contains(&name)) {
            task = Task::Stage;
        }
    }
    Ok(turn.distribute(&running, task)?.online()?)
}
