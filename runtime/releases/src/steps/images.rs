//! The work with images: before an update nodes get the new ones, and between updates they lose the old ones.

use std::collections::BTreeSet;

use super::{NODE_WAIT, Worker};
use crate::error::ReleaseError;
use crate::installer::Task;
use crate::package::Rendering;
use crate::spec::UndefinedVariables;
use crate::state::{Naming, PendingEvent, Report, Revision, Status};

impl Worker<'_> {
    /// Has the nodes fetch and compile the images, and decides how workloads name these.
    pub(super) async fn prepare(&mut self, status: &Status, revision: &Revision) -> Result<Report, Report> {
        let (release, is_direct) = (self.release, status.is_direct(&revision.bundle));
        let running = status.current.as_ref().map(|current| &current.bundle);
        Box::pin(release.check_memory(&revision.bundle, running)).await?;
        if let Some(variables) = &self.variables {
            release.put(variables).await?;
        }
        let (mut pinned, unchanged) = match &status.current {
            Some(current) => {
                let running = release.images(&current.bundle).await?;
                release.images(&revision.bundle).await?.pins_after(&running, &current.pinned)
            }
            None => (BTreeSet::new(), BTreeSet::new()),
        };
        let rendering = release.render_new(&Revision { pinned: pinned.clone(), ..revision.clone() }).await?;
        let policy = release.spec.post_build.as_ref().map(|post_build| post_build.undefined_variables);
        if !rendering.undefined.is_empty() && policy != Some(UndefinedVariables::Empty) {
            return Err(Report::Failed(format!(
                "these variables have neither a value nor a default: {}; define them, write $${{ for a literal ${{, or set \
                 postBuild.undefinedVariables to Empty",
                rendering.undefined.join(", ")
            )));
        }
        if status.is_fenced() {
            // The nodes cannot say which plain names have other content there. They get the images when they are back.
            let names = rendering.images.iter().map(|image| image.name.clone());
            return Ok(Report::Prepared(Naming::Pinned, names.filter(|name| !name.contains('@')).collect()));
        }
        // At a server's first start, its node registers a moment later. It may have data that install hooks must spare.
        let has_files = if is_direct { !rendering.code.is_empty() } else { !rendering.images.is_empty() };
        let needs_node = has_files || !rendering.hooks.is_empty();
        let nodes = release.nodes().await?;
        if self.age() < NODE_WAIT && needs_node && nodes.is_empty() {
            return Ok(Report::Pending("the cluster has no node yet".to_owned()));
        }
        if let Some(image) = rendering.lacks_runtime(&nodes) {
            return Err(Report::Failed(format!(
                "image {image} needs a node with a runtime for Linux containers"
            )));
        }
        let supply = release.distribute_images(&rendering, Task::Stage, &mut self.completed).await?;
        if is_direct {
            // A node that has just died counts as ready for a while.
            return match supply.online() {
                Err(report) if self.age() < NODE_WAIT || !rendering.code.is_empty() => Err(report),
                Err(failed @ Report::Failed(_)) => Err(failed),
                _ => Ok(Report::Prepared(Naming::Tags, BTreeSet::new())),
            };
        }
        supply.all()?;
        if !supply.outdated.is_empty() {
            let nodes = supply.outdated.join(", ");
            let message = format!(
                "these nodes run an older sampan, and need `sampan bundle apply` themselves: {nodes}"
            );
            release.record(PendingEvent { is_warning: true, reason: "OutdatedNodes", message });
            return Ok(Report::Prepared(Naming::Tags, BTreeSet::new()));
        }
        pinned.extend(supply.taken.difference(&unchanged).cloned());
        Ok(Report::Prepared(Naming::Pinned, pinned))
    }

    /// Gives nodes the running release's images, and removes what nothing needs. Returns whether that is complete.
    pub(super) async fn sync_node_images(&mut self, status: &Status) -> Result<bool, ReleaseError> {
        let is_stamped = Box::pin(self.stamp_running(status)).await?;
        let (release, completed) = (self.release, &mut self.completed);
        release.collect_records(status).await?;
        // Version 0.5 has written inventories without an owner.
        release.own_inventory().await?;
        let settled = async {
            let mut keep = release.images_in_use().await?;
            for bundle in status.bundles().chain(&status.previous).collect::<Vec<_>>() {
                keep.extend(release.images(bundle).await?.image_names());
            }
            let running = match &status.current {
                Some(current) => release.render(current).await?,
                None => Rendering::default(),
            };
            // A fallback without images, as one that version 0.4 has applied, needs what the plain names have now.
            let mut task = Task::Settle { keep };
            for probation in status.probations().collect::<Vec<_>>() {
                let names: Vec<_> = release.images(&probation.fallback.bundle).await?.image_names().collect();
                if running.pinned.iter().any(|name| probation.keeps_tags || !names.contains(name)) {
                    task = Task::Stage;
                }
            }
            release.distribute_images(&running, task, completed).await?.online()
        };
        let settled = Box::pin(settled).await;
        if let Err(report) = &settled {
            tracing::debug!(release = release.name, ?report, "nodes do not have the release's images yet");
        }
        Ok(settled.is_ok() && is_stamped)
    }
}
