//! Tells which contents of a stream get a name. The others are earlier states of files that were replaced or deleted during the
//! capture: a restore leaves them out, so that it needs room only for the directory itself.

use std::collections::{HashMap, HashSet};
use std::io;

use crate::record::{ContentId, Entry, Kind, Record, Sink, Size};
use crate::stream::invalid;

/// Smaller contents are always restored: a record of each would take too much memory.
const MIN_TRACKED: u64 = 64 << 10;

/// A content as far as it has come.
#[derive(Clone, Copy, Debug)]
struct Content {
    /// The ID with which it began, before its revisions.
    origin: ContentId,
    /// An upper bound of its bytes without holes.
    bytes: u64,
}

/// Follows the records of a stream.
#[derive(Debug, Default)]
pub(crate) struct Census {
    open: Option<(ContentId, Content)>,
    /// The large contents that no entry has named so far.
    unnamed: HashMap<ContentId, Content>,
    /// The contents that a revision has replaced.
    revised: HashSet<ContentId>,
    /// What the small and the named contents take.
    size: Size,
}

impl Census {
    pub(crate) fn count(&mut self, record: &Record<'_>) -> io::Result<()> {
        match record {
            Record::Content(id) => self.open = Some((*id, Content { origin: *id, bytes: 0 })),
            Record::Revision { earlier, id } => {
                let content = self.unnamed.remove(earlier).unwrap_or(Content { origin: *earlier, bytes: 0 });
                self.revised.insert(*earlier);
                self.open = Some((*id, content));
            }
            Record::Bytes { bytes, .. } => {
                if let Some((_, content)) = &mut self.open {
                    content.bytes += bytes.len() as u64;
                }
            }
            Record::Length(length) => self.close(*length),
            Record::Entry(entry) => self.name(entry)?,
            Record::End(_) | Record::Failure(_) => {}
        }
        Ok(())
    }

    fn close(&mut self, length: u64) {
        let Some((id, mut content)) = self.open.take() else { return };
        content.bytes = content.bytes.min(length);
        if length >= MIN_TRACKED {
            self.unnamed.insert(id, content);
        } else {
            self.size.bytes += content.bytes;
        }
    }

    fn name(&mut self, entry: &Entry) -> io::Result<()> {
        self.size.entries += 1;
        let Kind::File(id) = &entry.kind else { return Ok(()) };
        if self.revised.contains(id) {
            return Err(invalid("a file has changed between two of its names"));
        }
        if let Some(content) = self.unnamed.remove(id) {
            self.size.bytes += content.bytes;
        }
        Ok(())
    }

    /// What the directory takes on a disk, without the [`Self::unused`] contents.
    pub(crate) fn size(&self) -> Size {
        self.size
    }

    pub(crate) fn unused(&self) -> Unused {
        Unused(self.unnamed.values().map(|content| content.origin).collect())
    }
}

/// The contents of a stream that never get a name.
#[derive(Clone, Debug, Default)]
pub struct Unused(HashSet<ContentId>);

/// A sink that passes a stream on to another, without its [`Unused`] contents.
pub struct Pruned<S> {
    /// The other sink.
    pub sink: S,
    unused: Unused,
    is_skipping: bool,
}

impl<S> Pruned<S> {
    /// Wraps a sink for a second reading of the stream that had these unused contents.
    pub fn new(sink: S, unused: Unused) -> Self {
        Self { sink, unused, is_skipping: false }
    }
}

impl<S: Sink> Sink for Pruned<S> {
    fn accept(&mut self, record: &Record<'_>) -> io::Result<()> {
        match record {
            Record::Content(id) => self.is_skipping = self.unused.0.contains(id),
            Record::Revision { earlier, id } => {
                self.is_skipping = self.unused.0.contains(earlier);
                if self.is_skipping {
                    self.unused.0.insert(*id);
                }
            }
            Record::Bytes { .. } | Record::Length(_) => {}
            Record::Entry(_) | Record::End(_) | Record::Failure(_) => self.is_skipping = false,
        }
        if self.is_skipping { Ok(()) } else { self.sink.accept(record) }
    }
}
