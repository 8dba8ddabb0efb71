//! One turn of work as the plan sees it. Each method that needs the shell returns its result if the turn has it, and
//! otherwise stops the plan with the action. So the plan of a stage reads from top to bottom, and is made again after
//! each action.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use sampan_api::phases::ReleaseReason;
use sampan_kinds::window::Window;
use sampan_manifests::Target;
use sampan_runs::Runs;
use sampan_volumes::directory::Directory;
use serde_json::Value;
use tokio::time::Instant;

use super::action::{Action, Effect, Fault, FaultKind, Query, Seen, Version};
use super::change::{Change, apply_all};
use super::look::{Look, Watched};
use super::supply::Supply;
use crate::model::calls::install::Task;
use crate::model::health::{Recovery, TimedTrial};
use crate::model::serving::{Depth, Findings};
use crate::model::spec::Spec;
use crate::model::state::{Assignment, PendingEvent, Report, Revision, Status, Step, Stopwatch};

/// A step is looked at again after a tenth of its age, within these bounds.
pub(crate) const MIN_PAUSE: Duration = Duration::from_millis(500);
pub(super) const MAX_PAUSE: Duration = Duration::from_secs(30);
/// The longest pause without an update.
const REST_PAUSE: Duration = Duration::from_secs(60);
/// The longest pause at a site. There may be thousands, and watches report each change of their pods and workloads.
pub(super) const SITE_PAUSE: Duration = Duration::from_secs(600);
/// The longest pause while a verdict on workloads is open.
pub(super) const TRIAL_PAUSE: Duration = Duration::from_secs(2);
/// Preparation and dry run are repeated before the switch if they are older than this.
pub(super) const MAX_CHECK_AGE: Duration = Duration::from_secs(60);
/// How long an update waits for a node without which it can go on.
pub(super) const NODE_WAIT: Duration = Duration::from_secs(20);

/// The Release that a plan is for, at one moment.
#[derive(Clone, Copy)]
pub(crate) struct Situation<'a> {
    pub(crate) name: &'a str,
    pub(crate) uid: &'a str,
    /// Its `creationTimestamp`.
    pub(crate) created: &'a str,
    pub(crate) spec: &'a Spec,
    pub(crate) status: &'a Status,
    /// The namespace of a SiteRelease, and what its Release tells it.
    pub(crate) site: Option<(&'a str, &'a Assignment)>,
    pub(crate) now: Timestamp,
    pub(crate) instant: Instant,
}

/// What a leader knows beyond the status. Losing it repeats work, and changes no outcome.
#[derive(Clone, Default)]
pub(crate) struct Memory {
    pub(super) stage: StageMemory,
    /// When the dry run last succeeded.
    pub(super) checked: Option<Instant>,
    /// Whether all nodes have heard that nothing is to be guarded.
    pub(super) are_guards_disarmed: bool,
    /// When the guards were last asked, unless a node has changed since.
    pub(super) guards_asked: Option<Instant>,
    /// The copy of which the nodes have said that they have not put it back.
    pub(super) recalled: Option<String>,
    /// When the nodes were last asked whether they still have the kept data.
    pub(super) kept_data_checked: Option<Instant>,
    pub(super) monitored: Option<Monitored>,
}

/// What belongs to one stage of an update, or to the time between two updates.
#[derive(Clone, Default)]
pub(super) struct StageMemory {
    /// The step with its start.
    key: Option<(Step, Timestamp)>,
    since: Option<Instant>,
    pub(super) watched: Option<Arc<Watched>>,
    pub(super) trial: Option<TimedTrial>,
    pub(super) reached: BTreeSet<Milestone>,
    /// The claims with which the stage is done.
    pub(super) claims: BTreeSet<String>,
}

/// Work that is done once in a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Milestone {
    /// The nodes that are online have the images.
    Images,
    /// The objects other than Jobs are applied.
    Objects,
    /// The pods of the claims that get their copies are deleted.
    PodsRemoved,
}

/// What is known of the running release.
#[derive(Clone)]
pub(super) struct Monitored {
    pub(super) revision: Option<Revision>,
    pub(super) watched: Arc<Watched>,
    pub(super) since: Instant,
    pub(super) stopwatch: Stopwatch,
    pub(super) recovery: Recovery,
    /// Whether what a probation has held back is done.
    pub(super) is_final: bool,
}

impl Memory {
    /// Forgets what belongs to an earlier stage. Returns whether there was one.
    pub(crate) fn follow(&mut self, status: &Status, now: Instant) -> bool {
        let key = status.next.as_ref().map(|next| (next.step(), next.since));
        let is_new = self.stage.since.is_none() || self.stage.key != key;
        if is_new {
            self.stage = StageMemory { key, since: Some(now), ..StageMemory::default() };
        }
        is_new
    }

    /// A node that has come or changed may lack images, have gone back, or have missed the end of an update.
    pub(crate) fn forget_nodes(&mut self) {
        self.stage.reached.remove(&Milestone::Images);
        self.are_guards_disarmed = false;
        self.guards_asked = None;
    }

    /// Whether the next turn is likely to wait for nodes.
    pub(crate) fn awaits_nodes(&self) -> bool {
        match self.stage.key {
            Some((step, _)) => step == Step::Preparing,
            None => self.stage.since.is_some() && !self.stage.reached.contains(&Milestone::Images),
        }
    }

    /// The objects of the running release whose changes call for a turn.
    pub(crate) fn monitored(&self) -> &[Target] {
        self.monitored.as_ref().map_or(&[], |monitored| &monitored.watched.targets)
    }
}

/// Why a plan does not go on.
pub(super) enum Stop {
    /// It needs this action first.
    Act(Box<Action>),
    /// An action has failed.
    Fault(Fault),
    /// It has found that the stage is not complete, or has failed.
    Report(Report),
}

pub(super) type Flow<T> = Result<T, Stop>;

impl From<Report> for Stop {
    fn from(report: Report) -> Self {
        Self::Report(report)
    }
}

pub(super) fn pending<T>(why: impl Into<String>) -> Flow<T> {
    Err(Report::Pending(why.into()).into())
}

pub(super) fn failed<T>(why: impl Into<String>) -> Flow<T> {
    Err(Report::Failed(why.into()).into())
}

/// Lets a plan go on after a part of it has failed or is not complete.
pub(super) fn attempt<T>(flow: Flow<T>) -> Flow<Result<T, Report>> {
    match flow {
        Ok(value) => Ok(Ok(value)),
        Err(Stop::Report(report)) => Ok(Err(report)),
        Err(Stop::Fault(Fault { kind: FaultKind::Permanent, message })) => Ok(Err(Report::Failed(message))),
        Err(Stop::Fault(Fault { message, .. })) => Ok(Err(Report::Pending(message))),
        Err(act) => Err(act),
    }
}

/// The situation, what the turn has seen, and what it will end with.
pub(super) struct Turn<'a> {
    pub(super) at: Situation<'a>,
    pub(super) seen: &'a Seen,
    pub(super) memory: Memory,
    pub(super) changes: Vec<Change>,
    pub(super) events: Vec<PendingEvent>,
    /// The time until the next turn, unless something changes.
    pub(super) pause: Duration,
}

/// The longest time between two turns of an update.
pub(crate) fn max_pause(is_site: bool) -> Duration {
    if is_site { SITE_PAUSE } else { MAX_PAUSE }
}

impl Situation<'_> {
    pub(super) fn max_pause(&self) -> Duration {
        let is_at_rest = self.site.is_none() && self.status.next.is_none();
        if is_at_rest { REST_PAUSE } else { max_pause(self.site.is_some()) }
    }

    pub(super) fn window(&self) -> Window {
        self.spec.window.in_zone(self.site.and_then(|(_, assignment)| assignment.time_zone.as_deref()))
    }
}

impl<'a> Turn<'a> {
    /// The result of a query, which is `found` once the shell has made it.
    pub(super) fn need<T>(&self, found: Option<T>, query: impl FnOnce() -> Query) -> Flow<T> {
        found.ok_or_else(|| self.stop_for(Action::Query(query())))
    }

    /// Goes on once the shell has done this.
    pub(super) fn ensure(&self, effect: Effect) -> Flow<()> {
        if self.seen.done.contains(&effect) { Ok(()) } else { Err(self.stop_for(Action::Effect(effect))) }
    }

    fn stop_for(&self, action: Action) -> Stop {
        match self.seen.faults.get(&action) {
            Some(fault) => Stop::Fault(fault.clone()),
            None => Stop::Act(Box::new(action)),
        }
    }

    /// How long this leader has worked on the stage.
    pub(super) fn age(&self) -> Duration {
        self.memory.stage.since.map(|since| self.at.instant - since).unwrap_or_default()
    }

    pub(super) fn has_reached(&self, milestone: Milestone) -> bool {
        self.memory.stage.reached.contains(&milestone)
    }

    pub(super) fn reach(&mut self, milestone: Milestone) {
        self.memory.stage.reached.insert(milestone);
    }

    /// Has the next turn come after this time at the latest.
    pub(super) fn wake_within(&mut self, pause: Duration) {
        self.pause = self.pause.min(pause);
    }

    pub(super) fn warn(&mut self, reason: ReleaseReason, message: String) {
        self.events.extend(PendingEvent::warning(reason, message));
    }

    pub(super) fn remark(&mut self, about: &Revision, reason: ReleaseReason, message: String) {
        self.changes.push(Change::Remark(about.clone(), reason, message));
    }

    /// The status with the turn's changes so far.
    pub(super) fn outcome(&self) -> Status {
        let mut status = self.at.status.clone();
        apply_all(&self.changes, &mut status, self.at.now);
        status
    }

    /// The record of runs as it is stored.
    pub(super) fn runs(&self) -> Runs {
        self.at.status.runs.clone().unwrap_or_default()
    }

    /// The objects of a revision, or none.
    pub(super) fn version(&self, revision: Option<&Revision>) -> Flow<Version> {
        let Some(revision) = revision else { return Ok(Version::default()) };
        self.need(self.seen.versions.get(revision).cloned(), || Query::Render(revision.clone()))
    }

    /// The address of each of a version's objects, in their order.
    pub(super) fn targets(&self, version: &Version) -> Flow<&'a [Option<Target>]> {
        if version.objects.is_empty() {
            return Ok(&[]);
        }
        self.need(self.seen.targets.get(version).map(Vec::as_slice), || Query::Resolve(version.clone()))
    }

    pub(super) fn nodes(&self) -> Flow<&'a [Value]> {
        self.need(self.seen.nodes.as_deref(), || Query::Nodes)
    }

    pub(super) fn claims(&self) -> Flow<&'a [Value]> {
        self.need(self.seen.claims.as_deref(), || Query::Claims)
    }

    pub(super) fn directories(&self, node: &str) -> Flow<&'a [Directory]> {
        self.need(self.seen.directories.get(node).map(Vec::as_slice), || Query::Directories(node.to_owned()))
    }

    pub(super) fn get(&self, path: String) -> Flow<Option<&'a Value>> {
        self.need(self.seen.objects.get(&path).map(Option::as_ref), || Query::Get(path.clone()))
    }

    /// A look at each of these objects, in their order.
    pub(super) fn looks(&self, targets: &[Target]) -> Flow<Vec<&'a Look>> {
        let found = targets.iter().map(|target| self.seen.looks.get(target)).collect();
        self.need(found, || {
            let unseen = targets.iter().filter(|target| !self.seen.looks.contains_key(target));
            Query::Look(unseen.cloned().collect())
        })
    }

    pub(super) fn look(&self, target: &Target) -> Flow<&'a Look> {
        self.need(self.seen.looks.get(target), || Query::Look(vec![target.clone()]))
    }

    pub(super) fn inspect(&self, targets: &[Target], depth: Depth) -> Flow<&'a Findings> {
        let found = self.seen.findings.get(&(targets.to_vec(), depth));
        self.need(found, || Query::Inspect(targets.to_vec(), depth))
    }

    pub(super) fn distribute(&self, version: &Version, task: Task) -> Flow<&'a Supply> {
        let found = self.seen.supplies.get(&(version.clone(), task.clone()));
        self.need(found, || Query::Distribute(version.clone(), task))
    }

    pub(super) fn kept(&self) -> Flow<&'a [Target]> {
        self.need(self.seen.kept.as_deref(), || Query::Kept)
    }
}
