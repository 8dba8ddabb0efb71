//! Validation of a cron job.

use sampan_api::cron::{Schedule, time_zone};
use sampan_api::field::{FieldError, FieldPath};
use serde_json::Value;

use crate::job::validation as job;
use crate::replicas::validation::none_negative;
use crate::validation::checks::{Errors, required_one_of};
use crate::validation::view::{is_set, member, opt_text, part, text};

/// Maximum length of the name: job names are eleven characters longer, and have at most 63.
const NAME_MAX: usize = 52;

/// Validates the spec, on creation and on update; `old` is what an update replaces.
pub(super) fn cron_job(object: &Value, old: Option<&Value>) -> Errors {
    let mut out = Errors::new();
    let (spec, path) = (member(object, "spec"), FieldPath::new("spec"));
    let name = text(member(object, "metadata"), "name");
    if old.is_none() && name.len() > NAME_MAX {
        let text = format!("must be no more than {NAME_MAX} characters");
        out.push(FieldError::invalid(&FieldPath::new("metadata.name"), name, text));
    }
    let zone = opt_text(spec, "timeZone");
    schedule(text(spec, "schedule"), zone, &path.child("schedule"), &mut out);
    none_negative(spec, &["startingDeadlineSeconds"], &path, &mut out);
    if let Some(zone) = zone {
        check_time_zone(zone, &path.child("timeZone"), &mut out);
    }
    let policies = &["Allow", "Forbid", "Replace"];
    required_one_of(text(spec, "concurrencyPolicy"), policies, &path.child("concurrencyPolicy"), &mut out);
    none_negative(spec, &["successfulJobsHistoryLimit", "failedJobsHistoryLimit"], &path, &mut out);
    job_template(member(spec, "jobTemplate"), &path.child("jobTemplate"), &mut out);
    out
}

fn schedule(text: &str, zone: Option<&str>, path: &FieldPath, out: &mut Errors) {
    if text.is_empty() {
        out.push(FieldError::required(path, ""));
    } else if text.contains("TZ") {
        let why = if zone.is_some() {
            "cannot use both timeZone field and TZ or CRON_TZ in schedule"
        } else {
            "cannot use TZ or CRON_TZ in schedule, use timeZone field instead"
        };
        out.push(FieldError::invalid(path, text, why));
    } else if let Err(why) = Schedule::parse(text) {
        out.push(FieldError::invalid(path, text, why.to_string()));
    }
}

fn check_time_zone(zone: &str, path: &FieldPath, out: &mut Errors) {
    let why = if zone.is_empty() {
        "timeZone must be nil or non-empty string".to_owned()
    } else if zone.eq_ignore_ascii_case("local") {
        "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones".to_owned()
    } else if time_zone(zone).is_none() {
        format!("unknown time zone {zone}")
    } else {
        return;
    };
    out.push(FieldError::invalid(path, zone, why));
}

fn job_template(template: &Value, path: &FieldPath, out: &mut Errors) {
    let (spec, path) = (member(template, "spec"), path.child("spec"));
    job::spec(spec, &path, out);
    if let Some(selector) = part(spec, "selector") {
        let text = "`selector` will be auto-generated";
        out.push(FieldError::invalid(&path.child("selector"), selector.clone(), text));
    }
    if is_set(spec, "manualSelector") {
        out.push(FieldError::not_supported(&path.child("manualSelector"), true, &["nil", "false"]));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::made;
    use crate::validation::testing::texts;

    fn with(change: &Value) -> Value {
        let pod =
            json!({"spec": {"restartPolicy": "OnFailure", "containers": [{"name": "main", "image": "i"}]}});
        let base = json!({"schedule": "* * * * *", "jobTemplate": {"spec": {"template": pod}}});
        made("batch", "cronjobs", "CronJob", &base, change)
    }

    #[test]
    fn what_is_wrong_is_named_in_kubernetes_words() {
        for (change, expected) in [
            (json!({"timeZone": "Europe/Vienna", "schedule": "@every 5m"}), None),
            (json!({"schedule": ""}), Some("spec.schedule: Required value")),
            (
                json!({"schedule": "* * *"}),
                Some(r#"spec.schedule: Invalid value: "* * *": expected exactly 5 fields, found 3: [* * *]"#),
            ),
            (
                json!({"schedule": "TZ=UTC * * * * *"}),
                Some(
                    r#"spec.schedule: Invalid value: "TZ=UTC * * * * *": cannot use TZ or CRON_TZ in schedule, use timeZone field instead"#,
                ),
            ),
            (
                json!({"timeZone": "Mars/Olympus"}),
                Some(r#"spec.timeZone: Invalid value: "Mars/Olympus": unknown time zone Mars/Olympus"#),
            ),
            (
                json!({"concurrencyPolicy": "Never"}),
                Some(
                    r#"spec.concurrencyPolicy: Unsupported value: "Never": supported values: "Allow", "Forbid", "Replace""#,
                ),
            ),
        ] {
            let found = texts(&cron_job(&with(&change), None));
            assert_eq!(found, expected.into_iter().collect::<Vec<_>>(), "{change}");
        }
        let mut long = with(&json!({}));
        long["metadata"]["name"] = json!("a".repeat(53));
        assert_eq!(cron_job(&long, None).len(), 1);
        assert!(cron_job(&long, Some(&long)).is_empty());
    }
}
