//! Jobs with a time to live. Such a Job is applied without it, and gets it when it is complete. A failed one stays until a
//! rollback or the next update, because the release would be ready once the Job has deleted itself.

use jiff::Timestamp;
use sampan_manifests::Target;
use serde_json::Value;

use crate::api::Release;
use crate::error::ReleaseError;
use crate::workloads::{is, text};

impl Release {
    /// The Jobs among these objects that have a time to live, each with its value.
    pub(super) async fn jobs_with_ttl(
        &self,
        objects: &[Value],
    ) -> Result<Vec<(Target, Value)>, ReleaseError> {
        let mut jobs = Vec::new();
        for job in objects.iter().filter(|object| sampan_manifests::has_ttl(object)) {
            if let Some(ttl) = sampan_manifests::remove_ttl(&mut job.clone()) {
                jobs.push((self.applier.target(job).await?, ttl));
            }
        }
        Ok(jobs)
    }

    /// Gives the complete Jobs among these objects their time to live.
    pub(super) async fn expire_complete_jobs(&self, objects: &[Value]) -> Result<(), ReleaseError> {
        for (target, ttl) in self.jobs_with_ttl(objects).await? {
            let live = self.applier.get(&target).await?;
            if live.is_some_and(|live| is(&live, "Complete")) {
                self.applier.set_ttl(&target, &ttl).await?;
            }
        }
        Ok(())
    }

    /// Deletes the failed Jobs with a time to live among these objects, so that they run again when they are applied.
    /// A Job that was created after `since` belongs to an earlier attempt at the same step, and stays for the verdict.
    pub(super) async fn delete_failed_jobs(
        &self,
        objects: &[Value],
        since: Timestamp,
    ) -> Result<(), ReleaseError> {
        for (target, _) in self.jobs_with_ttl(objects).await? {
            let Some(live) = self.applier.get(&target).await? else { continue };
            let created = sampan_api::time::parse(text(&live, "/metadata/creationTimestamp"));
            if is(&live, "Failed") && created.is_some_and(|created| created <= since) {
                self.applier.delete(&target).await?;
            }
        }
        Ok(())
    }
}
