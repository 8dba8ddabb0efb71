//! Tables of probes: which probe runs when, and what follows from its results.

use serde_json::{Value, json};

use super::*;

/// A container whose clock the test sets.
struct Probed {
    health: Health,
    start: Instant,
    now: Duration,
}

impl Probed {
    fn new(container: Value) -> Self {
        let container: Container = serde_json::from_value(container).unwrap();
        let start = Instant::now();
        let mut health = Health::new(&container, &ContainerId("c".into()), start).unwrap();
        // The first regular probes run half a period after the beginning.
        health.part = 0.5;
        health.since = start;
        for kind in Kind::ALL {
            if let Some(probe) = health.probe_mut(kind) {
                *probe = ProbeState::new(probe.settings, kind, start + probe.settings.delay, 0.5);
            }
        }
        Self { health, start, now: Duration::ZERO }
    }

    /// Gives `answer` to each probe that is due until a second; returns the probes that ran, with `!` after
    /// those that count.
    fn until(&mut self, second: u64, answer: impl Fn(Kind) -> ProbeOutcome) -> Vec<String> {
        let mut runs = Vec::new();
        while let Some(next) = self.health.next() {
            if next > self.start + Duration::from_secs(second) {
                break;
            }
            self.now = self.now.max(next - self.start);
            for due in self.health.due(self.start + self.now) {
                let mark = if due.counts { "!" } else { "" };
                runs.push(format!("{}{mark} {:.2}", due.kind.lowercase_name(), self.now.as_secs_f64()));
                self.health.record_result(due, answer(due.kind), self.start + self.now);
            }
        }
        self.now = Duration::from_secs(second);
        runs
    }

    fn state(&self) -> (bool, bool, Option<Kind>) {
        (self.health.is_started(), self.health.is_ready(), self.health.failed())
    }
}

fn succeeds(_: Kind) -> ProbeOutcome {
    ProbeOutcome::Success
}

fn fails(_: Kind) -> ProbeOutcome {
    ProbeOutcome::Failure
}

#[test]
fn a_container_without_probes_has_no_health() {
    let container: Container = serde_json::from_value(json!({ "name": "a" })).unwrap();
    assert_eq!(Health::new(&container, &ContainerId("c".into()), Instant::now()), None);
}

#[test]
fn a_container_that_answers_is_ready_at_once_and_then_asked_once_a_period() {
    let mut probed = Probed::new(json!({ "name": "a", "readinessProbe": { "periodSeconds": 10 } }));
    assert_eq!(probed.state(), (true, false, None), "not ready before it has answered");
    assert_eq!(probed.until(0, succeeds), ["readiness 0.00"]);
    assert_eq!(probed.state(), (true, true, None));
    assert_eq!(probed.until(30, succeeds), ["readiness! 5.00", "readiness! 15.00", "readiness! 25.00"]);
}

#[test]
fn a_starting_container_is_probed_often_and_only_regular_failures_count() {
    let mut probed = Probed::new(json!({ "name": "a", "readinessProbe": { "periodSeconds": 2 } }));
    let runs = probed.until(4, fails);
    assert_eq!(
        runs,
        [
            "readiness 0.00",
            "readiness 0.02",
            "readiness 0.06",
            "readiness 0.14",
            "readiness 0.30",
            "readiness 0.62",
            "readiness! 1.00",
            "readiness 2.28",
            "readiness! 3.00",
        ]
    );
    assert_eq!(probed.until(5, succeeds), ["readiness! 5.00"]);
    assert_eq!(probed.state(), (true, true, None));
}

#[test]
fn thresholds_are_answers_in_a_row() {
    let probe = json!({ "periodSeconds": 1, "successThreshold": 2, "failureThreshold": 3 });
    let mut probed = Probed::new(json!({ "name": "a", "readinessProbe": probe }));
    probed.until(0, succeeds);
    assert!(!probed.health.is_ready(), "one success of two");
    probed.until(1, succeeds);
    assert!(probed.health.is_ready());
    probed.until(3, fails);
    assert!(probed.health.is_ready(), "two failures of three");
    probed.until(4, succeeds);
    probed.until(6, fails);
    assert!(probed.health.is_ready(), "counted from the beginning");
    probed.until(7, fails);
    assert!(!probed.health.is_ready());
    probed.until(8, succeeds);
    assert!(!probed.health.is_ready());
    probed.until(9, succeeds);
    assert!(probed.health.is_ready());
}

#[test]
fn a_probe_that_cannot_be_carried_out_changes_nothing() {
    let probe = json!({ "periodSeconds": 1, "failureThreshold": 1 });
    let mut probed =
        Probed::new(json!({ "name": "a", "livenessProbe": probe.clone(), "readinessProbe": probe }));
    probed.until(5, |_| ProbeOutcome::Unknown);
    assert_eq!(probed.state(), (true, false, None));
}

#[test]
fn liveness_fails_after_its_delay_and_threshold_and_asks_no_more() {
    let probe = json!({ "initialDelaySeconds": 5, "periodSeconds": 2, "failureThreshold": 2 });
    let mut probed = Probed::new(json!({ "name": "a", "livenessProbe": probe }));
    assert_eq!(probed.until(6, fails), ["liveness! 6.00"]);
    assert_eq!(probed.state(), (true, true, None), "alive until it is proved otherwise");
    assert_eq!(probed.until(60, fails), ["liveness! 8.00"]);
    assert_eq!(probed.state(), (true, true, Some(Kind::Liveness)));
}

#[test]
fn startup_holds_the_others_back() {
    let mut probed = Probed::new(json!({
        "name": "a", "startupProbe": { "periodSeconds": 10, "failureThreshold": 2 },
        "livenessProbe": { "periodSeconds": 10 },
        "readinessProbe": { "periodSeconds": 10, "initialDelaySeconds": 8 }
    }));
    assert!(probed.until(4, fails).iter().all(|runs| runs.starts_with("startup")));
    assert_eq!(probed.state(), (false, false, None));
    assert_eq!(probed.until(6, succeeds), ["startup! 5.00"]);
    assert_eq!(probed.state(), (true, false, None));
    assert_eq!(probed.until(11, succeeds), ["readiness 8.00", "liveness! 10.00"]);
    assert_eq!(probed.state(), (true, true, None));
}

#[test]
fn a_container_that_does_not_start_in_time_has_failed() {
    let probe = json!({ "periodSeconds": 1, "failureThreshold": 3 });
    let mut probed = Probed::new(json!({ "name": "a", "startupProbe": probe, "readinessProbe": {} }));
    probed.until(2, fails);
    assert_eq!(probed.state(), (false, false, None));
    probed.until(3, fails);
    assert_eq!(probed.state(), (false, false, Some(Kind::Startup)));
    assert_eq!(probed.health.next(), None);
}

#[test]
fn a_pod_that_ends_is_neither_restarted_nor_taken_for_started() {
    let probe = json!({ "periodSeconds": 1, "failureThreshold": 1 });
    let mut probed = Probed::new(json!({
        "name": "a", "startupProbe": probe, "livenessProbe": probe, "readinessProbe": probe
    }));
    probed.health.end();
    probed.until(2, fails);
    assert_eq!(probed.state(), (false, false, None));
    probed.until(4, succeeds);
    assert_eq!(probed.state(), (true, true, None));
    probed.until(6, fails);
    assert_eq!(probed.state(), (true, false, None));
}

#[test]
fn a_question_is_asked_once_however_long_the_answer_takes() {
    let mut probed = Probed::new(json!({ "name": "a", "livenessProbe": { "periodSeconds": 1 } }));
    let at = |millis| probed.start + Duration::from_millis(millis);
    let due = probed.health.due(at(500));
    assert_eq!(due, [DueProbe { kind: Kind::Liveness, counts: true }]);
    assert_eq!((probed.health.next(), probed.health.due(at(9_000))), (None, vec![]));
    probed.health.record_result(due[0], ProbeOutcome::Success, at(9_000));
    assert_eq!(probed.health.next(), Some(at(1_500)), "the next one is due at once");
    probed.health.due(at(9_000));
    probed.health.record_result(due[0], ProbeOutcome::Success, at(9_100));
    assert_eq!(probed.health.next(), Some(at(10_000)), "what was missed is not made up for");
}
