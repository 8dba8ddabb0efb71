//! The last good snapshot beside the data: to restore from when a file is damaged.
//!
//! Written on request; else at most once per interval, and only if something changed since.

use std::io::{self, Write};
use std::time::{Duration, SystemTime};

use super::dir::DataDir;
use super::shared::Shared;
use crate::snapshot;
use crate::storage::StorageError;
use sampan_util::error::chain;
use sampan_util::file::{AtomicFile, Durability, Mode};

#[derive(Debug)]
pub(super) struct LastGood {
    interval: Duration,
    written: Option<SystemTime>,
    /// The newest change that the snapshot has, as far as this process wrote it.
    changed: Option<u64>,
}

impl LastGood {
    pub(super) fn new(dir: &DataDir, interval: Duration) -> Self {
        let written = dir.kept_snapshot().and_then(|path| std::fs::metadata(path).ok()?.modified().ok());
        Self { interval, written, changed: None }
    }

    /// A failure leaves the old snapshot in place and the store running.
    pub(super) fn write_if_due(&mut self, shared: &Shared) {
        let changed = shared.core.state.read().position.changed;
        if shared.is_read_only() || !self.is_due(changed, SystemTime::now()) {
            return;
        }
        if let Err(error) = self.write(shared) {
            tracing::warn!(error = chain(&error), "failed to write the last good snapshot");
        }
    }

    /// Writes it whether or not it is due.
    pub(super) fn write(&mut self, shared: &Shared) -> Result<(), StorageError> {
        if shared.is_read_only() {
            return Err(StorageError::ReadOnly);
        }
        self.changed = Some(write(shared)?);
        self.written = Some(SystemTime::now());
        shared.begin_checkpoint();
        Ok(())
    }

    fn is_due(&self, changed: u64, now: SystemTime) -> bool {
        if self.interval.is_zero() || changed == 0 || self.changed == Some(changed) {
            return false;
        }
        // A clock that went back counts as a long time.
        self.written
            .is_none_or(|written| now.duration_since(written).map_or(true, |age| age >= self.interval))
    }
}

fn write(shared: &Shared) -> Result<u64, StorageError> {
    // Values that are not encrypted are in it as they are, so only its owner may read it.
    let new = AtomicFile::create(&shared.dir.last_good(), Mode::PRIVATE)?;
    let mut file = io::BufWriter::new(new.file());
    let header = snapshot::produce(&shared.core, |piece| file.write_all(&piece).map_err(StorageError::Io))?;
    file.into_inner().map_err(io::IntoInnerError::into_error)?;
    new.commit(Durability::Full)?;
    Ok(header.changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_due_when_it_is_old_and_something_changed() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(100_000);
        let at = |seconds| Some(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds));
        // interval, written, its newest change, newest change, due
        let table = [
            (0, None, None, 5, false),
            (3_600, None, None, 0, false),
            (3_600, None, None, 5, true),
            (3_600, at(99_000), None, 5, false),
            (3_600, at(90_000), None, 5, true),
            (3_600, at(90_000), Some(5), 5, false),
            (3_600, at(90_000), Some(5), 6, true),
            (3_600, at(200_000), None, 5, true),
        ];
        for (interval, written, changed, newest, due) in table {
            let last_good = LastGood { interval: Duration::from_secs(interval), written, changed };
            assert_eq!(last_good.is_due(newest, now), due, "{last_good:?} {newest}");
        }
    }
}
