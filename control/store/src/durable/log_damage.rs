//! What the opening of a store does about a damaged log: it reports the damage, and keeps the evidence of a loss.
//!
//! A loss is described in a note beside the evidence. Each later opening reports it again, until the user removes the note.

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

/// Reports the damage, or refuses it.
pub(super) fn handle(dir: &DataDir, config: &DurableConfig, damage: &Damage) -> Result<(), OpenError> {
    let Some(lost) = &damage.lost else {
        kept::repaired(&damage.path, format_args!("{}, which has cost no write", damage.why));
        return Ok(());
    };
    if config.lost_writes == LostWrites::Refuse {
        return Err(OpenError::corrupt(&damage.path, &damage.why, dir.kept_snapshot()));
    }
    let keys = keys_of(lost);
    let message = describe(damage, lost, &keys);
    match keep_evidence(dir, damage, &message, &keys) {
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
    let cure = format!("apply them again, and then remove {}, which lists them", note.display());
    kept::lost_as(note, format!("{message}; {cure}"));
}

fn describe(damage: &Damage, lost: &LostEntries, keys: &[String]) -> String {
    let mut message = format!("{} is damaged ({}): ", damage.path.display(), damage.why);
    message += &match lost.count {
        Some(count) => format!("the writes in the log's last {count} entries are lost"),
        None => format!("any writes after the log's entry {} are lost", lost.after),
    };
    if !keys.is_empty() {
        let named = keys.get(..NAMED_KEYS).unwrap_or(keys);
        message += &format!(", such as those to {}", named.join(", "));
    }
    message
}

/// The keys that the lost entries would have changed, each once, as far as these can be read.
fn keys_of(lost: &LostEntries) -> Vec<String> {
    let mut keys = Vec::new();
    for payload in &lost.payloads {
        let Ok(Command::Txn { txn, .. }) = Command::from_bytes(payload) else { continue };
        for op in &txn.success {
            if let Op::Put { key, .. } | Op::Delete { key, .. } = op {
                keys.push(key.escape_ascii().to_string());
            }
        }
    }
    keys.sort();
    keys.dedup();
    keys
}

/// Writes the note, and links the log's segments beside it. Returns the note's path.
fn keep_evidence(dir: &DataDir, damage: &Damage, message: &str, keys: &[String]) -> io::Result<PathBuf> {
    let aside = dir.make_aside_directory()?;
    let note = aside.join(NOTE);
    file::replace_private(&note, format!("{message}\n\n{}\n", keys.join("\n")).as_bytes())?;
    file::sync_directory(dir.path())?;
    for segment in &damage.segments {
        let link = aside.join(segment.file_name().unwrap_or_default());
        if let Err(error) = std::fs::hard_link(segment, link) {
            tracing::warn!(path = %segment.display(), %error, "failed to keep a damaged segment as evidence");
        }
    }
    Ok(note)
}
