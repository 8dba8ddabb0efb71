//! Cron jobs at one moment: what is started, deleted and recorded.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use sampan_api::cron::SCHEDULED;
use serde_json::{Value, json};

use super::plan::{Observed, Plan, plan};

fn cron_job(change: Value, status: Value) -> CronJob {
    let mut spec = json!({"schedule": "0 * * * *", "jobTemplate": {}, "concurrencyPolicy": "Allow",
        "successfulJobsHistoryLimit": 3, "failedJobsHistoryLimit": 1});
    spec.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
    let meta = json!({"name": "c", "uid": "c", "creationTimestamp": "2026-01-01T00:10:00Z"});
    serde_json::from_value(json!({"metadata": meta, "spec": spec, "status": status})).unwrap()
}

fn job(name: &str, end: Option<&str>, minute: u8) -> Arc<Job> {
    let conditions: Vec<Value> =
        end.into_iter().map(|kind| json!({"type": kind, "status": "True"})).collect();
    let start = format!("2026-01-01T00:{minute:02}:00Z");
    let job = json!({"metadata": {"name": name, "uid": name, "annotations": {SCHEDULED: start}},
        "status": {"startTime": start, "conditions": conditions}});
    Arc::new(serde_json::from_value(job).unwrap())
}

fn decide(cron_job: &CronJob, jobs: Vec<Arc<Job>>, now: &str) -> Plan {
    plan(Observed { cron_job, jobs, nodes: &[], site: None, clock: now.parse::<Timestamp>().unwrap().into() })
}

fn at(text: &str) -> Option<Timestamp> {
    Some(text.parse().unwrap())
}

fn reasons(plan: &Plan) -> Vec<&str> {
    plan.notices.iter().map(|notice| notice.reason).collect()
}

fn names(jobs: &[Arc<Job>]) -> Vec<&str> {
    jobs.iter().filter_map(|job| job.metadata.name.as_deref()).collect()
}

#[test]
fn a_job_is_started_when_its_time_has_come_and_once() {
    let new = cron_job(json!({}), json!({}));
    let early = decide(&new, vec![], "2026-01-01T00:59:30Z");
    assert_eq!((early.start, early.again.unwrap().as_secs()), (None, 30));
    assert_eq!(decide(&new, vec![], "2026-01-01T01:00:00Z").start, at("2026-01-01T01:00:00Z"));
    let done = cron_job(json!({}), json!({"lastScheduleTime": "2026-01-01T01:00:00Z"}));
    assert_eq!(decide(&done, vec![], "2026-01-01T01:00:10Z").start, None);
    let suspended = cron_job(json!({"suspend": true}), json!({}));
    assert_eq!(decide(&suspended, vec![], "2026-01-01T01:00:00Z").start, None);
    let abroad = cron_job(json!({"schedule": "0 3 * * *", "timeZone": "Asia/Kolkata"}), json!({}));
    assert_eq!(decide(&abroad, vec![], "2026-01-01T23:00:00Z").start, at("2026-01-01T21:30:00Z"));
}

#[test]
fn after_a_week_off_one_job_is_started() {
    let every_minute = cron_job(json!({"schedule": "* * * * *"}), json!({}));
    let plan = decide(&every_minute, vec![], "2026-01-08T00:10:30Z");
    assert_eq!(plan.start, at("2026-01-08T00:10:00Z"));
    assert_eq!(reasons(&plan), ["TooManyMissedTimes"]);
    let strict = cron_job(json!({"startingDeadlineSeconds": 60}), json!({}));
    assert_eq!(decide(&strict, vec![], "2026-01-08T00:10:30Z").start, None);
}

#[test]
fn policies_say_what_happens_while_a_job_runs() {
    let status = json!({"active": [{"uid": "old", "name": "old"}]});
    let policy = |policy: &str| cron_job(json!({"concurrencyPolicy": policy}), status.clone());
    let decide =
        |policy_name: &str| decide(&policy(policy_name), vec![job("old", None, 1)], "2026-01-01T01:00:00Z");
    let allowed = decide("Allow");
    assert!(allowed.start.is_some() && allowed.delete.is_empty());
    let forbidden = decide("Forbid");
    assert_eq!((forbidden.start, reasons(&forbidden)), (None, vec!["JobAlreadyActive"]));
    let replaced = decide("Replace");
    assert_eq!((replaced.start.is_some(), names(&replaced.delete)), (true, vec!["old"]));
}

#[test]
fn jobs_that_ended_are_noted_and_the_oldest_go() {
    let cron_job = cron_job(
        json!({"successfulJobsHistoryLimit": 1}),
        json!({"active": [
        {"uid": "b", "name": "b"}, {"uid": "lost", "name": "lost"}]}),
    );
    let jobs = vec![
        job("b", Some("Complete"), 2),
        job("a", Some("Complete"), 1),
        job("f", Some("Failed"), 1),
        job("r", None, 3),
    ];
    let plan = decide(&cron_job, jobs, "2026-01-01T00:20:00Z");
    assert_eq!(names(&plan.delete), ["a"]);
    assert_eq!(reasons(&plan), ["SawCompletedJob", "MissingJob"]);
    let active = plan.status.unwrap().active.unwrap();
    assert_eq!(active.iter().filter_map(|job| job.name.as_deref()).collect::<Vec<_>>(), ["r"]);
}

#[test]
fn jobs_that_people_started_do_not_stand_in_the_way() {
    let mut manual = (*job("now", None, 1)).clone();
    manual.metadata.annotations = None;
    let forbid = cron_job(json!({"concurrencyPolicy": "Forbid"}), json!({}));
    let plan = decide(&forbid, vec![Arc::new(manual)], "2026-01-01T01:00:00Z");
    assert!(plan.start.is_some() && plan.status.is_none());
}

#[test]
fn no_job_runs_for_the_years_that_a_clock_jumps_and_none_waits_for_them() {
    use std::time::Duration;
    let time = |text: &str| format!("{text}:00Z").parse::<Timestamp>().unwrap();
    // The last run, the clock before and after its jump, and the first job within the next hour.
    for (last, before, after, first) in [
        ("1970-01-01T00:00", "1970-01-01T00:00", "2027-03-01T12:10", Some("2027-03-01T13:00")),
        ("2047-03-01T12:00", "2047-03-01T12:00", "2027-03-01T12:10", Some("2027-03-01T13:00")),
        ("2047-03-01T12:00", "2027-03-01T12:10", "2027-03-01T12:10", Some("2027-03-01T13:00")),
        ("2027-03-01T12:00", "2027-03-01T12:00", "2047-03-01T12:10", Some("2047-03-01T13:00")),
        // The machine was off for a night.
        ("2027-02-28T20:00", "1970-01-01T00:00", "2027-03-01T12:10", Some("2027-03-01T12:00")),
        ("2027-02-28T20:00", "2027-02-28T20:00", "2027-03-01T12:10", Some("2027-03-01T12:00")),
        ("2027-02-28T20:00", "1970-01-01T00:10", "1970-01-01T00:10", None),
        ("2027-03-01T12:00", "2027-03-01T12:00", "2027-03-01T11:10", None),
        // The clock had local time.
        ("2027-03-01T14:00", "2027-03-01T14:00", "2027-03-01T12:10", Some("2027-03-01T13:00")),
        ("2027-03-01T14:00", "2027-03-01T12:10", "2027-03-01T12:10", Some("2027-03-01T13:00")),
    ] {
        let hourly = cron_job(json!({}), json!({"lastScheduleTime": time(last)}));
        let mut timeline = sampan_clock::Timeline::new(time(before), Duration::ZERO);
        let started = (0..60).find_map(|minute| {
            let passed = Duration::from_secs(60 * minute);
            timeline.observe(time(after) + passed, passed);
            plan(Observed {
                cron_job: &hourly,
                jobs: vec![],
                nodes: &[],
                site: None,
                clock: timeline.reading(Duration::ZERO),
            })
            .start
        });
        assert_eq!(started, first.map(time), "{last} {before} {after}");
    }
}

#[test]
fn jobs_with_a_date_in_the_future_leave_the_history_first() {
    let mut future = Job::clone(&job("future", Some("Failed"), 1));
    future.status.as_mut().unwrap().start_time.as_mut().unwrap().0 = at("2046-01-01T00:00:00Z").unwrap();
    let jobs = vec![Arc::new(future), job("recent", Some("Failed"), 2)];
    assert_eq!(
        names(&decide(&cron_job(json!({}), json!({})), jobs, "2026-01-01T00:30:00Z").delete),
        ["future"]
    );
}

#[test]
fn no_job_is_started_or_replaced_for_an_offline_node_and_one_when_it_is_back() {
    let template = json!({"spec": {"template": {"spec": {"nodeName": "n", "containers": []}}}});
    let hourly = cron_job(json!({"jobTemplate": template, "concurrencyPolicy": "Replace"}), json!({}));
    let decide = |ready: &str| {
        let node = json!({"metadata": {"name": "n"}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
        let nodes = &[Arc::new(serde_json::from_value(node).unwrap())];
        let clock = at("2026-01-01T05:30:00Z").unwrap().into();
        plan(Observed { cron_job: &hourly, jobs: vec![job("old", None, 1)], nodes, site: None, clock })
    };
    let offline = decide("Unknown");
    assert_eq!(
        (offline.start, names(&offline.delete), reasons(&offline)),
        (None, vec![], vec!["NodeOffline"])
    );
    assert_eq!(offline.again.unwrap().as_secs(), 60);
    assert_eq!(decide("True").start, at("2026-01-01T05:00:00Z"));
}

#[test]
fn a_job_that_the_status_has_missed_is_recorded_and_not_replaced() {
    for policy in ["Allow", "Forbid", "Replace"] {
        let unaware = cron_job(json!({"schedule": "30 * * * *", "concurrencyPolicy": policy}), json!({}));
        let plan = decide(&unaware, vec![job("made", None, 30)], "2026-01-01T00:30:05Z");
        assert!(plan.start.is_none() && plan.delete.is_empty(), "{policy}");
        let status = plan.status.unwrap();
        assert_eq!(status.last_schedule_time.map(|time| time.0), at("2026-01-01T00:30:00Z"));
        assert_eq!(status.active.unwrap().len(), 1);
    }
}
