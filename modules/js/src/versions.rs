//! The versions of the script: the current one, a candidate that is loading, and a retired one whose calls are finishing.
//! A candidate replaces the current version only when it has loaded and its exports are valid.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use sampan_guest::mqtt::wire::topic;

use crate::cron::Schedule;
use crate::engine::{Arguments, CallId, Limits, Plain, Script};
use crate::source::{Source, Stamp};

/// How often the files are checked: WASI cannot watch a directory.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often loading is tried again while no version runs; the script may depend on a service.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The heap that a version gets even if the one before it leaves less.
const LEAST_HEAP_BYTES: usize = 640 << 10;

/// The handlers that a script exports.
#[derive(Default)]
pub struct Exports {
    pub filters: Vec<String>,
    pub schedules: Vec<(String, Schedule)>,
    pub has_http: bool,
    /// The names of the exports that are not handlers.
    pub unknown: Vec<String>,
}

pub struct Version {
    /// The call that has loaded it.
    pub id: CallId,
    pub script: Script,
}

pub struct Versions {
    directory: PathBuf,
    pub file: String,
    limits: Limits,
    /// Whether any version has been accepted.
    pub has_loaded: bool,
    pub current: Option<Version>,
    candidate: Option<Version>,
    retired: Option<Version>,
    /// Of the files that were read last.
    stamp: Option<Stamp>,
    /// The files of the last version that has loaded, while it waits to be loaded again.
    restart: Option<Rc<Source>>,
    next_check: Instant,
    next_retry: Instant,
}

impl Exports {
    /// Checks the result of the call `load`.
    pub fn read(values: Vec<Plain>, unix_seconds: u64) -> Result<Self, String> {
        let mut values = Arguments(values.into_iter());
        let (filters, mut schedules) = (values.texts()?, Vec::new());
        if let Some(filter) =
            filters.iter().find(|filter| !topic::is_filter(filter) || filter.starts_with("$share/"))
        {
            return Err(format!("invalid topic filter \"{filter}\" in the export \"messages\""));
        }
        for expression in values.texts()? {
            let invalid = |why: &str| format!("invalid schedule \"{expression}\": {why}");
            let schedule = Schedule::parse(&expression).map_err(|why| invalid(&why))?;
            schedule.next(unix_seconds).ok_or_else(|| invalid("no date matches it"))?;
            schedules.push((expression, schedule));
        }
        Ok(Self { filters, schedules, has_http: values.integer()? != 0, unknown: values.texts()? })
    }
}

impl Versions {
    pub fn new(directory: PathBuf, file: String, limits: Limits, now: Instant) -> Self {
        let (current, candidate, retired, stamp, restart) = (None, None, None, None, None);
        Self {
            directory,
            file,
            limits,
            has_loaded: false,
            current,
            candidate,
            retired,
            stamp,
            restart,
            next_check: now,
            next_retry: now,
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
            log::error!(target: "js", "{why}; loading {} again, with new variables", self.file);
            (self.restart, self.next_retry) = (Some(script.source()), now);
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
        let script = self.read(now).map(|source| {
            Script::new(source?, self.limits)
                .map_err(|error| format!("failed to create the runtime: {error}"))
        });
        match script {
            Some(Ok(mut script)) => {
                let used = self.current.as_ref().map_or(0, |version| version.script.heap_bytes());
                script.limit_heap(self.limits.heap_bytes.saturating_sub(used).max(LEAST_HEAP_BYTES));
                script.call(id, "load", vec![Plain::Text(self.file.clone())]);
                self.candidate = Some(Version { id, script });
            }
            Some(Err(why)) => self.reject(&why, now),
            None => {}
        }
        self.candidate.is_some()
    }

    /// The files to load now, if any.
    fn read(&mut self, now: Instant) -> Option<Result<Rc<Source>, String>> {
        let stamp = Some(Stamp::read(&self.directory));
        if stamp == self.stamp {
            if self.current.is_some() || now < self.next_retry {
                return None;
            } else if let Some(source) = &self.restart {
                return Some(Ok(source.clone()));
            }
        }
        let source = Source::read(&self.directory);
        // After a change meanwhile, the files may be of two versions.
        self.stamp = Some(stamp.filter(|before| *before == Stamp::read(&self.directory))?);
        match source {
            Ok(source) if self.current.as_ref().is_some_and(|version| *version.script.source() == source) => {
                None
            }
            Ok(source) => Some(Ok(Rc::new(source))),
            Err(error) => Some(Err(format!("failed to read {}: {error}", self.directory.display()))),
        }
    }

    /// Makes the candidate the current version. Returns whether its files differ from those of the version before.
    pub fn accept(&mut self) -> bool {
        let is_edit = self.restart.take() != self.candidate.as_ref().map(|version| version.script.source());
        self.retired = std::mem::replace(&mut self.current, self.candidate.take());
        self.has_loaded = true;
        is_edit
    }

    /// Drops the candidate.
    pub fn reject(&mut self, why: &str, now: Instant) {
        (self.candidate, self.next_retry) = (None, now + RETRY_INTERVAL);
        let result =
            if self.current.is_some() { "the previous version goes on" } else { "no script is running" };
        log::error!(target: "js", "failed to load {}; {result}: {why}", self.file);
    }
}
