//! Whose fault it is that workloads are not ready, and whether they have been ready for long enough. Pure.
//!
//! What is ready is defined by `sampan-readiness`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sampan_readiness::trial::{Observation, Outcome, Trial};
use sampan_readiness::{
    Readiness, has_failing_calls, owns, pod_readiness, pod_selector, readiness, runtime_readiness,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::Instant;

use crate::model::workloads::{Bindings, images_for, is, items, text, uncordoned};

/// How long a new leader waits before it holds pods against a release: they restart with their machine.
pub(crate) const GRACE: Duration = Duration::from_secs(120);
/// How much longer an update may take while its nodes are offline or out of disk space.
const MAX_EXTENSION: Duration = Duration::from_secs(3600);
/// The clock of a trial is recorded in steps of so many seconds. An interruption costs one step.
const CLOCK_STEP: u64 = 5;
/// The exit codes of a container that SIGKILL or SIGTERM has ended.
const KILLED: i64 = 137;
const TERMINATED: i64 = 143;

/// One look at a release's workloads. Each message names the first such object, with the cause.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sample {
    /// An object that is not ready, for whatever reason.
    pub(crate) unready: Option<String>,
    /// One for which the release is to blame.
    pub(crate) fault: Option<String>,
    /// One that cannot be judged because of a node.
    pub(crate) delay: Option<String>,
    /// One whose pods wait for a peer that is away, or for a drained node.
    pub(crate) absent_peer: Option<String>,
    /// Whether one is not ready for another reason than that.
    pub(crate) has_other_cause: bool,
    /// One that the release has not touched, and that may still get ready.
    pub(crate) bystander: Option<String>,
    /// A Job for whose failure the release is to blame.
    pub(crate) failed_job: Option<String>,
    /// The pods for which the release is responsible, by their names.
    pub(crate) restarts: BTreeMap<String, Restarts>,
    /// Whether some pods could not be read, or their restarts do not count now.
    pub(crate) is_partial: bool,
    /// Whether all that is missing is a node's confirmation, of which no watch will tell.
    pub(crate) is_unconfirmed: bool,
}

/// The restarts of a pod's containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Restarts {
    pub(crate) count: i64,
    /// Why a container has ended last.
    pub(crate) last: Exit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// It has succeeded or was stopped, as at a shutdown of its node, or none has ended.
    Clean,
    Crash,
    /// Its node has ended without a shutdown.
    Reset,
}

/// The end of a pod's container that has restarted last.
pub(crate) fn last_exit(pod: &Value) -> Option<&Value> {
    let containers =
        items(pod, "/status/initContainerStatuses").iter().chain(items(pod, "/status/containerStatuses"));
    containers
        .filter_map(|status| status.pointer("/lastState/terminated"))
        .max_by_key(|exit| text(exit, "/finishedAt"))
}

impl Exit {
    /// Classifies the state `terminated` of a container.
    pub(crate) fn of(exit: &Value) -> Self {
        match (text(exit, "/reason"), exit.get("exitCode").and_then(Value::as_i64)) {
            (reason, _) if sampan_readiness::INTERRUPTED.contains(&reason) => Self::Reset,
            ("OOMKilled", _) => Self::Crash,
            (_, None | Some(0 | KILLED | TERMINATED)) => Self::Clean,
            _ => Self::Crash,
        }
    }
}

impl Restarts {
    pub(crate) fn of(pod: &Value) -> Self {
        Self { count: sampan_readiness::restarts(pod), last: last_exit(pod).map_or(Exit::Clean, Exit::of) }
    }
}

/// Who is to blame for an object that is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Culprit {
    Release,
    /// The same, but all that is wrong is that the calls of its pods keep failing.
    Calls,
    /// Its pods wait for nothing but a peer that is away.
    Peer,
    /// Its pods wait for a node that somebody has cordoned, with this state. That may last for any time.
    Drain(String),
    /// A node in this state keeps it from being judged.
    Node(String),
    /// It runs on all healthy nodes, and the others must not delay the verdict.
    Nobody,
}

/// A state of a node that keeps any release's pods from getting ready there.
pub(crate) fn node_problem(node: &Value) -> Option<String> {
    let state = match (is(node, "Ready"), is(node, "DiskPressure")) {
        (false, _) => "offline",
        (true, true) => "short of disk space",
        (true, false) => return None,
    };
    Some(format!("node {} is {state}", text(node, "/metadata/name")))
}

/// Judges a live object that is not ready. `revision` is the hash of a DaemonSet's newest revision, and `homes` are the nodes
/// with the claims of its unscheduled pods.
pub(crate) fn blame(
    object: &Value,
    bindings: &Bindings,
    pods: &[Value],
    nodes: &[Value],
    revision: Option<&str>,
    homes: &BTreeSet<String>,
) -> Culprit {
    if sampan_readiness::waits_for_peer(object, pods) {
        return Culprit::Peer;
    }
    let mut unready = pods.iter().filter(|pod| !pod_readiness(pod).is_ready()).peekable();
    let has_only_failing_calls = |pod: &Value| has_failing_calls(pod) && runtime_readiness(pod).is_ready();
    if unready.peek().is_some() && unready.all(has_only_failing_calls) {
        return Culprit::Calls;
    }
    let kind = text(object, "/kind");
    // Other objects may depend on a pod anywhere.
    let has_pods = kind == "Pod" || pod_selector(object).is_some();
    let concerns = |node: &&Value| {
        !has_pods || !images_for(std::slice::from_ref(object), bindings, node, &|_| true).is_empty()
    };
    let (disturbed, healthy): (Vec<_>, Vec<_>) =
        nodes.iter().filter(concerns).partition(|node| node_problem(node).is_some());
    // No release can help it that the nodes for its pods are drained.
    let would_fit = |node: &&Value| uncordoned(node).is_some_and(|node| concerns(&&node));
    let has_unscheduled = pods.iter().any(is_unscheduled);
    let cordoned: Vec<&Value> =
        if has_unscheduled { nodes.iter().filter(would_fit).collect() } else { Vec::new() };
    let is_needed = |node: &&&Value| healthy.is_empty() || homes.contains(text(node, "/metadata/name"));
    let describe = |node: &&Value| format!("node {} is cordoned", text(node, "/metadata/name"));
    let drained = cordoned.iter().find(is_needed).map(describe).map(Culprit::Drain);
    // Another node may have room for the pod, so the version may be at fault too.
    let state = disturbed.into_iter().find_map(node_problem).or(cordoned.first().map(describe));
    let Some(excuse) = drained.or(state.map(Culprit::Node)) else {
        return Culprit::Release;
    };
    let pod_on = |node: &Value, wanted: &dyn Fn(&Value) -> bool| {
        let is_there = |pod: &&Value| text(pod, "/spec/nodeName") == text(node, "/metadata/name");
        pods.iter().filter(is_there).filter(|pod| kind == "Pod" || owns(object, pod)).any(wanted)
    };
    // A workload replaces the pods that have ended.
    let is_broken = |pod: &Value| {
        !pod_readiness(pod).is_ready() && (kind == "Pod" || text(pod, "/status/phase") != "Failed")
    };
    let is_updated = |pod: &Value| Some(text(pod, "/metadata/labels/controller-revision-hash")) == revision;
    let has_failed = kind == "Job" && matches!(readiness(object, pods), Readiness::Failed(_));
    if has_failed || healthy.iter().any(|node| pod_on(node, &is_broken)) {
        Culprit::Release
    } else if !healthy.is_empty() && healthy.iter().all(|node| pod_on(node, &is_updated)) {
        Culprit::Nobody
    } else {
        excuse
    }
}

/// Whether a pod waits for the scheduler.
pub(crate) fn is_unscheduled(pod: &Value) -> bool {
    text(pod, "/spec/nodeName").is_empty()
}

/// Keeps a release from looking ready between two crashes.
#[derive(Clone, Default)]
pub(crate) struct Recovery {
    ready_since: Option<Instant>,
}

impl Recovery {
    /// The cause to show after a sample, if `shown` was until now: after a crash, workloads must stay ready for `min_ready`.
    pub(crate) fn unready(
        &mut self,
        sample: &Sample,
        shown: Option<&String>,
        min_ready: Duration,
        now: Instant,
    ) -> Option<String> {
        if sample.unready.is_some() {
            self.ready_since = None;
            return sample.unready.clone();
        }
        let has_crashed = sample.restarts.values().any(|restarts| restarts.last == Exit::Crash);
        let ready_for = now - *self.ready_since.get_or_insert(now);
        shown.filter(|_| has_crashed && ready_for < min_ready).cloned()
    }
}

/// The time limits of a trial.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) timeout: Duration,
    pub(crate) min_ready: Duration,
}

/// How long leaders have watched a trial. It is part of the status, so it survives restarts and needs no correct date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Clock {
    seconds: u64,
    /// How many leaders have begun to watch.
    starts: u64,
}

/// The verdict of a trial so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Open(String),
    /// The workloads wait for a peer that is away. There is no verdict until it returns.
    AwaitingPeer(String),
    Passed,
    Failed(String),
}

/// A [`Trial`] with a time limit that counts only what is the release's fault, as far as this leader or node has watched it.
#[derive(Clone)]
pub(crate) struct TimedTrial {
    trial: Trial,
    /// The clock when it began to watch.
    before: Clock,
    started: Instant,
    /// The last sample, and how much of the time until then was spent waiting for nodes.
    last_sample: Option<Instant>,
    delayed: Duration,
    last_disturbed: Option<Instant>,
    /// Whether the last sample has found nothing but a peer that is away.
    awaits_peer: bool,
    restarts: BTreeMap<String, Restarts>,
}

impl TimedTrial {
    /// Begins a trial, or continues the one with this clock.
    pub(crate) fn new(mut before: Clock, now: Instant) -> Self {
        before.seconds += if before.starts > 0 { CLOCK_STEP } else { 0 };
        Self {
            before,
            started: now,
            last_sample: None,
            delayed: Duration::ZERO,
            last_disturbed: None,
            awaits_peer: false,
            trial: Trial::default(),
            restarts: BTreeMap::new(),
        }
    }

    /// The clock to record.
    pub(crate) fn clock(&self, now: Instant) -> Clock {
        let watched = (now - self.started).saturating_sub(self.delayed).as_secs() / CLOCK_STEP * CLOCK_STEP;
        Clock { seconds: self.before.seconds + watched, starts: self.before.starts + 1 }
    }

    /// The verdict after another sample.
    pub(crate) fn observe(&mut self, sample: Sample, limits: Limits, now: Instant) -> Verdict {
        let restarted = (sample.restarts.iter())
            .find(|(pod, now)| self.restarts.get(*pod).is_some_and(|before| before.count < now.count));
        let (earlier, interruptions) = (Duration::from_secs(self.before.seconds), self.before.starts);
        let last = self.last_sample.replace(now);
        if std::mem::take(&mut self.awaits_peer) {
            // The clock stands while a peer is away, so the workloads have their time when it returns.
            self.started += now - last.unwrap_or(now);
        }
        // Under a leader that keeps restarting, workloads may look ready, but never for long enough.
        let is_restless = last.is_none() && interruptions > 1 && earlier >= limits.timeout + limits.min_ready;
        let fault = (sample.fault)
            .or_else(|| restarted.map(|(pod, _)| format!("pod {pod} has restarted")))
            .or_else(|| {
                let is_open = is_restless
                    && sample.delay.is_none()
                    && sample.absent_peer.is_none()
                    && !limits.min_ready.is_zero();
                is_open.then(|| format!("the server has restarted {interruptions} times"))
            });
        self.restarts = sample.restarts;
        if fault.is_none()
            && let Some(why) = sample.absent_peer
        {
            // Otherwise the starts after many power cuts would add up to the time limit.
            if self.restarts.values().all(|restarts| restarts.last != Exit::Crash) {
                self.before = Clock::default();
                self.started = now;
                self.delayed = Duration::ZERO;
            }
            self.awaits_peer = true;
            self.trial = Trial::default();
            return Verdict::AwaitingPeer(why);
        }
        let watched = now - self.started;
        let may_extend = earlier + watched < limits.timeout + MAX_EXTENSION;
        let (trouble, is_delay) = match (fault, sample.delay) {
            (Some(fault), _) => (fault, false),
            (None, Some(delay)) => (delay, true),
            (None, None) => {
                // Workloads that got ready in time may complete this period after the limit.
                let ready = Observation {
                    verdict: Readiness::Ready,
                    restarts: 0,
                    settle: limits.min_ready,
                    has_ended: false,
                };
                let has_settled = self.trial.observe(&[ready], watched) == Outcome::Ready;
                return match sample.bystander {
                    Some(why) if earlier + watched < limits.timeout => Verdict::Open(why),
                    _ if has_settled => Verdict::Passed,
                    _ => Verdict::Open("the workloads are ready, and must stay so".to_owned()),
                };
            }
        };
        self.trial = Trial::default();
        if is_delay {
            self.last_disturbed = Some(now);
            self.delayed += now - last.unwrap_or(now);
        }
        let is_recovering = may_extend && self.last_disturbed.is_some_and(|at| now - at < limits.timeout);
        let has_grace = interruptions == 1 && watched < GRACE.min(limits.timeout);
        if earlier + watched >= limits.timeout && !is_recovering && !has_grace {
            Verdict::Failed(format!("not ready within {}s: {trouble}", limits.timeout.as_secs()))
        } else {
            Verdict::Open(trouble)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Feeds a sample a second to a trial with a timeout of 300 s, whose leader restarts when `restarts` says so. Returns
    /// when it ends and whether it succeeds.
    fn run_with(restarts: impl Fn(u64) -> bool, sample: impl Fn(u64) -> Sample) -> (u64, bool) {
        let (start, seconds) = (Instant::now(), Duration::from_secs);
        let limits = Limits { timeout: seconds(300), min_ready: seconds(15) };
        let (mut trial, mut recorded) = (TimedTrial::new(Clock::default(), start), Clock::default());
        let verdict = |at| {
            let now = start + seconds(at);
            if at > 0 && restarts(at) {
                trial = TimedTrial::new(recorded, now);
            }
            recorded = trial.clock(now);
            match trial.observe(sample(at), limits, now) {
                Verdict::Open(_) | Verdict::AwaitingPeer(_) => None,
                verdict => Some((at, verdict == Verdict::Passed)),
            }
        };
        (0..10_000).find_map(verdict).unwrap()
    }

    fn run(sample: impl Fn(u64) -> Sample) -> (u64, bool) {
        run_with(|_| false, sample)
    }

    fn unready_if(is_unready: bool) -> Sample {
        Sample { fault: is_unready.then(|| "down".to_owned()), ..Sample::default() }
    }

    #[test]
    fn workloads_must_get_ready_in_time_and_stay_so() {
        assert_eq!(run(|at| unready_if(at < 5)), (20, true));
        assert_eq!(run(|at| unready_if(at < 299)), (314, true));
        assert_eq!(run(|_| unready_if(true)), (300, false));
        assert_eq!(run(|at| unready_if(at % 10 == 0)), (300, false));
        let restarting = |at: u64| Sample {
            restarts: [("p".to_owned(), Restarts { count: (at / 10).cast_signed(), last: Exit::Crash })]
                .into(),
            ..Sample::default()
        };
        assert_eq!(run(restarting), (300, false));
    }

    #[test]
    fn a_workload_that_the_release_has_not_touched_delays_its_success_and_never_fails_it() {
        let bystander = |until: u64| {
            move |at| Sample { bystander: (at < until).then(|| "down".to_owned()), ..Sample::default() }
        };
        assert_eq!(run(bystander(40)), (40, true));
        assert_eq!(run(bystander(9000)), (300, true));
    }

    #[test]
    fn the_clock_survives_restarts_and_only_the_first_one_extends_it() {
        assert_eq!(run_with(|at| at == 290, |at| unready_if(at < 350)), (365, true));
        assert_eq!(run_with(|at| at == 290, |_| unready_if(true)), (410, false));
        assert_eq!(run_with(|at| at % 20 == 0, |_| unready_if(true)), (300, false));
        // These workloads look ready, but never for long enough.
        assert_eq!(run_with(|at| at % 10 == 0, |_| unready_if(false)), (320, false));
        assert_eq!(run_with(|at| at % 2 == 0, |_| unready_if(true)), (120, false));
    }

    #[test]
    fn an_outage_extends_only_a_trial_that_has_no_other_fault() {
        let offline = |until: u64| {
            move |at: u64| Sample {
                delay: (at <= until).then(|| "offline".to_owned()),
                ..unready_if(at > until)
            }
        };
        assert_eq!(run(offline(1000)), (1300, false));
        assert_eq!(run(offline(9000)), (3900, false));
        let returns =
            |at: u64| Sample { delay: (at < 1000).then(|| "offline".to_owned()), ..Sample::default() };
        assert_eq!(run_with(|at| [400, 800, 1005].contains(&at), returns), (1020, true));
        assert_eq!(run(|_| Sample { delay: Some("offline".to_owned()), ..unready_if(true) }), (300, false));
    }

    #[test]
    fn a_peer_that_is_away_stops_the_clock_for_any_time() {
        let away = || Sample { absent_peer: Some("away".to_owned()), ..Sample::default() };
        let returns = |at| if (10..9000).contains(&at) { away() } else { unready_if(at < 9100) };
        assert_eq!(run(returns), (9115, true));
        assert_eq!(run(|at| if (10..9000).contains(&at) { away() } else { unready_if(true) }), (9300, false));
        let starting = |at| {
            if at >= 9000 {
                unready_if(false)
            } else if at % 100 < 20 {
                unready_if(true)
            } else {
                away()
            }
        };
        assert_eq!(run_with(|at| at % 100 == 0, starting), (9015, true));
        let crashing = |at: u64| Sample {
            restarts: [("p".to_owned(), Restarts { count: (at / 10).cast_signed(), last: Exit::Crash })]
                .into(),
            ..away()
        };
        assert!(!run(crashing).1);
        assert_eq!(run(|_| Sample { fault: Some("down".to_owned()), ..away() }), (300, false));
    }

    #[test]
    fn after_a_crash_workloads_must_stay_ready_before_they_are_shown_so() {
        for (last, expected) in [(Exit::Crash, 25), (Exit::Reset, 1)] {
            let (start, mut recovery, mut shown) = (Instant::now(), Recovery::default(), None);
            let is_ready = |at: &u64| {
                let restarts = [("p".to_owned(), Restarts { count: 1, last })].into();
                let sample = Sample {
                    unready: [0, 9].contains(at).then(|| "down".to_owned()),
                    restarts,
                    ..Sample::default()
                };
                let now = start + Duration::from_secs(*at);
                shown = recovery.unready(&sample, shown.as_ref(), Duration::from_secs(15), now);
                shown.is_none()
            };
            assert_eq!((0..100).find(is_ready), Some(expected));
        }
    }

    #[test]
    fn a_shutdown_of_the_node_is_no_crash() {
        for (reason, code, expected) in [
            ("Error", 1, Exit::Crash),
            ("OOMKilled", 137, Exit::Crash),
            ("Error", 143, Exit::Clean),
            ("Error", 137, Exit::Clean),
            ("Completed", 0, Exit::Clean),
            ("Unknown", 255, Exit::Reset),
        ] {
            let status =
                json!({"restartCount": 2, "lastState": {"terminated": {"reason": reason, "exitCode": code}}});
            let pod = json!({"status": {"containerStatuses": [status]}});
            assert_eq!(Restarts::of(&pod), Restarts { count: 2, last: expected });
        }
    }

    #[test]
    fn an_offline_node_excuses_only_what_needs_it() {
        let ready = |is: bool| json!({"conditions": [{"type": "Ready", "status": if is { "True" } else { "False" }}]});
        let nodes = [("a", true), ("b", false)]
            .map(|(name, is)| json!({"metadata": {"name": name}, "status": ready(is)}));
        let pod = |node: &str, revision: &str, is: bool| {
            let metadata = json!({"labels": {"controller-revision-hash": revision}});
            json!({"metadata": metadata, "spec": {"nodeName": node}, "status": ready(is)})
        };
        let unbound = Bindings::new();
        let offline = || Culprit::Node("node b is offline".to_owned());
        for (kind, bound_to, pods, expected) in [
            ("DaemonSet", "", vec![pod("a", "new", false), pod("b", "old", false)], Culprit::Release),
            ("DaemonSet", "", vec![pod("a", "new", true), pod("b", "old", false)], Culprit::Nobody),
            ("DaemonSet", "", vec![pod("a", "old", true), pod("b", "new", false)], offline()),
            ("DaemonSet", "b", vec![pod("b", "new", false)], offline()),
            ("StatefulSet", "", vec![pod("a", "new", true), pod("b", "new", false)], offline()),
            ("StatefulSet", "", vec![pod("", "new", false)], offline()),
            ("StatefulSet", "a", vec![], Culprit::Release),
        ] {
            let template = json!({"spec": {"nodeName": bound_to, "containers": [{"image": "app"}]}});
            let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
            let object = json!({"apiVersion": "apps/v1", "kind": kind, "spec": spec});
            let revision = (kind == "DaemonSet").then_some("new");
            assert_eq!(
                blame(&object, &unbound, &pods, &nodes, revision, &BTreeSet::new()),
                expected,
                "{kind} {pods:?}"
            );
            assert_eq!(
                blame(&object, &unbound, &pods, &nodes[..1], revision, &BTreeSet::new()),
                Culprit::Release
            );
        }
    }

    #[test]
    fn a_drain_excuses_the_pods_that_it_has_left_without_a_node() {
        let node = |name: &str, is_cordoned: bool| {
            let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
            json!({"metadata": {"name": name}, "spec": {"unschedulable": is_cordoned}, "status": status})
        };
        let state = || "node a is cordoned".to_owned();
        for (selector, has_second_node, home, expected) in [
            (json!({}), false, "", Culprit::Drain(state())),
            (json!({}), true, "a", Culprit::Drain(state())),
            (json!({}), true, "", Culprit::Node(state())),
            (json!({"no": "node"}), false, "a", Culprit::Release),
        ] {
            let template = json!({"spec": {"nodeSelector": selector, "containers": [{"image": "app"}]}});
            let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
            let object = json!({"apiVersion": "apps/v1", "kind": "Deployment", "spec": spec});
            let mut nodes = vec![node("a", true)];
            nodes.extend(has_second_node.then(|| node("b", false)));
            let homes = BTreeSet::from([home.to_owned()]);
            assert_eq!(blame(&object, &Bindings::new(), &[json!({})], &nodes, None, &homes), expected);
        }
    }
}
