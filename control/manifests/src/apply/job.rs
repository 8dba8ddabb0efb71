//! Changes a Job without ever creating or replacing it, which would run it. [`sampan_runs::treatment`] decides about those.

use sampan_api::meta::{self, ObjectMeta};
use sampan_runs::{ANNOTATION, RECORDED};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{Applier, ApplyError, DryRun, Outcome, PAUSE, RETRY_FOR, Target};

impl Applier {
    /// Gives a live Job the changes of its manifest; also returns the API's warnings. `None` if the Job is gone, or if
    /// these are changes that no Job can have.
    pub async fn change_job(
        &self,
        target: &Target,
        job: &Value,
        dry_run: DryRun,
    ) -> Result<Option<(Outcome, Vec<String>)>, ApplyError> {
        let until = Instant::now() + RETRY_FOR;
        loop {
            let Some(live) = self.get(target).await? else { return Ok(None) };
            let mut job = job.clone();
            if let Some(run) = ObjectMeta::of(&live).annotation(ANNOTATION) {
                meta::set_annotation(&mut job, ANNOTATION, run);
            }
            let wanted = self.to_store(target, &job, Some(&live))?;
            match self.store(target, &wanted, Some(&live), dry_run).await {
                Err(error) if matches!(error.code(), 404 | 422) => return Ok(None),
                Err(error) if error.is_transient() && Instant::now() < until => {
                    tokio::time::sleep(PAUSE).await
                }
                stored => return stored.map(Some),
            }
        }
    }

    /// Tells a Job that its outcome is recorded, so that its time to live counts. One that is gone is no error.
    pub async fn mark_recorded(&self, job: &Target) -> Result<(), ApplyError> {
        match self.patch(job, &json!({"metadata": {"annotations": {RECORDED: "true"}}})).await {
            Err(error) if error.code() == 404 => Ok(()),
            patched => patched,
        }
    }
}
