//! The simulated node: its pods, the data of its one claim, and its guard. It fails a test when work is done twice, and
//! when a rollback takes readings from a claim that no other version has had. A second node only runs what needs no claim.

use std::collections::BTreeMap;

use jiff::Timestamp;
use sampan_runs::{Admission, Direction, End, History, Refusal, Series};
use sampan_volumes::data::{self, Outcome};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::application::{NEVER_STARTS, program};
use super::database::{Database, Phase, Pod};
use super::pods::{self, HOME, SPARE, Serving};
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
    /// How often another web server has opened it.
    handovers: u64,
    /// The work of the last one.
    server: String,
}

/// The data with the number of readings that web servers have acknowledged.
type Claim = (Data, u64);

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

    pub(super) fn is_running(&self, work: &str) -> bool {
        self.traces.iter().any(|trace| trace.work == work && trace.has_succeeded.is_none())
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
    pub(super) readings: u64,
    /// Whether the leader may have missed what has started since the last copy, and must put it back to be safe.
    pub(super) is_in_doubt: bool,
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
    /// Whether an earlier web server still runs, as during a rolling update.
    has_old_server: bool,
    copies: BTreeMap<String, Claim>,
    /// The copies that are put back. What they have replaced stays on the disk.
    pub(super) replaced: Vec<String>,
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
            self.end(&pod, Phase::Interrupted);
        }
    }

    fn end(&mut self, pod: &str, phase: Phase) {
        let has_succeeded = phase == Phase::Succeeded;
        self.working.remove(pod);
        self.runs.end(pod, if has_succeeded { End::Succeeded } else { End::Failed });
        self.ended.insert(pod.to_owned(), phase);
        for trace in self.data.traces.iter_mut().filter(|trace| trace.pod == pod) {
            trace.has_succeeded = Some(has_succeeded);
        }
    }

    fn serving(&self, name: &str, second: u64) -> Serving {
        let Some((spec, since)) = self.workloads.get(name) else { return Serving::NotStarted };
        match program(spec).1 {
            NEVER_STARTS => Serving::NotStarted,
            "fails" => Serving::Unready,
            "fails late" if second >= since + LATE_FAILURE_TIME => Serving::Unready,
            "fails its calls" => Serving::FailingCalls,
            "needs the link" if !self.is_connected || second < self.peer_outage_end => Serving::Unready,
            _ => Serving::Ready,
        }
    }

    /// Lets the web server that has the claim take a reading.
    fn serve(&mut self) {
        let Some((work, behaviour)) = self.workloads.get("web").map(|(spec, _)| program(spec)) else {
            self.has_old_server = false;
            return;
        };
        if self.closed_for > 0 {
            return;
        }
        if behaviour != NEVER_STARTS {
            self.has_old_server = true;
            self.data.handovers += u64::from(self.data.server != work);
            self.data.server = work.to_owned();
        }
        self.readings += u64::from(self.has_old_server);
    }

    /// One second. Returns what has happened, for the journal.
    pub(super) fn tick(&mut self, database: &mut Database, time: Time) -> Vec<String> {
        let mut journal = Vec::new();
        self.closed_for = self.closed_for.saturating_sub(1);
        for (pod, (end, has_succeeded)) in self.working.clone() {
            if end <= time.second {
                self.end(&pod, if has_succeeded { Phase::Succeeded } else { Phase::Failed });
            }
        }
        journal.extend(self.watch(time));
        if !self.is_connected {
            return journal;
        }
        if !self.has_gone_back() {
            self.follow(database, time);
        }
        self.serve();
        for pod in
            database.pods.values_mut().filter(|pod| matches!(pod.phase, Phase::Pending | Phase::Running))
        {
            journal.extend(self.tend(pod, time));
        }
        for (name, live) in database.objects.iter_mut().filter(|(_, live)| live["kind"] == "Deployment") {
            let is_current = self.workload(name) == Some(&live["spec"]);
            let serving = if is_current { self.serving(name, time.second) } else { Serving::NotStarted };
            let node = match (database.is_cordoned, name.as_str()) {
                (false, _) => Some(HOME),
                (true, "web") => None,
                (true, _) => Some(SPARE),
            };
            database.replicas.insert(name.clone(), pods::of_deployment(live, node, serving));
            let ready = u8::from(matches!(serving, Serving::Ready | Serving::FailingCalls));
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
        if database.is_cordoned {
            self.workloads.remove("web");
        }
        let exists =
            |uid: &String| database.pods.values().any(|pod| pod.uid == *uid && pod.phase != Phase::Evicted);
        for uid in Vec::from_iter(self.working.keys().filter(|uid| !exists(uid)).cloned()) {
            self.end(&uid, Phase::Evicted);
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
                Phase::Interrupted
            };
            return None;
        }
        let (work, behaviour) = program(&pod.spec);
        if self.closed_for > 0 || self.has_gone_back() || behaviour == NEVER_STARTS {
            return None;
        }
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
            Admission::Refuse(refusal) => pod.phase = Phase::Refused(refusal.reason()),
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
        // A node knows only the workloads that have pods on it.
        let judged =
            terms.judged.iter().filter(|it| it.kind == "Deployment" && self.workload(&it.name).is_some());
        let awaited = self.workload("web").is_none().then(|| "web has not arrived".to_owned());
        let fault = judged
            .map(|object| &object.name)
            .find(|name| self.serving(name, time.second) != Serving::Ready)
            .cloned();
        let has_switched = self.workload("web") != guard.checkpoint.get("web").map(|(spec, _)| spec);
        let look = Look { has_switched, awaited, sample: Sample { fault, ..Sample::default() } };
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
            (Task::Ask { .. } | Task::Logs { .. }, _) => {}
        }
        Heard::Nothing
    }

    fn replace(&mut self, copy: &str) {
        let Some((data, readings)) = self.copies.remove(copy) else { return };
        let lost = std::mem::replace(&mut self.readings, readings).saturating_sub(readings);
        assert!(
            lost == 0 || data != self.data || self.is_in_doubt,
            "{lost} readings leave a claim that no other version has had"
        );
        self.history.put_back(copy);
        self.runs.forget_copy(copy);
        self.data = data;
        self.replaced.push(copy.to_owned());
        self.closed_for = 0;
    }

    pub(super) fn call_claims(&mut self, task: &data::Task) -> Outcome {
        match task {
            data::Task::Copy { copy, .. } => {
                self.is_in_doubt &= !self.copies.is_empty();
                self.copies.entry(copy.clone()).or_insert_with(|| (self.data.clone(), self.readings));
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
