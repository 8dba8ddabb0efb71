//! The copy of the last valid version on a volume, which outlasts the container. The caller keeps its content.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use sampan_guest::mirrored;
use sampan_guest::problems::{Cause, Problem};

/// How long damage stays a problem.
const DAMAGE_MEMORY: Duration = Duration::from_hours(1);

#[derive(Clone, Copy)]
pub struct Policy {
    /// What the files are called in messages, such as `script`.
    pub subject: &'static str,
    /// The pause after a write has failed.
    pub retry_pause: Duration,
    /// More than an intact copy has.
    pub max_bytes: u64,
}

pub struct Backup {
    pub path: PathBuf,
    policy: Policy,
    damaged_at: Option<Instant>,
    /// When and why the last write has failed.
    failure: Option<(Instant, String)>,
}

impl Backup {
    pub fn new(path: PathBuf, policy: Policy) -> Self {
        Self { path, policy, damaged_at: None, failure: None }
    }

    /// What an earlier container has left. A copy that `decode` refuses is damaged, which is logged.
    pub fn read<T>(&mut self, decode: impl FnOnce(Vec<u8>) -> Option<T>, now: Instant) -> Option<T> {
        let was_oversized = self.remove_oversized();
        let why = match mirrored::read(&self.path).map(|bytes| bytes.map(decode)) {
            Ok(Some(Some(version))) => return Some(version),
            Ok(None) if !was_oversized => return None,
            Ok(_) => "it is damaged".to_owned(),
            Err(error) => error.to_string(),
        };
        log::error!(
            "failed to read the last valid {} from {}: {why}",
            self.policy.subject,
            self.path.display()
        );
        self.damaged_at = Some(now);
        None
    }

    /// Replaces or repairs the copy, and writes nothing if it is the same. Returns whether it has this content now.
    pub fn write(&mut self, content: &[u8], now: Instant) -> bool {
        self.remove_oversized();
        let missing = self.path.parent().filter(|directory| !directory.is_dir());
        let created = missing.map_or(Ok(()), fs::create_dir_all);
        let Err(why) = created.and_then(|()| mirrored::write(&self.path, content)) else {
            self.failure = None;
            return true;
        };
        let message =
            format!("failed to keep a copy of the {} in {}: {why}", self.policy.subject, self.path.display());
        if self.failure.is_none() {
            log::warn!("{message}");
        }
        self.failure = Some((now, message));
        false
    }

    /// Whether it is time to repeat a write that has failed.
    pub fn is_retry_due(&self, now: Instant) -> bool {
        self.failure.as_ref().is_some_and(|(at, _)| now >= *at + self.policy.retry_pause)
    }

    pub fn remove(&self) {
        for file in self.files() {
            _ = fs::remove_file(file);
        }
    }

    /// `StorageFull`, while the last write has failed.
    pub fn write_problem(&self) -> Option<Problem> {
        let (_, why) = self.failure.as_ref()?;
        let message = format!("{why}; mount a writable claim there, or make room on it");
        Some(Problem::new("StorageFull", Cause::Other, message))
    }

    /// `DataLost`, for a while after a read has found damage.
    pub fn damage_problem(&self, now: Instant) -> Option<Problem> {
        self.damaged_at.filter(|at| now < *at + DAMAGE_MEMORY)?;
        let subject = self.policy.subject;
        let message = format!("the copy of the {subject}'s last valid version is damaged; check the disk");
        Some(Problem::new("DataLost", Cause::Other, message))
    }

    fn files(&self) -> [PathBuf; 2] {
        [self.path.with_added_extension("copy"), self.path.clone()]
    }

    /// Removes the file and its mirror if they are too large to be intact, since reading them could end the container at
    /// each start. Returns whether there was such a file.
    fn remove_oversized(&self) -> bool {
        let mut was_found = false;
        for file in self.files() {
            if fs::metadata(&file).is_ok_and(|metadata| metadata.len() > self.policy.max_bytes) {
                log::error!("{} is damaged, and is removed", file.display());
                if let Err(why) = fs::remove_file(&file) {
                    log::error!("failed to remove {}: {why}", file.display());
                }
                was_found = true;
            }
        }
        was_found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_cannot_be_written_is_a_problem_and_is_due_again_after_the_pause() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        let policy = Policy { subject: "map", retry_pause: Duration::from_secs(30), max_bytes: 100 };
        let mut backup = Backup::new(data.join("copy"), policy);
        let start = Instant::now();
        fs::write(&data, "no directory").unwrap();
        assert!(!backup.write(b"a", start) && backup.write_problem().is_some());
        assert!(!backup.is_retry_due(start) && backup.is_retry_due(start + policy.retry_pause));
        fs::remove_file(&data).unwrap();
        assert!(backup.write(b"a", start) && backup.write_problem().is_none());
        assert_eq!(backup.read(Some, start).unwrap(), b"a");
    }
}
