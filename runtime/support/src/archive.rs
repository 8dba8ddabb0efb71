//! The archive that is being written, its limits of size and time, and the list of what is missing.

use std::fs::File;
use std::io;
use std::time::{Duration, Instant};

use flate2::Compression;
use flate2::write::GzEncoder;

use crate::mask::Masker;

/// The directory in which all files of the archive are.
const ROOT: &str = "sampan-support";
/// The room that a file takes in addition to its content: its header and padding.
const OVERHEAD: u64 = 1024;

pub(crate) struct Archive {
    tar: tar::Builder<GzEncoder<File>>,
    /// How many more bytes it takes, before compression.
    pub(crate) room: u64,
    deadline: Instant,
    missing: Vec<String>,
    /// The first failure to write.
    error: Option<io::Error>,
}

impl Archive {
    pub(crate) fn new(file: File, room: u64, deadline: Instant) -> Self {
        let tar = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        Self { tar, room, deadline, missing: Vec::new(), error: None }
    }

    pub(crate) fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Records why a part is missing or incomplete.
    pub(crate) fn skip(&mut self, part: &str, reason: &str) {
        self.missing.push(format!("{part}: {}", reason.replace('\n', " ")));
    }

    /// Adds a file whose secrets have been removed.
    pub(crate) fn add(&mut self, name: &str, content: &str) {
        match self.room.checked_sub(content.len() as u64 + OVERHEAD) {
            Some(room) => {
                self.room = room;
                self.append(name, content);
            }
            None => self.skip(name, "the bundle has reached --max-size"),
        }
    }

    /// Adds a text with its secrets masked, or records why there is none.
    pub(crate) fn add_masked(&mut self, name: &str, text: io::Result<Vec<u8>>, masker: &Masker) {
        match text {
            Ok(text) => self.add(name, &masker.mask(&text)),
            Err(error) => self.skip(name, &error.to_string()),
        }
    }

    fn append(&mut self, name: &str, content: &str) {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or_default());
        if self.error.is_none() {
            self.error =
                self.tar.append_data(&mut header, format!("{ROOT}/{name}"), content.as_bytes()).err();
        }
    }

    /// Writes the list of what is missing, and returns it.
    pub(crate) fn finish(mut self, masker: &Masker) -> io::Result<Vec<String>> {
        let missing: Vec<String> = self.missing.iter().map(|line| masker.mask(line.as_bytes())).collect();
        self.append("not-collected.txt", &(missing.join("\n") + "\n"));
        if let Some(error) = self.error {
            return Err(error);
        }
        self.tar.into_inner()?.finish()?.sync_all()?;
        Ok(missing)
    }
}
