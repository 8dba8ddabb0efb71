//! The one table that says what an update, a rollback or `sampan dev` does about a Job or a hook.

use crate::records::{JobState, Outcome};

/// Why a Job is looked at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// An update begins that changes the Job, or an object that it names. An update also counts as such for a Job with a
    /// time to live, which is not meant to stay as a failure, and if the user applies the running version again.
    Change,
    /// An update begins that leaves the Job as it is.
    NoChange,
    /// The objects of the update that has asked for the run are applied, or it is the hook's turn.
    Turn,
    /// The version with the Job comes back.
    Rollback,
}

/// What is known about one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Case {
    /// Why it is looked at.
    pub occasion: Occasion,
    /// Its record; `None` if the Job has not run with these inputs.
    pub record: Option<Outcome>,
    /// What the API has under the Job's name.
    pub state: JobState,
    /// Whether its manifest suspends it, so that creating it starts nothing.
    pub is_suspended: bool,
}

/// What to do about a Job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// Record a new run. Its turn then creates the Job.
    Request,
    /// Create the Job.
    Create,
    /// Wait until the object with its name is gone.
    Wait,
    /// Leave the run as it is. Its Job gets the manifest's changes if it exists.
    Keep,
    /// Delete the object with its name, and ask again.
    Delete,
}

/// See the module.
pub fn treatment(case: Case) -> Treatment {
    use JobState::{Absent, Active, BackingOff, Ended, Leaving, Other};
    use Occasion::{Change, NoChange, Rollback, Turn};
    use Outcome::{Failed, Open, Succeeded, Undone};

    match (case.occasion, case.record, case.state) {
        // Only the run that was asked for is ever created, so an absence starts nothing.
        (Turn, Some(Open), Absent) => Treatment::Create,
        (Turn, Some(Open), Other) => Treatment::Delete,
        (Turn, Some(Open), Leaving) => Treatment::Wait,
        (Turn, _, _) => Treatment::Keep,

        // Whoever resumes it asks for a run.
        (_, Some(Succeeded), Absent) if case.is_suspended => Treatment::Request,

        // A rollback starts no work. The failed version's Job must not go on with its own.
        (Rollback, _, Other) => Treatment::Delete,
        (Rollback, Some(Open), Absent) if case.is_suspended => Treatment::Create,
        (Rollback, None | Some(Failed | Undone), _) if case.is_suspended => Treatment::Request,
        (Rollback, _, _) => Treatment::Keep,

        (Change | NoChange, Some(Succeeded), _) => Treatment::Keep,
        (Change | NoChange, Some(Open), Active | Ended) => Treatment::Keep,
        // It stays as it is until the user mends its cause, or deletes it.
        (NoChange, Some(Open | Failed), BackingOff | Ended) => Treatment::Keep,
        (Change | NoChange, None | Some(Open | Failed | Undone), _) => Treatment::Request,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cases() -> impl Iterator<Item = Case> {
        let occasions = [Occasion::Change, Occasion::NoChange, Occasion::Turn, Occasion::Rollback];
        let records = [
            None,
            Some(Outcome::Open),
            Some(Outcome::Succeeded),
            Some(Outcome::Failed),
            Some(Outcome::Undone),
        ];
        let states = [
            JobState::Absent,
            JobState::Other,
            JobState::Leaving,
            JobState::Active,
            JobState::BackingOff,
            JobState::Ended,
        ];
        occasions.into_iter().flat_map(move |occasion| {
            records.into_iter().flat_map(move |record| {
                states.into_iter().flat_map(move |state| {
                    [false, true].map(|is_suspended| Case { occasion, record, state, is_suspended })
                })
            })
        })
    }

    fn starts(case: Case) -> bool {
        matches!(treatment(case), Treatment::Request | Treatment::Create)
    }

    #[test]
    fn a_run_that_has_succeeded_is_never_started_again() {
        for case in cases().filter(|case| case.record == Some(Outcome::Succeeded)) {
            assert!(case.is_suspended || !starts(case), "{case:?}");
        }
    }

    #[test]
    fn a_rollback_starts_no_work_and_waits_for_no_finalizer() {
        for case in cases().filter(|case| case.occasion == Occasion::Rollback) {
            assert!(case.is_suspended || !starts(case), "{case:?}");
            assert_ne!(treatment(case), Treatment::Wait, "{case:?}");
        }
    }

    #[test]
    fn a_failed_job_runs_again_after_a_change_or_its_deletion() {
        for (occasion, state, expected) in [
            (Occasion::Change, JobState::Ended, true),
            (Occasion::NoChange, JobState::Ended, false),
            (Occasion::NoChange, JobState::Absent, true),
            (Occasion::Turn, JobState::Absent, false),
        ] {
            let case = Case { occasion, record: Some(Outcome::Failed), state, is_suspended: false };
            assert_eq!(starts(case), expected, "{case:?}");
        }
    }
}
