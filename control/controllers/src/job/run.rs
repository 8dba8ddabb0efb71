//! What a Job's pods tell their nodes about its run; see [`sampan_runs`].

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use sampan_api::cron::{INSTANTIATE, SCHEDULED};
use sampan_runs::{ANNOTATION, Attempt, RECORDED, Run};

use super::pod::replaces_only_ended;

fn annotation<'a>(job: &'a Job, key: &str) -> Option<&'a String> {
    job.metadata.annotations.as_ref()?.get(key)
}

fn name(job: &Job) -> &str {
    job.metadata.name.as_deref().unwrap_or_default()
}

/// The run as which a Job was applied, until its outcome is recorded. A Job that needs pods after that is a user's copy.
fn applied(job: &Job) -> Option<Run> {
    if annotation(job, RECORDED).is_some() {
        return None;
    }
    Run::parse(annotation(job, ANNOTATION)?, name(job))
}

/// Whether whoever has applied a Job has yet to record its outcome.
pub(super) fn awaits_record(job: &Job) -> bool {
    applied(job).is_some()
}

/// The run of a CronJob that a Job is. A copy is none, under whatever name.
fn scheduled(job: &Job) -> Option<Run> {
    if annotation(job, INSTANTIATE).is_some() {
        return None;
    }
    let time = annotation(job, SCHEDULED)?;
    let due: Timestamp = time.parse().ok()?;
    let cron_job = name(job).strip_suffix(&format!("-{}", due.as_second() / 60))?;
    let series = format!("{}{cron_job}", Run::OF_CRON_JOB);
    Some(Run { series, name: time.clone(), due: Some(due), ..Run::default() })
}

fn run(job: &Job) -> Run {
    let object = name(job).to_owned();
    if let Some(run) = scheduled(job) {
        return Run { object, ..run };
    }

    // Only a Release creates a Job again without a user's wish.
    let of_release = applied(job).filter(|run| run.series.starts_with(Run::OF_RELEASE));
    let mut run = of_release.unwrap_or_else(|| {
        let series = format!("{}{}", Run::OF_JOB, job.metadata.uid.as_deref().unwrap_or_default());
        let due = job.metadata.creation_timestamp.as_ref().map(|time| time.0);
        Run { series, object, due, ..Run::default() }
    });
    let status = job.status.as_ref();
    let conditions = status.and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    if conditions.iter().any(|condition| condition.type_ == "Suspended") {
        // It is due since it was resumed.
        run.due = status.and_then(|status| status.start_time.as_ref()).map(|time| time.0);
    }
    run
}

/// The attempt of a pod of a Job, or of one of its indexes.
pub(super) fn attempt(job: &Job, index: Option<u32>) -> Attempt {
    let mut attempt = Attempt { index, ..Attempt::new(run(job)) };
    let Some(spec) = &job.spec else { return attempt };
    let count = |number: Option<i32>| number.and_then(|number| u32::try_from(number).ok());
    if index.is_none() {
        attempt.parallelism = count(spec.parallelism).unwrap_or(1);
        // Without `completions`, all pods that work at the same time may succeed.
        attempt.completions = count(spec.completions).unwrap_or(attempt.parallelism);
    }
    // A failure policy, a suspension and a lower parallelism end pods without counting them.
    let counts_every_end = !replaces_only_ended(job) && job.metadata.generation <= Some(1);
    if counts_every_end {
        attempt.retries = count(spec.backoff_limit_per_index.or(spec.backoff_limit));
    }
    attempt
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn job(uid: &str, annotations: Value, spec: Value) -> Job {
        let metadata = json!({"name": "day-end-60", "uid": uid, "generation": 1, "annotations": annotations});
        let mut job = json!({"metadata": metadata, "spec": spec});
        job["spec"]["template"] = json!({});
        serde_json::from_value(job).unwrap()
    }

    #[test]
    fn jobs_are_one_run_by_their_schedule_or_their_applier_and_not_by_their_name() {
        let applied = |series: &str, object: &str| json!({"series": series, "object": object}).to_string();
        for (annotations, is_one_run) in [
            (json!({SCHEDULED: "1970-01-01T01:00:00Z"}), true),
            (json!({SCHEDULED: "1970-01-01T01:00:00Z", INSTANTIATE: "manual"}), false),
            (json!({SCHEDULED: "1970-01-01T02:00:00Z"}), false),
            (json!({ANNOTATION: applied("release/a", "day-end-60")}), true),
            (json!({ANNOTATION: applied("release/a", "day-end-60"), RECORDED: "true"}), false),
            (json!({ANNOTATION: applied("release/a", "original")}), false),
            (json!({ANNOTATION: applied("job/a", "day-end-60")}), false),
            (json!({}), false),
        ] {
            let [one, other] = ["a", "b"].map(|uid| run(&job(uid, annotations.clone(), json!({}))));
            assert_eq!(one.is(&other), is_one_run, "{annotations}");
        }
        assert_eq!(
            run(&job("a", json!({SCHEDULED: "1970-01-01T01:00:00Z"}), json!({}))).series,
            "cronjob/day-end"
        );
    }

    #[test]
    fn a_node_limits_the_retries_only_if_it_counts_as_the_controller_does() {
        let mut plain = job("a", json!({}), json!({"backoffLimit": 2, "completions": 5, "parallelism": 3}));
        let limits = |attempt: Attempt| (attempt.completions, attempt.parallelism, attempt.retries);
        assert_eq!(limits(attempt(&plain, None)), (5, 3, Some(2)));
        assert_eq!(limits(attempt(&plain, Some(4))), (1, 1, Some(2)));
        plain.metadata.generation = Some(2);
        assert_eq!(attempt(&plain, None).retries, None);
        let with_policy = job("a", json!({}), json!({"backoffLimit": 2, "podReplacementPolicy": "Failed"}));
        assert_eq!(attempt(&with_policy, None).retries, None);
    }
}
