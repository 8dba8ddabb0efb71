//! Rollbacks that bar no version: after an interruption, and before a downgrade. Pure.

use jiff::Timestamp;
use sampan_api::phases::ReleaseReason;
use serde::{Deserialize, Serialize};

use super::{PendingEvent, Revision, Stage, Status, Undo, Update, compare_versions};

/// How often an update is tried again. A version that resets its machine interrupts itself.
const MAX_INTERRUPTIONS: u32 = 3;

/// How often the update to one bundle was cut short through no fault of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Interruptions {
    pub(crate) digest: String,
    pub(crate) count: u32,
    /// What has happened last.
    pub(crate) message: String,
}

impl Status {
    pub(super) fn interruptions_of(&self, update: &Update) -> Option<&Interruptions> {
        self.interruptions.as_ref().filter(|known| known.digest == update.revision.bundle.digest)
    }

    /// Whether an update gets another try after an interruption.
    pub(crate) fn may_try_again(&self, update: &Update) -> bool {
        update.is_repeatable
            && self.interruptions_of(update).is_none_or(|known| known.count < MAX_INTERRUPTIONS)
    }

    fn count_interruption(&mut self, update: &Update, why: &str) -> Vec<PendingEvent> {
        let count = self.interruptions_of(update).map_or(0, |known| known.count) + 1;
        let digest = update.revision.bundle.digest.clone();
        self.interruptions = Some(Interruptions { digest, count, message: why.to_owned() });
        let name = self.describe(&update.revision);
        let message =
            format!("{name} was interrupted, and is tried again ({count} of {MAX_INTERRUPTIONS}): {why}");
        PendingEvent::warning(ReleaseReason::Interrupted, message)
    }

    /// Rolls an update back with its data. Its bundle stays available, so it begins again afterwards.
    pub(super) fn interrupt(&mut self, update: &Update, why: &str, now: Timestamp) -> Vec<PendingEvent> {
        if !self.may_try_again(update) || self.fallback().is_none() {
            return self.fail(update, why, now);
        }
        if let Some(next) = &mut self.next {
            next.undo = Undo::Withdrawn;
            next.begin(Stage::PreRollback(None), now);
        }
        self.count_interruption(update, why)
    }

    /// Has the present hook, or the Jobs with new records, run again. Nothing is rolled back.
    pub(super) fn run_again(&mut self, update: &Update, why: &str, now: Timestamp) -> Vec<PendingEvent> {
        let mut stage = update.stage.clone();
        match &mut stage {
            Stage::PreHooks(hooks) | Stage::PostHooks(hooks) => {
                // The node refuses the run that it knows, and the hook's object must be replaced.
                let runs = self.runs.get_or_insert_default();
                hooks.resumes.get_or_insert(runs.serial);
                runs.serial += 1;
                hooks.since = now;
            }
            _ => stage = Stage::Applying,
        }
        if let Some(next) = &mut self.next {
            next.begin(stage, now);
        }
        self.count_interruption(update, why)
    }

    /// Whether going to this revision would leave an older version on data that the one on probation has had.
    pub(crate) fn is_downgrade_of_data(&self, wanted: &Revision) -> bool {
        let Some(current) = self.current.as_ref().filter(|it| it.bundle.digest != wanted.bundle.digest)
        else {
            return false;
        };
        let is_older = compare_versions(&wanted.bundle.version, &current.bundle.version).is_lt()
            || self.probations().any(|probation| probation.fallback.bundle.digest == wanted.bundle.digest);
        let mut copies = self
            .copies
            .iter()
            .filter(|copy| self.probations().any(|it| it.copy.as_ref() == Some(&copy.name)));
        is_older && copies.any(|copy| copy.used_claims().next().is_some())
    }

    /// Rolls back the release on probation with its data, in place of the update that waits. That begins again afterwards.
    pub(crate) fn withdraw(&mut self, now: Timestamp) -> Vec<PendingEvent> {
        let Some(mut update) = self.reopen_probation(now) else { return Vec::new() };
        update.undo = Undo::Withdrawn;
        update.begin(Stage::PreRollback(None), now);
        let name = self.describe(&update.revision);
        self.next = Some(update);
        PendingEvent::normal(
            ReleaseReason::Abandoned,
            format!("Rolling back {name} with its data, because an older version is wanted"),
        )
    }
}
