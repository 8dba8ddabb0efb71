//! Sends a large file only once. If it changes after it was sent, as a database does, only its changed chunks follow.

use std::collections::HashMap;
use std::fs::File;
use std::io;

use sha2::{Digest as _, Sha256};

use crate::record::{CHUNK, ContentId, Entry, Kind, Record, Sink, is_hole, read_chunks, send_content};

/// Smaller files are sent whole again.
const MIN_LENGTH: u64 = 1 << 20;

/// Identifies the offset and the bytes of a chunk.
type ChunkHash = [u8; 16];

/// A sink that passes a copy on to another, with [`Record::Revision`] for the files that come a second time. Versions before
/// 0.7 cannot read that record.
pub struct Revisions<S> {
    sink: S,
    /// The last state of each large file that no entry has named yet.
    sent: HashMap<[u8; 8], (ContentId, Vec<ChunkHash>)>,
}

impl<S> Revisions<S> {
    /// Wraps a sink.
    pub fn new(sink: S) -> Self {
        Self { sink, sent: HashMap::new() }
    }
}

/// The memory for the hashes of so many bytes, in vectors that grow.
pub(crate) fn memory(bytes: u64) -> u64 {
    bytes / CHUNK as u64 * 2 * size_of::<ChunkHash>() as u64
}

fn hash(offset: u64, bytes: &[u8]) -> ChunkHash {
    let digest = Sha256::new().chain_update(offset.to_le_bytes()).chain_update(bytes).finalize();
    digest.first_chunk().copied().unwrap_or_default()
}

impl<S: Sink> Sink for Revisions<S> {
    fn accept(&mut self, record: &Record<'_>) -> io::Result<()> {
        if let Record::Entry(Entry { kind: Kind::File(id), .. }) = record {
            // A content that has a name must stay as it is.
            self.sent.remove(&id.file());
        }
        self.sink.accept(record)
    }

    fn accept_file(&mut self, id: ContentId, file: &File) -> io::Result<()> {
        if file.metadata()?.len() < MIN_LENGTH {
            return send_content(id, file, &mut |record| self.sink.accept(record));
        }
        let before = match self.sent.remove(&id.file()) {
            Some((earlier, hashes)) => {
                self.sink.accept(&Record::Revision { earlier, id })?;
                hashes
            }
            None => {
                self.sink.accept(&Record::Content(id))?;
                Vec::new()
            }
        };
        let mut hashes = Vec::new();
        let length = read_chunks(file, &mut |offset, bytes| {
            let now = hash(offset, bytes);
            let is_there = match before.get(hashes.len()) {
                Some(earlier) => *earlier == now,
                // Beyond the earlier content, everything is zero.
                None => is_hole(bytes),
            };
            hashes.push(now);
            if is_there { Ok(()) } else { self.sink.accept(&Record::Bytes { offset, bytes }) }
        })?;
        self.sent.insert(id.file(), (id, hashes));
        self.sink.accept(&Record::Length(length))
    }
}
