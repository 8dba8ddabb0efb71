//! Tells whether the messages that arrive may have been delivered by a run that was killed.
//!
//! A broker that was killed too, as in a power cut, repeats its last messages without marking them as duplicates. So after a
//! kill, each message that waits at the broker may be one. A file that a regular stop removes shows the kill.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::lag;

const MARKER: &str = "running";
/// A busy broker may never seem to have sent its whole backlog.
const MAX_DURATION: Duration = Duration::from_mins(5);

pub struct Recovery {
    marker: PathBuf,
    pub is_active: bool,
}

impl Recovery {
    pub fn open(data: &Path) -> Self {
        let marker = data.join(MARKER);
        let is_active = marker.exists();
        if let Err(error) = fs::write(&marker, "") {
            log::warn!("failed to create {}: {error}", marker.display());
        }
        Self { marker, is_active }
    }

    /// Takes since when the broker could have sent all that it has. Times count from [`Recovery::open`].
    pub fn observe(&mut self, free_since: Option<Duration>, now: Duration) {
        if lag::is_caught_up(free_since, now) || now >= MAX_DURATION {
            self.is_active = false;
        }
    }

    /// Records a regular stop. An unfinished recovery is left to the next run.
    pub fn close(self) {
        if !self.is_active {
            // A file that stays only causes a needless recovery.
            _ = fs::remove_file(self.marker);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_follows_a_kill_and_lasts_until_the_broker_has_nothing_more() {
        for (free_since, seconds, is_active) in
            [(None, 60, true), (Some(59), 60, true), (Some(50), 60, false), (None, 300, false)]
        {
            let data = tempfile::tempdir().unwrap();
            assert!(!Recovery::open(data.path()).is_active);
            let mut recovery = Recovery::open(data.path());
            recovery.observe(free_since.map(Duration::from_secs), Duration::from_secs(seconds));
            assert_eq!(recovery.is_active, is_active);
            recovery.close();
            assert_eq!(Recovery::open(data.path()).is_active, is_active);
        }
    }
}
