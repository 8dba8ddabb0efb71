//! The work of the steps of one Release, on the leader: it reads the status, does the work of its step, and reports to
//! the state machine. It may be cancelled at any point.

mod catch_up;
mod claims;
mod copies;
mod dry_run;
mod guard;
pub(crate) mod holds;
mod hooks;
mod images;
mod inputs;
mod installed;
mod jobs;
mod monitor;
mod nodes;
mod objects;
mod probe;
mod rollback;
mod scaling;
mod settings;
mod stamps;
mod switch;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use sampan_manifests::{DataDeletion, Target};
use sampan_util::backoff::Backoff;
use sampan_util::error::chain;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::Instant;

use self::guard::{GuardCalls, Heard};
use self::inputs::AwaitedInputs;
use self::monitor::Monitored;
use self::nodes::CompletedOrders;
pub(crate) use self::objects::describe;
use crate::api::Release;
use crate::error::ReleaseError;
use crate::guard::Progress;
use crate::health::{Limits, Sample, Trial};
use crate::installer::Task;
use crate::package::Rendering;
use crate::records;
use crate::scope::Lane;
use crate::serving::Depth;
use crate::state::{Desired, Naming, PendingEvent, Report, Revision, Status, Step, Update};

/// Preparation and dry run are repeated before the switch if they are older than this.
const MAX_CHECK_AGE: Duration = Duration::from_secs(60);
/// A step is looked at again after a tenth of its age, within these bounds.
const MIN_PAUSE: Duration = Duration::from_millis(500);
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// The longest pause at a site. There may be thousands, and watches report each change of their pods and workloads.
const SITE_PAUSE: Duration = Duration::from_secs(600);
/// The longest pause while a verdict on workloads is open.
const TRIAL_PAUSE: Duration = Duration::from_secs(2);
/// Changes that watches report begin turns at most this often.
const MIN_RECONCILE_INTERVAL: Duration = Duration::from_millis(200);

/// After this time a node that answers has received the objects of a switch.
const DELIVERY_TIME: Duration = Duration::from_secs(10);
/// How long an update waits for a cluster's first node.
const NODE_WAIT: Duration = Duration::from_secs(20);

/// How watches tell a worker that something has changed.
#[derive(Default)]
pub(crate) struct Signals {
    pub(crate) changed: Notify,
    /// The worker signals the end of each update.
    pub(crate) update_ended: Notify,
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
    /// The workloads that the step waits for, and what was seen of them.
    targets: Option<Vec<Target>>,
    trial: Option<Trial>,
    monitored: Option<Monitored>,
    awaited: Option<AwaitedInputs>,
    completed: CompletedOrders,
    /// Whether the nodes that are online have what this step needs.
    are_images_distributed: bool,
    guards: GuardCalls,
    /// Whether a rollback has deleted the pods of the claims that get their copies.
    has_removed_pods: bool,
}

impl<'a> Worker<'a> {
    pub(crate) fn new(release: &'a Release, signals: Arc<Signals>) -> Self {
        Self {
            release,
            signals,
            variables: None,
            completed: CompletedOrders::new(),
            checked: None,
            working: None,
            targets: None,
            trial: None,
            monitored: None,
            awaited: None,
            are_images_distributed: false,
            guards: GuardCalls::default(),
            has_removed_pods: false,
        }
    }

    /// Works until the object is deleted.
    pub(crate) async fn run(mut self) {
        let (release, mut backoff) = (self.release, Backoff::new(MIN_PAUSE, self.max_pause()));
        loop {
            let permit = match &release.site {
                Some(site) => site.permits.acquire(self.lane()).await,
                None => None,
            };
            let started = Instant::now();
            let pause = match Box::pin(self.reconcile()).await {
                Err(ReleaseError::Deleted) => return,
                Ok(pause) => {
                    backoff.reset();
                    pause
                }
                Err(error) => {
                    tracing::warn!(
                        release = release.name,
                        site = release.site_name(),
                        why = chain(&error),
                        "failed to update a release; retrying"
                    );
                    backoff.next_delay()
                }
            };
            drop(permit);
            if !pause.is_zero() {
                drop(tokio::time::timeout(pause, self.signals.changed.notified()).await);
                tokio::time::sleep_until(started + MIN_RECONCILE_INTERVAL).await;
            }
        }
    }

    fn max_pause(&self) -> Duration {
        if self.release.site.is_some() { SITE_PAUSE } else { MAX_PAUSE }
    }

    /// What the next piece of work is likely to wait for.
    fn lane(&self) -> Lane {
        match self.working {
            Some((Some((Step::Preparing, _)), _)) => Lane::Nodes,
            Some((None, _)) if !self.are_images_distributed => Lane::Nodes,
            _ => Lane::Api,
        }
    }

    /// Begins, replaces or drops the update; returns the status.
    async fn plan(&mut self) -> Result<Status, ReleaseError> {
        let release = self.release;
        if let Some(site) = &release.site {
            let assignment = site.assignment();
            let own = records::key(self.variables.insert(json!(assignment.variables)));
            let mut follow = |status: &mut Status, now| {
                status.site = Some(site.name.clone());
                status.follow(&assignment, &own, release.generation, now)
            };
            return release.update(&mut follow).await;
        }
        let variables = self.read_variables().await;
        let desired = Desired {
            generation: release.generation,
            suspended: release.spec.suspend,
            is_configured: release.is_configured,
            variables,
            in_rollout: None,
        };
        release.update(&mut |status, now| status.plan(&desired, now)).await
    }

    /// Does the next piece of work; returns the pause before another one.
    async fn reconcile(&mut self) -> Result<Duration, ReleaseError> {
        let (release, status) = (self.release, self.plan().await?);
        release.is_committed.store(status.has_switched() || status.probation.is_some(), Ordering::Relaxed);
        if Box::pin(self.follow_inputs(&status)).await? {
            return Ok(Duration::ZERO);
        }
        let age = self.begin(&status);
        Box::pin(self.disarm_guards(&status)).await?;
        let mut longest = self.max_pause();
        if status.has_switched() {
            self.monitored = None;
        } else {
            let is_discarding = Box::pin(release.discard_copies(&status)).await?;
            if is_discarding {
                self.signals.changed.notify_one();
            }
            longest = match Box::pin(self.monitor(&status)).await {
                Ok(pause) => pause,
                // Nothing is known of the running release, but that must not keep the next one away.
                Err(error) => {
                    let why = chain(&error);
                    release.update(&mut |status, _| status.follow_readiness(Some(why.clone()))).await?;
                    MAX_PAUSE
                }
            };
            if longest.is_zero() {
                return Ok(longest);
            }
        }
        let Some(next) = &status.next else {
            if !self.are_images_distributed && status.current.is_some() {
                self.are_images_distributed = Box::pin(self.sync_node_images(&status)).await?;
                return Ok(if self.are_images_distributed {
                    longest
                } else {
                    (age / 2).max(MIN_PAUSE).min(longest)
                });
            }
            return Ok(longest);
        };
        let shortest = if release.site.is_some() { TRIAL_PAUSE } else { MIN_PAUSE };
        let mut pause = (age / 10).clamp(shortest, self.max_pause());
        let is_trial = matches!(next.step, Step::Verifying | Step::Restoring) && !status.is_overdue();
        let is_timed = is_trial || next.hooks.is_some();
        let untimed_pause = pause;
        if is_timed {
            pause = pause.min(TRIAL_PAUSE);
        }
        let report = Box::pin(self.work(&status, next, &mut pause)).await.unwrap_or_else(|report| report);
        let awaits_peer = matches!(report, Report::AwaitingPeer(_));
        let is_peer_late = awaits_peer && (next.is_peer_late || age >= release.spec.ready_timeout());
        if is_peer_late {
            // This wait may last for months.
            pause = untimed_pause;
        }
        let clock = self.trial.as_ref().filter(|_| is_timed).map(|trial| trial.clock(Instant::now()));
        let mut record = |status: &mut Status, now| {
            if let (Some(clock), Some(recorded)) =
                (clock, status.next.as_mut().filter(|one| one.since == next.since))
            {
                recorded.clock = clock;
                recorded.is_peer_late = is_peer_late;
            }
            status.advance(next, &report, now)
        };
        let after = release.update(&mut record).await?.next;
        if after.is_none() {
            self.signals.update_ended.notify_one();
        }
        let is_same =
            after.is_some_and(|after| after.since == next.since && report != Report::LeftoversRemoved);
        Ok(if is_same { pause.min(longest) } else { Duration::ZERO })
    }

    /// Forgets what belongs to an earlier step; returns how long this one has been worked on.
    fn begin(&mut self, status: &Status) -> Duration {
        if self.signals.nodes_changed.swap(false, Ordering::Relaxed) {
            self.are_images_distributed = false;
            // A node that has returned may have gone back, or have missed the end of an update.
            self.guards = GuardCalls::default();
        }
        let step = status.next.as_ref().map(|next| (next.step, next.since));
        match self.working {
            Some((known, since)) if known == step => since.elapsed(),
            _ => {
                self.working = Some((step, Instant::now()));
                (self.targets, self.trial, self.are_images_distributed) = (None, None, false);
                self.completed.clear();
                self.has_removed_pods = false;
                Duration::ZERO
            }
        }
    }

    /// Reads the site's variables; returns their key.
    async fn read_variables(&mut self) -> Result<String, ReleaseError> {
        let Some(variables) = self.release.variables().await? else { return Ok(String::new()) };
        Ok(records::key(self.variables.insert(json!(variables))))
    }

    /// How long this leader has worked on the step.
    fn age(&self) -> Duration {
        self.working.map(|(_, since)| since.elapsed()).unwrap_or_default()
    }

    /// Does the work of a step. An error is a report like any other.
    async fn work(&mut self, status: &Status, next: &Update, pause: &mut Duration) -> Result<Report, Report> {
        let (release, revision) = (self.release, &next.revision);
        if next.is_copying() {
            return Box::pin(self.copy_claims(status, next)).await;
        }
        Box::pin(self.stamp_update(status, next)).await?;
        match next.step {
            Step::Preparing if next.has_leftovers && !status.is_fenced() => {
                // A node that does not respond gets its turn after the update.
                let is_over = Box::pin(self.sync_node_images(status)).await? || self.age() > NODE_WAIT;
                let pending = || Report::Pending("removing the images of a displaced update".to_owned());
                return Ok(if is_over { Report::LeftoversRemoved } else { pending() });
            }
            Step::Preparing => return Box::pin(self.prepare(status, revision)).await,
            Step::Checking => {
                let mut rendering = release.render(revision).await?;
                let is_patient = status.is_direct(&revision.bundle);
                if !is_patient {
                    Box::pin(release.check_inputs(status, &rendering)).await?;
                }
                rendering.objects.append(&mut rendering.hooks);
                Box::pin(dry_run::check(&release.applier, &rendering.objects, is_patient)).await?;
                if !rendering.undefined.is_empty() {
                    let message = format!(
                        "these variables have no value, and are empty: {}",
                        rendering.undefined.join(", ")
                    );
                    release.record(PendingEvent { is_warning: true, reason: "UndefinedVariables", message });
                }
                self.checked = Some(Instant::now());
            }
            Step::Waiting => return Box::pin(self.wait(status, next, pause)).await,
            Step::Applying => return Box::pin(self.apply(status, next)).await,
            Step::Verifying => {
                if let Some(hooks) = &next.hooks {
                    return Box::pin(self.run_hooks(next, hooks, &release.render(revision).await?)).await;
                }
                let report = Box::pin(self.watch(revision, next)).await?;
                // No rollback removes the Jobs of such a bundle, and the next one must run them again.
                if matches!(report, Report::Failed(_)) && status.is_direct(&revision.bundle) {
                    let rendering = release.render(revision).await?;
                    Box::pin(release.expire_complete_jobs(&rendering.objects)).await?;
                }
                return Ok(report);
            }
            Step::Pruning => {
                let rendering = Box::pin(self.prune(status, revision)).await?;
                Box::pin(self.conclude(status, revision, &rendering)).await?;
                let changes = release.source_changes(&rendering.objects).await?;
                let change =
                    (!changes.is_empty()).then(|| "a change of the source is being tried".to_owned());
                Box::pin(self.record_final_state(Some(revision), change)).await?;
            }
            Step::RollingBack => return Box::pin(self.roll_back(status, next)).await,
            Step::Restoring => return Box::pin(self.restore(status, next)).await,
        }
        Ok(Report::Done)
    }

    async fn apply(&mut self, status: &Status, next: &Update) -> Result<Report, Report> {
        let release = self.release;
        let mut rendering = release.render(&next.revision).await?;
        let is_direct = status.is_direct(&next.revision.bundle);
        if next.revision.naming == Naming::Tags
            && let Err(report) =
                release.distribute_images(&rendering, Task::Tag, &mut self.completed).await?.online()
            && (self.age() < NODE_WAIT || !is_direct)
        {
            return Err(report);
        }
        if let Some(hooks) = &next.hooks {
            return Box::pin(self.run_hooks(next, hooks, &rendering)).await;
        }
        Box::pin(release.delete_jobs(&rendering.objects, &next.rerun_jobs)).await?;
        // A Job that fails must be there for the verdict. It gets its time to live afterwards.
        rendering.objects.iter_mut().for_each(|object| drop(sampan_manifests::remove_ttl(object)));
        if !is_direct && status.fallback().is_some() {
            Box::pin(release.withhold_policies(&mut rendering.objects)).await?;
        }
        let applied = if status.is_repeat() {
            Box::pin(release.restore(&rendering.objects, &[])).await
        } else {
            Box::pin(release.apply(&rendering.objects)).await
        };
        let is_late = self.age() > release.spec.ready_timeout() && !status.is_repeat();
        match applied {
            // The release may have broken the webhook itself.
            Err(error) if is_late && error.is_webhook_failure() => Err(Report::Failed(chain(&error))),
            Err(error) => Err(error.into()),
            Ok(()) if is_direct => {
                Box::pin(self.prune(status, &next.revision)).await?;
                Ok(Report::Replaced)
            }
            Ok(()) => Ok(Report::Done),
        }
    }

    /// Prunes what a revision does not have, and returns what it has.
    async fn prune(&self, status: &Status, revision: &Revision) -> Result<Rendering, ReleaseError> {
        let (release, mut earlier_hooks) = (self.release, Vec::new());
        if let Some(previous) = status.fallback() {
            earlier_hooks = release.render(previous).await?.hooks;
        }
        let rendering = release.render(revision).await?;
        let begins_probation = status.fallback().is_some()
            && !status.is_direct(&revision.bundle)
            && !release.spec.probation().is_zero();
        // A probation may go back to a release that needs the data.
        let requested = if begins_probation || status.probation.is_some() {
            DataDeletion::Defer
        } else {
            DataDeletion::Delete
        };
        release.prune(&rendering, &earlier_hooks, requested).await?;
        Ok(rendering)
    }

    /// Records what the user of a successful update should know, and lets its Jobs delete themselves.
    async fn conclude(
        &self,
        status: &Status,
        revision: &Revision,
        rendering: &Rendering,
    ) -> Result<(), ReleaseError> {
        let release = self.release;
        if let Some(previous) = status.fallback() {
            let left = release.left_claims(&release.render(previous).await?, rendering).await?;
            release.remark(revision, "ClaimKept", left).await?;
        }
        let findings =
            release.inspect(&release.readiness_targets(Some(revision)).await?, Depth::Connections).await?;
        let warnings = findings.broken().map(|(.., message)| format!("Warning: {message}"));
        release.remark(revision, "WillNotWork", warnings.collect()).await?;
        // This comes last, because a Service that selects a Job's pods would seem to lead nowhere once they are gone.
        release.expire_complete_jobs(&rendering.objects).await
    }

    /// Records what is true of the revision that runs after an update, before the update ends and the status shows it.
    async fn record_final_state(
        &self,
        revision: Option<&Revision>,
        source_change: Option<String>,
    ) -> Result<(), ReleaseError> {
        let (release, targets) = (self.release, self.release.readiness_targets(revision).await?);
        let sample = release.sample(&targets, &BTreeSet::new()).await?;
        let served = release.inspect(&targets, Depth::Objects).await?.baseline(&BTreeSet::new()).worked;
        let kept = release.kept().await?;
        let mut record = |status: &mut Status, _| {
            status.served.clone_from(&served);
            (status.unready, status.kept) = (sample.unready.clone(), kept.clone());
            status.source_change.clone_from(&source_change);
            Vec::new()
        };
        release.update(&mut record).await.map(drop)
    }

    /// Takes another look at the workloads of a revision.
    async fn watch(&mut self, revision: &Revision, next: &Update) -> Result<Report, Report> {
        let release = self.release;
        if self.targets.is_none() {
            let mut targets = release.readiness_targets(Some(revision)).await?;
            // A rollback runs no Job again, so a failed one would only delay it.
            targets.retain(|target| next.step != Step::Restoring || !target.is("batch", "Job"));
            self.targets = Some(targets);
        }
        if !self.are_images_distributed {
            // Nodes may have joined since the preparation.
            let rendering = release.render(revision).await?;
            self.are_images_distributed = release
                .distribute_images(&rendering, Task::Stage, &mut self.completed)
                .await?
                .online()
                .is_ok();
        }
        let (targets, mut min_ready) =
            (self.targets.as_deref().unwrap_or_default(), release.spec.min_ready());
        if next.step == Step::Restoring {
            release.replace_stuck_pods(targets).await?;
            min_ready = Duration::ZERO;
        }
        let sample = release.sample(targets, &next.exempt).await?;
        if next.step != Step::Verifying {
            return Ok(self.observe_trial(next, sample, min_ready));
        }
        let restarts = sample.restarts.clone();
        let mut report = match release.failed_job(next, &sample).await? {
            Some(why) => Report::Failed(why),
            None => self.observe_trial(next, sample, min_ready),
        };
        // Ports are tried only for a verdict, because each connection may cost a call over a metered link.
        if report == Report::Done {
            let findings =
                Box::pin(release.inspect(self.targets.as_deref().unwrap_or_default(), Depth::Connections))
                    .await?;
            if let Some(why) = findings.fault(&next.baseline) {
                report = self.observe_trial(
                    next,
                    Sample { fault: Some(why), restarts: restarts.clone(), ..Sample::default() },
                    min_ready,
                );
            }
        }
        // The statuses of a node that has lost its link stay as they were for minutes, and waves go on by this verdict.
        let is_verdict = !matches!(report, Report::Pending(_) | Report::AwaitingPeer(_));
        let progress = if report == Report::Done || self.age() > DELIVERY_TIME {
            Progress::Applied
        } else {
            Progress::Switching
        };
        Ok(match Box::pin(self.ask_guards(revision, progress, is_verdict)).await? {
            Heard::WentBack(why) => Report::Failed(why),
            Heard::Silence(why) if is_verdict => self.observe_trial(
                next,
                Sample { delay: Some(why), restarts, ..Sample::default() },
                min_ready,
            ),
            _ => report,
        })
    }

    /// The verdict of the step's trial after another sample.
    fn observe_trial(&mut self, next: &Update, sample: Sample, min_ready: Duration) -> Report {
        let (limits, now) =
            (Limits { timeout: self.release.spec.ready_timeout(), min_ready }, Instant::now());
        self.trial.get_or_insert_with(|| Trial::new(next.clock, now)).observe(sample, limits, now)
    }
}

impl Release {
    /// Records sentences about the update to a revision, each with an event.
    async fn remark(
        &self,
        about: &Revision,
        reason: &'static str,
        messages: Vec<String>,
    ) -> Result<(), ReleaseError> {
        if messages.is_empty() {
            return Ok(());
        }
        let mut record = |status: &mut Status, _| {
            messages.iter().flat_map(|message| status.remark(about, reason, message.clone())).collect()
        };
        self.update(&mut record).await.map(drop)
    }

    /// Why a Job of an update has failed, also if it was deleted since.
    async fn failed_job(&self, next: &Update, sample: &Sample) -> Result<Option<String>, ReleaseError> {
        match (&sample.failed_job, &next.failed_job) {
            (Some((_, why)), _) => {
                let mut record = |status: &mut Status, _| {
                    if let Some(recorded) =
                        status.next.as_mut().filter(|recorded| recorded.since == next.since)
                    {
                        recorded.failed_job.clone_from(&sample.failed_job);
                    }
                    Vec::new()
                };
                self.update(&mut record).await?;
                Ok(Some(why.clone()))
            }
            (None, Some((job, why))) if self.applier.get(job).await?.is_none() => Ok(Some(why.clone())),
            (None, _) => Ok(None),
        }
    }
}
