//! What the opening of a store does about a damaged log: it reports the damage, and keeps the evidence of a loss.
//!
//! A loss is described in a note beside the evidence. Each later opening reports it again, until the user removes the note.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use sampan_util::{bounded, file, kept};

use super::config::{DurableConfig, LostWrites};
use super::dir::DataDir;
use super::error::OpenError;
use crate::command::Command;
use crate::types::Op;
use crate::wal::{Damage, LostEntries};

const NOTE: &str = "lost-writes.txt";
/// How many keys a message names. The note has all of them.
const NAMED_KEYS: usize = 3;

/// What has happened last to each key.
type Changes = BTreeMap<String, &'static str>;

/// Reports the damage, or refuses it.
pub(super) fn handle(dir: &DataDir, config: &DurableConfig, damage: &Damage) -> Result<(), OpenError> {
    let Some(lost) = &damage.lost else {
        // The segments of a loss that was reported stay until the next checkpoint.
        let name = damage.path.file_name().unwrap_or_default();
        if !dir.set_aside_directories().iter().any(|aside| aside.join(name).is_file()) {
            kept::repaired_by(&damage.path, &damage.why, "no write is lost");
        }
        return Ok(());
    };
    if config.lost_writes == LostWrites::Refuse {
        return Err(OpenError::corrupt(&damage.path, &damage.why, dir.kept_snapshot()));
    }
    let changes = changes_of(lost);
    let message = describe(damage, lost, &changes);
    match keep_evidence(dir, damage, &note_text(&message, lost, &changes)) {
        Ok(note) => report(&note, &message),
        Err(error) => {
            tracing::warn!(%error, "failed to keep the damaged log as evidence");
            kept::lost_as(&dir.wal().join(NOTE), message);
        }
    }
    Ok(())
}

/// Reports the losses of earlier runs whose notes are still there.
pub(super) fn report_earlier(dir: &DataDir) {
    for aside in dir.set_aside_directories() {
        let note = aside.join(NOTE);
        if let Ok(text) = bounded::read_small_string(&note) {
            report(&note, text.lines().next().unwrap_or_default());
        }
    }
}

fn report(note: &Path, message: &str) {
    let cure =
        format!("make them again, and then remove {}, which lists those that can be read", note.display());
    kept::lost_as(note, format!("{message}; {cure}"));
}

fn describe(damage: &Damage, lost: &LostEntries, changes: &Changes) -> String {
    let mut message = format!("{} is damaged ({}): ", damage.path.display(), damage.why);
    message += &match lost.count {
        Some(count) => format!("the writes in the log's last {count} entries are lost"),
        None => format!("any writes after the log's entry {} are lost", lost.after),
    };
    if !changes.is_empty() {
        let named: Vec<&str> = changes.keys().take(NAMED_KEYS).map(String::as_str).collect();
        message += &format!(", such as those to {}", named.join(", "));
    }
    message
}

/// The changes of the lost entries, as far as these can be read.
fn changes_of(lost: &LostEntries) -> Changes {
    let mut changes = Changes::new();
    for payload in &lost.payloads {
        let Ok(Command::Txn { txn, .. }) = Command::from_bytes(payload) else { continue };
        for op in &txn.success {
            let (key, change) = match op {
                Op::Put { key, .. } => (key, "written"),
                Op::Delete { key, .. } => (key, "deleted"),
                _ => continue,
            };
            changes.insert(key.escape_ascii().to_string(), change);
        }
    }
    changes
}

fn note_text(message: &str, lost: &LostEntries, changes: &Changes) -> String {
    let mut text = format!("{message}\n\n");
    text += &match lost.count.map(|count| count.saturating_sub(lost.payloads.len() as u64)) {
        Some(0) => String::new(),
        Some(count) => format!("{count} of these entries cannot be read, so their keys are missing here.\n"),
        None => "Entries that cannot be read are missing here.\n".to_owned(),
    };
    for (key, change) in changes {
        text += &format!("{change} {key}\n");
    }
    text
}

/// Writes the note, and links the log's segments beside it. Returns the note's path.
fn keep_evidence(dir: &DataDir, damage: &Damage, text: &str) -> io::Result<PathBuf> {
    let aside = dir.make_aside_directory()?;
    let note = aside.join(NOTE);
    file::replace_private(&note, text.as_bytes())?;
    file::sync_directory(dir.path())?;
    for segment in &damage.segments {
        let link = aside.join(segment.file_name().unwrap_or_default());
        if let Err(error) = std::fs::hard_link(segment, link) {
            tracing::warn!(path = %segment.display(), %error, "failed to keep a damaged segment as evidence");
        }
    }
    Ok(note)
}
