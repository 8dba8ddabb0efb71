//! The node's record of runs on its disk, a file for each series. Every start of a container asks here first; the rule is
//! that of [`sampan_runs::Series`].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use parking_lot::Mutex;
use sampan_runs::{Admission, Attempt, End, History, Refusal, Run, Series};
use sampan_util::{file, kept};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::sync::Notify;

use crate::paths::Paths;
use crate::pod::spec;

/// The file with what holds for all series.
const HISTORY: &str = "history.json";
/// The beginning of the names of the files of single Jobs.
const OF_JOB: &str = "job-";
/// How many single Jobs are remembered, and how many other series. A flood of Jobs must not displace a CronJob's record.
const MAX_JOBS: usize = 64;
const MAX_SERIES: usize = 256;

/// See the module.
#[derive(Debug)]
pub struct RunRecords {
    directory: PathBuf,
    state: Mutex<State>,
    /// Held while files are written, so that an older content never replaces a newer one.
    writing: Mutex<()>,
    ended: Notify,
}

#[derive(Debug, Default)]
struct State {
    history: History,
    /// By the names of their files.
    files: BTreeMap<String, Stored>,
    /// The files of the pods whose attempts have not ended, by the pods' UIDs.
    open: HashMap<String, String>,
    unsaved: BTreeSet<String>,
}

/// The content of a file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Stored {
    /// The file with the lowest number is forgotten first.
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
pub fn begin_anew(paths: &Paths, backup: Timestamp) -> io::Result<()> {
    let directory = paths.runs();
    file::make_private_dir(&directory)?;
    kept::write_json(&directory.join(HISTORY), &History::after_restore(backup, Timestamp::now()))?;
    for name in series_files(&directory) {
        std::fs::remove_file(directory.join(name))?;
    }
    file::sync_directory(&directory)
}

fn series_files(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| name.ends_with(".json") && name != HISTORY).collect()
}

fn file_name(namespace: &str, run: &Run) -> String {
    let digest = Sha256::digest(format!("{namespace}/{}", run.series));
    let digits = sampan_util::hex::encode(digest.get(..12).unwrap_or_default());
    let prefix = if run.series.starts_with(Run::OF_JOB) { OF_JOB } else { "" };
    format!("{prefix}{digits}.json")
}

impl RunRecords {
    /// Reads the record of the node's earlier runs. Blocks.
    pub fn open(paths: &Paths) -> Self {
        let directory = paths.runs();
        // A restore tells a new machine by the lack of this directory. If it cannot be made, each write says so.
        file::make_private_dir(&directory).ok();
        let mut state = State::default();
        for name in series_files(&directory) {
            let Some(stored) = kept::read_json::<Stored>(&directory.join(&name)) else {
                std::fs::remove_file(directory.join(&name)).ok();
                continue;
            };
            state.open.extend(stored.series.open_pods().map(|pod| (pod.to_owned(), name.clone())));
            state.files.insert(name, stored);
        }
        state.history = kept::read_json(&directory.join(HISTORY)).unwrap_or_default();
        Self { directory, state: Mutex::new(state), writing: Mutex::default(), ended: Notify::new() }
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
        let name = file_name(spec::namespace(pod), &attempt.run);
        self.follow_clock();
        let mut state = self.state.lock();
        let mut stored = state.files.get(&name).cloned().unwrap_or_default();
        let admission = stored.series.admit(attempt, spec::uid(pod), &state.history, Timestamp::now());
        if admission == Admission::Begin {
            stored.used = state.files.values().map(|other| other.used).max().unwrap_or_default() + 1;
            state.files.insert(name.clone(), stored);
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
        let series =
            state.files.get(&file_name(spec::namespace(pod), &attempt.run)).map_or(&empty, |it| &it.series);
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
        if let Some(stored) = state.files.get_mut(&name) {
            stored.series.end(uid, end);
        }
        state.unsaved.insert(name);
        self.ended.notify_waiters();
    }

    /// Ends the attempts of the pods that `is_lost`. Nothing is written for that: the next start would find the same.
    pub fn lose(&self, is_lost: &dyn Fn(&str) -> bool) {
        let State { files, open, .. } = &mut *self.state.lock();
        for (uid, name) in open.iter().filter(|(uid, _)| is_lost(uid)) {
            if let Some(stored) = files.get_mut(name) {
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
        let unsaved = std::mem::take(&mut self.state.lock().unsaved);
        for name in unsaved {
            let path = self.directory.join(&name);
            let stored = self.state.lock().content(&name);
            let Some(stored) = stored else {
                std::fs::remove_file(&path).ok();
                continue;
            };
            if let Err(error) = kept::write_json(&path, &stored) {
                tracing::warn!(path = %path.display(), %error, "failed to record a run; a restart may repeat it");
            }
        }
    }
}

impl State {
    fn change_all(&mut self, change: &dyn Fn(&mut Series)) {
        for (name, stored) in &mut self.files {
            let before = stored.series.clone();
            change(&mut stored.series);
            if stored.series != before {
                self.unsaved.insert(name.clone());
            }
        }
    }

    /// What a file is to have; `None` if it is forgotten.
    fn content(&self, name: &str) -> Option<Value> {
        if name == HISTORY {
            return Some(json!(self.history));
        }
        self.files.get(name).map(|stored| json!(stored))
    }

    fn forget_oldest(&mut self, is_job: bool) {
        let alike = || self.files.iter().filter(|(name, _)| name.starts_with(OF_JOB) == is_job);
        let limit = if is_job { MAX_JOBS } else { MAX_SERIES };
        let surplus = alike().count().saturating_sub(limit);
        let mut idle: Vec<_> = alike().filter(|(_, stored)| !stored.series.is_running()).collect();
        idle.sort_by_key(|(_, stored)| stored.used);
        let oldest: Vec<String> = idle.into_iter().take(surplus).map(|(name, _)| name.clone()).collect();
        for name in oldest {
            self.files.remove(&name);
            self.open.retain(|_, file| *file != name);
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
    fn a_flood_of_jobs_is_bounded_and_leaves_the_record_of_a_schedule_until_that_is_begun_anew() {
        let directory = tempfile::tempdir().unwrap();
        let paths = Paths::on_disk_only(directory.path());
        let records = RunRecords::open(&paths);
        let jobs = (0..MAX_JOBS + 3).map(|number| format!("job/{number}"));
        for series in ["cronjob/close".to_owned()].into_iter().chain(jobs) {
            assert_eq!(records.decide(&pod(&series), &attempt(&series)), Admission::Begin);
            records.end(&series, End::Succeeded);
        }
        records.save();
        assert_eq!(series_files(&paths.runs()).len(), MAX_JOBS + 1);

        let again = || RunRecords::open(&paths).decide(&pod("other"), &attempt("cronjob/close"));
        assert!(matches!(again(), Admission::Refuse(Refusal::Succeeded(_))));
        records.put_back("copy");
        records.save();
        assert!(RunRecords::open(&paths).was_put_back("copy"));

        begin_anew(&paths, Timestamp::UNIX_EPOCH).unwrap();
        assert!(!RunRecords::open(&paths).was_put_back("copy"));
        assert!(matches!(again(), Admission::Refuse(Refusal::InDoubt(_))));
        let unfinished = RunRecords::open(&paths).recall(&pod("job/1"), &attempt("job/1"), false);
        assert!(matches!(unfinished, Some(Refusal::InDoubt(_))));
    }
}
