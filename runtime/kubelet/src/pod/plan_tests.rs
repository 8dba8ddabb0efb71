//! Tables of the lifecycle: a pod, an event, and the exact actions that follow.

use std::path::PathBuf;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use sampan_cri::{ContainerId, SandboxId};
use serde_json::{Value, json};

use super::*;
use crate::pod::event::{Event, StartOutcome};
use crate::pod::health;
use crate::pod::state::{EndpointState, Exit, FailureKind, Stage};

fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(1_000_000 + seconds).unwrap()
}

/// A pod whose events and clock the test sets.
struct Driven {
    pod: Pod,
    state: PodState,
    now: i64,
}

impl Driven {
    fn new(spec: Value) -> Self {
        let pod = serde_json::from_value(json!({
            "metadata": { "name": "p", "namespace": "ns", "uid": "u" }, "spec": spec
        }))
        .unwrap();
        Self { pod, state: PodState::new(at(0)), now: 0 }
    }

    fn simple(policy: &str) -> Self {
        let mut driven =
            Self::new(json!({ "restartPolicy": policy, "containers": [{ "name": "a", "image": "x" }] }));
        driven.up();
        driven
    }

    /// Volumes and sandbox are set up.
    fn up(&mut self) {
        self.plan();
        self.event(Event::VolumesMounted { resync_at: None });
        self.sandbox("s0", 0);
    }

    fn sandbox(&mut self, id: &str, attempt: u32) -> Vec<String> {
        self.event(Event::SandboxCreated(SandboxInfo {
            id: SandboxId(id.into()),
            attempt,
            addresses: vec!["10.42.0.1".parse().unwrap()],
        }))
    }

    fn plan(&mut self) -> Vec<String> {
        let plan = plan(&self.pod, &mut self.state, at(self.now));
        self.state.validate().unwrap();
        plan.actions.iter().map(show).collect()
    }

    fn wake(&mut self) -> Option<i64> {
        plan(&self.pod, &mut self.state, at(self.now)).wake.map(|wake| wake.as_second() - 1_000_000)
    }

    fn event(&mut self, event: Event) -> Vec<String> {
        self.state.apply(event, at(self.now));
        self.plan()
    }

    fn record(&self, name: &str, stage: Stage) -> Record {
        let attempt = self.state.newest(name).map_or(0, |record| match record.stage {
            Stage::Exited(_) => record.attempt + 1,
            _ => record.attempt,
        });
        Record {
            id: ContainerId(format!("{name}{attempt}")),
            sandbox: self
                .state
                .sandbox
                .facts()
                .map_or_else(|| SandboxId("s0".into()), |facts| facts.id.clone()),
            attempt,
            image: "x".into(),
            image_id: "sha256:1".into(),
            log_path: PathBuf::new(),
            stage,
            interrupted: false,
            unhealthy: false,
        }
    }

    fn started(&mut self, name: &str) -> Vec<String> {
        let record = self.record(name, Stage::Running { started_at: at(self.now) });
        self.event(Event::StartDone { name: name.into(), result: StartOutcome::Succeeded(Box::new(record)) })
    }

    fn failed(&mut self, name: &str, kind: FailureKind) -> Vec<String> {
        let result = StartOutcome::Failed { kind, message: "why".into(), record: None };
        self.event(Event::StartDone { name: name.into(), result })
    }

    fn exited(&mut self, name: &str, code: i32) -> Vec<String> {
        let exit = Exit {
            code,
            reason: "Error".into(),
            message: String::new(),
            started_at: Some(at(self.now)),
            finished_at: at(self.now),
        };
        let record = self.record(name, Stage::Exited(exit));
        self.event(Event::Container { name: name.into(), record: Box::new(record) })
    }

    fn stopped(&mut self, name: &str, code: i32) -> Vec<String> {
        self.exited(name, code);
        self.event(Event::StopDone { name: name.into() })
    }

    fn delete(&mut self, grace: i64) -> Vec<String> {
        let time = serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
        self.pod.metadata.deletion_timestamp = Some(time);
        self.pod.metadata.deletion_grace_period_seconds = Some(grace);
        self.event(Event::Changed)
    }
}

impl Driven {
    /// A container fails its startup probe.
    fn unwell(&mut self, name: &str) {
        let mut now = std::time::Instant::now();
        health::update(&self.pod, &mut self.state, now);
        let health = self.state.container_mut(name).health.as_mut().unwrap();
        while health.failed().is_none() {
            now += std::time::Duration::from_secs(60);
            for due in health.due(now) {
                health.record_result(due, health::ProbeOutcome::Failure, now);
            }
        }
    }
}

/// Actions in short form.
fn show(action: &Action) -> String {
    match action {
        Action::BeginPreStop { name, .. } => format!("preStop {name}"),
        Action::MountVolumes => "mount".into(),
        Action::SyncVolumes => "sync".into(),
        Action::ReleaseVolumes => "unmount".into(),
        Action::CreateSandbox { attempt } => format!("sandbox #{attempt}"),
        Action::StopSandbox(facts) => format!("stop sandbox {}", facts.id.0),
        Action::RemoveSandbox(id) => format!("remove sandbox {}", id.0),
        Action::Start { name, attempt } => format!("start {name} #{attempt}"),
        Action::CancelStart { name } => format!("cancel {name}"),
        Action::Stop { id, grace, .. } => format!("stop {} {}s", id.0, grace.as_secs()),
        Action::RequestResize => "ask for room".into(),
        Action::Resize { id, .. } => format!("resize {}", id.0),
        Action::RemoveContainer { record, .. } => format!("remove {}", record.id.0),
        Action::RemovePod => "remove pod".into(),
        Action::Finish => "finish".into(),
        Action::DiscardUnstarted { name, .. } => format!("discard {name}"),
        Action::RecordEvent { reason, message, .. } => format!("event {reason}: {message}"),
    }
}

const NOTHING: [&str; 0] = [];

#[test]
fn a_pod_starts_with_volumes_then_sandbox_then_containers() {
    let mut pod = Driven::new(json!({ "containers": [{ "name": "a" }, { "name": "b" }] }));
    assert_eq!(pod.plan(), ["mount"]);
    assert_eq!(pod.plan(), NOTHING, "nothing is ordered twice");
    assert_eq!(pod.event(Event::VolumesMounted { resync_at: None }), ["sandbox #0"]);
    assert_eq!(pod.sandbox("s0", 0), ["start a #0"]);
    assert_eq!(pod.started("a"), ["start b #0"]);
    assert_eq!(pod.started("b"), NOTHING);
    assert_eq!(pod.wake(), None, "a running pod needs no timer");
}

#[test]
fn init_containers_run_one_after_the_other() {
    let mut pod = Driven::new(json!({
        "initContainers": [{ "name": "i" }, { "name": "j" }], "containers": [{ "name": "a" }]
    }));
    pod.plan();
    pod.event(Event::VolumesMounted { resync_at: None });
    assert_eq!(pod.sandbox("s0", 0), ["start i #0"]);
    assert_eq!(pod.started("i"), NOTHING);
    assert_eq!(pod.exited("i", 0), ["start j #0"]);
    assert_eq!(pod.started("j"), NOTHING);
    assert_eq!(pod.exited("j", 1), ["start j #1"], "retried, the first time at once");
    pod.started("j");
    assert_eq!(pod.exited("j", 0), ["start a #0"]);
}

#[test]
fn a_failed_init_container_ends_a_pod_that_never_restarts() {
    let mut pod = Driven::new(json!({
        "restartPolicy": "Never", "initContainers": [{ "name": "i" }], "containers": [{ "name": "a" }]
    }));
    pod.up();
    pod.started("i");
    assert_eq!(pod.exited("i", 3), ["stop sandbox s0"]);
    assert!(pod.state.completed);
    assert_eq!(pod.event(Event::SandboxStopped), ["unmount"]);
    assert_eq!(pod.event(Event::VolumesReleased), NOTHING, "its logs stay until it is deleted");
}

#[test]
fn sidecars_start_before_what_follows_and_stop_last_in_reverse_order() {
    let sidecar = |name: &str| json!({ "name": name, "restartPolicy": "Always" });
    let mut pod = Driven::new(json!({
        "restartPolicy": "Never",
        "initContainers": [sidecar("s"), { "name": "i" }, sidecar("t")], "containers": [{ "name": "a" }]
    }));
    pod.plan();
    pod.event(Event::VolumesMounted { resync_at: None });
    assert_eq!(pod.sandbox("s0", 0), ["start s #0"]);
    assert_eq!(pod.started("s"), ["start i #0"]);
    pod.started("i");
    assert_eq!(pod.exited("s", 0), ["start s #1"], "restarted while another init container runs");
    assert_eq!(pod.started("s"), NOTHING);
    assert_eq!(pod.exited("i", 0), ["start t #0"]);
    assert_eq!(pod.started("t"), ["start a #0"]);
    pod.started("a");
    assert_eq!(pod.exited("a", 0), ["event Killing: Stopping container t", "stop t0 30s"]);
    pod.now += 10;
    assert_eq!(pod.stopped("t", 0), ["event Killing: Stopping container s", "stop s1 20s"]);
    assert_eq!(pod.stopped("s", 0), ["stop sandbox s0"]);
}

#[test]
fn restarts_wait_ever_longer_and_say_so_once() {
    let mut pod = Driven::simple("Always");
    pod.started("a");
    assert_eq!(pod.exited("a", 0), ["start a #1"], "the first restart is immediate");
    pod.started("a");
    let pause = "event BackOff: Back-off restarting failed container a in pod p_ns(u)";
    assert_eq!(pod.exited("a", 1), [pause]);
    assert_eq!(pod.wake(), Some(10));
    pod.now = 9;
    assert_eq!(pod.plan(), NOTHING);
    pod.now = 10;
    assert_eq!(pod.plan(), ["start a #2"]);
    assert_eq!(pod.started("a"), ["remove a0"], "two containers of a name are kept");
    assert_eq!(pod.exited("a", 1), [pause]);
    assert_eq!(pod.wake(), Some(30), "twice as long");
}

#[test]
fn the_restart_policy_decides_when_a_pod_has_ended() {
    for (policy, code, want) in [
        ("Always", 0, vec!["start a #1"]),
        ("OnFailure", 1, vec!["start a #1"]),
        ("OnFailure", 0, vec!["stop sandbox s0"]),
        ("Never", 1, vec!["stop sandbox s0"]),
        ("Never", 0, vec!["stop sandbox s0"]),
    ] {
        let mut pod = Driven::simple(policy);
        pod.started("a");
        assert_eq!(pod.exited("a", code), want, "{policy} {code}");
    }
}

#[test]
fn image_pulls_that_fail_are_retried_with_growing_pauses() {
    let mut pod = Driven::simple("Always");
    assert_eq!(pod.failed("a", FailureKind::Pull), NOTHING);
    assert_eq!(pod.wake(), Some(1), "the failure shows for a moment");
    pod.now = 1;
    assert_eq!(
        pod.plan(),
        ["event BackOff: Back-off pulling image \"x\"", "event Failed: Error: ImagePullBackOff"]
    );
    assert_eq!(pod.wake(), Some(10));
    pod.now = 10;
    assert_eq!(pod.plan(), ["start a #0"]);
    pod.failed("a", FailureKind::Pull);
    pod.now = 11;
    pod.plan();
    assert_eq!(pod.wake(), Some(30));
}

#[test]
fn the_back_off_of_pulls_ends_when_the_runtime_responds_again() {
    let mut pod = Driven::simple("Always");
    for now in [10, 30] {
        pod.failed("a", FailureKind::Pull);
        pod.now = now;
        assert_eq!(pod.plan(), ["start a #0"]);
    }
    pod.failed("a", FailureKind::Pull);
    assert_eq!(pod.event(Event::RuntimeRecovered), ["start a #0"]);

    pod.failed("a", FailureKind::Pull);
    pod.now = 31;
    pod.plan();
    assert_eq!(pod.wake(), Some(40), "the pauses begin anew");
}

#[test]
fn a_missing_reference_is_looked_for_again_when_something_changes() {
    let mut pod = Driven::simple("Always");
    pod.failed("a", FailureKind::Config);
    assert_eq!(pod.wake(), Some(10));
    pod.now = 3;
    assert_eq!(pod.event(Event::ReferencesChanged), ["sync", "start a #0"]);
}

#[test]
fn a_container_that_cannot_run_is_paced_like_one_that_crashes() {
    let mut pod = Driven::simple("Always");
    for (now, want) in [
        (0, vec!["start a #1"]),
        (0, vec!["event BackOff: Back-off restarting failed container a in pod p_ns(u)"]),
    ] {
        pod.now = now;
        let exit = Exit {
            code: 128,
            reason: "StartError".into(),
            message: String::new(),
            started_at: None,
            finished_at: at(now),
        };
        let record = pod.record("a", Stage::Exited(exit));
        let result = StartOutcome::Failed {
            kind: FailureKind::Run,
            message: "why".into(),
            record: Some(Box::new(record)),
        };
        assert_eq!(pod.event(Event::StartDone { name: "a".into(), result }), want);
    }
}

#[test]
fn volumes_that_fail_are_tried_again_with_growing_pauses() {
    let mut pod = Driven::new(json!({ "containers": [{ "name": "a" }] }));
    pod.plan();
    assert_eq!(pod.event(Event::VolumesFailed(String::new())), NOTHING);
    pod.now = 1;
    assert_eq!(pod.plan(), ["mount"]);
    pod.event(Event::VolumesFailed(String::new()));
    assert_eq!(pod.wake(), Some(2));
    assert_eq!(pod.event(Event::ReferencesChanged), ["mount"], "a change is not waited for");
}

#[test]
fn what_volumes_show_is_brought_up_to_date() {
    let mut pod = Driven::simple("Always");
    pod.started("a");
    assert_eq!(pod.event(Event::ReferencesChanged), ["sync"]);
    assert_eq!(pod.event(Event::VolumesMounted { resync_at: Some(at(50)) }), NOTHING);
    assert_eq!(pod.wake(), Some(50));
    pod.now = 50;
    assert_eq!(pod.plan(), ["sync"], "a token that runs out is renewed");
    assert_eq!(pod.event(Event::VolumesFailed(String::new())), NOTHING, "a failed update stops nothing");
    assert_eq!(pod.wake(), Some(50), "and is tried again soon");
}

#[test]
fn deletion_stops_containers_sandbox_and_volumes_before_the_object_is_deleted() {
    let mut pod = Driven::simple("Always");
    pod.started("a");
    assert_eq!(pod.delete(30), ["event Killing: Stopping container a", "stop a0 30s"]);
    assert_eq!(pod.plan(), NOTHING);
    assert_eq!(pod.stopped("a", 143), ["stop sandbox s0"]);
    assert_eq!(pod.event(Event::SandboxStopped), ["unmount"]);
    assert_eq!(pod.event(Event::VolumesReleased), ["remove pod"]);
    assert_eq!(pod.event(Event::Removed), ["finish"]);
    assert_eq!(pod.plan(), NOTHING);
}

#[test]
fn a_deleted_pod_serves_until_it_has_left_the_endpoints() {
    let listed = || {
        let mut pod = Driven::simple("Always");
        pod.started("a");
        pod.state.endpoint_state = EndpointState::Ready;
        assert_eq!(pod.delete(30), NOTHING);
        pod
    };
    let mut pod = listed();
    pod.now = 1;
    assert_eq!(pod.plan(), NOTHING);
    pod.state.endpoint_state = EndpointState::Terminating;
    assert_eq!(pod.plan(), NOTHING, "other nodes may still send requests");
    pod.now = 2;
    assert_eq!(pod.plan(), ["event Killing: Stopping container a", "stop a0 28s"]);

    let mut pod = listed();
    pod.now = 5;
    assert_eq!(pod.plan().last().unwrap(), "stop a0 25s", "the wait is limited");
    let mut pod = listed();
    assert_eq!(
        pod.event(Event::Gone).last().unwrap(),
        "stop a0 30s",
        "a pod that was deleted by force does not wait"
    );
}

#[test]
fn a_container_that_fails_a_probe_is_ended_and_restarted() {
    for (policy, code, then) in
        [("Always", 143, "start a #1"), ("OnFailure", 0, "start a #1"), ("Never", 143, "stop sandbox s0")]
    {
        let probe = json!({ "terminationGracePeriodSeconds": 7 });
        let mut pod = Driven::new(json!({
            "restartPolicy": policy, "containers": [{ "name": "a", "livenessProbe": probe, "startupProbe": {} }]
        }));
        pod.up();
        pod.started("a");
        pod.unwell("a");
        let restart = if policy == "Never" { "" } else { ", will be restarted" };
        let killing = format!("event Killing: Container a failed startup probe{restart}");
        assert_eq!(pod.plan(), [killing.as_str(), "stop a0 30s"]);
        assert_eq!(pod.plan(), NOTHING);
        assert_eq!(pod.stopped("a", code), [then], "{policy} {code}");
    }
}

#[test]
fn a_probes_grace_period_overrides_the_pods() {
    let probe = json!({ "terminationGracePeriodSeconds": 7 });
    let mut pod = Driven::new(json!({ "containers": [{ "name": "a", "livenessProbe": probe }] }));
    pod.up();
    pod.started("a");
    pod.unwell("a");
    assert_eq!(pod.plan().last().unwrap(), "stop a0 7s");
}

#[test]
fn a_second_deletion_with_less_grace_hurries_the_first() {
    let mut pod = Driven::simple("Always");
    pod.started("a");
    pod.delete(30);
    pod.now = 5;
    assert_eq!(pod.delete(10), ["stop a0 10s"]);
    assert_eq!(pod.delete(60), NOTHING, "more grace changes nothing");
    assert_eq!(pod.delete(0), ["stop a0 2s"], "the least grace period");
}

#[test]
fn deletion_during_a_start_calls_it_off() {
    let mut pod = Driven::simple("Always");
    assert_eq!(pod.delete(30), ["cancel a"]);
    let result = StartOutcome::Cancelled;
    assert_eq!(pod.event(Event::StartDone { name: "a".into(), result }), ["stop sandbox s0"]);
}

#[test]
fn a_start_that_came_too_far_is_stopped_afterwards() {
    let mut pod = Driven::simple("Always");
    pod.delete(30);
    assert_eq!(pod.started("a"), ["event Killing: Stopping container a", "stop a0 30s"]);
}

#[test]
fn deletion_before_anything_came_up_leaves_nothing_to_stop() {
    let mut pod = Driven::new(json!({ "containers": [{ "name": "a" }] }));
    pod.plan();
    assert_eq!(pod.delete(30), NOTHING, "the mount in progress is awaited");
    assert_eq!(pod.event(Event::VolumesMounted { resync_at: None }), ["unmount"]);
    assert_eq!(pod.event(Event::VolumesReleased), ["remove pod"]);
}

#[test]
fn a_pod_whose_object_is_gone_is_removed_without_being_restarted() {
    let mut pod = Driven::simple("Always");
    pod.started("a");
    assert_eq!(pod.event(Event::Gone), ["event Killing: Stopping container a", "stop a0 30s"]);
    assert_eq!(pod.stopped("a", 1), ["stop sandbox s0"]);
}

#[test]
fn a_pod_that_ran_too_long_is_failed_by_the_node() {
    let mut pod = Driven::new(json!({
        "activeDeadlineSeconds": 60, "terminationGracePeriodSeconds": 5, "containers": [{ "name": "a" }]
    }));
    pod.up();
    pod.started("a");
    assert_eq!(pod.wake(), Some(60));
    pod.now = 60;
    assert_eq!(
        pod.plan(),
        [
            "event DeadlineExceeded: Pod was active on the node longer than the specified deadline",
            "event Killing: Stopping container a",
            "stop a0 5s"
        ]
    );
    assert_eq!(pod.stopped("a", 143), ["stop sandbox s0"], "not restarted");
}

#[test]
fn a_node_that_stops_asks_all_pods_to_end_and_keeps_what_they_need() {
    let mut pod = Driven::simple("Always");
    pod.started("a");
    let halt = Event::Halt { deadline: at(8) };
    assert_eq!(pod.event(halt), ["event Killing: Stopping container a", "stop a0 8s"]);
    assert_eq!(pod.stopped("a", 143), ["stop sandbox s0"]);
    assert_eq!(pod.event(Event::SandboxStopped), NOTHING, "volumes and records stay");
}

/// A pod as the node finds it after its own restart: an ended container in a sandbox of the earlier run.
fn found_again(policy: &str, code: i32, interrupted: bool) -> Driven {
    let mut pod = Driven::new(json!({ "restartPolicy": policy, "containers": [{ "name": "a" }] }));
    let exit = Exit {
        code,
        reason: "Unknown".into(),
        message: String::new(),
        started_at: Some(at(-100)),
        finished_at: at(-1),
    };
    let record = Record { interrupted, attempt: 4, ..pod.record("a", Stage::Exited(exit)) };
    pod.state.container_mut("a").put(record);
    pod.state.former_sandboxes.push(SandboxId("s0".into()));
    pod.state.sandboxes_made = 1;
    pod
}

#[test]
fn pods_restart_after_a_restart_of_the_node_by_their_policy() {
    for (policy, code, interrupted, back) in [
        ("Always", 255, false, true),
        ("OnFailure", 255, false, true),
        ("Never", 255, false, false),
        ("OnFailure", 0, true, true),
        ("OnFailure", 0, false, false),
        ("Never", 143, true, false),
    ] {
        let mut pod = found_again(policy, code, interrupted);
        let first = pod.plan();
        if !back {
            assert_eq!(first, ["unmount"], "{policy} {code} {interrupted}");
            assert!(pod.state.completed);
            continue;
        }
        assert_eq!(first, ["mount"], "{policy} {code} {interrupted}");
        assert_eq!(pod.event(Event::VolumesMounted { resync_at: None }), ["sandbox #1"]);
        assert_eq!(pod.sandbox("s1", 1), ["start a #5"], "the count of restarts goes on");
    }
}

#[test]
fn an_earlier_sandbox_is_removed_with_its_last_container() {
    let mut pod = found_again("Always", 255, false);
    pod.up();
    pod.state.sandbox =
        Sandbox::Ready(SandboxInfo { id: SandboxId("s1".into()), attempt: 1, addresses: vec![] });
    pod.started("a");
    assert_eq!(pod.exited("a", 1).len(), 1);
    pod.now = 700;
    assert_eq!(pod.plan(), ["start a #6"]);
    assert_eq!(pod.started("a"), ["remove a0", "remove sandbox s0"]);
}

#[test]
fn init_containers_run_again_in_a_new_sandbox() {
    let mut pod =
        Driven::new(json!({ "initContainers": [{ "name": "i" }], "containers": [{ "name": "a" }] }));
    let exit = |code| Exit {
        code,
        reason: String::new(),
        message: String::new(),
        started_at: None,
        finished_at: at(-1),
    };
    for (name, code) in [("i", 0), ("a", 255)] {
        let record = pod.record(name, Stage::Exited(exit(code)));
        pod.state.container_mut(name).put(record);
    }
    pod.state.former_sandboxes.push(SandboxId("s0".into()));
    pod.plan();
    pod.event(Event::VolumesMounted { resync_at: None });
    assert_eq!(pod.sandbox("s1", 1), ["start i #1"]);
    pod.started("i");
    assert_eq!(pod.exited("i", 0), ["start a #1"]);
}

#[test]
fn a_pod_that_the_api_knows_as_finished_is_only_cleaned_up() {
    let mut pod = Driven::new(json!({ "containers": [{ "name": "a" }] }));
    pod.state.settled = true;
    assert_eq!(pod.plan(), ["unmount"]);
    assert_eq!(pod.event(Event::VolumesReleased), NOTHING);
    assert_eq!(pod.delete(0), ["remove pod"]);
}

#[test]
fn a_sandbox_that_cannot_be_made_is_tried_again() {
    let mut pod = Driven::new(json!({ "containers": [{ "name": "a" }] }));
    pod.plan();
    pod.event(Event::VolumesMounted { resync_at: None });
    assert_eq!(pod.event(Event::SandboxFailed), NOTHING);
    assert_eq!(pod.wake(), Some(10));
    pod.now = 10;
    assert_eq!(pod.plan(), ["sandbox #0"]);
}

#[test]
fn a_container_whose_image_was_changed_is_restarted_with_the_new_one() {
    let mut pod = Driven::simple("Never");
    pod.started("a");
    pod.pod.spec.as_mut().unwrap().containers[0].image = Some("y".into());
    assert_eq!(
        pod.event(Event::Changed),
        ["event Killing: Container a definition changed, will be restarted", "stop a0 30s"]
    );
    assert_eq!(pod.exited("a", 143), NOTHING);
    assert_eq!(pod.event(Event::StopDone { name: "a".into() }), ["start a #1"]);
}

/// A pod whose container has one core, and the actions after a request for more.
fn resized(policy: &str, cpu: &str) -> Driven {
    let mut pod = Driven::new(json!({ "containers": [{
        "name": "a", "resources": { "requests": { "cpu": "1" } },
        "resizePolicy": [{ "resourceName": "cpu", "restartPolicy": policy }]
    }] }));
    pod.up();
    pod.started("a");
    let resources = serde_json::from_value(json!({ "requests": { "cpu": cpu } })).unwrap();
    pod.pod.spec.as_mut().unwrap().containers[0].resources = Some(resources);
    pod
}

impl Driven {
    fn room(&mut self, refusal: Option<resize::Refusal>) -> Vec<String> {
        let wanted = resize::shares(&self.pod);
        self.event(Event::ResizeDecided { wanted, refusal })
    }

    fn resize_done(&mut self, error: Option<&str>) -> Vec<String> {
        let id = self.state.newest("a").unwrap().id.clone();
        let resources = Box::new(resize::shares(&self.pod)["a"].clone());
        self.event(Event::Resized { name: "a".into(), id, resources, error: error.map(str::to_owned) })
    }
}

#[test]
fn other_amounts_reach_a_running_container_when_there_is_room() {
    let mut pod = resized("NotRequired", "2");
    assert_eq!(pod.event(Event::Changed), ["ask for room"]);
    assert_eq!(pod.plan(), NOTHING, "the node is asked once");
    assert_eq!(pod.room(None), ["resize a0"]);
    assert_eq!(resize::in_progress(&pod.state), Some(""));
    assert_eq!(pod.resize_done(Some("why")), NOTHING);
    assert_eq!((pod.wake(), resize::in_progress(&pod.state)), (Some(10), Some("why")));
    pod.now = 10;
    assert_eq!(pod.plan(), ["resize a0"]);
    assert_eq!(pod.resize_done(None), NOTHING);
    assert_eq!((pod.wake(), resize::in_progress(&pod.state)), (None, None));
}

#[test]
fn a_container_that_must_be_restarted_for_other_amounts_is() {
    let mut pod = resized("RestartContainer", "2");
    pod.event(Event::Changed);
    assert_eq!(pod.room(None), ["event Killing: Container a resize requires restart", "stop a0 30s"]);
    pod.exited("a", 0);
    assert_eq!(pod.event(Event::StopDone { name: "a".into() }), ["start a #1"]);
    assert_eq!(pod.started("a"), NOTHING);
    assert_eq!(resize::in_progress(&pod.state), None);
}

#[test]
fn amounts_that_the_node_lacks_are_asked_for_again_or_never() {
    let mut pod = resized("NotRequired", "9");
    pod.event(Event::Changed);
    assert_eq!(pod.room(Some(resize::Refusal::Deferred("full".into()))), ["event ResizeDeferred: full"]);
    assert_eq!(pod.wake(), Some(10));
    pod.now = 10;
    assert_eq!(pod.plan(), ["ask for room"]);
    assert_eq!(
        pod.room(Some(resize::Refusal::Infeasible("never".into()))),
        ["event ResizeInfeasible: never"]
    );
    assert_eq!(pod.wake(), None);
    let before = serde_json::from_value(json!({ "requests": { "cpu": "1000m" } })).unwrap();
    pod.pod.spec.as_mut().unwrap().containers[0].resources = Some(before);
    assert_eq!(pod.event(Event::Changed), NOTHING, "it is as before");
    assert_eq!(pod.state.allocation.refusal(), None);
}

#[test]
fn an_evicted_pod_gets_only_the_time_that_it_is_given() {
    let mut pod = Driven::simple("Always");
    pod.started("a");
    let grace = Some(std::time::Duration::from_secs(3));
    let verdict = Verdict { reason: "Evicted".into(), message: String::new(), rejected: false, grace };
    assert_eq!(pod.event(Event::Verdict(verdict)), ["event Killing: Stopping container a", "stop a0 3s"]);
}

#[test]
fn an_ephemeral_container_runs_once_beside_the_pod_and_ends_with_it() {
    let mut pod =
        Driven::new(json!({ "initContainers": [{ "name": "i" }], "containers": [{ "name": "a" }] }));
    pod.up();
    let debugger = serde_json::from_value(json!([{ "name": "d", "image": "x" }])).unwrap();
    pod.pod.spec.as_mut().unwrap().ephemeral_containers = debugger;
    assert_eq!(pod.event(Event::Changed), ["start d #0"], "even while the pod cannot go on");
    pod.started("d");
    assert_eq!(pod.exited("d", 1), NOTHING);
    let mut pod = Driven::simple("Never");
    pod.started("a");
    pod.pod.spec.as_mut().unwrap().ephemeral_containers =
        serde_json::from_value(json!([{ "name": "d", "image": "x" }])).unwrap();
    pod.event(Event::Changed);
    pod.started("d");
    assert_eq!(pod.exited("a", 0), ["event Killing: Stopping container d", "stop d0 30s"]);
}

impl Driven {
    fn phase(&self) -> &'static str {
        crate::pod::phase::phase(&self.pod, &self.state)
    }

    /// The node starts again with the status that it has reported, and with the runtime's records or without them.
    fn restart_node(&mut self, is_kept: impl Fn(&Record) -> bool) {
        self.pod.status = Some(crate::pod::status::status(&self.pod, &self.state, None, &[], at(self.now)));
        let earlier = std::mem::replace(&mut self.state, PodState::new(at(0)));
        for (name, history) in earlier.containers {
            for record in history.records.into_iter().filter(&is_kept) {
                self.state.container_mut(&name).put(record);
            }
        }
        crate::pod::recall::recall(&self.pod, &mut self.state, at(self.now));
        self.plan();
    }
}

#[test]
fn a_container_that_a_probe_has_ended_with_0_is_not_complete() {
    let container = json!({ "name": "a", "image": "x", "startupProbe": {} });
    let mut driven = Driven::new(json!({ "restartPolicy": "OnFailure", "containers": [container] }));
    driven.up();
    for _ in 0..2 {
        driven.started("a");
        driven.unwell("a");
        driven.plan();
        driven.stopped("a", 0);
        assert_eq!(driven.phase(), "Running");
    }
    driven.delete(30);
    assert_eq!(driven.phase(), "Failed");
}

#[test]
fn a_restarted_node_knows_that_a_running_container_has_been_ready() {
    let mut driven = Driven::simple("Always");
    driven.started("a");
    driven.restart_node(|_| true);
    assert_eq!(driven.state.container_mut("a").last_ready_attempt, Some(0));
}

#[test]
fn a_container_without_restarts_is_not_started_again_when_its_record_is_lost() {
    let mut driven = Driven::simple("Never");
    driven.started("a");
    driven.restart_node(|_| false);
    assert_eq!(driven.phase(), "Failed");
}

#[test]
fn a_completed_init_container_runs_again_with_the_node_unless_it_may_never_restart() {
    for (policy, expected) in [("Never", "Failed"), ("OnFailure", "Pending")] {
        let mut driven = Driven::new(json!({
            "restartPolicy": policy,
            "initContainers": [{ "name": "i", "image": "x" }],
            "containers": [{ "name": "a", "image": "x" }]
        }));
        driven.up();
        driven.started("i");
        driven.exited("i", 0);
        driven.restart_node(|_| true);
        driven.event(Event::VolumesMounted { resync_at: None });
        assert_eq!(driven.sandbox("s1", 1) == ["start i #1"], policy == "OnFailure");
        assert_eq!(driven.phase(), expected);
    }
}

#[test]
fn a_corrected_image_waits_neither_for_a_pull_nor_for_its_back_off() {
    let mut driven = Driven::simple("Always");
    driven.failed("a", FailureKind::Pull);
    driven.pod.spec.as_mut().unwrap().containers[0].image = Some("y".into());
    assert_eq!(driven.plan(), ["start a #0"]);
    driven.pod.spec.as_mut().unwrap().containers[0].image = Some("z".into());
    assert_eq!(driven.plan(), ["cancel a"]);
    assert_eq!(
        driven.event(Event::StartDone { name: "a".into(), result: StartOutcome::Cancelled }),
        ["start a #0"]
    );
}

#[test]
fn the_containers_own_restart_policy_keeps_its_pod_running() {
    let container = json!({ "name": "a", "image": "x", "restartPolicy": "OnFailure" });
    let mut driven = Driven::new(json!({ "restartPolicy": "Never", "containers": [container] }));
    driven.up();
    assert_eq!(driven.phase(), "Pending");
    for (code, phase) in [(1, "Running"), (0, "Succeeded")] {
        driven.started("a");
        driven.exited("a", code);
        assert_eq!(driven.phase(), phase);
    }
}
