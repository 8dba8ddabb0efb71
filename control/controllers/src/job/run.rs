//! What a Job's pods tell their nodes about its run; see [`sampan_runs`].

use k8s_openapi::api::batch::v1::Job;
use sampan_runs::{ANNOTATION, Attempt, RECORDED, Run};

use super::pod::replaces_only_ended;
use crate::cron_job::SCHEDULED;

fn annotation<'a>(job: &'a Job, key: &str) -> Option<&'a String> {
    job.metadata.annotations.as_ref()?.get(key)
}

/// Whether whoever has applied a Job has yet to record its outcome.
pub(super) fn awaits_record(job: &Job) -> bool {
    annotation(job, ANNOTATION).is_some() && annotation(job, RECORDED).is_none()
}

fn run(job: &Job) -> Run {
    let name = job.metadata.name.as_deref().unwrap_or_default();
    if let Some(time) = annotation(job, SCHEDULED)
        && let Some((cron_job, _)) = name.rsplit_once('-')
    {
        let series = format!("{}{cron_job}", Run::OF_CRON_JOB);
        return Run { series, name: time.clone(), due: time.parse().ok(), ..Run::default() };
    }

    // A Job that needs pods after its outcome was recorded is a user's copy, and so a run of its own.
    let applied = annotation(job, ANNOTATION).filter(|_| awaits_record(job)).and_then(|run| Run::parse(run));
    let mut run = applied.unwrap_or_else(|| {
        let series = format!("{}{}", Run::OF_JOB, job.metadata.uid.as_deref().unwrap_or_default());
        Run { series, due: job.metadata.creation_timestamp.as_ref().map(|time| time.0), ..Run::default() }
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
        let metadata =
            json!({"name": "day-end-29000000", "uid": uid, "generation": 1, "annotations": annotations});
        let mut job = json!({"metadata": metadata, "spec": spec});
        job["spec"]["template"] = json!({});
        serde_json::from_value(job).unwrap()
    }

    #[test]
    fn jobs_are_one_run_by_their_schedule_or_their_applier_and_not_by_their_name() {
        let applied = r#"{"series":"release/a","name":"seed","serial":2}"#;
        for (annotations, is_one_run) in [
            (json!({SCHEDULED: "2027-01-01T22:00:00Z"}), true),
            (json!({ANNOTATION: applied}), true),
            (json!({ANNOTATION: applied, RECORDED: "true"}), false),
            (json!({}), false),
        ] {
            let [one, other] = ["a", "b"].map(|uid| run(&job(uid, annotations.clone(), json!({}))));
            assert_eq!(one.is(&other), is_one_run, "{annotations}");
        }
        assert_eq!(run(&job("a", json!({SCHEDULED: "x"}), json!({}))).series, "cronjob/day-end");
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
