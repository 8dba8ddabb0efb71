//! The Jobs of a release. One with a time to live is applied without it, and gets it when it is complete, because a
//! Job that has deleted itself counts as ready. A failed Job runs again in the next update whose verdict depends on it.

use std::collections::BTreeSet;

use sampan_manifests::Target;
use serde_json::Value;

use super::probe::exempt_name;
use crate::api::Release;
use crate::error::ReleaseError;
use crate::workloads::{is, text};

pub(super) fn is_job(object: &Value) -> bool {
    (text(object, "/apiVersion"), text(object, "/kind")) == ("batch/v1", "Job")
}

/// Whether a Job has failed, or pauses after attempts that have all failed. Its next one may come too late for a verdict.
fn needs_new_run(job: &Value) -> bool {
    let count = |pointer| job.pointer(pointer).and_then(Value::as_u64).unwrap_or_default();
    let is_backing_off =
        count("/status/failed") > 0 && count("/status/active") + count("/status/succeeded") == 0;
    let has_failed = is(job, "Failed") || is(job, "FailureTarget");
    has_failed || (is_backing_off && !is(job, "Suspended"))
}

impl Release {
    /// The Jobs among these objects that must run again, with their UIDs. An exempt one does so only if it has a time to
    /// live, because such a Job would have been gone by now.
    pub(super) async fn jobs_to_rerun(
        &self,
        objects: &[Value],
        exempt: &BTreeSet<String>,
    ) -> Result<Vec<(Target, String)>, ReleaseError> {
        let mut jobs = Vec::new();
        for job in objects.iter().filter(|object| is_job(object)) {
            let target = self.applier.target(job).await?;
            let Some(live) = self.applier.get(&target).await? else { continue };
            let counts = sampan_manifests::has_ttl(job) || !exempt.contains(&exempt_name(&target));
            if counts && needs_new_run(&live) {
                jobs.push((target, text(&live, "/metadata/uid").to_owned()));
            }
        }
        Ok(jobs)
    }

    /// Deletes the Jobs with these UIDs, so that they run again when they are applied. A repetition of the step leaves
    /// their successors alone.
    pub(super) async fn delete_jobs(
        &self,
        objects: &[Value],
        uids: &BTreeSet<String>,
    ) -> Result<(), ReleaseError> {
        for job in objects.iter().filter(|object| is_job(object)) {
            let target = self.applier.target(job).await?;
            let Some(live) = self.applier.get(&target).await? else { continue };
            // The Job may have begun another attempt while the hooks ran.
            if uids.contains(text(&live, "/metadata/uid")) && needs_new_run(&live) {
                self.applier.delete(&target).await?;
            }
        }
        Ok(())
    }

    /// Gives the complete Jobs among these objects their time to live.
    pub(super) async fn expire_complete_jobs(&self, objects: &[Value]) -> Result<(), ReleaseError> {
        for job in objects.iter().filter(|object| is_job(object)) {
            let Some(ttl) = sampan_manifests::remove_ttl(&mut job.clone()) else { continue };
            let target = self.applier.target(job).await?;
            let Some(live) = self.applier.get(&target).await? else { continue };
            // A suspended Job is ready too, but it can still fail after it has been resumed.
            if is(&live, "Complete") {
                self.applier.set_ttl(&target, &ttl).await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_job_runs_again_only_if_it_has_failed_and_no_attempt_is_worth_waiting_for() {
        for (failed, active, succeeded, condition, expected) in [
            (1, 0, 0, "Failed", true),
            (0, 1, 0, "FailureTarget", true),
            (3, 0, 0, "", true),
            (3, 1, 0, "", false),
            (0, 0, 0, "", false),
            (1, 0, 90, "", false),
            (1, 0, 1, "Complete", false),
            (1, 0, 0, "Suspended", false),
        ] {
            let conditions = json!([{"type": condition, "status": "True"}]);
            let status =
                json!({"failed": failed, "active": active, "succeeded": succeeded, "conditions": conditions});
            let job = json!({"status": status});
            assert_eq!(needs_new_run(&job), expected, "{job}");
        }
    }
}
