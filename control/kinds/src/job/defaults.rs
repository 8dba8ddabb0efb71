//! Defaults of jobs.

use sampan_api::defaults::fill::{self, Object, each, made};

use crate::replicas::defaults::{labels_of_template, template};

/// Sets the defaults.
pub(crate) fn apply(object: &mut Object) {
    labels_of_template(object);
    let Some(spec) = made(object, "spec") else { return };
    let absent = |spec: &Object, name: &str| spec.get(name).is_none_or(serde_json::Value::is_null);
    // With completions alone parallelism is 1; with parallelism alone any success completes the job.
    if absent(spec, "parallelism") {
        fill::absent(spec, "completions", 1);
    }
    fill::absent(spec, "parallelism", 1);
    let retries = if absent(spec, "backoffLimitPerIndex") { 6 } else { i32::MAX };
    fill::absent(spec, "backoffLimit", retries);
    fill::absent(spec, "completionMode", "NonIndexed");
    fill::absent(spec, "suspend", false);
    fill::absent(spec, "manualSelector", false);
    let replace = if absent(spec, "podFailurePolicy") { "TerminatingOrFailed" } else { "Failed" };
    fill::absent(spec, "podReplacementPolicy", replace);
    nested(spec);
}

/// Sets the defaults below a job's spec, which a CronJob's template gets too.
pub(crate) fn nested(spec: &mut Object) {
    if let Some(policy) = fill::child(spec, "podFailurePolicy") {
        for rule in each(policy, "rules") {
            each(rule, "onPodConditions").for_each(|pattern| fill::zero(pattern, "status", "True"));
        }
    }
    template(spec);
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn what_is_left_out_follows_from_what_is_said() {
        let completed = |spec: Value| {
            let mut object = json!({ "spec": spec });
            apply(object.as_object_mut().unwrap());
            object["spec"].clone()
        };
        let both = |spec: &Value| (spec["parallelism"].clone(), spec["completions"].clone());
        assert_eq!(both(&completed(json!({}))), (json!(1), json!(1)));
        assert_eq!(both(&completed(json!({"parallelism": 3}))), (json!(3), Value::Null));
        assert_eq!(both(&completed(json!({"completions": 5}))), (json!(1), json!(5)));
        let plain = completed(json!({}));
        assert_eq!(
            (&plain["backoffLimit"], &plain["podReplacementPolicy"]),
            (&json!(6), &json!("TerminatingOrFailed"))
        );
        let rules = json!([{"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]}]);
        let special = completed(json!({"backoffLimitPerIndex": 1, "podFailurePolicy": {"rules": rules}}));
        assert_eq!(
            (&special["backoffLimit"], &special["podReplacementPolicy"]),
            (&json!(i32::MAX), &json!("Failed"))
        );
        assert_eq!(special["podFailurePolicy"]["rules"][0]["onPodConditions"][0]["status"], "True");
    }
}
