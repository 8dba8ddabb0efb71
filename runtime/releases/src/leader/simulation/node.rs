//! The simulated node: its pods, the data of its one claim, and its guard. It fails a test when work is done twice.

use std::collections::BTreeMap;

use jiff::Timestamp;
use sampan_runs::{Admission, Direction, End, History, Refusal, Series};
use sampan_volumes::data::{self, Outcome};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::application::program;
use super::database::{Database, Phase, Pod};
use crate::leader::plan::Heard;
use crate::model::calls::guard::Task;
use crate::model::calls::stamps::Stamp;
use crate::model::health::Sample;
use crate::model::judge::{Judge, Look, Stage, State};
use crate::model::workloads::text;

/// How many seconds work takes, slow work, and a web server that fails late.
const WORK_TIME: u64 = 2;
const SLOW_WORK_TIME: u64 = 60;
const LATE_FAILURE_TIME: u64 = 18;
/// How many seconds a claim stays closed for a rollback that nobody completes.
const CLOSING_TIME: u64 = 300;

#[derive(Clone, Copy)]
pub(super) struct Time {
    pub(super) second: u64,
    pub(super) now: Timestamp,
    pub(super) instant: Instant,
}

/// What the claim has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Data {
    /// A migration changes it at its start.
    pub(super) schema: u64,
    traces: Vec<Trace>,
}

/// What one start has left in the data.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Trace {
    work: String,
    pod: String,
    /// The number of the update that has asked for it.
    serial: u64,
    direction: Option<Direction>,
    /// `None` while it runs.
    has_succeeded: Option<bool>,
}

impl Data {
    /// Whether this work has succeeded on it.
    pub(super) fn has(&self, work: &str) -> bool {
        self.traces.iter().any(|trace| trace.work == work && trace.has_succeeded == Some(true))
    }

    /// How often this work has begun on it.
    pub(super) fn starts(&self, work: &str) -> usize {
        self.traces.iter().filter(|trace| trace.work == work).count()
    }

    fn begin(&mut self, pod: &Pod) {
        let (work, _) = program(&pod.spec);
        let run = &pod.attempt.run;
        // The hooks of an update and those of a rollback take back each other's work.
        self.traces
            .retain(|trace| trace.direction.zip(run.direction).is_none_or(|(one, other)| one == other));
        for earlier in self.traces.iter().filter(|trace| trace.work == work) {
            let is_asked_again = earlier.serial < run.serial || run.series.is_empty();
            let may_repeat = earlier.has_succeeded == Some(false) || run.direction == Some(Direction::Back);
            assert!(is_asked_again && may_repeat, "{work} happens twice: {earlier:?} and {run:?}");
        }
        if let Some(schema) = work.strip_prefix("migrate to ") {
            self.schema = schema.parse().unwrap();
        }
        self.traces.push(Trace {
            work: work.to_owned(),
            pod: pod.uid.clone(),
            serial: run.serial,
            direction: run.direction,
            has_succeeded: None,
        });
    }
}

/// The spec of each Deployment with the second of its start, by its name.
type Workloads = BTreeMap<String, (Value, u64)>;

struct Guard {
    state: State,
    judge: Judge,
    checkpoint: Workloads,
}

#[derive(Default)]
pub(super) struct Node {
    pub(super) is_connected: bool,
    pub(super) data: Data,
    pub(super) stamp: Option<Stamp>,
    /// It lasts beyond a restore, as the randomness of real UIDs does.
    pub(super) next_uid: u64,
    /// The second until which the uploader's peer is away, although the node has its server.
    pub(super) peer_outage_end: u64,
    previous_stamp: Option<Stamp>,
    runs: Series,
    history: History,
    workloads: Workloads,
    /// The pods that work, with the second of their end and whether that is a success.
    working: BTreeMap<String, (u64, bool)>,
    /// The pods that have ended, and that the server still has.
    ended: BTreeMap<String, Phase>,
    copies: BTreeMap<String, Data>,
    /// The copies that are put back. What they have replaced stays on the disk.
    replaced: Vec<String>,
    /// For so many more seconds the claim takes no new pods.
    closed_for: u64,
    guard: Option<Guard>,
}

impl Node {
    pub(super) fn workload(&self, name: &str) -> Option<&Value> {
        self.workloads.get(name).map(|(spec, _)| spec)
    }

    pub(super) fn has_gone_back(&self) -> bool {
        let stage = self.guard.as_ref().map(|guard| &guard.state.stage);
        matches!(stage, Some(Stage::WentBack(_) | Stage::Interrupted))
    }

    pub(super) fn is_at_rest(&self) -> bool {
        self.is_connected && self.working.is_empty() && self.closed_for == 0
    }

    pub(super) fn has_guard(&self) -> bool {
        self.guard.is_some()
    }

    /// Starts after a power cut.
    pub(super) fn restart(&mut self) {
        self.stop_work();
        self.is_connected = false;
        self.closed_for = 0;
        if let Some(guard) = &mut self.guard {
            guard.judge = Judge::default();
        }
    }

    fn stop_work(&mut self) {
        for pod in Vec::from_iter(self.working.keys().cloned()) {
            self.end(&pod, false);
        }
    }

    fn end(&mut self, pod: &str, has_succeeded: bool) {
        self.working.remove(pod);
        self.runs.end(pod, if has_succeeded { End::Succeeded } else { End::Failed });
        self.ended.insert(pod.to_owned(), if has_succeeded { Phase::Succeeded } else { Phase::Failed });
        for trace in self.data.traces.iter_mut().filter(|trace| trace.pod == pod) {
            trace.has_succeeded = Some(has_succeeded);
        }
    }

    fn is_ready(&self, name: &str, second: u64) -> bool {
        self.workloads.get(name).is_some_and(|(spec, since)| match program(spec).1 {
            "fails" => false,
            "fails late" => second < since + LATE_FAILURE_TIME,
            "needs the link" => self.is_connected && second >= self.peer_outage_end,
            _ => true,
        })
    }

    /// One second. Returns what has happened, for the journal.
    pub(super) fn tick(&mut self, database: &mut Database, time: Time) -> Vec<String> {
        let mut journal = Vec::new();
        self.closed_for = self.closed_for.saturating_sub(1);
        for (pod, (end, has_succeeded)) in self.working.clone() {
            if end <= time.second {
                self.end(&pod, has_succeeded);
            }
        }
        journal.extend(self.watch(time));
        if !self.is_connected {
            return journal;
        }
        if !self.has_gone_back() {
            self.follow(database, time);
        }
        for pod in
            database.pods.values_mut().filter(|pod| matches!(pod.phase, Phase::Pending | Phase::Running))
        {
            journal.extend(self.tend(pod, time));
        }
        for (name, live) in database.objects.iter_mut().filter(|(_, live)| live["kind"] == "Deployment") {
            let ready =
                u8::from(self.workload(name) == Some(&live["spec"]) && self.is_ready(name, time.second));
            live["status"] = json!({
                "observedGeneration": live["metadata"]["generation"],
                "replicas": 1,
                "updatedReplicas": 1,
                "readyReplicas": ready,
                "availableReplicas": ready,
            });
        }
        journal
    }

    /// Takes over the database's workloads, and stops the pods that it does not have.
    fn follow(&mut self, database: &Database, time: Time) {
        self.workloads
            .retain(|name, (spec, _)| database.objects.get(name).is_some_and(|live| live["spec"] == *spec));
        for live in database.objects.values().filter(|live| live["kind"] == "Deployment") {
            let name = text(live, "/metadata/name").to_owned();
            self.workloads.entry(name).or_insert_with(|| (live["spec"].clone(), time.second));
        }
        let exists = |uid: &String| database.pods.values().any(|pod| pod.uid == *uid);
        for uid in Vec::from_iter(self.working.keys().filter(|uid| !exists(uid)).cloned()) {
            self.end(&uid, false);
        }
        self.ended.retain(|uid, _| exists(uid));
    }

    /// Reports a Job's pod, or asks the record of runs whether it starts.
    fn tend(&mut self, pod: &mut Pod, time: Time) -> Option<String> {
        if let Some(phase) = self.ended.get(&pod.uid) {
            pod.phase = *phase;
            return None;
        }
        if self.working.contains_key(&pod.uid) {
            pod.phase = Phase::Running;
            return None;
        }
        if pod.phase == Phase::Running {
            // A restore has brought it back, and its containers are gone.
            pod.phase = if matches!(
                self.runs.recall(&pod.attempt, &pod.uid, time.now),
                Some(Refusal::Succeeded(_))
            ) {
                Phase::Succeeded
            } else {
                Phase::Failed
            };
            return None;
        }
        if self.closed_for > 0 || self.has_gone_back() {
            return None;
        }
        let (work, behaviour) = program(&pod.spec);
        let admission = self.runs.admit(&pod.attempt, &pod.uid, &self.history, time.now);
        let line = format!("{work} in update {}: {admission:?}", pod.attempt.run.serial);
        match admission {
            Admission::Begin | Admission::Continue => {
                let end = time.second + if behaviour == "is slow" { SLOW_WORK_TIME } else { WORK_TIME };
                self.working.insert(pod.uid.clone(), (end, behaviour != "fails"));
                self.data.begin(pod);
            }
            Admission::Wait => {}
            Admission::Refuse(Refusal::Succeeded(_)) => pod.phase = Phase::Succeeded,
            Admission::Refuse(_) => pod.phase = Phase::Failed,
        }
        Some(line)
    }

    /// The guard's look at an update. Returns its verdict if it goes back.
    fn watch(&mut self, time: Time) -> Option<String> {
        let mut guard = self.guard.take()?;
        if guard.state.stage == Stage::Interrupted && self.is_connected {
            guard.state = State::new(guard.state.terms);
            guard.judge = Judge::default();
        }
        let terms = &guard.state.terms;
        let judged = terms.judged.iter().filter(|object| object.kind == "Deployment");
        let fault = judged.map(|object| &object.name).find(|name| !self.is_ready(name, time.second)).cloned();
        let has_switched = self.workload("web") != guard.checkpoint.get("web").map(|(spec, _)| spec);
        let look = Look { has_switched, awaited: None, sample: Sample { fault, ..Sample::default() } };
        let verdict =
            guard.judge.observe(&mut guard.state, look, time.instant).filter(|_| !self.is_connected);
        if let Some(stage) = &verdict {
            guard.state.stage = stage.clone();
            self.workloads.clone_from(&guard.checkpoint);
            self.stop_work();
            if self.stamp.as_ref().is_some_and(|stamp| stamp.version == guard.state.terms.version) {
                self.stamp = self.previous_stamp.take().or(self.stamp.take());
            }
            if let Some(copy) = &guard.state.terms.copy {
                self.replace(&copy.name);
            }
        }
        self.guard = Some(guard);
        verdict.map(|stage| format!("the guard: {stage:?}"))
    }

    pub(super) fn take_stamp(&mut self, stamp: Stamp) {
        let version = stamp.version.clone();
        let replaced = self.stamp.replace(stamp).filter(|replaced| replaced.version != version);
        self.previous_stamp = replaced.or(self.previous_stamp.take());
    }

    pub(super) fn call_guard(&mut self, task: &Task) -> Heard {
        match (task, &mut self.guard) {
            (Task::Disarm, _) => self.guard = None,
            (Task::Arm(_), Some(Guard { state: State { stage: Stage::WentBack(why), .. }, .. })) => {
                return Heard::WentBack(why.clone());
            }
            (Task::Arm(terms), _) => {
                let state = State::new(terms.clone());
                self.guard =
                    Some(Guard { state, judge: Judge::default(), checkpoint: self.workloads.clone() });
            }
            (Task::Ask { id, progress }, Some(guard)) if guard.state.terms.id == *id => {
                guard.state.follow(*progress);
                if let Stage::WentBack(why) = &guard.state.stage {
                    return Heard::WentBack(why.clone());
                }
            }
            (Task::Ask { .. }, _) => {}
        }
        Heard::Nothing
    }

    fn replace(&mut self, copy: &str) {
        let Some(data) = self.copies.remove(copy) else { return };
        self.history.put_back(copy);
        self.runs.forget_copy(copy);
        self.data = data;
        self.replaced.push(copy.to_owned());
        self.closed_for = 0;
    }

    pub(super) fn call_claims(&mut self, task: &data::Task) -> Outcome {
        match task {
            data::Task::Copy { copy, .. } => {
                self.copies.entry(copy.clone()).or_insert_with(|| self.data.clone());
            }
            data::Task::Close { copy, .. } | data::Task::Replace { copy, .. } => {
                if self.copies.contains_key(copy) {
                    self.closed_for = CLOSING_TIME;
                    if matches!(task, data::Task::Close { .. }) || !self.working.is_empty() {
                        return Outcome::Busy(Vec::new());
                    }
                    self.replace(copy);
                }
                return if self.replaced.contains(copy) {
                    Outcome::Replaced(copy.clone())
                } else {
                    Outcome::NoCopy
                };
            }
            data::Task::Recall { copy } if self.history.was_put_back(copy) => return Outcome::PutBack,
            data::Task::Discard { copy } if self.copies.remove(copy).is_some() => self.closed_for = 0,
            _ => {}
        }
        Outcome::Done
    }
}
