//! The status of a `SnapshotSchedule`, from the last attempt and the files that are there. Pure.

use std::path::PathBuf;

use jiff::Timestamp;
use sampan_api::phases::SnapshotReason;
use sampan_api::time::format_seconds;
use sampan_backup::{BackupError, Outcome, Stored};
use serde::{Deserialize, Serialize};

/// The most characters of a message.
const MAX_MESSAGE: usize = 1000;

/// The fields are described in the kind's definition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Status {
    pub(super) destination: String,
    pub(super) schedule: String,
    pub(super) server: String,
    pub(super) has_data: bool,
    pub(super) has_keys: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) passphrase_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) mount_point: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) next_time: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_sound: Option<Sound>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_failure: Option<Failure>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    conditions: Vec<Condition>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Sound {
    name: String,
    time: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Failure {
    time: String,
    message: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Condition {
    r#type: String,
    status: String,
    reason: SnapshotReason,
    message: String,
    last_transition_time: String,
}

/// What has become of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Attempt {
    pub(super) begun: Timestamp,
    pub(super) reason: SnapshotReason,
    /// The file's name if it is sound, and else what is wrong.
    pub(super) message: String,
}

impl Attempt {
    pub(super) fn new(begun: Timestamp, outcome: Outcome) -> Self {
        let (reason, message) = match outcome {
            Outcome::Saved { name, flaws } if flaws.is_empty() => (SnapshotReason::Saved, name),
            Outcome::Saved { flaws, .. } => (SnapshotReason::Incomplete, flaws.join("; ")),
            Outcome::Failed(error) => {
                let reason = match error {
                    BackupError::NotMounted { .. } => SnapshotReason::NotMounted,
                    BackupError::NoSpace { .. } => SnapshotReason::NoSpace,
                    _ => SnapshotReason::Failed,
                };
                (reason, sampan_util::error::chain(&error))
            }
        };
        Self { begun, reason, message: message.chars().take(MAX_MESSAGE).collect() }
    }

    /// The reason of its warning event, if it gets one.
    pub(super) fn event(&self) -> Option<&'static str> {
        match self.reason {
            SnapshotReason::Saved => None,
            SnapshotReason::Incomplete => Some("SnapshotIncomplete"),
            _ => Some("SnapshotFailed"),
        }
    }
}

impl Status {
    /// The status for these settings, with what an earlier one knows of the same destination.
    pub(super) fn continued(settings: Self, before: Self) -> Self {
        if settings.destination != before.destination {
            return settings;
        }
        Self {
            // Another server has other disks.
            mount_point: before.mount_point.filter(|_| before.server == settings.server),
            last_sound: before.last_sound,
            last_failure: before.last_failure,
            conditions: before.conditions,
            ..settings
        }
    }

    pub(super) fn record_attempt(&mut self, attempt: &Attempt) {
        let time = format_seconds(attempt.begun);
        let message = attempt.message.clone();
        let is_sound = attempt.reason == SnapshotReason::Saved;
        if is_sound {
            self.last_sound = Some(Sound { name: message.clone(), time: time.clone() });
        } else {
            self.last_failure = Some(Failure { time: time.clone(), message: message.clone() });
        }
        let status = if is_sound { "True" } else { "False" }.to_owned();
        let same = self.conditions.pop().filter(|before| before.status == status);
        self.conditions = vec![Condition {
            r#type: "Ready".to_owned(),
            status,
            reason: attempt.reason,
            message,
            last_transition_time: same.map_or(time, |same| same.last_transition_time),
        }];
    }

    /// The files decide which is the last sound one, since it may have been deleted. They are the newest first.
    pub(super) fn record_files(&mut self, files: &[Stored], now: Timestamp) {
        let last = self.last_sound.take().map(|sound| sound.name);
        // After a restore, the cluster's earlier files are foreign.
        let is_ours = |file: &Stored| file.is_own || last.as_ref() == Some(&file.listed.name);
        let newest = files.iter().find(|file| is_ours(file) && file.is_sound());
        self.last_sound = newest
            .map(|file| Sound { name: file.listed.name.clone(), time: format_seconds(file.listed.time) });
        let Some(ready) = self.conditions.first_mut().filter(|ready| ready.reason == SnapshotReason::Saved)
        else {
            return;
        };
        match &self.last_sound {
            Some(sound) => ready.message.clone_from(&sound.name),
            None => {
                "False".clone_into(&mut ready.status);
                ready.reason = SnapshotReason::Missing;
                "its files are gone, or lack the keys or the data that a new machine needs"
                    .clone_into(&mut ready.message);
                ready.last_transition_time = format_seconds(now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_whose_files_are_gone_is_not_ready_until_its_next_snapshot() {
        let now = Timestamp::UNIX_EPOCH;
        let saved = Attempt::new(now, Outcome::Saved { name: "first".to_owned(), flaws: Vec::new() });
        let mut status = Status::default();
        status.record_attempt(&saved);
        status.record_files(&[], now);
        assert_eq!((status.conditions[0].status.as_str(), &status.last_sound), ("False", &None));
        status.record_attempt(&saved);
        assert_eq!(status.conditions[0].status, "True");
    }
}
