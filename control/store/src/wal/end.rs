//! The file `end`, which says how far the log is known to be durable. Zeros at the end of a segment, or a missing last
//! segment, look like a log that ends earlier; only a record in another place can tell.
//!
//! It is overwritten after each write of the log, and never synced: the kernel writes it back twice a minute at most. So it
//! may lag after a power cut, but it never claims too much.

use std::fs::File;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use sampan_util::kept;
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

impl End {
    /// What the file in a log's directory says. A power cut may have left it empty or torn, so that is no damage.
    pub(super) fn read(dir: &Path) -> Option<Self> {
        let file = kept::read(&dir.join(FILE)).ok()??;
        let (checksum, content) = file.split_first_chunk::<4>()?;
        if crc32fast::hash(content).to_le_bytes() != *checksum {
            return None;
        }
        postcard::from_bytes(content).ok()
    }
}

impl EndFile {
    /// Records the end. After a failure the file only lags.
    pub(super) fn record(&mut self, dir: &Path, end: End) {
        let mut content = [0; CONTENT_BYTES];
        if postcard::to_slice(&end, &mut content).is_err() {
            return;
        }
        if self.0.is_none() {
            let mut options = File::options();
            self.0 = options.write(true).create(true).truncate(false).mode(0o600).open(dir.join(FILE)).ok();
        }
        let bytes = [&crc32fast::hash(&content).to_le_bytes()[..], &content].concat();
        if let Some(Err(error)) = self.0.as_ref().map(|file| file.write_all_at(&bytes, 0)) {
            tracing::debug!(%error, "failed to record the end of the log");
        }
    }
}
