//! The columns that `kubectl get jobs` shows.

use jiff::Timestamp;
use sampan_api::time::{duration, parse};
use serde_json::Value;

use crate::replicas::columns::{CONTAINERS, IMAGES, containers, count, selector};
use crate::strategy::Column;
use crate::strategy::columns::{AGE, NAME, age, column, name, wide};
use crate::validation::view::{int, list, member, opt_text, part, text, walk};

/// The columns.
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    column("Status", "Status of the job."),
    column("Completions", "Number of pods that succeeded, of those that are to succeed."),
    column("Duration", "Time that the job took, or has taken so far."),
    AGE,
    CONTAINERS,
    IMAGES,
    wide("Selector", "Label query over pods that belong to the job."),
];

/// The cells of one object.
pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let [names, images] = containers(object);
    vec![
        name(object),
        state(object).into(),
        completions(object).into(),
        time_taken(object, now).into(),
        age(object, now),
        names,
        images,
        selector(walk(object, &["spec", "selector"])),
    ]
}

fn state(object: &Value) -> &'static str {
    let conditions = list(member(object, "status"), "conditions");
    let holds =
        |kind: &str| conditions.iter().any(|c| text(c, "type") == kind && text(c, "status") == "True");
    if holds("Complete") {
        return "Complete";
    }
    if holds("Failed") {
        return "Failed";
    }
    if part(member(object, "metadata"), "deletionTimestamp").is_some() {
        return "Terminating";
    }
    let interim = ["Suspended", "FailureTarget", "SuccessCriteriaMet"];
    interim.into_iter().find(|kind| holds(kind)).unwrap_or("Running")
}

fn completions(object: &Value) -> String {
    let succeeded = count(object, "status", "succeeded");
    let parallelism = count(object, "spec", "parallelism");
    match int(member(object, "spec"), "completions") {
        Some(all) => format!("{succeeded}/{all}"),
        None if parallelism > 1 => format!("{succeeded}/1 of {parallelism}"),
        None => format!("{succeeded}/1"),
    }
}

fn time_taken(object: &Value, now: Timestamp) -> String {
    let at = |name: &str| opt_text(member(object, "status"), name).and_then(parse);
    let Some(start) = at("startTime") else { return String::new() };
    duration::human(at("completionTime").unwrap_or(now).duration_since(start))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_job_in_full() {
        let cells = |change: Value, status: Value| {
            let mut object = json!({"metadata": {"name": "j", "creationTimestamp": "2025-01-01T00:00:00Z"},
                "spec": {"completions": 3, "selector": {"matchLabels": {"a": "b"}},
                    "template": {"spec": {"containers": [{"name": "c", "image": "i"}]}}}, "status": status});
            for (name, value) in change.as_object().unwrap() {
                object["spec"][name] = value.clone();
            }
            super::cells(&object, "2025-01-01T00:01:00Z".parse().unwrap())
        };
        let done = json!({"succeeded": 3, "startTime": "2025-01-01T00:00:01Z", "completionTime": "2025-01-01T00:00:08Z",
            "conditions": [{"type": "SuccessCriteriaMet", "status": "True"}, {"type": "Complete", "status": "True"}]});
        assert_eq!(
            Value::from(cells(json!({}), done)),
            json!(["j", "Complete", "3/3", "7s", "60s", "c", "i", "a=b"])
        );
        let open = cells(json!({"completions": null, "parallelism": 2}), json!({}));
        assert_eq!(Value::from(&open[1..4]), json!(["Running", "0/1 of 2", ""]));
        let suspended = json!({"conditions": [{"type": "Suspended", "status": "True"}]});
        assert_eq!(cells(json!({}), suspended)[1], "Suspended");
    }
}
