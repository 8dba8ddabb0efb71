//! Finds the queue of each output after the configuration has changed. A queue with readings is never removed.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use sampan_guest::mqtt::Queue;

use crate::config::Output;

/// The directory of all queues.
pub fn directory(data: &Path) -> PathBuf {
    data.join("queues")
}

/// Gives an output whose destination was edited its former queue, and returns the names of the queues that have
/// readings and no output.
pub fn assign(directory: &Path, outputs: &[Output]) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut orphans = Vec::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type()?.is_dir() && !outputs.iter().any(|output| output.id == name) {
            orphans.push(name);
        }
    }
    let new: Vec<_> = outputs.iter().filter(|output| !directory.join(&output.id).exists()).collect();
    // Only if one has gone and one has come is it certain that they are the same.
    if let ([orphan], [output]) = (orphans.as_slice(), new.as_slice())
        && orphan.strip_prefix(output.kind).is_some_and(|rest| rest.starts_with('-'))
    {
        fs::rename(directory.join(orphan), directory.join(&output.id))?;
        return Ok(Vec::new());
    }
    let mut kept = Vec::new();
    for name in orphans {
        let path = directory.join(&name);
        if Queue::open(&path, u64::MAX)?.is_empty() {
            Queue::remove(&path)?;
        } else {
            kept.push(name);
        }
    }
    Ok(kept)
}
