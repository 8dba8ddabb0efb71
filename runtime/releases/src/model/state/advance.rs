//! How an update moves from stage to stage, and how it ends. Pure.

use jiff::Timestamp;
use sampan_api::phases::ReleaseReason;

use super::{
    Failure, Hooks, Input, PeerWait, PendingEvent, Probation, Report, Revision, Round, Stage, Status, Step,
    Switch, Update,
};

/// How many failures are remembered.
const MAX_FAILURES: usize = 16;

impl Status {
    /// Records what the work on `observed` has found. It has no effect if that is no longer the step in progress.
    pub(crate) fn advance(
        &mut self,
        observed: &Update,
        report: &Report,
        now: Timestamp,
    ) -> Vec<PendingEvent> {
        let name = self.describe(&observed.revision);
        let is_seen =
            |next: &&mut Update| next.step() == observed.step() && next.revision.is_same(&observed.revision);
        let Some(next) = self.next.as_mut().filter(is_seen) else { return Vec::new() };
        if let Stage::Trial(wait) = &mut next.stage {
            *wait = match report {
                Report::AwaitingPeer(_) => (*wait).max(PeerWait::Waiting),
                _ => PeerWait::None,
            };
        }
        match (next.stage.clone(), report) {
            (_, Report::Pending(message) | Report::AwaitingPeer(message)) => next.message.clone_from(message),
            (_, Report::Held(message)) => {
                next.message.clone_from(message);
                let is_first = next.held_since.is_none();
                next.held_since = Some(next.held_since.map_or(now, |since| since.min(now)));
                if is_first {
                    return PendingEvent::normal(ReleaseReason::Held, format!("{name} waits: {message}"));
                }
            }
            (_, Report::Failed(why)) => return self.fail(observed, why, now),
            (_, Report::Interrupted(why)) => return self.interrupt(observed, why, now),
            (_, Report::RunAgain(why)) => return self.run_again(observed, why, now),

            (Stage::Cleaning, Report::Done) => next.stage = Stage::Preparing,
            (Stage::Preparing, Report::Prepared(naming, pinned)) => {
                next.revision.naming = *naming;
                next.revision.pinned = pinned.clone();
                next.begin(Stage::Checking, now);
            }
            (Stage::Checking, Report::Missing(missing)) => return self.reject_for(observed, missing, now),
            (Stage::Checking, Report::Done) => next.begin(Stage::Waiting, now),
            (Stage::Waiting, Report::Stale) => {
                next.round = Round::Repeated;
                next.begin(Stage::Preparing, now);
            }
            (Stage::Waiting, Report::Cleared(switch)) => return self.switch(switch, &name, now),

            (Stage::Copying(hooks), Report::Done) => {
                next.begin(hooks.map_or(Stage::Applying, Stage::PreHooks), now)
            }
            (Stage::PreHooks(_), Report::Hooks(hooks)) => next.begin(Stage::PreHooks(hooks.clone()), now),
            (Stage::PreHooks(_), Report::Done) => next.begin(Stage::Applying, now),
            (Stage::Applying, Report::Done) => next.begin(Stage::Trial(PeerWait::None), now),
            (Stage::Trial(_), Report::Done) => {
                let hooks = next.post_hooks.map(|event| Hooks::new(event, now));
                next.begin(hooks.map_or(Stage::Pruning, Stage::PostHooks), now);
            }
            (Stage::PostHooks(_), Report::Hooks(hooks)) => next.begin(Stage::PostHooks(hooks.clone()), now),
            (Stage::PostHooks(_), Report::Done) => next.begin(Stage::Pruning, now),
            (Stage::Pruning, Report::Done) => {
                self.succeed(observed, now);
                // An update also succeeds while a workload is not ready through no fault of the release.
                return match &self.unready {
                    None => PendingEvent::normal(ReleaseReason::Ready, format!("{name} is ready")),
                    Some(why) => PendingEvent::warning(
                        ReleaseReason::NotReady,
                        format!("{name} is installed, but not ready: {why}"),
                    ),
                };
            }

            (Stage::PreRollback(_), Report::Hooks(hooks)) => {
                next.begin(Stage::PreRollback(Some(hooks.clone())), now)
            }
            (Stage::PreRollback(_), Report::Done) => next.begin(Stage::Reverting, now),
            (Stage::Reverting, Report::Done) => next.begin(Stage::Restoring, now),
            (Stage::Restoring | Stage::PostRollback(_), Report::Hooks(hooks)) => {
                next.begin(Stage::PostRollback(hooks.clone()), now);
            }
            (Stage::Restoring | Stage::PostRollback(_), Report::Done) => {
                self.next = None;
                let to =
                    self.current.as_ref().map(|current| format!(" to version {}", current.bundle.version));
                return PendingEvent::warning(
                    ReleaseReason::RolledBack,
                    format!("Rolled back {name}{}", to.unwrap_or_default()),
                );
            }
            _ => {}
        }
        Vec::new()
    }

    fn switch(&mut self, switch: &Switch, name: &str, now: Timestamp) -> Vec<PendingEvent> {
        let Some(next) = &mut self.next else { return Vec::new() };
        let revision = next.revision.clone();
        next.snapshot.clone_from(&switch.snapshot);
        next.post_hooks = switch.post_hooks;
        next.exempt.clone_from(&switch.exempt);
        next.unchanged.clone_from(&switch.unchanged);
        next.tolerance.clone_from(&switch.tolerance);
        next.baseline.clone_from(&switch.baseline);
        next.basis = switch.basis;
        next.is_repeatable = switch.is_repeatable;
        next.copy = switch.copy.as_ref().map(|copy| copy.name.clone());
        let hooks = switch.pre_hooks.map(|event| Hooks::new(event, now));
        let stage = match switch.copy {
            Some(_) => Stage::Copying(hooks),
            None => hooks.map_or(Stage::Applying, Stage::PreHooks),
        };
        next.begin(stage, now);

        self.runs = Some(switch.runs.clone());
        self.copies.extend(switch.copy.clone());
        self.remarks = None;
        self.owes_repair = false;
        if let Some(probation) = &mut self.probation {
            // Restarts from here on are not the running release's fault.
            probation.tally.pods = None;
        }
        let mut events = PendingEvent::normal(ReleaseReason::Applying, format!("Applying {name}"));
        for (reason, message) in &switch.remarks {
            events.extend(self.remark(&revision, *reason, message.clone()));
        }
        events
    }

    pub(super) fn make_current(&mut self, revision: &Revision) {
        let replaced = self.current.replace(revision.clone()).map(|current| current.bundle);
        let replaced = replaced.filter(|replaced| replaced.digest != revision.bundle.digest);
        self.previous = replaced.or(self.previous.take());
    }

    fn succeed(&mut self, update: &Update, now: Timestamp) {
        let revision = &update.revision;
        if let Some(fallback) = self.fallback().cloned() {
            let mut probation = Probation::new(fallback, update, self.probation.take(), now);
            probation.keeps_tags = self.site.is_some();
            self.probation = Some(probation);
        }
        self.failed.retain(|failure| !failure.concerns(revision));
        self.take_available(revision);
        self.rejected.retain(|rejected| rejected.digest != revision.bundle.digest);
        self.make_current(revision);
        (self.next, self.owed_hooks, self.last_update_failed) = (None, None, false);
        (self.is_unproven, self.rechecks) = (false, None);
        self.failure_logs = None;
        self.interruptions = None;
    }

    pub(super) fn fail(&mut self, update: &Update, why: &str, now: Timestamp) -> Vec<PendingEvent> {
        let (revision, name) = (&update.revision, self.describe(&update.revision));
        if !update.has_switched() || matches!(update.stage, Stage::Copying(_)) {
            self.rejected.insert(0, Failure::new(revision, why, now));
            self.rejected.truncate(MAX_FAILURES);
            self.next = None;
            return PendingEvent::warning(ReleaseReason::Rejected, format!("Rejected {name}: {why}"));
        }
        if update.step() > Step::Verifying {
            // The verdict is final; these steps are repeated until they are complete.
            return self.advance(update, &Report::Pending(why.to_owned()), now);
        }
        if self.is_overdue() && update.hooks().is_none() {
            return Vec::new();
        }
        self.bar(revision, why, now);
        if let Some(next) = &mut self.next {
            next.message = why.to_owned();
        }
        if self.fallback().is_none() && (update.step() == Step::Verifying || self.is_repeat()) {
            // There is nothing to go back to. The release stays, and may still get ready, unless a hook has failed.
            (self.current, self.owed_hooks) = (Some(revision.clone()), update.post_hooks);
            self.next.take_if(|next| next.hooks().is_some());
        } else if let Some(next) = &mut self.next {
            next.begin(Stage::PreRollback(None), now);
        }
        PendingEvent::warning(ReleaseReason::Failed, format!("{name} failed: {why}"))
    }

    /// Records that the update in progress has failed, so that it is not tried again.
    pub(super) fn bar(&mut self, revision: &Revision, why: &str, now: Timestamp) {
        let mut failure = Failure::new(revision, why, now);
        // A bundle that works at other sites may fail at one because of its variables.
        if self.site.is_none()
            && self.fallback().is_none_or(|previous| previous.bundle.digest != revision.bundle.digest)
        {
            failure.variables = None;
        }
        self.failed.retain(|earlier| !earlier.concerns(revision));
        self.failed.insert(0, failure);
        self.failed.truncate(MAX_FAILURES);
        self.last_update_failed = true;
        self.take_available(revision);
    }

    /// Rejects an update until these objects exist.
    fn reject_for(&mut self, update: &Update, missing: &[Input], now: Timestamp) -> Vec<PendingEvent> {
        let names = Vec::from_iter(missing.iter().map(Input::to_string)).join(", ");
        let pronoun = if missing.len() > 1 { "them" } else { "it" };
        let why = format!("its pods need the missing {names}; create {pronoun}, and the update goes on");
        let events = self.fail(update, &why, now);
        if let Some(rejection) = self.rejected.first_mut() {
            rejection.missing = missing.to_vec();
        }
        events
    }
}
