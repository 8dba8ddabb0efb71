//! A node's record of the runs of one CronJob, Release or Job, and the rule by which it lets a pod start.
//!
//! The node applies a Job's own limits to the attempts that it has seen. So a pod from a controller that knows these
//! attempts always starts, and one from a restored server, or from a second controller, gets their outcome.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::identity::{Attempt, Run};

/// How many runs of a CronJob are remembered, and how many of any other series.
const MAX_SCHEDULED_RUNS: usize = 16;
const MAX_RUNS: usize = 64;
/// How many attempts of a run are remembered. Forgetting one can only let another start.
const MAX_ATTEMPTS: usize = 32;
/// How many copies are remembered as put back.
const MAX_COPIES: usize = 16;
/// How far correct clocks may differ.
const MAX_SKEW: SignedDuration = SignedDuration::from_secs(60);

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Series {
    /// The run with the latest attempt comes last.
    runs: Vec<RunRecord>,
    /// The time of the scheduled run that was forgotten last.
    #[serde(skip_serializing_if = "Option::is_none")]
    forgotten: Option<Timestamp>,
}

/// What a node knows about all its series.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct History {
    /// When its records begin, if earlier ones were lost.
    since: Option<Timestamp>,
    /// Whether that is only the earliest possible time, because the clock was behind.
    is_provisional: bool,
    /// The names of the copies of claims that it has put back, the latest first.
    put_back: Vec<String>,
}

impl History {
    /// The refusal of a run that has no record, if it was due before the records begin.
    fn doubt(&self, run: &Run, now: Timestamp) -> Option<Refusal> {
        let (due, since) = run.due.zip(self.since)?;
        // A beginning in the future may be from a clock that was ahead, and must stop no schedule. If the run is in the
        // future too, it is the present clock that is behind.
        let is_clock_behind = due.duration_since(now) > MAX_SKEW;
        (due < since && (since <= now || is_clock_behind)).then_some(Refusal::InDoubt(since))
    }

    /// The history of a node that has no records from before now, when a backup of this time is restored.
    pub fn after_restore(backup: Timestamp, now: Timestamp) -> Self {
        Self { since: Some(now.max(backup)), is_provisional: now < backup, put_back: Vec::new() }
    }

    /// Records that some of the records from before now are lost.
    pub fn lose_records(&mut self, now: Timestamp) {
        self.since = self.since.max(Some(now));
    }

    /// Dates the beginning of the records once the clock can be right. Returns whether that has happened now.
    pub fn follow_clock(&mut self, now: Timestamp) -> bool {
        let is_due = self.is_provisional && self.since <= Some(now);
        if is_due {
            self.since = Some(now);
            self.is_provisional = false;
        }
        is_due
    }

    /// Records that a copy is put back, which ends its update here.
    pub fn put_back(&mut self, copy: &str) {
        self.put_back.retain(|other| other != copy);
        self.put_back.insert(0, copy.to_owned());
        self.put_back.truncate(MAX_COPIES);
    }

    /// Whether a copy has been put back.
    pub fn was_put_back(&self, copy: &str) -> bool {
        self.put_back.iter().any(|other| other == copy)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RunRecord {
    #[serde(flatten)]
    run: Run,
    attempts: Vec<AttemptRecord>,
    /// The claims on which the run of a Release works.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    claims: Vec<String>,
    /// Whether one of them has got the data of a backup since, which may or may not have its work.
    #[serde(default, rename = "isOverwritten", skip_serializing_if = "std::ops::Not::not")]
    is_overwritten: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct AttemptRecord {
    /// The pod's UID.
    pod: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    index: Option<u32>,
    started: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    end: Option<End>,
}

/// How an attempt has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// Its containers have done their work.
    Succeeded,
    /// They have failed, or were stopped.
    Failed,
    /// Its pod has vanished while the node was down. That counts as a failure, unless the pod returns with a better end.
    Lost,
}

/// Whether a pod may start a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// It is a new attempt. The record has changed, and must be on the disk first.
    Begin,
    /// Its attempt has begun before.
    Continue,
    /// Other attempts run, and their ends will decide.
    Wait,
    /// It ends without a start.
    Refuse(Refusal),
}

/// Why a pod ends without a start. Each time is the start of the attempt that has decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The run needs no further success, so the pod succeeds.
    Succeeded(Timestamp),
    /// This very pod has failed before. Its Job may try again.
    Failed(Timestamp),
    /// The run has failed as often as its Job allows.
    NoRetriesLeft(Timestamp),
    /// The run was due before this time, at which the node's record begins.
    InDoubt(Timestamp),
    /// The run's update has been rolled back here, so no copy could take back its work.
    RolledBack,
    /// The run is in doubt, because its claim has got the data of a backup.
    Overwritten,
}

impl Refusal {
    /// The reason of a pod that has succeeded without a start.
    pub const SUCCEEDED: &str = "AlreadySucceeded";
    /// The reasons of the pods that fail their Jobs at once.
    pub const FINAL: [&str; 3] = ["NoRetriesLeft", "RunInDoubt", "UpdateRolledBack"];

    /// The reason in the pod's status and event.
    pub fn reason(self) -> &'static str {
        let [no_retries_left, in_doubt, rolled_back] = Self::FINAL;
        match self {
            Self::Succeeded(_) => Self::SUCCEEDED,
            Self::Failed(_) => "AlreadyFailed",
            Self::NoRetriesLeft(_) => no_retries_left,
            Self::InDoubt(_) | Self::Overwritten => in_doubt,
            Self::RolledBack => rolled_back,
        }
    }

    /// The message there.
    pub fn message(self, run: &Run) -> String {
        let format = sampan_api::time::format_seconds;
        let (subject, cure) = match run.series.strip_prefix(Run::OF_CRON_JOB) {
            Some(name) => (
                format!("The run of CronJob {name} for {}", run.name),
                format!("'kubectl create job NAME --from=cronjob/{name}' runs it"),
            ),
            None if run.series.starts_with(Run::OF_RELEASE) => {
                ("The run".to_owned(), "'sampan bundle apply --force' runs it".to_owned())
            }
            None => ("The run".to_owned(), "creating its Job again runs it".to_owned()),
        };
        match self {
            Self::Succeeded(time) => {
                format!(
                    "{subject} began on this node at {}, and has succeeded; it is not repeated",
                    format(time)
                )
            }
            Self::Failed(time) => {
                format!("This pod began at {}, and has failed; it is not repeated", format(time))
            }
            Self::NoRetriesLeft(time) => format!(
                "{subject} has used up its retries on this node, the last at {}; it is not repeated",
                format(time)
            ),
            Self::InDoubt(time) => format!(
                "{subject} may have happened already: this node has no record from before {}. It was not started; {cure}",
                format(time)
            ),
            Self::Overwritten => format!(
                "{subject} has happened, but the data that its claim has got from a backup may lack its work. It was not started; {cure}"
            ),
            Self::RolledBack => {
                format!(
                    "{subject} belongs to an update that this node has rolled back. It was not started; {cure}"
                )
            }
        }
    }
}

impl Series {
    /// Decides about a start in the pod with this UID.
    pub fn admit(&mut self, attempt: &Attempt, pod: &str, history: &History, now: Timestamp) -> Admission {
        let run = &attempt.run;
        if run.copy.as_ref().is_some_and(|copy| history.was_put_back(copy)) {
            return Admission::Refuse(Refusal::RolledBack);
        }
        let is_resumed = |earlier: &&RunRecord| {
            earlier.run.name == run.name
                && run.resumes.is_some_and(|first| (first..run.serial).contains(&earlier.run.serial))
        };
        let mut verdicts = self.runs.iter().filter(is_resumed).map(|earlier| earlier.admit(attempt, pod));
        if let Some(verdict) = verdicts.find(|it| {
            matches!(it, Admission::Wait | Admission::Refuse(Refusal::Succeeded(_) | Refusal::Overwritten))
        }) {
            return verdict;
        }

        let known = self.position(run);
        let admission = match known.and_then(|position| self.runs.get(position)) {
            Some(record) => record.admit(attempt, pod),
            None => history.doubt(run, now).map_or(Admission::Begin, Admission::Refuse),
        };
        if admission != Admission::Begin {
            return admission;
        }

        let mut record = match known {
            Some(position) => self.runs.remove(position),
            None => RunRecord::new(attempt),
        };
        record.attempts.push(AttemptRecord {
            pod: pod.to_owned(),
            index: attempt.index,
            started: now,
            end: None,
        });
        if record.attempts.len() > MAX_ATTEMPTS
            && let Some(oldest) = record.attempts.iter().position(|one| one.end.is_some())
        {
            record.attempts.remove(oldest);
        }
        if let Some(direction) = run.direction {
            let is_undone =
                |other: &Run| other.serial >= run.serial && other.direction.is_some_and(|it| it != direction);
            self.runs.retain(|other| !is_undone(&other.run));
        }
        self.runs.push(record);
        self.forget_oldest(run, now);
        admission
    }

    fn position(&self, run: &Run) -> Option<usize> {
        // A record with a higher serial is of an update that a restore has made the servers forget.
        self.runs.iter().rposition(|one| one.run.name == run.name && one.run.serial >= run.serial)
    }

    /// Decides about a pod that the database has as unfinished, before any start. Its containers may have ended after the
    /// backup whose data its claims have now.
    pub fn doubt(&self, attempt: &Attempt, history: &History, now: Timestamp) -> Option<Refusal> {
        if self.position(&attempt.run).is_some() {
            return None;
        }
        history.doubt(&attempt.run, now)
    }

    /// Decides about a pod that is new to the node: a restore may have brought it back after its success, or its run may be
    /// older than the record. It is asked only at the arrival, because newer runs may pass a pod that waits for its image.
    pub fn recall(&self, attempt: &Attempt, pod: &str, now: Timestamp) -> Option<Refusal> {
        if let Some(record) = self.position(&attempt.run).and_then(|position| self.runs.get(position)) {
            let own = record.attempts.iter().find(|own| own.pod == pod && own.end == Some(End::Succeeded))?;
            return Some(Refusal::Succeeded(own.started));
        }
        let due = attempt.run.due?;
        // A time in the future is from a clock that was ahead.
        self.forgotten.filter(|forgotten| due <= *forgotten && *forgotten <= now).map(Refusal::InDoubt)
    }

    fn forget_oldest(&mut self, newest: &Run, now: Timestamp) {
        let is_scheduled = newest.series.starts_with(Run::OF_CRON_JOB);
        let limit = if is_scheduled { MAX_SCHEDULED_RUNS } else { MAX_RUNS };
        // After a jump back of the clock, the runs until then must not displace those whose times will come again.
        let is_ahead = |record: &RunRecord| is_scheduled && record.run.due > Some(now);
        let has_ended = |record: &RunRecord| record.attempts.iter().all(|attempt| attempt.end.is_some());
        for ahead in [false, true] {
            while self.runs.iter().filter(|record| is_ahead(record) == ahead).count() > limit {
                let oldest =
                    self.runs.iter().position(|record| is_ahead(record) == ahead && has_ended(record));
                let Some(oldest) = oldest else { break };
                let record = self.runs.remove(oldest);
                if is_scheduled && !ahead {
                    self.forgotten = record.run.due;
                }
            }
        }
    }

    /// Records the end of a pod's attempt. The first end counts: a program may answer its deletion with success.
    pub fn end(&mut self, pod: &str, end: End) {
        let attempts = self.runs.iter_mut().flat_map(|record| &mut record.attempts);
        for attempt in attempts.filter(|attempt| attempt.pod == pod) {
            if matches!(attempt.end, None | Some(End::Lost)) {
                attempt.end = Some(end);
            }
        }
    }

    /// The UIDs of the pods whose attempts have not ended, or are only lost.
    pub fn open_pods(&self) -> impl Iterator<Item = &str> {
        let attempts = self.runs.iter().flat_map(|record| &record.attempts);
        attempts
            .filter(|attempt| matches!(attempt.end, None | Some(End::Lost)))
            .map(|attempt| attempt.pod.as_str())
    }

    /// Whether an attempt has not ended.
    pub fn is_running(&self) -> bool {
        self.runs.iter().flat_map(|record| &record.attempts).any(|attempt| attempt.end.is_none())
    }

    /// Records that the claim with this name gets the data of a backup.
    pub fn overwrite(&mut self, claim: &str) {
        for record in &mut self.runs {
            record.is_overwritten |= record.claims.iter().any(|own| own == claim);
        }
    }

    /// Forgets the runs whose work this copy of claims has taken back.
    pub fn forget_copy(&mut self, copy: &str) {
        self.runs.retain(|record| record.run.copy.as_deref() != Some(copy));
    }
}

impl RunRecord {
    fn new(attempt: &Attempt) -> Self {
        let is_of_release = attempt.run.series.starts_with(Run::OF_RELEASE);
        Self {
            run: Run { object: String::new(), ..attempt.run.clone() },
            attempts: Vec::new(),
            claims: if is_of_release { attempt.claims.clone() } else { Vec::new() },
            is_overwritten: false,
        }
    }

    fn admit(&self, attempt: &Attempt, pod: &str) -> Admission {
        if let Some(own) = self.attempts.iter().find(|own| own.pod == pod) {
            return match own.end {
                None => Admission::Continue,
                Some(End::Succeeded) => Admission::Refuse(Refusal::Succeeded(own.started)),
                Some(End::Failed | End::Lost) => Admission::Refuse(Refusal::Failed(own.started)),
            };
        }
        if self.is_overwritten {
            return Admission::Refuse(Refusal::Overwritten);
        }
        let starts = |ends: &[Option<End>]| -> Vec<Timestamp> {
            let same_part = self.attempts.iter().filter(|other| other.index == attempt.index);
            same_part.filter(|other| ends.contains(&other.end)).map(|other| other.started).collect()
        };
        let running = starts(&[None]).len();
        let succeeded = starts(&[Some(End::Succeeded)]);
        let failed = starts(&[Some(End::Failed), Some(End::Lost)]);
        let count = |number: u32| usize::try_from(number).unwrap_or(usize::MAX);

        let missing = count(attempt.completions).saturating_sub(succeeded.len());
        if let Some(last) = succeeded.last()
            && missing == 0
        {
            return Admission::Refuse(Refusal::Succeeded(*last));
        }
        if let Some(last) = failed.last()
            && attempt.retries.is_some_and(|retries| failed.len() > count(retries))
        {
            return Admission::Refuse(Refusal::NoRetriesLeft(*last));
        }
        if running > 0 && running >= missing.min(count(attempt.parallelism)) {
            return Admission::Wait;
        }
        Admission::Begin
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Direction;

    fn at(minute: i64) -> Timestamp {
        Timestamp::from_second(minute * 60).unwrap()
    }

    fn scheduled(minute: i64) -> Attempt {
        let run = Run {
            series: "cronjob/close".into(),
            name: minute.to_string(),
            due: Some(at(minute)),
            ..Run::default()
        };
        Attempt { retries: Some(1), ..Attempt::new(run) }
    }

    fn hook(name: &str, serial: u64, direction: Direction) -> Attempt {
        let run = Run {
            series: "release/a".into(),
            name: name.into(),
            serial,
            direction: Some(direction),
            ..Run::default()
        };
        Attempt::new(run)
    }

    /// Lets a pod start, and ends it if it has. The series is stored and read again.
    fn play(series: &mut Series, attempt: &Attempt, pod: &str, end: End, now: i64) -> Admission {
        let admission = series.admit(attempt, pod, &History::default(), at(now));
        series.end(pod, end);
        *series = serde_json::from_str(&serde_json::to_string(series).unwrap()).unwrap();
        admission
    }

    #[test]
    fn a_second_pod_waits_for_the_first_and_gets_its_success() {
        let (mut series, attempt) = (Series::default(), scheduled(1));
        assert_eq!(series.admit(&attempt, "a", &History::default(), at(1)), Admission::Begin);
        assert_eq!(series.admit(&attempt, "b", &History::default(), at(1)), Admission::Wait);
        assert_eq!(series.admit(&attempt, "a", &History::default(), at(1)), Admission::Continue);
        series.end("a", End::Succeeded);
        for pod in ["a", "b"] {
            assert_eq!(
                series.admit(&attempt, pod, &History::default(), at(2)),
                Admission::Refuse(Refusal::Succeeded(at(1)))
            );
        }
    }

    #[test]
    fn a_run_is_retried_only_as_often_as_its_job_says() {
        let (mut series, attempt) = (Series::default(), scheduled(1));
        assert_eq!(play(&mut series, &attempt, "a", End::Lost, 1), Admission::Begin);
        assert_eq!(
            series.admit(&attempt, "a", &History::default(), at(2)),
            Admission::Refuse(Refusal::Failed(at(1)))
        );
        assert_eq!(play(&mut series, &attempt, "b", End::Failed, 2), Admission::Begin);
        // A pod that exits with 0 when it is deleted has not done the work.
        series.end("b", End::Succeeded);
        assert_eq!(
            series.admit(&attempt, "c", &History::default(), at(3)),
            Admission::Refuse(Refusal::NoRetriesLeft(at(2)))
        );
        assert_eq!(
            series.admit(&Attempt { retries: None, ..attempt }, "c", &History::default(), at(3)),
            Admission::Begin
        );
    }

    #[test]
    fn each_completion_and_each_index_gets_its_attempt() {
        let mut series = Series::default();
        let parallel = Attempt { completions: 3, parallelism: 2, ..scheduled(1) };
        let admissions = ["a", "b", "c"].map(|pod| series.admit(&parallel, pod, &History::default(), at(1)));
        assert_eq!(admissions, [Admission::Begin, Admission::Begin, Admission::Wait]);
        series.end("a", End::Succeeded);
        assert_eq!(play(&mut series, &parallel, "c", End::Succeeded, 1), Admission::Begin);
        assert_eq!(series.admit(&parallel, "d", &History::default(), at(1)), Admission::Wait);

        for (pod, index, expected) in [
            ("e", 0, Admission::Begin),
            ("f", 1, Admission::Begin),
            ("g", 0, Admission::Refuse(Refusal::Succeeded(at(2)))),
        ] {
            let indexed = Attempt { index: Some(index), ..scheduled(2) };
            assert_eq!(play(&mut series, &indexed, pod, End::Succeeded, 2), expected);
        }
    }

    #[test]
    fn a_run_from_before_the_record_is_in_doubt_unless_a_wrong_clock_has_dated_the_record() {
        let mut series = Series::default();
        assert_eq!(
            series.admit(&scheduled(1), "a", &History::after_restore(at(0), at(5)), at(6)),
            Admission::Refuse(Refusal::InDoubt(at(5)))
        );
        assert_eq!(
            series.admit(&scheduled(400), "a", &History::after_restore(at(0), at(500)), at(6)),
            Admission::Refuse(Refusal::InDoubt(at(500)))
        );
        assert_eq!(
            series.admit(&scheduled(1), "a", &History::after_restore(at(0), at(500)), at(6)),
            Admission::Begin
        );
    }

    #[test]
    fn a_restore_without_a_clock_is_dated_when_the_clock_is_set() {
        let mut history = History::after_restore(at(100), at(0));
        assert!(
            !history.follow_clock(at(1)) && history.follow_clock(at(200)) && !history.follow_clock(at(300))
        );
        let admit = |minute| Series::default().admit(&scheduled(minute), "a", &history, at(300));
        assert_eq!(
            [admit(150), admit(250)],
            [Admission::Refuse(Refusal::InDoubt(at(200))), Admission::Begin]
        );
    }

    #[test]
    fn a_forgotten_run_is_in_doubt_unless_its_pod_has_been_waiting() {
        let mut series = Series::default();
        assert_eq!(series.recall(&scheduled(99), "waits", at(99)), None);
        for minute in 100..140 {
            play(&mut series, &scheduled(minute), &minute.to_string(), End::Succeeded, minute);
        }
        assert_eq!(series.runs.len(), MAX_SCHEDULED_RUNS);
        assert_eq!(series.recall(&scheduled(100), "a", at(140)), Some(Refusal::InDoubt(at(123))));
        assert_eq!(series.recall(&scheduled(130), "130", at(140)), Some(Refusal::Succeeded(at(130))));
        assert_eq!(play(&mut series, &scheduled(99), "waits", End::Succeeded, 140), Admission::Begin);
    }

    #[test]
    fn after_a_jump_back_a_schedule_goes_on_and_repeats_none_of_its_last_runs() {
        let mut series = Series::default();
        for minute in 100..140 {
            play(&mut series, &scheduled(minute), &minute.to_string(), End::Succeeded, minute);
        }
        for minute in 20..150 {
            let pod = format!("again {minute}");
            assert_eq!(series.recall(&scheduled(minute), &pod, at(minute)), None);
            let admission = play(&mut series, &scheduled(minute), &pod, End::Succeeded, minute);
            assert_eq!(admission == Admission::Begin, !(124..140).contains(&minute), "{minute}");
        }
        assert_eq!(series.runs.len(), MAX_SCHEDULED_RUNS);
    }

    #[test]
    fn a_run_with_an_unknown_outcome_is_repeated_only_if_it_has_failed() {
        for (end, expected) in
            [(End::Succeeded, Admission::Refuse(Refusal::Succeeded(at(1)))), (End::Failed, Admission::Begin)]
        {
            let attempt = |serial, resumes| Attempt {
                retries: Some(0),
                ..Attempt::new(Run { serial, resumes, ..Run::default() })
            };
            let mut series = Series::default();
            play(&mut series, &attempt(2, None), "a", end, 1);
            assert_eq!(play(&mut series, &attempt(3, Some(2)), "b", End::Succeeded, 2), expected);
        }
    }

    #[test]
    fn a_run_is_in_doubt_when_its_claim_gets_the_data_of_a_backup_until_a_later_update_asks() {
        let migration =
            |serial| Attempt { claims: vec!["data".into()], ..hook("up", serial, Direction::Forward) };
        let mut series = Series::default();
        play(&mut series, &migration(2), "a", End::Succeeded, 1);
        series.overwrite("other");
        assert_eq!(
            play(&mut series, &migration(2), "b", End::Succeeded, 2),
            Admission::Refuse(Refusal::Succeeded(at(1)))
        );
        series.overwrite("data");
        assert_eq!(
            play(&mut series, &migration(2), "c", End::Succeeded, 2),
            Admission::Refuse(Refusal::Overwritten)
        );
        assert_eq!(play(&mut series, &migration(3), "d", End::Succeeded, 2), Admission::Begin);
    }

    #[test]
    fn a_hook_runs_again_for_a_later_update_and_after_its_work_was_taken_back() {
        let mut series = Series::default();
        let mut begins = |attempt: &Attempt, pod: &str| {
            play(&mut series, attempt, pod, End::Succeeded, 1) == Admission::Begin
        };
        let up = |serial| hook("up", serial, Direction::Forward);
        let down = |serial| hook("down", serial, Direction::Back);
        assert!(begins(&up(2), "a") && begins(&up(3), "b"));
        // A restored server counts from 2 again.
        assert!(!begins(&up(2), "c") && !begins(&up(3), "d"));
        assert!(begins(&up(4), "e") && begins(&down(4), "f") && !begins(&down(4), "g"));
        assert!(begins(&up(4), "h") && begins(&down(4), "i"));

        let mut copied = up(5);
        copied.run.copy = Some("before".into());
        play(&mut series, &copied, "j", End::Succeeded, 1);
        series.forget_copy("other");
        assert_ne!(series.admit(&copied, "k", &History::default(), at(1)), Admission::Begin);
        series.forget_copy("before");
        let mut history = History::default();
        history.put_back("before");
        assert_eq!(series.admit(&copied, "k", &history, at(1)), Admission::Refuse(Refusal::RolledBack));
        copied.run.copy = Some("later".into());
        assert_eq!(series.admit(&copied, "k", &history, at(1)), Admission::Begin);
    }
}
