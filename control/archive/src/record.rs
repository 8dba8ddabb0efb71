//! What a copy consists of. The serialised forms are part of the format of backups.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use serde::{Deserialize, Serialize};

/// How many bytes of a file are read at a time.
pub(crate) const CHUNK: usize = 64 << 10;
/// What a name, and the last bytes of a file, are expected to take on a disk.
pub(crate) const BLOCK: u64 = 4096;

/// Identifies one state of one file: it is another one after each change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ContentId(pub(crate) [u8; 16]);

impl ContentId {
    /// The half that all states of one file have in common.
    pub(crate) fn file(self) -> [u8; 8] {
        self.0.first_chunk().copied().unwrap_or_default()
    }
}

/// A name in the directory. Entries follow each other depth first, and the first is the directory itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// How many directories are above it.
    pub(crate) depth: usize,
    pub(crate) name: Vec<u8>,
    pub(crate) kind: Kind,
    pub(crate) mode: u32,
    pub(crate) user: u32,
    pub(crate) group: u32,
    /// The time of its last modification since 1970, in seconds and nanoseconds.
    pub(crate) modified: (i64, u32),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Directory,
    /// Its content has come before. Hard links have the same.
    File(ContentId),
    /// A symbolic link with its target.
    Link(Vec<u8>),
}

/// A part of a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record<'a> {
    /// The content of a file begins.
    Content(ContentId),
    /// Bytes of that content. What no such record covers is zero.
    Bytes {
        /// Their position in the file.
        offset: u64,
        /// The bytes.
        #[serde(serialize_with = "serialize_bytes")]
        bytes: &'a [u8],
    },
    /// That content ends with this length.
    Length(u64),
    /// A name.
    Entry(Entry),
    /// The copy is complete.
    End(Report),
    /// The copy has failed with this message.
    Failure(String),
    /// The content of a file begins as an earlier one, which ceases to exist. Only the bytes that differ follow.
    Revision {
        /// The content that it replaces.
        earlier: ContentId,
        /// Its own ID.
        id: ContentId,
    },
}

/// serde would otherwise pass each byte by itself.
fn serialize_bytes<S: serde::Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// What a complete copy has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The number of its regular files.
    pub files: u64,
    /// The sum of their lengths.
    pub bytes: u64,
    /// How many sockets, pipes and devices were left out.
    pub special_files: u64,
    /// For how long writers were held, in milliseconds.
    pub held_millis: u64,
    /// Whether it shows one moment. Otherwise a writer that cannot be held has changed the directory meanwhile.
    pub is_consistent: bool,
}

/// What a directory takes on a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    /// The number of its names.
    pub entries: u64,
    /// The bytes of its files, without their holes.
    pub bytes: u64,
}

impl Size {
    /// The bytes that a copy needs.
    #[must_use]
    pub fn on_disk(self) -> u64 {
        self.bytes.saturating_add(self.entries.saturating_mul(BLOCK))
    }
}

/// Receives a copy.
pub trait Sink {
    /// Takes the next record.
    ///
    /// # Errors
    /// When it cannot be stored or sent, or makes no sense at this point.
    fn accept(&mut self, record: &Record<'_>) -> io::Result<()>;

    /// Takes the content of a file.
    ///
    /// # Errors
    /// Those of the file, and of [`Self::accept`].
    fn accept_file(&mut self, id: ContentId, file: &File) -> io::Result<()> {
        send_content(id, file, &mut |record| self.accept(record))
    }
}

impl<S: Sink + ?Sized> Sink for &mut S {
    fn accept(&mut self, record: &Record<'_>) -> io::Result<()> {
        (**self).accept(record)
    }

    fn accept_file(&mut self, id: ContentId, file: &File) -> io::Result<()> {
        (**self).accept_file(id, file)
    }
}

/// Passes a file on as records, without its holes.
pub(crate) fn send_content(
    id: ContentId,
    file: &File,
    accept: &mut dyn FnMut(&Record<'_>) -> io::Result<()>,
) -> io::Result<()> {
    accept(&Record::Content(id))?;
    let length = read_chunks(file, &mut |offset, bytes| {
        if is_hole(bytes) { Ok(()) } else { accept(&Record::Bytes { offset, bytes }) }
    })?;
    accept(&Record::Length(length))
}

/// Whether all bytes are zero.
pub(crate) fn is_hole(bytes: &[u8]) -> bool {
    static ZEROS: [u8; 1024] = [0; 1024];
    bytes.chunks(ZEROS.len()).all(|part| ZEROS.starts_with(part))
}

/// Passes each chunk of a file on with its offset, and returns the file's length.
pub(crate) fn read_chunks(
    file: &File,
    visit: &mut dyn FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<u64> {
    // A file that keeps growing must not be read for ever. It gets another ID anyway.
    let length = file.metadata()?.len();
    let mut buffer = vec![0; usize::try_from(length).map_or(CHUNK, |length| length.min(CHUNK))];
    let mut offset = 0;
    while offset < length {
        let count = file.read_at(&mut buffer, offset)?;
        let bytes = buffer.get(..count).unwrap_or_default();
        if bytes.is_empty() {
            break;
        }
        visit(offset, bytes)?;
        offset += count as u64;
    }
    Ok(offset)
}
