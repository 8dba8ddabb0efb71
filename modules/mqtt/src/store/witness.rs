//! The witness: a file that says how much of each other file is committed. Without it, a start could not tell zeros
//! from padding, nor a lost file from one that no queue needed.
//!
//! It never claims too much. It is overwritten after a commit and not synced, so a power cut only makes it lag. It is
//! synced before a segment is removed or replaced. It holds its writer's mark, and counts only while the directory has
//! that mark, because a broker that keeps no witness may have changed the log since.

use std::collections::BTreeMap;
use std::io;

use super::frame::{self, File};
use super::{Disk, Log};

pub(super) const WITNESS: &str = "committed";
const SEGMENT: u64 = 0;
const SNAPSHOT: u64 = 1;

/// The committed part of a file.
#[derive(Clone, Copy, Default)]
pub(super) struct Extent {
    pub bytes: u64,
    pub messages: u64,
}

/// It is stored as words of 64 bits: a checksum of the rest, the number of files, the mark, the salt, and four words
/// for each file. Bytes of a longer, earlier content may follow.
pub(super) struct Witness {
    pub mark: u64,
    pub salt: u64,
    pub files: BTreeMap<File, Extent>,
}

impl Witness {
    pub fn read(disk: &mut dyn Disk, length: u64) -> Option<Self> {
        let bytes = frame::read(disk, WITNESS, 0, length as usize).unwrap_or_default();
        let witness = Self::decode(&bytes);
        if witness.is_none() {
            log::warn!("{WITNESS} is incomplete or damaged, and is written again; it holds no messages");
        }
        witness
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let words: Vec<_> = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
        let ([checksum, count, mark, salt], rest) = words.split_first_chunk()?;
        let entries = rest.as_chunks::<4>().0.get(..usize::try_from(*count).ok()?)?;
        let mut witness = Self { mark: *mark, salt: *salt, files: BTreeMap::new() };
        for &[kind, number, bytes, messages] in entries {
            let file = if kind == SEGMENT { File::Segment(number) } else { File::Snapshot(number) };
            witness.files.insert(file, Extent { bytes, messages });
        }
        witness.encode().starts_with(&checksum.to_le_bytes()).then_some(witness)
    }

    fn encode(&self) -> Vec<u8> {
        let mut words = vec![self.files.len() as u64, self.mark, self.salt];
        for (file, extent) in &self.files {
            match *file {
                File::Segment(number) => words.extend([SEGMENT, number]),
                File::Snapshot(number) => words.extend([SNAPSHOT, number]),
                File::Sessions => continue,
            }
            words.extend([extent.bytes, extent.messages]);
        }
        let body: Vec<_> = words.into_iter().flat_map(u64::to_le_bytes).collect();
        let checksum = u64::from(crc32fast::hash(&body));
        [checksum.to_le_bytes().as_slice(), &body].concat()
    }
}

impl Log {
    fn write_witness(&mut self) -> io::Result<()> {
        let mut files = BTreeMap::new();
        for segment in self.segments() {
            if segment.committed.bytes > 0 && !segment.is_retracted {
                files.insert(File::Segment(segment.number), segment.committed);
            }
        }
        let (number, bytes) = self.snapshot;
        if bytes > 0 {
            files.insert(File::Snapshot(number), Extent { bytes, messages: 0 });
        }
        let witness = Witness { mark: self.mark, salt: self.reader.salt(), files };
        self.disk.write(WITNESS, 0, &witness.encode())
    }

    /// Records what has become durable. After a failure the witness only lags, so no commit fails for it.
    pub(super) fn update_witness(&mut self) {
        if self.keeps_state() && self.write_witness().is_err() {
            self.statistics.write_errors += 1;
        }
    }

    /// Makes sure that no earlier content of the witness returns after a power cut.
    pub(super) fn sync_witness(&mut self) -> io::Result<()> {
        if !self.keeps_state() {
            return Ok(());
        }
        if self.write_witness().and_then(|()| self.disk.sync(WITNESS)).is_ok() {
            return Ok(());
        }
        // A removal needs no space, so a full volume still drains. The next commit creates the file again.
        self.statistics.write_errors += 1;
        self.disk.remove(WITNESS)?;
        self.disk.sync_directory()
    }

    /// Takes segments out of the witness, before their files are removed or replaced.
    pub(super) fn retract(&mut self, numbers: &[u64]) -> io::Result<()> {
        for segment in &mut self.sealed {
            segment.is_retracted |= numbers.contains(&segment.number);
        }
        self.sync_witness()
    }
}
