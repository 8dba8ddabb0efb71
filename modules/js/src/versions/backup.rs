//! The copy of the last valid version on the volume, which outlasts the container.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use log::error;
use sampan_guest::mirrored;
use sampan_guest::problems::{Cause, Problem};

use crate::source::Source;

/// The pause after a write has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How long damage stays a problem.
const DAMAGE_MEMORY: Duration = Duration::from_hours(1);

pub struct Backup {
    /// `None` without a volume.
    path: Option<PathBuf>,
    was_read: bool,
    damaged_at: Option<Instant>,
    /// When and why the last write has failed.
    failure: Option<(Instant, String)>,
}

impl Backup {
    pub fn new(path: Option<PathBuf>) -> Self {
        Self { path, was_read: false, damaged_at: None, failure: None }
    }

    /// What an earlier container has left. Only the first call reads it.
    pub fn take(&mut self, now: Instant) -> Option<Source> {
        let path = self.path.as_ref()?;
        if std::mem::replace(&mut self.was_read, true) {
            return None;
        }
        let decode = |bytes| Source::decode(bytes).ok_or_else(|| io::Error::other("it is damaged"));
        match mirrored::read(path).transpose()?.and_then(decode) {
            Ok(source) => Some(source),
            Err(why) => {
                error!(target: "js", "failed to read the last valid version from {}: {why}", path.display());
                self.damaged_at = Some(now);
                None
            }
        }
    }

    pub fn write(&mut self, source: &Source, now: Instant) {
        let Some(path) = &self.path else { return };
        let Err(why) = mirrored::write(path, source.as_bytes()) else {
            self.failure = None;
            return;
        };
        let message = format!("failed to keep a copy of the script in {}: {why}", path.display());
        if self.failure.is_none() {
            error!(target: "js", "{message}");
        }
        self.failure = Some((now, message));
    }

    /// Repeats a write that has failed, if that is due.
    pub fn retry(&mut self, source: &Source, now: Instant) {
        if self.failure.as_ref().is_some_and(|(at, _)| now >= *at + RETRY_INTERVAL) {
            self.write(source, now);
        }
    }

    pub fn problems(&self, now: Instant) -> Vec<Problem> {
        let mut problems = Vec::new();
        if let Some((_, why)) = &self.failure {
            let message = format!("{why}; mount a writable claim there, or raise its storage");
            problems.push(Problem::new("StorageFull", Cause::Other, message));
        }
        if self.damaged_at.is_some_and(|at| now < at + DAMAGE_MEMORY) {
            let message = "the copy of the script's last valid version is damaged; check the disk";
            problems.push(Problem::new("DataLost", Cause::Other, message));
        }
        problems
    }
}
