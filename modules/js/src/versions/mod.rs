//! The versions of the script: the current one, a candidate that is loading, and a retired one whose calls are finishing.
//! A candidate replaces the current version only when it has loaded and its exports are valid.
//!
//! Whenever no version runs and the directory's files do not load, the last valid version is loaded in their place.

mod refusal;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use log::{error, warn};
use sampan_files::{Backup, CHECK_INTERVAL, MAX_BYTES, Policy, Stamp};
use sampan_guest::problems::{Cause, Problem};

pub use self::refusal::Blame;
use self::refusal::Refusal;
use crate::engine::{CallId, Limits, Mode, Script};
use crate::source::{self, Source};
use crate::zone::Zones;

const BACKUP: Policy =
    Policy { subject: "script", retry_pause: Duration::from_secs(30), max_bytes: 2 * MAX_BYTES };
/// The heap that a version gets even if the one before it leaves less.
const LEAST_HEAP_BYTES: usize = 640 << 10;
/// How long it stays a problem that a version had to be loaded again.
const CRASH_MEMORY: Duration = Duration::from_mins(5);

pub struct Version {
    /// The call that has loaded it.
    pub id: CallId,
    pub script: Script,
}

/// Where the files of a candidate come from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Directory,
    LastValid,
}

pub struct Versions {
    directory: PathBuf,
    pub file: String,
    limits: Limits,
    pub zones: Rc<Zones>,
    /// Whether any version has been accepted.
    pub has_loaded: bool,
    pub current: Option<Version>,
    pub candidate: Option<Version>,
    /// Of the last candidate.
    origin: Origin,
    retired: Option<Version>,
    /// Of the files that were read last; it has no value if they could not be listed.
    stamp: Option<Option<Stamp>>,
    last_valid: Option<Rc<Source>>,
    /// `None` without a volume.
    backup: Option<Backup>,
    has_read_backup: bool,
    /// Why the directory's files are not the current version.
    refusal: Option<Refusal>,
    /// Why the last valid version has not loaded again.
    restore_refusal: Option<Refusal>,
    /// When and why a version could last not go on.
    crash: Option<(Instant, &'static str)>,
    next_check: Instant,
}

impl Versions {
    /// `backup` is the directory for the last valid version, if there is a volume. It has its own, because the script may be
    /// on the same volume, and all files beside the script belong to it.
    pub fn new(
        directory: PathBuf,
        file: String,
        backup: Option<PathBuf>,
        limits: Limits,
        zones: Rc<Zones>,
        now: Instant,
    ) -> Self {
        Self {
            directory,
            file,
            limits,
            zones,
            has_loaded: false,
            current: None,
            candidate: None,
            origin: Origin::Directory,
            retired: None,
            stamp: None,
            last_valid: None,
            backup: backup.map(|directory| Backup::new(directory.join("script"), BACKUP)),
            has_read_backup: false,
            refusal: None,
            restore_refusal: None,
            crash: None,
            next_check: now,
        }
    }

    pub fn all(&mut self) -> impl Iterator<Item = &mut Version> {
        [&mut self.retired, &mut self.current, &mut self.candidate].into_iter().flatten()
    }

    /// The current version, unless it cannot go on.
    pub fn working(&mut self) -> Option<&mut Script> {
        self.current.as_mut().map(|version| &mut version.script).filter(|script| script.failure.is_none())
    }

    pub fn next_check(&self) -> Instant {
        self.next_check
    }

    /// Frees the versions that have ended.
    pub fn clean_up(&mut self, now: Instant) {
        self.retired.take_if(|version| version.script.is_idle());
        if let Some(Version { script, .. }) =
            self.current.take_if(|version| version.script.failure.is_some() && version.script.is_idle())
        {
            let why = script.failure.unwrap_or_default();
            error!(target: "js", "{why}; loading {} again, with new variables", self.file);
            self.crash = Some((now, why));
        }
        let mut left = self.limits.heap_bytes;
        for version in self.all() {
            version.script.limit_heap(left.max(LEAST_HEAP_BYTES));
            left = left.saturating_sub(version.script.heap_bytes());
        }
    }

    /// Begins to load a candidate if there is a reason. Returns whether it has started the call `id`.
    pub fn check(&mut self, id: CallId, now: Instant) -> bool {
        if now < self.next_check {
            return false;
        }
        self.next_check = now + CHECK_INTERVAL;
        if self.candidate.is_some() || self.retired.is_some() {
            return false;
        }
        if self.backup.as_ref().is_some_and(|backup| backup.is_retry_due(now)) {
            self.write_backup(now);
        }
        let Some(source) = self.read_directory(now).or_else(|| self.restore(now)) else { return false };
        let main = source.main().to_owned();
        match Script::new(source, self.limits, self.zones.clone()) {
            Ok(mut script) => {
                let used = self.current.as_ref().map_or(0, |version| version.script.heap_bytes());
                script.limit_heap(self.limits.heap_bytes.saturating_sub(used).max(LEAST_HEAP_BYTES));
                script.load(id, main);
                self.candidate = Some(Version { id, script });
            }
            Err(error) => {
                self.reject(&format!("failed to create the runtime: {error}"), Blame::Surroundings, now)
            }
        }
        self.candidate.is_some()
    }

    /// The directory's files, if they have changed or are due for another attempt.
    fn read_directory(&mut self, now: Instant) -> Option<Rc<Source>> {
        if self.limits.mode == Mode::Project {
            return self.current.is_none().then(|| Rc::new(Source::of_project(&self.directory, &self.file)));
        }
        let stamp = source::stamp(&self.directory).ok();
        if self.stamp.as_ref() == Some(&stamp) {
            let refusal = self.refusal.as_ref()?;
            let may_pass = refusal.blame != Blame::Files || self.current.is_none();
            if !may_pass || now < refusal.retry_at {
                return None;
            }
        } else if let Some(refusal) = &mut self.refusal {
            refusal.is_outdated = true;
        }
        let source = Source::read(&self.directory, &self.file);
        // After a change meanwhile, the files may be of two versions.
        if stamp != source::stamp(&self.directory).ok() {
            return None;
        }
        self.stamp = Some(stamp);
        self.origin = Origin::Directory;
        match source {
            Ok(source) if self.current.as_ref().is_some_and(|version| *version.script.source() == source) => {
                self.refusal = None;
                None
            }
            Ok(source) => Some(Rc::new(source)),
            Err(error) => {
                let why = format!("failed to read {}: {error}", self.directory.display());
                self.reject(&why, Blame::Surroundings, now);
                None
            }
        }
    }

    /// The files of the last valid version, if it must be loaded now.
    fn restore(&mut self, now: Instant) -> Option<Rc<Source>> {
        let is_paused = self.restore_refusal.as_ref().is_some_and(|refusal| now < refusal.retry_at);
        // Without a stamp, the directory has not had its turn.
        if self.current.is_some() || is_paused || self.stamp.is_none() {
            return None;
        }
        let source = self.last_valid(now)?;
        // The same files are tried again from the directory.
        if self.refusal.as_ref().is_some_and(|refusal| refusal.checksum == Some(source.checksum())) {
            return None;
        }
        self.origin = Origin::LastValid;
        Some(source)
    }

    /// The files of the last valid version, which may be those of an earlier container.
    fn last_valid(&mut self, now: Instant) -> Option<Rc<Source>> {
        if self.last_valid.is_none() && !self.has_read_backup {
            self.has_read_backup = true;
            self.last_valid = self.backup.as_mut()?.read(Source::decode, now).map(Rc::new);
        }
        self.last_valid.clone()
    }

    fn write_backup(&mut self, now: Instant) {
        if let (Some(backup), Some(source)) = (&mut self.backup, &self.last_valid) {
            backup.write(source.as_bytes(), now);
        }
    }

    /// Whether these files would replace a valid version.
    pub fn is_edit(&mut self, source: &Source, now: Instant) -> bool {
        self.last_valid(now).is_some_and(|valid| *valid != *source)
    }

    /// Makes the candidate the current version. Returns whether its files differ from those of the version before.
    pub fn accept(&mut self, now: Instant) -> bool {
        let Some(candidate) = self.candidate.take() else { return false };
        let source = candidate.script.source();
        let is_edit = self.last_valid.as_ref() != Some(&source);
        if self.origin == Origin::Directory {
            self.refusal = None;
        } else if self.refusal.is_some() {
            warn!(target: "js", "the last valid version runs in place of the files in {}", self.directory.display());
        }
        if is_edit {
            self.crash = None;
        }
        self.restore_refusal = None;
        self.retired = self.current.replace(candidate);
        self.has_loaded = true;
        self.last_valid = Some(source);
        self.write_backup(now);
        is_edit
    }

    /// Drops the candidate.
    pub fn reject(&mut self, why: &str, blame: Blame, now: Instant) {
        let checksum = self.candidate.take().map(|version| version.script.source().checksum());
        if why.contains("out of memory") && self.must_make_room() {
            warn!(target: "js", "the edited {} finds no room beside the previous version, which therefore ends first", self.file);
            self.retired = self.current.take();
            self.stamp = None;
            self.next_check = now;
            return;
        }
        let (slot, what) = match self.origin {
            Origin::Directory => (&mut self.refusal, self.file.as_str()),
            Origin::LastValid => (&mut self.restore_refusal, "the last valid version"),
        };
        *slot = Some(Refusal::new(slot.take(), why, blame, checksum, now));
        let result =
            if self.current.is_some() { "the previous version goes on" } else { "no script is running" };
        error!(target: "js", "failed to load {what}; {result}: {why}");
        if self.current.is_none() {
            // The last valid version takes over at once.
            self.next_check = now;
        }
    }

    /// Whether an edit that has run out of memory gets the whole heap, as it would after a restart. That costs the current
    /// version its variables, so it happens once for each edit, and only if that version takes a good part of the heap.
    fn must_make_room(&self) -> bool {
        let is_first_attempt = self.refusal.as_ref().is_none_or(|refusal| refusal.is_outdated);
        let used = self.current.as_ref().map_or(0, |version| version.script.heap_bytes());
        is_first_attempt && used > self.limits.heap_bytes / 3
    }

    /// What is wrong with the versions, and what the current one has reported.
    pub fn problems(&self, now: Instant) -> Vec<Problem> {
        let mut problems = Vec::new();
        if let Some(refusal) = &self.refusal {
            let is_restoring = self.origin == Origin::LastValid && self.candidate.is_some();
            let result = if self.current.is_some() || is_restoring {
                "the last valid version goes on"
            } else {
                "no script is running"
            };
            problems.push(refusal.problem(&format!("{} does not load, and {result}", self.file)));
        }
        if let Some(refusal) = &self.restore_refusal {
            problems.push(refusal.problem("the last valid version does not load again"));
        }
        if let Some((_, why)) = self.crash.filter(|(at, _)| now < *at + CRASH_MEMORY) {
            let message = format!(
                "the script was loaded again, with new variables: {why}; correct it, or raise resources.limits.memory"
            );
            problems.push(Problem::new("ScriptRestarted", Cause::Other, message));
        }
        if let Some(backup) = &self.backup {
            problems.extend(backup.write_problem());
            problems.extend(backup.damage_problem(now));
        }
        problems.extend(self.current.iter().flat_map(|version| version.script.problems()));
        problems
    }
}
