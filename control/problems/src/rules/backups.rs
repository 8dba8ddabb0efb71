//! Scheduled backups that fail, lack data or are late, and those whose passphrase only the machine has.

use jiff::SignedDuration;
use sampan_api::phases::SnapshotReason;
use serde_json::Value;

use super::fields::{after, condition_with, name_of, problem, text, time, transition};
use crate::Severity::Warning;
use crate::inspection::Relation;
use crate::{Inspection, Problem};

/// How long after its time a backup may end.
const GRACE: SignedDuration = SignedDuration::from_hours(1);

/// The annotation of a `SnapshotSchedule` with the ID of the passphrase that its owner has fetched.
pub const PASSPHRASE_FETCHED: &str = "sampan.dev/passphrase-fetched";

pub(crate) fn schedule(inspection: &mut Inspection, schedule: &Value) {
    passphrase(inspection, schedule);
    outcome(inspection, schedule);
}

fn passphrase(inspection: &mut Inspection, schedule: &Value) {
    let id = text(schedule, "/status/passphraseId");
    let fetched = schedule.pointer("/metadata/annotations").and_then(|all| all.get(PASSPHRASE_FETCHED));
    if id.is_empty() || fetched.and_then(Value::as_str) == Some(id) {
        return;
    }
    let destination = text(schedule, "/status/destination");
    let message = format!(
        "a new machine needs the passphrase of the backups in {destination}, and nobody has fetched it"
    );
    let cure = "run 'sampan snapshot passphrase' on a server, and keep what it prints away from that machine";
    let found = problem(name_of(schedule), Warning, "BackupPassphraseNotFetched", message, cure.to_owned());
    inspection.report(found, Relation::None);
}

fn outcome(inspection: &mut Inspection, schedule: &Value) {
    let destination = text(schedule, "/status/destination");
    let (reason, since, what, cure) = if let Some(ready) = condition_with(schedule, "Ready", "False") {
        let (reason, what, cure) = match text(ready, "/reason").parse().unwrap_or_default() {
            SnapshotReason::Incomplete => (
                "BackupIncomplete",
                "is not sound",
                "name a destination if there is none, bring back a node that is away, or stop what writes to a claim from outside its pods",
            ),
            SnapshotReason::Missing => (
                "BackupMissing",
                "is missing",
                "the next one ends this; 'sampan snapshot save' covers the time until then",
            ),
            SnapshotReason::NotMounted => (
                "BackupFailing",
                "has failed",
                "mount the disk. If the directory has left it on purpose, delete this SnapshotSchedule and the disk's line in /etc/fstab",
            ),
            SnapshotReason::NoSpace => (
                "BackupFailing",
                "has failed",
                "free space there, or use a larger disk; it is tried again by itself",
            ),
            SnapshotReason::Failed | SnapshotReason::Saved if destination.starts_with("s3://") => (
                "BackupFailing",
                "has failed",
                "check the link, the bucket and its keys; it is tried again by itself",
            ),
            SnapshotReason::Failed | SnapshotReason::Saved => (
                "BackupFailing",
                "has failed",
                "check that the directory's disk works, and that the server's user may write there; it is tried again by itself",
            ),
        };
        (reason, transition(ready), format!("{what}: {}", text(ready, "/message")), cure)
    } else if let Some(due) =
        time(schedule, "/status/nextTime").filter(|due| inspection.has_passed(after(*due, GRACE)))
    {
        let cure = "it may still be under way on a slow link. Otherwise give each server --snapshot-schedule, since only the leader saves";
        ("BackupLate", Some(due), format!("was due at {due}, and is not there"), cure)
    } else {
        return;
    };
    let last = match time(schedule, "/status/lastSound/time") {
        Some(time) => format!("the last sound one is of {time}"),
        None => "there is no sound one".to_owned(),
    };
    let message = format!("the backup to {destination} {what}; {last}");
    let found = Problem { since, ..problem(name_of(schedule), Warning, reason, message, cure.to_owned()) };
    inspection.report(found, Relation::None);
}
