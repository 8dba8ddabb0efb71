//! The file `end`, which says how far the log is known to be durable. Zeros at the end of a segment, or a missing last
//! segment, look like a log that ends earlier; only a record in another place can tell.
//!
//! It is created durably, and then overwritten after each write of the log without a sync: the kernel writes it back twice a minute at most. So it
//! may lag after a power cut, but it never claims too much.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use sampan_util::{bounded, file, kept};
use serde::{Deserialize, Serialize};

use super::record::LogState;

const FILE: &str = "end";
/// The file has this size from the start, so that a full disk does not keep it from being overwritten.
const CONTENT_BYTES: usize = 160;

/// The end of the log after a write that was durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct End {
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) state: LogState,
}

/// The open file; `None` until it could be opened.
#[derive(Debug, Default)]
pub(super) struct EndFile(Option<File>);

/// What the file says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Recorded {
    /// There is none: the log is new, or an earlier version has written it.
    Nothing,
    /// It is damaged. A power cut does not cause that, because it lies within one sector.
    Damaged,
    End(End),
}

impl Recorded {
    /// Reads the file in a log's directory.
    pub(super) fn read(dir: &Path) -> Self {
        let path = dir.join(FILE);
        let end = match bounded::read_small(&path) {
            Ok(file) => decode(&file),
            Err(error) if kept::is_media_error(&error) => None,
            Err(_) => return Self::Nothing,
        };
        if end.is_none() {
            kept::repaired(&path, "it is unreadable, or does not match its checksum");
        }
        end.map_or(Self::Damaged, Self::End)
    }

    pub(super) fn end(self) -> Option<End> {
        match self {
            Self::End(end) => Some(end),
            Self::Nothing | Self::Damaged => None,
        }
    }
}

fn decode(file: &[u8]) -> Option<End> {
    let (checksum, content) = file.split_first_chunk::<4>()?;
    if content.len() != CONTENT_BYTES || crc32fast::hash(content).to_le_bytes() != *checksum {
        return None;
    }
    postcard::from_bytes(content).ok()
}

impl EndFile {
    /// Records the end. After a failure the file only lags.
    pub(super) fn record(&mut self, dir: &Path, end: End) {
        let mut content = [0; CONTENT_BYTES];
        if postcard::to_slice(&end, &mut content).is_err() {
            return;
        }
        let bytes = [&crc32fast::hash(&content).to_le_bytes()[..], &content].concat();
        if self.0.is_none() {
            let path = dir.join(FILE);
            if Recorded::read(dir).end().is_none() && file::replace_private(&path, &bytes).is_err() {
                return;
            }
            self.0 = File::options().write(true).open(path).ok();
        }
        if let Some(Err(error)) = self.0.as_ref().map(|file| file.write_all_at(&bytes, 0)) {
            tracing::debug!(%error, "failed to record the end of the log");
        }
    }
}
