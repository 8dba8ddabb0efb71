//! The batches of one class that wait on disk.
//!
//! A segment is a file of gzip members, of which one request takes as many as fit the link. Only the process that began a
//! segment appends to it, so a crash or a full disk can tear only its last member. A segment is removed when it has been
//! delivered.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::PathBuf;

use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use sampan_util::bounded;

/// A file takes whole blocks of this size.
const BLOCK: u64 = 4096;
/// A segment ends with the batch that takes it beyond 64 KiB; one with more bytes than this is damaged.
const MAX_SEGMENT: u64 = 4 << 20;

#[derive(Debug)]
pub(crate) struct Spool {
    directory: PathBuf,
    capacity: u64,
    /// The uncompressed size from which on a segment takes no more batches.
    segment_size: usize,
    /// Numbers and sizes, the oldest first.
    segments: VecDeque<(u64, u64)>,
    /// The uncompressed size of the newest segment, while it takes batches.
    open: Option<usize>,
    /// How many bytes of the oldest segment are done with.
    consumed: usize,
}

/// Batches from the front of the spool.
pub(crate) struct Front {
    pub(crate) batch: Vec<u8>,
    /// Where they end in their segment; `None` if nothing follows them there.
    end: Option<usize>,
}

pub(crate) fn gzip(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes)?;
    encoder.finish()
}

impl Spool {
    /// Finds the segments of earlier runs.
    pub(crate) fn open(directory: PathBuf, capacity: u64, segment_size: usize) -> Self {
        let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
        let mut segments: Vec<(u64, u64)> = entries
            .filter_map(|entry| {
                Some((entry.file_name().to_str()?.parse().ok()?, entry.metadata().ok()?.len()))
            })
            .collect();
        segments.sort_unstable();
        Self { directory, capacity, segment_size, segments: segments.into(), open: None, consumed: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.segments.iter().map(|(_, size)| size.next_multiple_of(BLOCK)).sum::<u64>() >= self.capacity
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory.join(number.to_string())
    }

    /// Appends a batch and syncs it, whether or not the spool is full.
    pub(crate) fn append(&mut self, batch: &[u8]) -> io::Result<()> {
        let packed = gzip(batch)?;
        let open = self.open.take().filter(|size| *size < self.segment_size);
        let (number, size) = match self.segments.back().copied() {
            Some(newest) if open.is_some() => newest,
            newest => (newest.map_or(0, |(number, _)| number.saturating_add(1)), 0),
        };
        fs::create_dir_all(&self.directory)?;
        let mut file = File::options().create(true).append(true).open(self.path(number))?;
        if let Err(error) = file.write_all(&packed).and_then(|()| file.sync_data()) {
            drop(if size == 0 { fs::remove_file(self.path(number)) } else { file.set_len(size) });
            return Err(error);
        }
        if open.is_some() {
            self.segments.pop_back();
        }
        self.segments.push_back((number, size + packed.len() as u64));
        self.open = Some(open.unwrap_or(0) + batch.len());
        Ok(())
    }

    /// The oldest batches of one segment, until they have `size` bytes or one is damaged.
    pub(crate) fn front(&self, size: usize) -> Option<Front> {
        let packed = bounded::read_file(self.path(self.segments.front()?.0), MAX_SEGMENT)
            .inspect_err(|error| tracing::warn!(%error, "failed to read a segment of the OTLP spool"))
            .unwrap_or_default();
        let (mut rest, mut batches) = (packed.get(self.consumed..).unwrap_or_default(), Vec::new());
        while !rest.is_empty() {
            if batches.len() >= size {
                return Some(Front { batch: batches, end: Some(packed.len() - rest.len()) });
            }
            match bounded::read_to_end(GzDecoder::new(&mut rest), MAX_SEGMENT - batches.len() as u64) {
                Ok(batch) => batches.extend(batch),
                Err(error) => {
                    tracing::debug!(%error, "the end of a segment of the OTLP spool is damaged");
                    break;
                }
            }
        }
        Some(Front { batch: batches, end: None })
    }

    /// Removes what [`Self::front`] has just returned.
    pub(crate) fn remove(&mut self, front: &Front) {
        self.consumed = front.end.unwrap_or(0);
        if front.end.is_none() {
            self.remove_oldest();
        }
    }

    /// Cuts what is done with from its segment, so that the next run does not send it again. Nothing may be appended
    /// afterwards.
    pub(crate) fn close(&mut self) -> io::Result<()> {
        let Some((number, _)) = self.segments.front().filter(|_| self.consumed > 0) else { return Ok(()) };
        let path = self.path(*number);
        let packed = bounded::read_file(&path, MAX_SEGMENT)?;
        sampan_util::file::replace_private(&path, packed.get(self.consumed..).unwrap_or_default())?;
        self.consumed = 0;
        Ok(())
    }

    fn remove_oldest(&mut self) {
        if let Some((number, _)) = self.segments.pop_front()
            && let Err(error) = fs::remove_file(self.path(number))
        {
            tracing::debug!(%error, "failed to remove a segment of the OTLP spool");
        }
        if self.segments.is_empty() {
            self.open = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_write_loses_only_its_own_batch() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Spool::open(directory.path().to_owned(), 2 * BLOCK, 100);
        let mut spool = open();
        for batch in ["one ", "two ", "torn"] {
            spool.append(batch.as_bytes()).unwrap();
        }
        let file = File::options().write(true).open(directory.path().join("0")).unwrap();
        file.set_len(file.metadata().unwrap().len() - 3).unwrap();
        let mut spool = open();
        assert!(!spool.is_full());
        spool.append(b"three").unwrap();
        assert!(spool.is_full());
        for wanted in ["one two ", "three"] {
            let front = spool.front(100).unwrap();
            assert_eq!(front.batch, wanted.as_bytes());
            spool.remove(&front);
        }
        assert!(spool.front(100).is_none() && open().is_empty());
    }

    #[test]
    fn a_segment_is_sent_in_parts_and_none_again_after_a_stop() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Spool::open(directory.path().to_owned(), 2 * BLOCK, 100);
        let mut spool = open();
        for batch in ["one ", "two ", "three"] {
            spool.append(batch.as_bytes()).unwrap();
        }
        for wanted in ["one ", "two ", "three"] {
            let front = spool.front(1).unwrap();
            assert_eq!(front.batch, wanted.as_bytes());
            spool.remove(&front);
            spool.close().unwrap();
            spool = open();
        }
        assert!(spool.is_empty());
    }
}
