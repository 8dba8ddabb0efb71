//! Defaults of cron jobs.

use sampan_api::defaults::fill::{self, Object, child, made};

/// Sets the defaults. The fields of the job's own spec get theirs only when a job is created.
pub(crate) fn apply(object: &mut Object) {
    let Some(spec) = made(object, "spec") else { return };
    fill::zero(spec, "concurrencyPolicy", "Allow");
    fill::absent(spec, "suspend", false);
    fill::absent(spec, "successfulJobsHistoryLimit", 3);
    fill::absent(spec, "failedJobsHistoryLimit", 1);
    if let Some(job) = child(spec, "jobTemplate").and_then(|template| child(template, "spec")) {
        crate::job::defaults::nested(job);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn a_condition_of_a_failure_policy_needs_no_status() {
        let policy =
            json!({"rules": [{"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]}]});
        let mut object = json!({"spec": {"jobTemplate": {"spec": {"podFailurePolicy": policy}}}});
        super::apply(object.as_object_mut().unwrap());
        let rule = &object["spec"]["jobTemplate"]["spec"]["podFailurePolicy"]["rules"][0];
        assert_eq!(rule["onPodConditions"][0]["status"], "True");
    }
}
