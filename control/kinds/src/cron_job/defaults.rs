//! Defaults of cron jobs.

use sampan_api::defaults::fill::{self, Object, child, made};

use crate::replicas::defaults::template;

/// Fills in what is missing. Of the jobs' own template only pods are completed: the rest is when a job is made.
pub fn apply(object: &mut Object) {
    let Some(spec) = made(object, "spec") else { return };
    fill::zero(spec, "concurrencyPolicy", "Allow");
    fill::absent(spec, "suspend", false);
    fill::absent(spec, "successfulJobsHistoryLimit", 3);
    fill::absent(spec, "failedJobsHistoryLimit", 1);
    if let Some(job) = child(spec, "jobTemplate").and_then(|template| child(template, "spec")) {
        template(job);
    }
}
