//! Defaults of cron jobs.

use sampan_api::defaults::fill::{self, Object, child, made};

use crate::replicas::defaults::template;

/// Sets the defaults. In the job template only the pod template is defaulted: the rest is when a job is created.
pub(crate) fn apply(object: &mut Object) {
    let Some(spec) = made(object, "spec") else { return };
    fill::zero(spec, "concurrencyPolicy", "Allow");
    fill::absent(spec, "suspend", false);
    fill::absent(spec, "successfulJobsHistoryLimit", 3);
    fill::absent(spec, "failedJobsHistoryLimit", 1);
    if let Some(job) = child(spec, "jobTemplate").and_then(|template| child(template, "spec")) {
        template(job);
    }
}
