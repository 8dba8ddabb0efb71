//! Jobs from beginning to end: plans are applied to pods that succeed and fail, the controller may be
//! interrupted after each step of a plan, and every pod is counted once.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{Job, JobStatus};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use sampan_client::CachedPod;
use serde_json::{Value, json};

use super::act::{for_part, new_pod};
use super::plan::{Create, Observed, Plan, plan};
use super::pod::{FAILURES, index, is_held};

struct World {
    job: Job,
    pods: Vec<CachedPod>,
    now: Timestamp,
    made: usize,
}

impl World {
    fn new(change: Value) -> Self {
        let mut spec = json!({"parallelism": 2, "backoffLimit": 6, "completionMode": "NonIndexed",
            "podReplacementPolicy": "TerminatingOrFailed", "selector": {"matchLabels": {"job": "j"}},
            "template": {"metadata": {"labels": {"job": "j"}}, "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}});
        spec.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        let job = json!({"metadata": {"name": "j", "uid": "j"}, "spec": spec});
        let now = "2026-01-01T00:00:00Z".parse().unwrap();
        Self { job: serde_json::from_value(job).unwrap(), pods: Vec::new(), now, made: 0 }
    }

    /// Decides, and does the first `steps` parts of what was decided.
    fn partly(&mut self, steps: usize) -> Plan {
        self.now += SignedDuration::from_secs(1);
        let pods = self.pods.iter().cloned().map(Arc::new).collect();
        let plan = plan(Observed { job: &self.job, pods, clock: self.now.into() });
        let among = |pods: &[Arc<CachedPod>], pod: &CachedPod| {
            pods.iter().any(|one| one.metadata.uid == pod.metadata.uid)
        };
        if steps > 0 {
            self.pods.retain(|pod| !among(&plan.discard, pod));
            let now = self.now;
            self.pods.iter_mut().filter(|pod| among(&plan.delete, pod)).for_each(|pod| {
                pod.metadata.deletion_timestamp = Some(Time(now));
            });
        }
        if steps > 1 {
            self.create(&plan.create);
        }
        if steps > 2
            && let Some(status) = &plan.status
        {
            self.job.status = Some(status.clone());
        }
        if steps > 3 {
            self.pods
                .iter_mut()
                .filter(|pod| among(&plan.release, pod))
                .for_each(|pod| pod.metadata.finalizers = None);
            // Pods that are being deleted and have no finalizer disappear at once.
            self.pods.retain(|pod| is_held(pod) || pod.metadata.deletion_timestamp.is_none());
        }
        plan
    }

    fn step(&mut self) -> Plan {
        self.partly(4)
    }

    fn create(&mut self, create: &Create) {
        let template = &self.job.spec.as_ref().unwrap().template;
        let plain = new_pod(&self.job, template);
        let new: Vec<Pod> = match create {
            Create::Equal(count) => vec![plain; *count],
            Create::Parts(parts) => parts.iter().map(|part| for_part(&self.job, &plain, *part)).collect(),
        };
        for mut pod in new {
            self.made += 1;
            pod.metadata.uid = Some(format!("pod-{}", self.made));
            pod.metadata.creation_timestamp = Some(Time(self.now));
            self.pods.push(pod.into());
        }
    }

    fn settle(&mut self) {
        for _ in 0..100 {
            let plan = self.step();
            if plan.status.is_none() && plan.release.is_empty() && plan.create.len() == 0 {
                return;
            }
        }
        panic!("no end: {:?}", self.job.status);
    }

    /// Ends a running pod with this code; returns false if there is none.
    fn end(&mut self, code: i32, wanted: impl Fn(&CachedPod) -> bool) -> bool {
        let running =
            |pod: &&mut CachedPod| pod.status.is_none() && pod.metadata.deletion_timestamp.is_none();
        let Some(pod) = self.pods.iter_mut().filter(running).find(|pod| wanted(pod)) else { return false };
        let phase = if code == 0 { "Succeeded" } else { "Failed" };
        let state = json!({"terminated": {"exitCode": code, "finishedAt": self.now.to_string()}});
        let status = json!({"phase": phase, "containerStatuses": [{"name": "c", "image": "", "imageID": "", "ready": false,
            "restartCount": 0, "state": state}]});
        pod.status = Some(serde_json::from_value(status).unwrap());
        true
    }

    fn status(&self) -> JobStatus {
        self.job.status.clone().unwrap_or_default()
    }

    fn counts(&self) -> [i32; 3] {
        let status = self.status();
        [status.active, status.succeeded, status.failed].map(Option::unwrap_or_default)
    }

    /// The condition that ends the job, and why.
    fn end_of_job(&self) -> Option<(String, String)> {
        let conditions = self.status().conditions.unwrap_or_default();
        let end = conditions.into_iter().find(|one| matches!(one.type_.as_str(), "Complete" | "Failed"))?;
        Some((end.type_, end.reason.unwrap_or_default()))
    }

    fn free(&self) -> bool {
        !self.pods.iter().any(is_held)
    }
}

fn end(kind: &str, reason: &str) -> Option<(String, String)> {
    Some((kind.to_owned(), reason.to_owned()))
}

#[test]
fn as_many_pods_succeed_as_are_asked_for() {
    let mut world = World::new(json!({"completions": 5}));
    for done in 0..5 {
        world.settle();
        assert_eq!(world.counts(), [2.min(5 - done), done, 0]);
        assert!(world.end(0, |_| true));
    }
    world.settle();
    assert_eq!((world.counts(), world.end_of_job()), ([0, 5, 0], end("Complete", "CompletionsReached")));
    assert!(world.free() && world.status().completion_time.is_some());
}

#[test]
fn without_a_number_any_success_is_enough_once_all_have_ended() {
    let mut world = World::new(json!({"parallelism": 3}));
    world.settle();
    world.end(0, |_| true);
    world.settle();
    assert_eq!((world.counts(), world.end_of_job()), ([2, 1, 0], None));
    world.end(1, |_| true);
    world.end(0, |_| true);
    world.settle();
    assert_eq!((world.counts(), world.end_of_job()), ([0, 2, 1], end("Complete", "CompletionsReached")));
}

#[test]
fn a_job_pauses_after_failures_and_gives_up_after_too_many() {
    let mut world = World::new(json!({"parallelism": 1, "completions": 1, "backoffLimit": 2}));
    for pause in [10, 20] {
        world.settle();
        assert!(world.end(1, |_| true));
        world.settle();
        let wait = world.step().again.unwrap().as_secs();
        assert!(wait < pause && wait > pause / 2, "{wait}");
        assert!(!world.end(1, |_| true), "none before");
        world.now += SignedDuration::from_secs(pause.try_into().unwrap());
    }
    world.settle();
    world.end(1, |_| true);
    world.settle();
    assert_eq!((world.counts(), world.end_of_job()), ([0, 0, 3], end("Failed", "BackoffLimitExceeded")));
}

#[test]
fn every_pod_is_counted_once_wherever_the_controller_is_interrupted() {
    // The number of steps that each run gets through, as the digits of a number.
    for pattern in 0..5_usize.pow(4) {
        let mut world = World::new(json!({"parallelism": 3, "completions": 4, "backoffLimit": 9}));
        world.settle();
        world.end(1, |_| true);
        world.end(0, |_| true);
        for digit in 0..4_u32 {
            world.partly(pattern / 5_usize.pow(digit) % 5);
            if digit == 2 {
                world.end(0, |_| true);
            }
        }
        while world.end_of_job().is_none() {
            world.now += SignedDuration::from_secs(60);
            world.settle();
            world.end(0, |_| true);
        }
        let succeeded = world.pods.iter().filter(|pod| crate::pods::phase(pod) == "Succeeded").count();
        assert_eq!((world.counts(), succeeded), ([0, 4, 1], 4), "{pattern}");
        assert!(world.free());
    }
}

#[test]
fn each_index_is_done_once_and_has_its_own_limit() {
    let mut world = World::new(
        json!({"completionMode": "Indexed", "completions": 4, "parallelism": 4, "backoffLimit": i32::MAX,
        "backoffLimitPerIndex": 1}),
    );
    world.settle();
    let indexes: Vec<_> = world.pods.iter().filter_map(index).collect();
    assert_eq!(indexes, [0, 1, 2, 3]);
    for done in [1, 2] {
        assert!(world.end(0, |pod| index(pod) == Some(done)));
    }
    world.end(1, |pod| index(pod) == Some(3));
    world.settle();
    assert_eq!(world.status().completed_indexes.as_deref(), Some("1,2"));
    world.now += SignedDuration::from_secs(10);
    world.settle();
    let again = world.pods.iter().rfind(|pod| index(pod) == Some(3)).unwrap();
    assert_eq!(again.metadata.annotations.as_ref().unwrap()[FAILURES], "1");
    world.end(1, |pod| index(pod) == Some(3));
    world.settle();
    assert_eq!((world.status().failed_indexes.as_deref(), world.end_of_job()), (Some("3"), None));
    world.end(0, |_| true);
    world.settle();
    assert_eq!((world.counts(), world.end_of_job()), ([0, 3, 2], end("Failed", "FailedIndexes")));
    assert!(world.free());
}

#[test]
fn policies_say_what_a_failure_means() {
    let rules = json!([
        {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
        {"action": "Ignore", "onExitCodes": {"operator": "In", "values": [3]}},
        {"action": "FailJob", "onExitCodes": {"containerName": "c", "operator": "In", "values": [42]}},
    ]);
    let spec = json!({"completions": 2, "backoffLimit": 0, "podFailurePolicy": {"rules": rules}, "podReplacementPolicy": "Failed"});
    let mut world = World::new(spec);
    world.settle();
    world.end(3, |_| true);
    world.settle();
    assert_eq!((world.counts()[2], world.end_of_job()), (0, None));
    world.end(42, |_| true);
    world.settle();
    assert_eq!(world.end_of_job(), end("Failed", "PodFailurePolicy"));
    let conditions = world.status().conditions.unwrap();
    let message = conditions[0].message.as_deref().unwrap();
    assert!(message.ends_with("failed with exit code 42 matching FailJob rule at index 2"), "{message}");
}

#[test]
fn enough_successes_end_the_rest() {
    let rules = json!([{"succeededIndexes": "0", "succeededCount": 1}]);
    let mut world = World::new(json!({"completionMode": "Indexed", "completions": 3, "parallelism": 3,
        "successPolicy": {"rules": rules}}));
    world.settle();
    world.end(0, |pod| index(pod) == Some(1));
    world.settle();
    assert_eq!(world.end_of_job(), None);
    world.end(0, |pod| index(pod) == Some(0));
    world.settle();
    assert_eq!((world.counts(), world.end_of_job()), ([0, 2, 0], end("Complete", "SuccessPolicy")));
    assert_eq!(world.pods.len(), 2);
}

#[test]
fn a_suspended_job_has_no_pods_and_its_time_begins_anew() {
    let mut world = World::new(json!({"completions": 2, "activeDeadlineSeconds": 100, "suspend": true}));
    world.settle();
    assert_eq!((world.pods.len(), world.status().start_time), (0, None));
    let suspend = |world: &mut World, is: bool| world.job.spec.as_mut().unwrap().suspend = Some(is);
    suspend(&mut world, false);
    world.settle();
    assert_eq!(world.counts(), [2, 0, 0]);
    suspend(&mut world, true);
    world.now += SignedDuration::from_secs(500);
    world.settle();
    assert_eq!((world.counts(), world.pods.len()), ([0, 0, 0], 0));
    suspend(&mut world, false);
    world.settle();
    assert_eq!((world.counts(), world.end_of_job()), ([2, 0, 0], None));
    world.now += SignedDuration::from_secs(100);
    world.settle();
    assert_eq!(world.end_of_job(), end("Failed", "DeadlineExceeded"));
    assert!(world.free());
}

#[test]
fn a_deadline_counts_until_the_pods_end_and_not_until_that_is_reported() {
    for (seconds, expected) in
        [(50, end("Complete", "CompletionsReached")), (150, end("Failed", "DeadlineExceeded"))]
    {
        let mut world = World::new(json!({"completions": 1, "activeDeadlineSeconds": 100}));
        world.settle();
        world.now += SignedDuration::from_secs(seconds);
        assert!(world.end(0, |_| true));
        world.now += SignedDuration::from_secs(500);
        world.settle();
        assert_eq!(world.end_of_job(), expected);
    }
}

#[test]
fn a_job_that_has_ended_goes_after_its_time() {
    let mut world = World::new(json!({"completions": 1, "ttlSecondsAfterFinished": 30}));
    world.settle();
    world.end(0, |_| true);
    world.settle();
    let plan = world.step();
    assert!(!plan.remove && plan.again.unwrap().as_secs() > 20);
    world.now += SignedDuration::from_secs(30);
    assert!(world.step().remove);
}

#[test]
fn an_applied_job_outlasts_its_time_until_its_outcome_is_recorded() {
    let mut world = World::new(json!({"completions": 1, "ttlSecondsAfterFinished": 0}));
    world.job.metadata.annotations =
        Some([(sampan_runs::ANNOTATION.into(), r#"{"object":"j"}"#.into())].into());
    world.settle();
    world.end(0, |_| true);
    world.settle();
    assert!(!world.step().remove);
    world.job.metadata.annotations.as_mut().unwrap().insert(sampan_runs::RECORDED.into(), "true".into());
    assert!(world.step().remove);
}

#[test]
fn a_job_fails_at_once_if_a_node_refuses_its_run_for_good() {
    for reason in sampan_runs::Refusal::FINAL {
        let mut world = World::new(json!({"completions": 1}));
        world.settle();
        world.end(1, |_| true);
        world.pods[0].status = serde_json::from_value(json!({"phase": "Failed", "reason": reason})).unwrap();
        world.settle();
        assert_eq!((world.end_of_job(), world.made), (end("Failed", reason), 1));
    }
}

#[test]
fn a_jump_of_the_clock_neither_fails_nor_deletes_a_job() {
    use std::time::Duration;
    let right: Timestamp = "2027-03-01T12:00:00Z".parse().unwrap();
    for (before, after) in [(Timestamp::UNIX_EPOCH, right), ("2047-03-01T12:00:00Z".parse().unwrap(), right)]
    {
        let mut timeline = sampan_clock::Timeline::new(before, Duration::ZERO);
        timeline.observe(after, Duration::from_secs(40));
        let done = json!([{"type": "Complete", "status": "True", "lastTransitionTime": before}]);
        for status in [json!({"startTime": before}), json!({"conditions": done})] {
            let spec = json!({"template": {}, "activeDeadlineSeconds": 100, "ttlSecondsAfterFinished": 100});
            let job =
                serde_json::from_value(json!({"metadata": {"name": "j"}, "spec": spec, "status": status}));
            let clock = timeline.reading(Duration::ZERO);
            let plan = plan(Observed { job: &job.unwrap(), pods: Vec::new(), clock });
            assert_eq!((plan.remove, plan.again), (false, Some(Duration::from_secs(60))), "{status}");
        }
    }
}
