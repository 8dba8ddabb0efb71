//! A small rotated file of lines, which spares the flash.
//!
//! The first lines after a silence are written at once. When lines keep coming they are buffered, and a thread writes them
//! later, even if the rest of the process hangs. Lines that cannot be written are lost: there is nowhere to report that.
//!
//! Routine lines wait longer, with a copy in a tmpfs for readers and for the next start after a crash.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sampan_telemetry::Pace;
use sampan_util::bounded;

/// The size at which the file replaces its predecessor.
const MAX_FILE: u64 = 512 << 10;
const MAX_BUFFER: usize = 32 << 10;
/// How long lines are buffered.
const DELAY: Duration = Duration::from_secs(120);
/// How long routine lines are buffered.
const ROUTINE_DELAY: Duration = Duration::from_secs(3600);
/// Writes within this time share a commit of the file system's journal.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct LogFile(Mutex<State>);

struct State {
    /// Until it is known, the first lines wait in the buffer.
    path: Option<PathBuf>,
    buffer: String,
    commits: Pace,
    /// Until when writes cost no further commit.
    free_until: Option<Instant>,
    has_timer: bool,
    has_routine_timer: bool,
    /// The copy of the buffer's routine lines.
    waiting: Option<PathBuf>,
}

impl LogFile {
    pub(super) const fn new() -> Self {
        let commits = Pace::new(DELAY, 30);
        Self(Mutex::new(State {
            path: None,
            buffer: String::new(),
            commits,
            free_until: None,
            has_timer: false,
            has_routine_timer: false,
            waiting: None,
        }))
    }

    /// `waiting` is the file in a tmpfs for routine lines.
    pub(super) fn open(&self, path: PathBuf, waiting: Option<PathBuf>) {
        let mut state = self.0.lock();
        if let Some(left) = waiting.as_ref().and_then(|path| bounded::read_small_string(path).ok()) {
            state.buffer.insert_str(0, &left);
        }
        state.path = Some(path);
        state.waiting = waiting;
        state.write();
    }

    /// Appends a line that a power cut may take. Without a tmpfs, it is as any other line.
    pub(super) fn append_routine(&'static self, line: &str) {
        let mut state = self.0.lock();
        if state.buffer.len() + line.len() >= MAX_BUFFER {
            state.write();
        }
        if state.waiting.as_ref().is_none_or(|waiting| append_to(waiting, line).is_err()) {
            drop(state);
            return self.append(line);
        }
        state.buffer.push_str(line);
        if !state.has_routine_timer {
            state.has_routine_timer =
                self.write_after(ROUTINE_DELAY, |state| state.has_routine_timer = false);
        }
    }

    /// Starts a timer that calls `on_end` and writes the buffer. Returns whether it could.
    fn write_after(&'static self, delay: Duration, on_end: fn(&mut State)) -> bool {
        let timer = std::thread::Builder::new().name("log-file".to_owned()).spawn(move || {
            std::thread::sleep(delay);
            let mut state = self.0.lock();
            on_end(&mut state);
            state.write();
        });
        timer.is_ok()
    }

    pub(super) fn append(&'static self, line: &str) {
        let (mut state, now) = (self.0.lock(), Instant::now());
        if state.buffer.len() < MAX_BUFFER {
            state.buffer.push_str(line);
        }
        if state.path.is_none() {
            return;
        }
        if state.free_until.is_none_or(|until| until <= now) {
            let is_allowed = state.commits.allows(now);
            state.free_until = is_allowed.then(|| now + COMMIT_INTERVAL);
        }
        if state.free_until.is_some() || state.buffer.len() >= MAX_BUFFER {
            state.write();
        } else if !state.has_timer {
            state.has_timer = self.write_after(DELAY, |state| state.has_timer = false);
        }
    }

    pub(super) fn flush(&self) {
        self.0.lock().write();
    }
}

impl State {
    fn write(&mut self) {
        let Some(path) = self.path.as_ref().filter(|_| !self.buffer.is_empty()) else { return };
        if fs::metadata(path).is_ok_and(|file| file.len() >= MAX_FILE) {
            drop(fs::rename(path, path.with_added_extension(sampan_support::ROTATED)));
        }
        drop(append_to(path, &std::mem::take(&mut self.buffer)));
        if let Some(waiting) = &self.waiting {
            drop(fs::remove_file(waiting));
        }
    }
}

fn append_to(path: &Path, lines: &str) -> std::io::Result<()> {
    File::options().create(true).append(true).mode(0o600).open(path)?.write_all(lines.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_lines_are_kept_and_the_files_are_bounded() {
        static LOG: LogFile = LogFile::new();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        LOG.append("early\n");
        LOG.open(path.clone(), None);
        LOG.append("first\n");
        assert_eq!(fs::read_to_string(&path).unwrap(), "early\nfirst\n");
        (0..2000).for_each(|_| LOG.append(&"x".repeat(1000)));
        let sizes: Vec<u64> = fs::read_dir(directory.path())
            .unwrap()
            .map(|file| file.unwrap().metadata().unwrap().len())
            .collect();
        assert!(
            sizes.len() == 2 && sizes.iter().all(|size| *size < MAX_FILE + 2 * MAX_BUFFER as u64),
            "{sizes:?}"
        );
    }

    #[test]
    fn routine_lines_wait_for_another_line_and_outlast_a_crash() {
        static LOG: LogFile = LogFile::new();
        static AFTER_CRASH: LogFile = LogFile::new();
        let directory = tempfile::tempdir().unwrap();
        let [path, waiting] = ["events.log", "waiting"].map(|name| directory.path().join(name));
        LOG.open(path.clone(), Some(waiting.clone()));
        LOG.append_routine("started\n");
        assert!(!path.exists());
        LOG.append("failed\n");
        LOG.append_routine("started again\n");
        assert_eq!(fs::read_to_string(&path).unwrap(), "started\nfailed\n");

        AFTER_CRASH.open(path.clone(), Some(waiting.clone()));
        assert_eq!(fs::read_to_string(&path).unwrap(), "started\nfailed\nstarted again\n");
        assert!(!waiting.exists());
    }
}
