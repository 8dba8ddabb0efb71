//! Tells a hook or a Job that has failed from one that a power cut, a shutdown or a drain has ended, and has it tried again.

use sampan_manifests::Target;
use sampan_runs::Outcome;
use serde_json::Value;

use super::change::Change;
use super::jobs;
use super::look::{Watched, Workload, exempt_name};
use super::turn::{Flow, Turn};
use crate::model::health::Exit;
use crate::model::state::{Report, Stage, Update};
use crate::model::workloads::{condition, items, text};

/// The reasons of a failed pod that say nothing against its program. After `AlreadyFailed`, no server has seen it end.
const BLAMELESS: [&str; 3] = ["", "Terminated", "AlreadyFailed"];

fn is_cut_short(pod: &Value) -> bool {
    let containers =
        items(pod, "/status/initContainerStatuses").iter().chain(items(pod, "/status/containerStatuses"));
    let mut ends = containers.filter_map(|status| status.pointer("/state/terminated"));
    BLAMELESS.contains(&text(pod, "/status/reason")) && ends.all(|end| Exit::of(end) != Exit::Crash)
}

/// Whether all failures of a Job or a Pod came from outside.
pub(super) fn was_interrupted(Workload { live, pods }: &Workload) -> bool {
    let ends = ["Failed", "FailureTarget"].map(|kind| condition(live, kind));
    if ends.into_iter().flatten().any(|end| text(end, "/reason") == "DeadlineExceeded") {
        return false;
    }
    let failed: Vec<&Value> = pods.iter().filter(|pod| text(pod, "/status/phase") == "Failed").collect();
    if failed.is_empty() {
        // A Job deletes the pods whose containers have restarted too often. Any other pod was evicted or deleted.
        let has_failures = live.pointer("/status/failed").and_then(Value::as_u64) > Some(0);
        return has_failures && text(live, "/spec/template/spec/restartPolicy") == "Never";
    }
    failed.into_iter().all(is_cut_short)
}

/// What follows from the failure of a hook or a Job; `None` if the release is to blame.
pub(super) fn of_run(turn: &Turn<'_>, next: &Update, run: &Target) -> Flow<Option<Report>> {
    let status = turn.at.status;
    let is_forward = matches!(next.stage, Stage::PreHooks(_) | Stage::Trial(_) | Stage::PostHooks(_));
    if !is_forward || !status.may_try_again(next) || !turn.look(run)?.was_interrupted {
        return Ok(None);
    }
    let why = format!("{run} was ended from outside, as by a power cut");
    let has_copy = status.copy_covering(next, run).is_some();
    Ok(Some(if has_copy { Report::Interrupted(why) } else { Report::RunAgain(why) }))
}

/// The same for the Jobs of a trial, one of which has failed.
pub(super) fn of_jobs(turn: &mut Turn<'_>, next: &Update, watched: &Watched) -> Flow<Option<Report>> {
    let runs = turn.outcome().runs.unwrap_or_default();
    let mut serial = runs.serial;
    let untouched = next.untouched();
    let mut found = None;
    for (job, inputs) in watched.jobs.iter().filter(|(job, _)| !untouched.contains(&exempt_name(job))) {
        let record = runs.find(&jobs::name_of(job), inputs);
        let Some(record) = record.filter(|record| record.outcome == Outcome::Failed) else { continue };
        match of_run(turn, next, job)? {
            Some(Report::RunAgain(why)) => {
                serial += 1;
                turn.changes.push(Change::Run(record.retry(serial)));
                found = Some(Report::RunAgain(why));
            }
            // This ends the update, whatever has happened to the others.
            verdict => return Ok(verdict),
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_job_was_interrupted_if_none_of_its_pods_has_failed_by_itself() {
        let pod = |reason: &str, code: i64, why: &str| {
            let containers = json!([{"state": {"terminated": {"reason": reason, "exitCode": code}}}]);
            json!({"status": {"phase": "Failed", "reason": why, "containerStatuses": containers}})
        };
        for (pods, policy, reason, expected) in [
            (vec![pod("Unknown", 255, "")], "Never", "BackoffLimitExceeded", true),
            (vec![pod("Error", 143, "Terminated")], "Never", "BackoffLimitExceeded", true),
            (vec![], "Never", "BackoffLimitExceeded", true),
            (vec![], "OnFailure", "BackoffLimitExceeded", false),
            (vec![], "Never", "DeadlineExceeded", false),
            (vec![pod("Error", 1, ""), pod("Unknown", 255, "")], "Never", "BackoffLimitExceeded", false),
            (vec![pod("OOMKilled", 137, "")], "Never", "BackoffLimitExceeded", false),
            (vec![pod("Error", 137, "Evicted")], "Never", "BackoffLimitExceeded", false),
        ] {
            let live = json!({
                "spec": {"template": {"spec": {"restartPolicy": policy}}},
                "status": {"failed": 1, "conditions": [{"type": "Failed", "status": "True", "reason": reason}]},
            });
            let workload = Workload { live, pods };
            assert_eq!(was_interrupted(&workload), expected, "{workload:?}");
        }
    }
}
