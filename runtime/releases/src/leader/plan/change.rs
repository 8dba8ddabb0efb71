//! The changes of the status with which a turn ends. Each is made to the latest status, which sources may have changed
//! meanwhile.

use std::collections::BTreeSet;

use jiff::Timestamp;
use sampan_api::phases::ReleaseReason;
use sampan_manifests::Target;
use sampan_runs::{JobRecord, Runs};

use crate::model::health::{Clock, Sample};
use crate::model::state::{
    Access, ClaimDirectory, Failure, FailureLogs, PeerWait, PendingEvent, ProbationInterval, ProbationLimits,
    Report, Revision, Stage, Status, Update,
};

#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// What the work on the update has found.
    Advance(Box<Update>, Report),
    /// How long the update's trial or hook has been watched.
    Clock(Box<Update>, Clock),
    /// The update's workloads have waited for a peer beyond the time limit.
    PeerIsLate,
    /// The record of runs begins, in the status of an earlier version.
    BeginRuns(Runs),
    Run(JobRecord),
    /// A version is installed that has only these Jobs, each with its inputs.
    Retire(Vec<(String, String)>),
    Logs(FailureLogs),
    /// A sentence about the update to a revision, with the reason of its event.
    Remark(Revision, ReleaseReason, String),
    /// A writer has come so near to the claims of the copy with this name.
    Access(String, Target, Access),
    /// The rollback of an update has put back the copy of a claim, and moved its data to this directory.
    ClaimRestored(Box<Update>, Option<ClaimDirectory>),
    /// It leaves this claim as it is, for this reason.
    ClaimLeft(Box<Update>, String, String),
    /// The copy with this name is removed from the nodes.
    CopyGone(String),
    /// This directory with kept data is no longer on its node.
    KeptDataGone(ClaimDirectory),
    /// A rejected update has what it lacked.
    Retry(Failure),
    /// The nodes of a site that was ahead may connect again.
    Admit,
    /// What is true of the version that runs after an update.
    Ended {
        served: BTreeSet<String>,
        unready: Option<String>,
        source_change: Option<String>,
    },
    Kept(Vec<Target>),
    /// Why the running release is not ready.
    Readiness(Option<String>),
    /// The same if its pods wait for nothing but peers that are away.
    AbsentPeer(Option<String>),
    /// The object with this name, which was broken before the switch, works.
    Recovered(String),
    /// Another look during the probation.
    Supervise(Box<Sample>, ProbationInterval, ProbationLimits),
    /// A node has gone back from the release on probation, for this reason.
    WentBack(String),
    /// The release on probation goes back with its data, before an older version is installed.
    Withdraw,
}

impl Change {
    pub(crate) fn apply(&self, status: &mut Status, now: Timestamp) -> Vec<PendingEvent> {
        match self {
            Self::Advance(observed, report) => return status.advance(observed, report, now),
            Self::Clock(observed, clock) => {
                if let Some(next) = status.next.as_mut().filter(|next| next.since == observed.since) {
                    next.clock = *clock;
                }
            }
            Self::PeerIsLate => {
                if let Some(next) = status.next.as_mut().filter(|next| next.awaits_peer()) {
                    next.stage = Stage::Trial(PeerWait::Late);
                }
            }
            Self::BeginRuns(runs) => {
                status.runs.get_or_insert_with(|| runs.clone());
            }
            Self::Run(record) => status.runs.get_or_insert_default().put(record.clone()),
            Self::Retire(jobs) => {
                let is_part = |record: &JobRecord| {
                    jobs.iter().any(|(job, inputs)| (job, inputs) == (&record.job, &record.inputs))
                };
                status.runs.get_or_insert_default().retire(&is_part);
            }
            Self::Logs(logs) => status.failure_logs = Some(logs.clone()),
            Self::Remark(about, reason, message) => return status.remark(about, *reason, message.clone()),
            Self::Access(copy, writer, access) => status.record_access(copy, writer, *access),
            Self::ClaimRestored(update, kept) => {
                status.undo_runs(update);
                if let Some(kept) = kept {
                    return status.keep_data(&update.revision, kept.clone());
                }
            }
            Self::ClaimLeft(update, claim, why) => return status.leave_claim(update, claim, why, now),
            Self::CopyGone(name) => status.copies.retain(|copy| copy.name != *name),
            Self::KeptDataGone(gone) => status.kept_data.retain(|kept| kept.directory != *gone),
            Self::Retry(rejection) => status.rejected.retain(|rejected| rejected != rejection),
            Self::Admit => {
                if let Some(ahead) = &mut status.ahead {
                    ahead.is_admitted = true;
                }
            }
            Self::Ended { served, unready, source_change } => {
                status.served.clone_from(served);
                status.unready.clone_from(unready);
                status.awaits_peer = false;
                status.source_change.clone_from(source_change);
            }
            Self::Kept(kept) => status.kept.clone_from(kept),
            Self::Readiness(unready) | Self::AbsentPeer(unready) => {
                status.awaits_peer = matches!(self, Self::AbsentPeer(Some(_)));
                return status.follow_readiness(unready.clone());
            }
            Self::Recovered(name) => status.end_exemption(name),
            Self::Supervise(sample, lap, limits) => return status.supervise(sample, *lap, *limits, now),
            Self::Withdraw => return status.withdraw(now),
            Self::WentBack(why) => return status.break_probation(why, now),
        }
        Vec::new()
    }
}

/// Makes the changes in their order; returns their events.
pub(crate) fn apply_all(changes: &[Change], status: &mut Status, now: Timestamp) -> Vec<PendingEvent> {
    changes.iter().flat_map(|change| change.apply(status, now)).collect()
}
