//! The copy of the last valid version on the volume, which outlasts the container.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use log::error;
use sampan_guest::mirrored;
use sampan_guest::problems::{Cause, Problem};

use crate::source::Source;

/// The pause after a write has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How long damage stays a problem.
const DAMAGE_MEMORY: Duration = Duration::from_hours(1);
/// More than any version has, with the names of its files.
const MAX_FILE_BYTES: u64 = 2 << 20;

pub struct Backup {
    /// `None` without a volume.
    path: Option<PathBuf>,
    was_read: bool,
    damaged_at: Option<Instant>,
    /// When and why the last write has failed.
    failure: Option<(Instant, String)>,
}

impl Backup {
    /// The copy has its own directory, because the script may be on the same volume, and all files beside it belong to it.
    pub fn new(directory: Option<PathBuf>) -> Self {
        let path = directory.map(|directory| directory.join("script"));
        Self { path, was_read: false, damaged_at: None, failure: None }
    }

    /// What an earlier container has left. Only the first call reads it.
    pub fn take(&mut self, now: Instant) -> Option<Source> {
        let path = self.path.as_ref()?;
        if std::mem::replace(&mut self.was_read, true) {
            return None;
        }
        let decode = |bytes| Source::decode(bytes).ok_or_else(|| io::Error::other("it is damaged"));
        let read = match (remove_oversized(path), mirrored::read(path)) {
            (true, Ok(None)) => Err(io::Error::other("it is damaged")),
            (_, read) => read.transpose()?,
        };
        match read.and_then(decode) {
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
        remove_oversized(path);
        let created = path.parent().map_or(Ok(()), fs::create_dir_all);
        let Err(why) = created.and_then(|()| mirrored::write(path, source.as_bytes())) else {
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

/// Removes the file and its mirror if they are too large to be intact, since reading them could end the container at each
/// start. Returns whether there was such a file.
fn remove_oversized(path: &Path) -> bool {
    let mut was_found = false;
    for file in [path.to_owned(), path.with_added_extension("copy")] {
        if fs::metadata(&file).is_ok_and(|metadata| metadata.len() > MAX_FILE_BYTES) {
            error!(target: "js", "{} is damaged, and is removed", file.display());
            if let Err(why) = fs::remove_file(&file) {
                error!(target: "js", "failed to remove {}: {why}", file.display());
            }
            was_found = true;
        }
    }
    was_found
}
