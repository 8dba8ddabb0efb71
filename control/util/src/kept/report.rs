//! The damage that this process has found. Like the log, the list belongs to the process; a program that embeds several
//! clusters tells their findings apart by the data directory.

use std::fmt::Display;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::table;

/// The most findings of each outcome that are kept. All are logged.
const MAX_FINDINGS: usize = 32;

static FINDINGS: Mutex<Vec<Finding>> = Mutex::new(Vec::new());

/// The inode, size and modification time of a file; `None` if it is missing.
type Version = Option<(u64, u64, i64, i64)>;

/// What has become of a damaged file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It was made or fetched again, or will be.
    Repaired,
    /// It cannot be. The finding stands until the file is replaced or removed.
    Lost,
}

/// A damaged file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// What has become of it.
    pub outcome: Outcome,
    /// A sentence with the file, the damage, and the repair or the cure.
    pub message: String,
    path: PathBuf,
    version: Version,
}

fn version(path: &Path) -> Version {
    let file = path.symlink_metadata().ok()?;
    Some((file.ino(), file.size(), file.mtime(), file.mtime_nsec()))
}

/// Reports a damaged file that is made or fetched again.
pub fn repaired(path: &Path, why: impl Display) {
    let repair = table::find(path).and_then(|row| row.repair).unwrap_or("it is not used");
    repaired_by(path, why, repair);
}

/// The same for a file that has several repairs.
pub fn repaired_by(path: &Path, why: impl Display, repair: &str) {
    record(Outcome::Repaired, path, format!("{} is damaged ({why}): {repair}", path.display()));
}

/// Reports a damaged file that cannot be made again; returns the message.
pub fn lost(path: &Path, why: impl Display) -> String {
    let message = describe_loss(path, why);
    lost_as(path, message.clone());
    message
}

/// Reports a loss with a message of its own, which stands until `path` is replaced or removed.
pub fn lost_as(path: &Path, message: String) {
    record(Outcome::Lost, path, message);
}

/// Ends the loss of a file that has passed its check after all: its read error has passed.
pub fn cured(path: &Path) {
    FINDINGS.lock().retain(|finding| finding.path != path || finding.outcome != Outcome::Lost);
}

/// A sentence with a damaged file, what is lost with it, and the cure.
pub fn describe_loss(path: &Path, why: impl Display) -> String {
    let loss = table::find(path).and_then(|row| row.loss).unwrap_or("its content is lost");
    format!("{} is damaged ({why}): {loss}", path.display())
}

fn record(outcome: Outcome, path: &Path, message: String) {
    let finding = Finding { outcome, message, path: path.to_owned(), version: version(path) };
    {
        let mut findings = FINDINGS.lock();
        // A file may be read many times before it is written again.
        if findings.contains(&finding) {
            return;
        }
        findings.retain(|other| other.path != finding.path || other.outcome != outcome);
        let is_alike = |other: &Finding| other.outcome == outcome;
        if findings.iter().filter(|other| is_alike(other)).count() >= MAX_FINDINGS
            && let Some(oldest) = findings.iter().position(is_alike)
        {
            findings.remove(oldest);
        }
        findings.push(finding.clone());
    }
    match outcome {
        Outcome::Repaired => tracing::warn!("{}", finding.message),
        Outcome::Lost => tracing::error!("{}", finding.message),
    }
}

/// The messages of the findings below a directory with this outcome, the oldest first.
#[must_use]
pub fn findings(directory: &Path, outcome: Outcome) -> Vec<String> {
    // The disk is not touched under the lock, nor at all while there is no finding.
    let mut found = FINDINGS.lock().clone();
    found.retain(|finding| finding.outcome == outcome);
    if found.is_empty() {
        return Vec::new();
    }
    let resolved = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    found.retain(|finding| finding.path.starts_with(directory) || finding.path.starts_with(&resolved));
    if outcome == Outcome::Lost {
        found.retain(|finding| version(&finding.path) == finding.version);
    }
    found.into_iter().map(|finding| finding.message).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_stands_until_its_file_is_replaced_and_concerns_only_its_directory() {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let blob = own.path().join("images/blobs/sha256/00");
        std::fs::create_dir_all(blob.parent().unwrap()).unwrap();
        std::fs::write(&blob, "wrong").unwrap();
        lost(&blob, "it has another digest");
        let message = lost(&blob, "it has another digest");
        assert!(message.contains("sha256/00") && message.contains("sampan image import"), "{message}");
        assert_eq!(findings(own.path(), Outcome::Lost), [message]);
        assert!(findings(own.path(), Outcome::Repaired).is_empty());
        assert!(findings(other.path(), Outcome::Lost).is_empty());
        crate::file::replace_private(&blob, b"right").unwrap();
        assert!(findings(own.path(), Outcome::Lost).is_empty());
    }
}
