//! The record that a Release or `sampan dev` keeps of the Jobs that it applies. Verdicts read it, so a Job may delete itself.

use sampan_api::meta::ObjectMeta;
use sampan_readiness::Readiness;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::identity::{RECORDED, Run};

/// How many runs are remembered beside those that a version may still need.
const MAX_SPARE_RECORDS: usize = 32;
/// The longest cause of a failure, in characters.
const MAX_CAUSE_LENGTH: usize = 500;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Runs {
    /// The number of the latest update.
    pub serial: u64,
    /// The latest run comes first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    jobs: Vec<JobRecord>,
}

/// One run of a Job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRecord {
    /// See [`job_name`].
    pub job: String,
    /// See [`crate::inputs`].
    pub inputs: String,
    /// The number of the update that has asked for it; 0 if none has.
    pub serial: u64,
    /// The UID of a Job that was found, and so carries no identity of this record's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    found: Option<String>,
    /// See [`Run::resumes`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    resumes: Option<u64>,
    /// Whether a version without this run has been installed since.
    #[serde(default, rename = "isRetired", skip_serializing_if = "std::ops::Not::not")]
    pub is_retired: bool,
    /// What has become of it.
    pub outcome: Outcome,
    /// The number of the latest update when its end was recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ended: Option<u64>,
    /// Why it has failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cause: String,
}

/// What has become of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// Nobody has seen it end.
    Open,
    /// It is complete.
    Succeeded,
    /// It has failed for good.
    Failed,
    /// A rollback has put back the data from before it.
    Undone,
}

/// What a rollback of claims does to a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Undoing {
    /// Its work is elsewhere.
    None,
    /// It takes its work back, so the next update runs it.
    Assumed,
    /// The same, but its node has put the copy back, and refuses the next run if the copy had the work already. That happens
    /// when a restored database repeats an update.
    KnownToNode,
}

/// What the API has under a Job's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    /// Nothing.
    Absent,
    /// The Job of another run.
    Other,
    /// A Job that is being deleted, and is another run's or has not ended.
    Leaving,
    /// The run's Job, which has not ended.
    Active,
    /// The run's Job, whose attempts have all failed, and which pauses before the next.
    BackingOff,
    /// The run's Job, which has ended.
    Ended,
}

/// A Job in records, as `NAMESPACE/NAME`.
pub fn job_name(job: &Value) -> String {
    let metadata = ObjectMeta::of(job);
    let namespace = if metadata.namespace().is_empty() { "default" } else { metadata.namespace() };
    format!("{namespace}/{}", metadata.name())
}

fn is(job: &Value, condition: &str) -> bool {
    let conditions = job.pointer("/status/conditions").and_then(Value::as_array).into_iter().flatten();
    let mut of_type = conditions.filter(|one| one.get("type").is_some_and(|kind| kind == condition));
    of_type.any(|one| one.get("status").is_some_and(|status| status == "True"))
}

fn outcome(job: &Value) -> Outcome {
    if is(job, "Complete") {
        Outcome::Succeeded
    } else if is(job, "Failed") || is(job, "FailureTarget") {
        Outcome::Failed
    } else {
        Outcome::Open
    }
}

impl JobRecord {
    /// The record of a run that the update with this number asks for.
    pub fn new(job: String, inputs: String, serial: u64) -> Self {
        Self {
            job,
            inputs,
            serial,
            found: None,
            resumes: None,
            is_retired: false,
            outcome: Outcome::Open,
            ended: None,
            cause: String::new(),
        }
    }

    /// The record of the run that follows this one, in the update with this number.
    #[must_use]
    pub fn successor(&self, serial: u64) -> Self {
        let is_unknown = match self.outcome {
            Outcome::Open => !self.is_found(),
            Outcome::Undone => self.resumes.is_some(),
            Outcome::Succeeded | Outcome::Failed => false,
        };
        if is_unknown { self.retry(serial) } else { Self::new(self.job.clone(), self.inputs.clone(), serial) }
    }

    /// The same for a run whose pod may have succeeded unseen. Its node then does not start the new one.
    #[must_use]
    pub fn retry(&self, serial: u64) -> Self {
        let resumes = Some(self.resumes.unwrap_or(self.serial));
        Self { resumes, ..Self::new(self.job.clone(), self.inputs.clone(), serial) }
    }

    /// Whether its Job is one that somebody else has created.
    pub fn is_found(&self) -> bool {
        self.found.is_some()
    }

    /// The record of a live Job that somebody else has created with these inputs.
    pub fn of_found(live: &Value, inputs: String, pods: &[Value]) -> Self {
        let found = Some(ObjectMeta::of(live).uid().to_owned());
        let mut record = Self { found, ..Self::new(job_name(live), inputs, 0) };
        record.observe(live, pods);
        record
    }

    /// The run's identity in a series.
    pub fn run(&self, series: &str) -> Run {
        let name = format!("{}/{}", self.job, self.inputs);
        Run { series: series.to_owned(), name, serial: self.serial, resumes: self.resumes, ..Run::default() }
    }

    /// Whether a live Job is this run's.
    pub fn owns(&self, live: &Value) -> bool {
        match &self.found {
            Some(uid) => ObjectMeta::of(live).uid() == uid,
            None => Run::of(live).is_some_and(|run| run.is(&self.run(&run.series))),
        }
    }

    /// The state of the run's Job, given what the API has under its name.
    pub fn state(&self, live: Option<&Value>) -> JobState {
        let Some(live) = live else { return JobState::Absent };
        if !self.owns(live) {
            return if ObjectMeta::of(live).is_deleting() { JobState::Leaving } else { JobState::Other };
        }
        if outcome(live) != Outcome::Open {
            return JobState::Ended;
        }
        if ObjectMeta::of(live).is_deleting() {
            return JobState::Leaving;
        }
        let count = |pointer| live.pointer(pointer).and_then(Value::as_u64).unwrap_or_default();
        let has_only_failures =
            count("/status/failed") > 0 && count("/status/active") == 0 && count("/status/succeeded") == 0;
        if has_only_failures && !is(live, "Suspended") { JobState::BackingOff } else { JobState::Active }
    }

    /// Records the end of the run, if this live Job with these pods shows it.
    pub fn observe(&mut self, live: &Value, pods: &[Value]) {
        if self.outcome != Outcome::Open || !self.owns(live) {
            return;
        }
        self.outcome = outcome(live);
        if self.outcome == Outcome::Failed {
            // A Job that is being deleted has only that to say.
            let mut staying = live.clone();
            sampan_api::meta::remove(&mut staying, "deletionTimestamp");
            let verdict = sampan_readiness::readiness(&staying, pods);
            self.cause = verdict.cause().unwrap_or("it has failed").chars().take(MAX_CAUSE_LENGTH).collect();
        }
    }

    /// The record of a live Job that a user has made again, if it has succeeded and this run has not.
    pub fn mended_by(&self, live: &Value) -> Option<Self> {
        let is_other_run = Run::of(live).is_some_and(|run| run.name != self.run("").name);
        let is_mend =
            self.outcome != Outcome::Succeeded && outcome(live) == Outcome::Succeeded && !is_other_run;
        // A run that is undone, or that waits for the name, may still find its earlier Job there.
        let is_left = self.outcome == Outcome::Undone || ObjectMeta::of(live).is_deleting();
        (is_mend && !is_left).then(|| Self::of_found(live, self.inputs.clone(), &[]))
    }

    /// The verdict on the run, given what the API has under its Job's name.
    pub fn readiness(&self, live: Option<&Value>, pods: &[Value]) -> Readiness {
        match (self.outcome, live) {
            (Outcome::Succeeded, _) => Readiness::Ready,
            (Outcome::Failed, _) => Readiness::Failed(self.cause.clone()),
            (Outcome::Undone, _) => Readiness::Failed("a rollback has taken its work back".to_owned()),
            (Outcome::Open, Some(live)) if self.owns(live) => sampan_readiness::readiness(live, pods),
            (Outcome::Open, _) => Readiness::Failed(
                "it was deleted before its end was seen, so its outcome is unknown".to_owned(),
            ),
        }
    }

    /// Whether a live Job only waits to hear that its outcome is recorded, before its time to live counts.
    pub fn holds(&self, live: &Value) -> bool {
        let is_held = Run::of(live).is_some() && ObjectMeta::of(live).annotation(RECORDED).is_none();
        is_held && self.outcome != Outcome::Open && self.owns(live)
    }
}

impl Runs {
    /// The record of a Job with these inputs.
    pub fn find(&self, job: &str, inputs: &str) -> Option<&JobRecord> {
        self.jobs.iter().find(|record| record.job == job && record.inputs == inputs)
    }

    /// The runs that nobody has seen end.
    pub fn open(&self) -> impl Iterator<Item = &JobRecord> {
        self.jobs.iter().filter(|record| record.outcome == Outcome::Open)
    }

    /// Records that a version is installed, which has only the runs that `is_part`.
    pub fn retire(&mut self, is_part: &dyn Fn(&JobRecord) -> bool) {
        for record in &mut self.jobs {
            record.is_retired = !is_part(record);
        }
    }

    /// Whether a live Job is that of a recorded run, or of an earlier one with its inputs.
    pub fn knows(&self, live: &Value) -> bool {
        let name = Run::of(live).map(|run| run.name);
        self.jobs.iter().any(|record| record.owns(live) || name == Some(record.run("").name))
    }

    /// Adds a record, or replaces the one of its Job and inputs. A new run becomes the latest.
    pub fn put(&mut self, mut record: JobRecord) {
        self.serial = self.serial.max(record.serial);
        if record.outcome != Outcome::Open {
            record.ended.get_or_insert(self.serial);
        }
        let is_same = |other: &JobRecord| other.job == record.job && other.inputs == record.inputs;
        if let Some(known) =
            self.jobs.iter_mut().find(|other| is_same(other) && other.serial == record.serial)
        {
            *known = record;
            return;
        }
        self.jobs.retain(|other| !is_same(other));
        self.jobs.insert(0, record);
    }

    /// Records what a rollback has done to the work which has ended since the switch of the update with this number.
    pub fn undo_since(&mut self, serial: u64, undoing: &dyn Fn(&JobRecord) -> Undoing) {
        for record in self.jobs.iter_mut().filter(|record| record.ended >= Some(serial)) {
            record.resumes = match undoing(record) {
                Undoing::None => continue,
                Undoing::Assumed => None,
                Undoing::KnownToNode => Some(record.resumes.unwrap_or(record.serial)),
            };
            record.outcome = Outcome::Undone;
        }
    }

    /// Reopens the runs that have ended since the switch of the update with this number, because a rollback may have taken
    /// their work back. The next update asks the node about them.
    pub fn doubt_since(&mut self, serial: u64) {
        // A node has no record of a run that no update has asked for.
        let is_in_doubt = |record: &&mut JobRecord| record.ended >= Some(serial) && record.serial > 0;
        for record in self.jobs.iter_mut().filter(is_in_doubt) {
            record.outcome = Outcome::Open;
            *record = record.successor(self.serial + 1);
        }
    }

    /// Forgets the oldest runs, except those that `is_needed`.
    pub fn trim(&mut self, is_needed: &dyn Fn(&JobRecord) -> bool) {
        let mut spare = 0;
        self.jobs.retain(|record| {
            if is_needed(record) {
                return true;
            }
            spare += 1;
            spare <= MAX_SPARE_RECORDS
        });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn job(record: &JobRecord, status: Value) -> Value {
        let mut job =
            json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "a"}, "status": status});
        record.run("release/a").annotate(&mut job);
        job
    }

    fn ended(condition: &str) -> Value {
        json!({"conditions": [{"type": condition, "status": "True", "message": "it broke"}]})
    }

    #[test]
    fn an_outcome_outlives_its_job_and_an_absence_is_no_success() {
        let open = JobRecord::new("default/a".into(), "1".into(), 2);
        assert!(matches!(open.readiness(None, &[]), Readiness::Failed(why) if why.contains("unknown")));

        let earlier = job(&JobRecord { serial: 1, ..open.clone() }, ended("Complete"));
        let mut record = open.clone();
        record.observe(&earlier, &[]);
        assert_eq!((record.outcome, record.state(Some(&earlier))), (Outcome::Open, JobState::Other));

        for (condition, is_ready) in [("Complete", true), ("Failed", false)] {
            let (mut record, live) = (open.clone(), job(&open, ended(condition)));
            assert!(!record.holds(&live));
            record.observe(&live, &[]);
            assert!(record.holds(&live));
            assert_eq!(record.readiness(None, &[]).is_ready(), is_ready);
            assert_eq!(record.cause.contains("it broke"), !is_ready);
        }
    }

    #[test]
    fn a_job_backs_off_only_if_no_attempt_is_worth_waiting_for() {
        let record = JobRecord::new("default/a".into(), "1".into(), 2);
        for (status, expected) in [
            (json!({"failed": 3}), JobState::BackingOff),
            (json!({"failed": 3, "active": 1}), JobState::Active),
            (json!({"failed": 1, "succeeded": 90}), JobState::Active),
            (json!({}), JobState::Active),
            (ended("FailureTarget"), JobState::Ended),
        ] {
            assert_eq!(record.state(Some(&job(&record, status))), expected);
        }
    }

    #[test]
    fn the_records_are_bounded_but_keep_what_a_version_needs() {
        let mut runs = Runs::default();
        for serial in 1..100 {
            let record = JobRecord::new("default/a".into(), serial.to_string(), serial);
            runs.put(JobRecord { outcome: Outcome::Succeeded, ..record });
            runs.trim(&|record| record.inputs == "1");
        }
        assert_eq!(runs.jobs.len(), MAX_SPARE_RECORDS + 1);
        assert!(runs.find("default/a", "1").is_some());
        assert_eq!(runs.find("default/a", "99").unwrap().serial, 99);
    }
}
