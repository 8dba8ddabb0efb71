//! Cron jobs.

pub(super) mod defaults;
mod validation;

use jiff::Timestamp;
use sampan_api::field::{FieldError, FieldPath};
use sampan_api::time;
use serde_json::{Value, json};

use super::old::Version;
use super::replicas::columns::{CONTAINERS, IMAGES, containers_of, selector};
use super::replicas::{restore_parts, template_warnings};
use crate::strategy::columns::{AGE, NAME, age, column, name, or, wide};
use crate::strategy::{Column, Context, Dependents, Part, Strategy};
use crate::validation::view::{is_set, list, member, opt_text, set, text, walk};

const COLUMNS: &[Column] = &[
    NAME,
    column("Schedule", "The schedule in Cron format, see https://en.wikipedia.org/wiki/Cron."),
    column("Timezone", "The time zone name for the given schedule."),
    column("Suspend", "Whether no more jobs are started."),
    Column {
        name: "Active",
        kind: "integer",
        format: "",
        description: "Number of jobs that run just now.",
        priority: 0,
    },
    column("Last Schedule", "How long ago a job was last started."),
    AGE,
    CONTAINERS,
    IMAGES,
    wide("Selector", "Label query over pods that belong to the jobs."),
];

/// The strategy of cron jobs.
pub(super) struct CronJobs;

impl Strategy for CronJobs {
    fn prepare_for_create(&self, _cx: &Context, object: &mut Value) {
        set(object, &["status"], json!({}));
    }

    fn validate(&self, _cx: &Context, object: &Value) -> Vec<FieldError> {
        validation::cron_job(object, None)
    }

    fn warnings(&self, _cx: &Context, object: &Value) -> Vec<String> {
        let path = FieldPath::new("spec.jobTemplate.spec.template");
        template_warnings(template(object), &path)
    }

    fn prepare_for_update(&self, cx: &Context, object: &mut Value, old: &Value) {
        restore_parts(cx.part, object, old);
    }

    fn validate_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<FieldError> {
        if cx.part == Part::Status { Vec::new() } else { validation::cron_job(object, Some(old)) }
    }

    fn warnings_on_update(&self, cx: &Context, object: &Value, old: &Value) -> Vec<String> {
        let same = cx.part == Part::Status || template(object) == template(old);
        if same { Vec::new() } else { self.warnings(cx, object) }
    }

    fn dependents(&self, cx: &Context) -> Dependents {
        Version::of(&cx.requested).dependents()
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let (spec, status) = (member(object, "spec"), member(object, "status"));
        let last = opt_text(status, "lastScheduleTime");
        let [names, images] = containers_of(member(template(object), "spec"));
        vec![
            name(object),
            text(spec, "schedule").into(),
            or(text(spec, "timeZone"), "<none>"),
            if is_set(spec, "suspend") { "True" } else { "False" }.into(),
            list(status, "active").len().into(),
            last.map_or("<none>".to_owned(), |last| time::age(Some(last), now)).into(),
            age(object, now),
            names,
            images,
            selector(walk(spec, &["jobTemplate", "spec", "selector"])),
        ]
    }
}

/// The template of the pods.
fn template(object: &Value) -> &Value {
    walk(object, &["spec", "jobTemplate", "spec", "template"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cron_job_in_full() {
        let pod = json!({"spec": {"containers": [{"name": "c", "image": "i"}]}});
        let object = json!({
            "metadata": {"name": "c", "creationTimestamp": "2025-01-01T00:00:00Z"},
            "spec": {"schedule": "* * * * *", "jobTemplate": {"spec": {"template": pod}}},
            "status": {"active": [{}], "lastScheduleTime": "2025-01-01T00:00:30Z"},
        });
        let cells = CronJobs.cells(&object, "2025-01-01T00:01:00Z".parse().unwrap());
        assert_eq!(
            Value::from(cells),
            json!(["c", "* * * * *", "<none>", "False", 1, "30s", "60s", "c", "i", "<none>"])
        );
    }
}
