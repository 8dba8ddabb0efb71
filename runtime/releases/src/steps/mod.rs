//! The work of the steps of one Release, on the leader: it reads the status, does the work of its step, and reports to
//! the state machine. It may be cancelled at any point.

mod dry_run;
pub(crate) mod holds;
mod nodes;
mod objects;
mod probe;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use sampan_bundle::Variables;
use sampan_manifests::Target;
use sampan_util::backoff::Backoff;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::Instant;

use self::nodes::Completed;
use crate::Window;
use crate::api::Release;
use crate::health::{Limits, Trial};
use crate::installer::Task;
use crate::records;
use crate::state::{Naming, Notice, REJECTION_TTL, Report, Revision, Status, Step, Update, Wanted, elapsed};

/// Preparation and dry run are repeated before the switch if they are older than this.
const FRESH: Duration = Duration::from_secs(60);
/// A step is looked at again after a tenth of its age, within these bounds.
const MIN_PAUSE: Duration = Duration::from_millis(500);
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// The longest pause while a verdict on workloads is open.
const TRIAL_PAUSE: Duration = Duration::from_secs(2);

/// How long an update waits for a cluster's first node.
const NODE_WAIT: Duration = Duration::from_secs(20);

/// How watches tell a worker that something has changed.
#[derive(Default)]
pub(crate) struct Signals {
    pub(crate) changed: Notify,
    /// Whether a node has come, gone or changed since the nodes were last supplied.
    pub(crate) nodes_changed: AtomicBool,
}

pub(crate) struct Worker<'a> {
    release: &'a Release,
    signals: Arc<Signals>,
    /// The site's variables as they were last read.
    variables: Option<Value>,
    /// When the dry run last succeeded.
    checked: Option<Instant>,
    /// The step that is being worked on, and since when.
    working: Option<(Option<(Step, Timestamp)>, Instant)>,
    watched: Option<Watched>,
    completed: Completed,
    /// Whether the nodes that are online have what this step needs.
    is_supplied: bool,
}

/// The workloads that a step waits for.
struct Watched {
    targets: Vec<Target>,
    nodes: Vec<String>,
    trial: Trial,
}

impl<'a> Worker<'a> {
    pub(crate) fn new(release: &'a Release, signals: Arc<Signals>) -> Self {
        Self {
            release,
            signals,
            variables: None,
            completed: Completed::new(),
            checked: None,
            working: None,
            watched: None,
            is_supplied: false,
        }
    }

    /// Works for ever. Without an update it has no timer.
    pub(crate) async fn run(mut self) {
        let mut backoff = Backoff::new(MIN_PAUSE, MAX_PAUSE);
        loop {
            let pause = match Box::pin(self.turn()).await {
                Ok(pause) => {
                    backoff.reset();
                    pause
                }
                Err(why) => {
                    tracing::warn!(release = self.release.name, why, "failed to update a release; retrying");
                    Some(backoff.failed())
                }
            };
            let changed = self.signals.changed.notified();
            match pause {
                Some(pause) => drop(tokio::time::timeout(pause, changed).await),
                None => changed.await,
            }
        }
    }

    /// Does the next piece of work; returns the pause before another one.
    async fn turn(&mut self) -> Result<Option<Duration>, String> {
        let release = self.release;
        let variables = self.read_variables().await;
        let wanted = Wanted {
            generation: release.generation,
            suspended: release.spec.suspend,
            is_configured: release.is_configured,
            variables,
        };
        let status = release.update(&mut |status, now| status.plan(&wanted, now)).await?;
        let age = self.begin(&status);
        let mut pause = (age / 10).clamp(MIN_PAUSE, MAX_PAUSE);
        let Some(next) = &status.next else {
            if !Box::pin(self.settle(&status)).await? {
                return Ok(Some((age / 2).clamp(MIN_PAUSE, REJECTION_TTL)));
            }
            let is_waiting = !status.rejected.is_empty() || status.variables_error.is_some();
            return Ok(is_waiting.then_some(REJECTION_TTL));
        };
        if matches!(next.step, Step::Verifying | Step::Restoring) && !status.is_overdue() {
            pause = pause.min(TRIAL_PAUSE);
        }
        let report = Box::pin(self.work(&status, next, &mut pause)).await.unwrap_or_else(|report| report);
        let after = release.update(&mut |status, now| status.advance(next, &report, now)).await?;
        Ok(Some(if after.next.is_some_and(|after| after.step == next.step) { pause } else { Duration::ZERO }))
    }

    /// Forgets what belongs to an earlier step; returns how long this one has been worked on.
    fn begin(&mut self, status: &Status) -> Duration {
        if self.signals.nodes_changed.swap(false, Ordering::Relaxed) {
            self.is_supplied = false;
        }
        let step = status.next.as_ref().map(|next| (next.step, next.since));
        match self.working {
            Some((known, since)) if known == step => since.elapsed(),
            _ => {
                (self.working, self.watched, self.is_supplied) = (Some((step, Instant::now())), None, false);
                self.completed.clear();
                Duration::ZERO
            }
        }
    }

    /// Reads the site's variables; returns their key.
    async fn read_variables(&mut self) -> Result<String, String> {
        let release = self.release;
        let Some(post_build) = &release.spec.post_build else { return Ok(String::new()) };
        let mut variables = Variables::new();
        for reference in &post_build.substitute_from {
            variables.extend(release.data(reference).await?);
        }
        variables.extend(post_build.substitute.clone());
        Ok(records::key(self.variables.insert(json!(variables))))
    }

    /// Has the nodes fetch and compile the images, and decides how workloads name these.
    async fn prepare(&mut self, status: &Status, revision: &Revision) -> Result<Report, Report> {
        let (release, is_direct) = (self.release, status.is_direct(&revision.bundle));
        if let Some(variables) = &self.variables {
            release.put(variables).await.map_err(Report::Pending)?;
        }
        let (mut pinned, unchanged) = match &status.current {
            Some(current) => {
                let running = release.package(&current.bundle).await?;
                release.package(&revision.bundle).await?.pins_after(&running, &current.pinned)
            }
            None => (BTreeSet::new(), BTreeSet::new()),
        };
        let rendering = release.render(&Revision { pinned: pinned.clone(), ..revision.clone() }).await?;
        // At a server's first start, its node registers a moment later.
        let needs_node = if is_direct { !rendering.code.is_empty() } else { !rendering.images.is_empty() };
        let nodes = release.nodes().await.map_err(Report::Pending)?;
        if self.age() < NODE_WAIT && needs_node && nodes.is_empty() {
            return Ok(Report::Pending("the cluster has no node yet".to_owned()));
        }
        if let Some(image) = rendering.lacks_runtime(&nodes) {
            return Err(Report::Failed(format!(
                "image {image} needs a node with a runtime for Linux containers"
            )));
        }
        let supply = release.supply(&rendering, Task::Stage, &mut self.completed).await?;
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
            release.record(Notice { is_warning: true, reason: "OutdatedNodes", message });
            return Ok(Report::Prepared(Naming::Tags, BTreeSet::new()));
        }
        pinned.extend(supply.taken.difference(&unchanged).cloned());
        Ok(Report::Prepared(Naming::Pinned, pinned))
    }

    /// How long this leader has worked on the step.
    fn age(&self) -> Duration {
        self.working.map(|(_, since)| since.elapsed()).unwrap_or_default()
    }

    /// Does the work of a step. An error is a report like any other.
    async fn work(&mut self, status: &Status, next: &Update, pause: &mut Duration) -> Result<Report, Report> {
        let (release, revision) = (self.release, &next.revision);
        match next.step {
            Step::Preparing => return Box::pin(self.prepare(status, revision)).await,
            Step::Checking => {
                let rendering = release.render(revision).await?;
                Box::pin(dry_run::check(
                    &release.applier,
                    &rendering.objects,
                    status.is_direct(&revision.bundle),
                ))
                .await?;
                if !rendering.undefined.is_empty() {
                    let message = format!(
                        "these variables have no value, and are empty: {}",
                        rendering.undefined.join(", ")
                    );
                    release.record(Notice { is_warning: true, reason: "UndefinedVariables", message });
                }
                self.checked = Some(Instant::now());
            }
            Step::Waiting => return Box::pin(self.wait(status, next, pause)).await,
            Step::Applying => {
                Box::pin(self.apply(status, next)).await?;
                if status.is_direct(&revision.bundle) {
                    Box::pin(release.prune(&release.render(revision).await?.objects)).await?;
                    return Ok(Report::Replaced);
                }
            }
            Step::Verifying => return Box::pin(self.watch(revision, next)).await,
            Step::Pruning => Box::pin(release.prune(&release.render(revision).await?.objects)).await?,
            Step::RollingBack => Box::pin(self.roll_back(status, next)).await?,
            Step::Restoring => {
                let Some(previous) = status.fallback() else { return Ok(Report::Done) };
                let report = Box::pin(self.watch(previous, next)).await?;
                let Report::Failed(why) = report else { return Ok(report) };
                let message = format!("version {} is restored, but {why}", previous.bundle.version);
                release.record(Notice { is_warning: true, reason: "NotReady", message });
            }
        }
        Ok(Report::Done)
    }

    /// Waits for the window and for holds, and then records what a rollback needs.
    async fn wait(&self, status: &Status, next: &Update, pause: &mut Duration) -> Result<Report, Report> {
        let (release, now) = (self.release, Timestamp::now());
        let opening =
            release.spec.window.next_opening(now).map_err(|error| Report::Pending(error.to_string()))?;
        if let Some(opens) = opening {
            *pause = Window::pause(now, opens);
            return Ok(Report::Pending(format!("the maintenance window opens at {opens}")));
        }
        let holders = release.holders().await.map_err(Report::Pending)?;
        let held_for = next.held_since.map(|since| elapsed(since, now)).unwrap_or_default();
        let left = release.spec.hold_timeout().saturating_sub(held_for);
        if let Some(holders) = holders.as_ref().filter(|_| !left.is_zero()) {
            *pause = (*pause).min(left);
            return Ok(Report::Held(format!("the update is held by {holders}")));
        }
        if self.checked.is_none_or(|checked| checked.elapsed() > FRESH) {
            return Ok(Report::Stale);
        }
        if let Some(holders) = holders {
            let message =
                format!("the update begins although it is held by {holders}: holdTimeout has passed");
            release.record(Notice { is_warning: true, reason: "HoldExpired", message });
        }
        let previous = match &status.current {
            Some(current) => release.render(current).await?.objects,
            None => Vec::new(),
        };
        let snapshot = release.snapshot(&release.render(&next.revision).await?.objects, &previous).await?;
        Ok(Report::Cleared(release.put(&snapshot).await.map_err(Report::Pending)?))
    }

    async fn apply(&mut self, status: &Status, next: &Update) -> Result<(), Report> {
        let (release, rendering) = (self.release, self.release.render(&next.revision).await?);
        if next.revision.naming == Naming::Tags
            && let Err(report) = release.supply(&rendering, Task::Tag, &mut self.completed).await?.online()
            && (self.age() < NODE_WAIT || !status.is_direct(&next.revision.bundle))
        {
            return Err(report);
        }
        if status.is_repeat() {
            return release.restore(&rendering.objects).await;
        }
        let is_late = self.age() > release.spec.ready_timeout();
        match release.apply(&rendering.objects).await {
            // The release may have broken the webhook itself.
            Err(Report::Pending(why)) if is_late && why.contains("failed calling webhook") => {
                Err(Report::Failed(why))
            }
            applied => applied,
        }
    }

    async fn roll_back(&mut self, status: &Status, next: &Update) -> Result<(), Report> {
        let release = self.release;
        let mut previous = Vec::new();
        if let Some(revision) = status.fallback() {
            let rendering = release.render(revision).await?;
            // A node that fails here gets its tags when the update is over.
            if next.revision.naming == Naming::Tags
                && let Err(report) =
                    release.supply(&rendering, Task::Tag, &mut self.completed).await?.online()
                && self.age() < FRESH
            {
                return Err(report);
            }
            previous = rendering.objects;
        }
        let (failed, snapshot) = (release.render(&next.revision).await?, release.load(&next.snapshot).await?);
        let snapshot = snapshot.as_array().map(Vec::as_slice).unwrap_or_default();
        release.roll_back(&failed.objects, &previous, snapshot).await
    }

    /// Takes another look at the workloads of a revision.
    async fn watch(&mut self, revision: &Revision, next: &Update) -> Result<Report, Report> {
        let release = self.release;
        if self.watched.is_none() || !self.is_supplied {
            let rendering = release.render(revision).await?;
            let targets = objects::targets(&release.applier, &rendering.objects).await?.into_iter().collect();
            let nodes = release.nodes_of(&rendering).await.map_err(Report::Pending)?;
            // Nodes may have joined since the preparation.
            self.is_supplied =
                release.supply(&rendering, Task::Stage, &mut self.completed).await?.online().is_ok();
            let trial =
                self.watched.take().map_or_else(|| Trial::new(Instant::now()), |watched| watched.trial);
            self.watched = Some(Watched { targets, nodes, trial });
        }
        let Some(watched) = &mut self.watched else { return Ok(Report::Pending(String::new())) };
        if next.step == Step::Restoring {
            release.replace_stuck_pods(&watched.targets).await.map_err(Report::Pending)?;
        }
        let mut sample = release.sample(&watched.targets).await.map_err(Report::Pending)?;
        let mut limits =
            Limits { timeout: release.spec.ready_timeout(), min_ready: release.spec.min_ready() };
        if next.step == Step::Restoring {
            limits.min_ready = Duration::ZERO;
        } else if sample.unready.is_some() {
            sample.disturbance = release.disturbance(&watched.nodes).await.map_err(Report::Pending)?;
        }
        Ok(watched.trial.observe(sample, limits, elapsed(next.since, Timestamp::now()), Instant::now()))
    }

    /// Between updates: gives nodes the running release's images, and removes what nothing needs. Returns whether that
    /// is complete.
    async fn settle(&mut self, status: &Status) -> Result<bool, String> {
        let Some(current) = status.current.as_ref().filter(|_| !self.is_supplied) else { return Ok(true) };
        let (release, completed) = (self.release, &mut self.completed);
        release.collect_records(status).await?;
        let settled = async {
            let mut keep = release.images_in_use().await.map_err(Report::Pending)?;
            for bundle in status.bundles().chain(&status.previous).collect::<Vec<_>>() {
                keep.extend(release.package(bundle).await?.image_names());
            }
            release.supply(&release.render(current).await?, Task::Settle { keep }, completed).await?.online()
        };
        let settled = Box::pin(settled).await;
        if let Err(report) = &settled {
            tracing::debug!(release = release.name, ?report, "nodes do not have the release's images yet");
        }
        self.is_supplied = settled.is_ok();
        Ok(self.is_supplied)
    }
}
