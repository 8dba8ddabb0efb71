//! The ends of logs: sampan's own, the events that it recorded, and the containers'.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use sampan_kubelet::server::cri_log::{self, Stream};
use serde_json::Value;

use crate::archive::{Archive, Content};
use crate::objects;
use crate::process::{EVENT_LOG, OWN_LOG, Process, ROTATED};
use crate::state::SecretCoverage;

/// The most bytes of one log.
pub(crate) const MAX_LOG: u64 = 1 << 20;

/// The last `size` bytes of files, which are given oldest first, from the beginning of a line on.
pub(crate) fn tail(files: &[PathBuf], size: u64) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    for path in files.iter().rev() {
        let mut file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !text.is_empty() => continue,
            file => file?,
        };
        let wanted = size.saturating_sub(text.len() as u64);
        let start = file.metadata()?.len().saturating_sub(wanted);
        file.seek(SeekFrom::Start(start))?;
        let mut older = sampan_util::bounded::read_to_end(file.take(wanted), wanted)?;
        older.append(&mut text);
        text = older;
        if start > 0 {
            let first_line = text.iter().position(|byte| *byte == b'\n').map_or(text.len(), |end| end + 1);
            return Ok(text.split_off(first_line));
        }
    }
    Ok(text)
}

/// Writes the files that a server or an agent keeps in `directory`.
pub(crate) fn write_own(
    archive: &mut Archive,
    directory: &Path,
    process: &Process,
    coverage: &SecretCoverage,
) {
    let size = MAX_LOG.min(archive.room / 8);
    let read = |name: &str, newest: Option<&PathBuf>| {
        let current = directory.join(name);
        let mut files = vec![current.with_added_extension(ROTATED), current];
        files.extend(newest.filter(|path| path.is_file()).cloned());
        tail(&files, size)
    };
    archive.add_text("logs/sampan.log", read(OWN_LOG, None));
    match read(EVENT_LOG, process.waiting_events.as_ref()) {
        Ok(lines) => {
            let events = lines.split(|byte| *byte == b'\n').filter_map(|line| {
                let mut event: Value = serde_json::from_slice(line).ok()?;
                objects::redact(&mut event, coverage.messages());
                Some(format!("{event}\n"))
            });
            archive.add("logs/events.json", Content::List { source: None, lines: events.collect() });
        }
        Err(error) => archive.skip("logs/events.json", &error.to_string()),
    }
}

/// The sorted entries of a directory, without links.
fn entries(directory: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let entries = fs::read_dir(directory)?
        .flatten()
        .filter(|entry| entry.file_type().is_ok_and(|kind| !kind.is_symlink()));
    let mut found: Vec<_> =
        entries.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path())).collect();
    found.sort();
    Ok(found)
}

/// Writes the logs of this machine's containers, which share the remaining room.
pub(crate) fn write_pods(archive: &mut Archive, roots: &[PathBuf], coverage: &SecretCoverage) {
    let mut logs = Vec::new();
    for root in roots.iter().filter(|root| !matches!(root.try_exists(), Ok(false))) {
        let pods = entries(root)
            .inspect_err(|error| archive.skip("logs/pods", &format!("{}: {error}", root.display())));
        for (pod, directory) in pods.unwrap_or_default() {
            if let Some(obstacle) = coverage.obstacle(pod.rsplit_once('_').map_or("", |(name, _)| name)) {
                archive.skip(&format!("logs/pods/{pod}"), &obstacle);
                continue;
            }
            for (container, directory) in entries(&directory).unwrap_or_default() {
                let files = entries(&directory).unwrap_or_default();
                for (name, current) in files.iter().filter(|(name, _)| name.ends_with(".log")) {
                    let is_rotated = |other: &str| {
                        other.starts_with(&format!("{name}."))
                            && !other.ends_with(".gz")
                            && !other.ends_with(".tmp")
                    };
                    let rotated = files.iter().rfind(|(other, _)| is_rotated(other)).map(|(_, path)| path);
                    let paths: Vec<PathBuf> = rotated.into_iter().chain([current]).cloned().collect();
                    logs.push((format!("logs/pods/{pod}/{container}/{name}"), paths));
                }
            }
        }
    }
    for (done, (name, paths)) in logs.iter().enumerate() {
        if archive.time_left().is_zero() {
            archive.skip(name, "--timeout was reached");
            continue;
        }
        // Masking can make a text longer.
        let size = MAX_LOG.min(archive.room / (logs.len() - done) as u64 * 3 / 4);
        archive.add_text(name, tail(paths, size).map(|text| joined(&text)));
    }
}

/// Lines as `TIME STREAM TEXT`. The parts of a line are joined, because a secret may be divided among them.
fn joined(log: &[u8]) -> Vec<u8> {
    let (mut text, mut stdout, mut stderr) = (Vec::new(), Vec::new(), Vec::new());
    for part in log.split(|byte| *byte == b'\n').filter_map(cri_log::parse) {
        let (line, stream) =
            if part.stream == Stream::Stdout { (&mut stdout, "stdout") } else { (&mut stderr, "stderr") };
        if line.is_empty() {
            line.extend_from_slice(format!("{} {stream} ", part.time).as_bytes());
        }
        line.extend_from_slice(part.text);
        if !part.partial {
            text.append(line);
            text.push(b'\n');
        }
    }
    for rest in [stdout, stderr].into_iter().filter(|rest| !rest.is_empty()) {
        text.extend(rest);
        text.push(b'\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_log_has_whole_lines_across_rotation() {
        let directory = tempfile::tempdir().unwrap();
        let files = ["old", "new"].map(|name| directory.path().join(name));
        fs::write(&files[0], "T stdout F cut off\nT stdout P sec\n").unwrap();
        fs::write(&files[1], "T stderr F between\nT stdout F ret\n").unwrap();
        assert_eq!(joined(&tail(&files, 55).unwrap()), b"T stderr between\nT stdout secret\n");
    }
}
