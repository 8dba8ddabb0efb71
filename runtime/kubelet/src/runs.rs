//! The node's record of runs in its journal, an entry for each series. Every start of a container asks here first; the rule is
//! that of [`sampan_runs::Series`].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use parking_lot::Mutex;
use sampan_runs::{Admission, Attempt, End, History, Refusal, Run, Series};
use sampan_store::journal::{Change, Journal, LOSS};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::sync::Notify;

use crate::pod::spec;

/// How the keys in the journal begin. A name follows.
const KEYS: &str = "runs/";
/// The name of what holds for all series.
const HISTORY: &str = "history";
/// The beginning of the names of single Jobs.
const OF_JOB: &str = "job-";
/// How many single Jobs are remembered, and how many other series. A flood of Jobs must not displace a CronJob's record.
const MAX_JOBS: usize = 64;
const MAX_SERIES: usize = 256;

/// See the module.
#[derive(Debug)]
pub struct RunRecords {
    journal: Arc<Journal>,
    state: Mutex<State>,
    /// Held while the journal is written, so that an older content never replaces a newer one.
    writing: Mutex<()>,
    ended: Notify,
}

#[derive(Debug, Default)]
struct State {
    history: History,
    /// By their names.
    entries: BTreeMap<String, Stored>,
    /// The series of the pods whose attempts have not ended, by the pods' UIDs.
    open: HashMap<String, String>,
    unsaved: BTreeSet<String>,
}

/// The entry of a series.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Stored {
    /// The one with the lowest number is forgotten first.
    used: u64,
    series: Series,
}

/// The attempt that a pod is, if it belongs to a run.
pub fn attempt_of(pod: &Pod) -> Option<Attempt> {
    let annotation = pod.annotations().get(sampan_runs::ANNOTATION)?;
    let job =
        pod.owner_references().iter().find(|owner| owner.controller == Some(true) && owner.kind == "Job");
    let attempt = Attempt::parse(annotation, job.map_or(spec::name(pod), |job| &job.name))?;
    let volumes = spec::spec(pod).into_iter().flat_map(|spec| spec.volumes.iter().flatten());
    let claims = volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref());
    let claims = claims.map(|claim| format!("{}/{}", spec::namespace(pod), claim.claim_name)).collect();
    Some(Attempt { claims, ..attempt })
}

/// Begins the record anew at the restore of a backup of this time, because it does not match the data, or the machine has
/// none. Runs that were due before now are in doubt. The node must not run.
pub fn begin_anew(journal: &Journal, backup: Timestamp) -> io::Result<()> {
    let history = serde_json::to_vec(&History::after_restore(backup, Timestamp::now()))?;
    let mut changes = vec![Change::set(format!("{KEYS}{HISTORY}"), history)];
    for (name, _) in journal.list(KEYS)?.into_iter().filter(|(name, _)| name != HISTORY) {
        changes.push(Change::remove(format!("{KEYS}{name}")));
    }
    journal.write(changes)
}

/// Whether a node has kept a record here. A new machine has none.
pub fn has_record(journal: &Journal) -> io::Result<bool> {
    Ok(!journal.list(KEYS)?.is_empty())
}

fn series_name(namespace: &str, run: &Run) -> String {
    let digest = Sha256::digest(format!("{namespace}/{}", run.series));
    let digits = sampan_util::hex::encode(digest.get(..12).unwrap_or_default());
    let prefix = if run.series.starts_with(Run::OF_JOB) { OF_JOB } else { "" };
    format!("{prefix}{digits}")
}

impl RunRecords {
    /// Reads the record of the node's earlier runs. Blocks.
    pub fn open(journal: Arc<Journal>) -> Self {
        let mut state = State::default();
        let found = journal.list(KEYS);
        // A record that cannot be read now may be intact, so it is not replaced.
        let is_readable = found.is_ok();
        let mut has_loss = !is_readable || journal.get(LOSS).is_ok_and(|mark| mark.is_some());
        let found = found.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read the record of runs");
            Vec::new()
        });
        // A restore tells a new machine by the lack of any entry.
        let is_new = found.is_empty();
        for (name, value) in found {
            has_loss |= state.load(name, &value).is_err();
        }
        if has_loss {
            tracing::warn!("records of runs are lost; unknown runs that were due before now are in doubt");
            state.history.lose_records(Timestamp::now());
        }
        if is_readable && (is_new || has_loss) {
            state.unsaved.insert(HISTORY.to_owned());
        }
        let records =
            Self { journal, state: Mutex::new(state), writing: Mutex::default(), ended: Notify::new() };
        records.save();
        if is_readable && records.state.lock().unsaved.is_empty() {
            // If the mark stays, the next start only doubts some more runs.
            drop(records.journal.write(vec![Change::remove(LOSS.to_owned())]));
        }
        records
    }

    /// Waits until a pod may start a container, or must not. The caller then has to [`Self::save`] first. `on_wait` is
    /// called if other attempts have to end first.
    pub async fn admit(&self, pod: &Pod, attempt: &Attempt, on_wait: impl FnOnce()) -> Result<(), Refusal> {
        let mut on_wait = Some(on_wait);
        loop {
            let ended = self.ended.notified();
            match self.decide(pod, attempt) {
                Admission::Begin | Admission::Continue => return Ok(()),
                Admission::Refuse(refusal) => return Err(refusal),
                Admission::Wait => {}
            }
            if let Some(on_wait) = on_wait.take() {
                on_wait();
            }
            ended.await;
        }
    }

    fn decide(&self, pod: &Pod, attempt: &Attempt) -> Admission {
        let name = series_name(spec::namespace(pod), &attempt.run);
        self.follow_clock();
        let mut state = self.state.lock();
        let mut stored = state.entries.get(&name).cloned().unwrap_or_default();
        let admission = stored.series.admit(attempt, spec::uid(pod), &state.history, Timestamp::now());
        if admission == Admission::Begin {
            stored.used = state.entries.values().map(|other| other.used).max().unwrap_or_default() + 1;
            state.entries.insert(name.clone(), stored);
            state.open.insert(spec::uid(pod).to_owned(), name.clone());
            state.forget_oldest(name.starts_with(OF_JOB));
            state.unsaved.insert(name);
        }
        admission
    }

    /// See [`History::follow_clock`]. The caller then has to [`Self::save`].
    pub fn follow_clock(&self) -> bool {
        let mut state = self.state.lock();
        let has_changed = state.history.follow_clock(Timestamp::now());
        if has_changed {
            state.unsaved.insert(HISTORY.to_owned());
        }
        has_changed
    }

    /// See [`Series::doubt`], and for a pod of which the node has no containers, [`Series::recall`].
    pub fn recall(&self, pod: &Pod, attempt: &Attempt, is_new: bool) -> Option<Refusal> {
        let state = self.state.lock();
        let empty = Series::default();
        let series = state
            .entries
            .get(&series_name(spec::namespace(pod), &attempt.run))
            .map_or(&empty, |it| &it.series);
        let now = Timestamp::now();
        let recalled = if is_new { series.recall(attempt, spec::uid(pod), now) } else { None };
        recalled.or_else(|| series.doubt(attempt, &state.history, now))
    }

    /// Whether a pod's attempt has begun, and its end is not known.
    pub fn is_open(&self, uid: &str) -> bool {
        self.state.lock().open.contains_key(uid)
    }

    /// Records the end of a pod's attempt.
    pub fn end(&self, uid: &str, end: End) {
        let mut state = self.state.lock();
        let Some(name) = state.open.remove(uid) else { return };
        if let Some(stored) = state.entries.get_mut(&name) {
            stored.series.end(uid, end);
        }
        state.unsaved.insert(name);
        self.ended.notify_waiters();
    }

    /// Ends the attempts of the pods that `is_lost`. Nothing is written for that: the next start would find the same.
    pub fn lose(&self, is_lost: &dyn Fn(&str) -> bool) {
        let State { entries, open, .. } = &mut *self.state.lock();
        for (uid, name) in open.iter().filter(|(uid, _)| is_lost(uid)) {
            if let Some(stored) = entries.get_mut(name) {
                stored.series.end(uid, End::Lost);
            }
        }
        self.ended.notify_waiters();
    }

    /// Whether the node has put back this copy of claims.
    pub fn was_put_back(&self, copy: &str) -> bool {
        self.state.lock().history.was_put_back(copy)
    }

    /// Records that a copy of claims is put back, and forgets the runs whose work it takes back.
    pub fn put_back(&self, copy: &str) {
        let mut state = self.state.lock();
        state.history.put_back(copy);
        state.unsaved.insert(HISTORY.to_owned());
        state.change_all(&|series| series.forget_copy(copy));
    }

    /// Records that a claim gets the data of a backup.
    pub fn overwrite(&self, namespace: &str, claim: &str) {
        self.state.lock().change_all(&|series| series.overwrite(&format!("{namespace}/{claim}")));
    }

    /// Returns when all changes are on the disk. A disk that takes no writes stops no run. Blocks.
    pub fn save(&self) {
        let _writing = self.writing.lock();
        let mut state = self.state.lock();
        let unsaved = std::mem::take(&mut state.unsaved);
        let changes = unsaved.iter().map(|name| {
            let value = state.content(name).map(|content| content.to_string().into());
            Change { key: format!("{KEYS}{name}"), value }
        });
        let changes = changes.collect();
        drop(state);
        if let Err(error) = self.journal.write(changes) {
            tracing::warn!(%error, "failed to record a run; a restart may repeat it");
            self.state.lock().unsaved.extend(unsaved);
        }
    }
}

impl State {
    fn load(&mut self, name: String, value: &[u8]) -> serde_json::Result<()> {
        if name == HISTORY {
            self.history = serde_json::from_slice(value)?;
            return Ok(());
        }
        let stored: Stored = serde_json::from_slice(value)?;
        self.open.extend(stored.series.open_pods().map(|pod| (pod.to_owned(), name.clone())));
        self.entries.insert(name, stored);
        Ok(())
    }

    fn change_all(&mut self, change: &dyn Fn(&mut Series)) {
        for (name, stored) in &mut self.entries {
            let before = stored.series.clone();
            change(&mut stored.series);
            if stored.series != before {
                self.unsaved.insert(name.clone());
            }
        }
    }

    /// What an entry is to have; `None` if it is forgotten.
    fn content(&self, name: &str) -> Option<Value> {
        if name == HISTORY {
            return Some(json!(self.history));
        }
        self.entries.get(name).map(|stored| json!(stored))
    }

    fn forget_oldest(&mut self, is_job: bool) {
        let alike = || self.entries.iter().filter(|(name, _)| name.starts_with(OF_JOB) == is_job);
        let limit = if is_job { MAX_JOBS } else { MAX_SERIES };
        let surplus = alike().count().saturating_sub(limit);
        let mut idle: Vec<_> = alike().filter(|(_, stored)| !stored.series.is_running()).collect();
        idle.sort_by_key(|(_, stored)| stored.used);
        let oldest: Vec<String> = idle.into_iter().take(surplus).map(|(name, _)| name.clone()).collect();
        for name in oldest {
            self.entries.remove(&name);
            self.open.retain(|_, series| *series != name);
            self.unsaved.insert(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(uid: &str) -> Pod {
        serde_json::from_value(json!({"metadata": {"uid": uid, "namespace": "shop"}})).unwrap()
    }

    fn attempt(series: &str) -> Attempt {
        Attempt::new(Run { series: series.to_owned(), due: Some(Timestamp::UNIX_EPOCH), ..Run::default() })
    }

    #[test]
    fn a_damaged_journal_leaves_the_earlier_runs_in_doubt_and_later_ones_start() {
        let directory = tempfile::tempdir().unwrap();
        let journal = || Arc::new(Journal::new(directory.path().to_owned()));
        let records = RunRecords::open(journal());
        assert_eq!(records.decide(&pod("first"), &attempt("release/a")), Admission::Begin);
        records.save();
        drop(records);
        for file in std::fs::read_dir(directory.path()).unwrap() {
            std::fs::write(file.unwrap().path(), [0xa5; 1000]).unwrap();
        }
        // Another user of the journal finds the damage first.
        journal().list("pods/").unwrap();

        for _ in 0..2 {
            let admission = RunRecords::open(journal()).decide(&pod("second"), &attempt("release/a"));
            assert!(matches!(admission, Admission::Refuse(Refusal::InDoubt(_))), "{admission:?}");
        }
        let mut later = attempt("release/a");
        later.run.due = Some(Timestamp::now());
        assert_eq!(RunRecords::open(journal()).decide(&pod("third"), &later), Admission::Begin);
    }

    #[test]
    fn a_flood_of_jobs_is_bounded_and_leaves_the_record_of_a_schedule_until_that_is_begun_anew() {
        let directory = tempfile::tempdir().unwrap();
        let journal = || Arc::new(Journal::new(directory.path().to_owned()));
        assert!(!has_record(&journal()).unwrap());
        let records = RunRecords::open(journal());
        assert!(has_record(&journal()).unwrap());
        let jobs = (0..MAX_JOBS + 3).map(|number| format!("job/{number}"));
        for series in ["cronjob/close".to_owned()].into_iter().chain(jobs) {
            assert_eq!(records.decide(&pod(&series), &attempt(&series)), Admission::Begin);
            records.end(&series, End::Succeeded);
        }
        records.save();
        assert_eq!(journal().list(KEYS).unwrap().len(), MAX_JOBS + 2);

        let again = || RunRecords::open(journal()).decide(&pod("other"), &attempt("cronjob/close"));
        assert!(matches!(again(), Admission::Refuse(Refusal::Succeeded(_))));
        records.put_back("copy");
        records.save();
        assert!(RunRecords::open(journal()).was_put_back("copy"));

        begin_anew(&journal(), Timestamp::UNIX_EPOCH).unwrap();
        assert!(!RunRecords::open(journal()).was_put_back("copy"));
        assert!(matches!(again(), Admission::Refuse(Refusal::InDoubt(_))));
        let unfinished = RunRecords::open(journal()).recall(&pod("job/1"), &attempt("job/1"), false);
        assert!(matches!(unfinished, Some(Refusal::InDoubt(_))));
    }
}
