//! The one reader of tar archives. The crate `tar` keeps long names, PAX records and the maps of sparse files in memory,
//! whatever their size; this module limits them, and the number and size of the entries.

use std::cell::Cell;
use std::io::{self, Read};
use std::path::Path;
use std::rc::Rc;

use sampan_util::bounded::ByteSize;

/// The most bytes of headers, long names, PAX records and sparse maps before one entry.
const MAX_RECORDS: u64 = 256 << 10;
/// The longest name or target of a link, in bytes: Linux takes no longer path.
const MAX_NAME: usize = 4096;

/// An entry of a [`TarReader`].
pub type TarEntry<'a, R> = tar::Entry<'a, Metered<R>>;

/// A tar archive that is being read.
pub struct TarReader<R: Read> {
    archive: tar::Archive<Metered<R>>,
    meter: Rc<Meter>,
    max_entries: usize,
}

/// The entries of a [`TarReader`]. The first error ends them.
pub struct TarEntries<'a, R: Read> {
    entries: Option<tar::Entries<'a, Metered<R>>>,
    meter: Rc<Meter>,
    max_entries: usize,
    count: usize,
    /// The sum of the entries' sizes. A sparse file is larger than its bytes in the archive.
    unpacked: u64,
}

/// The stream below a [`TarReader`].
pub struct Metered<R> {
    inner: R,
    meter: Rc<Meter>,
}

struct Meter {
    position: Cell<u64>,
    /// The position before which the next entry's content must begin.
    fence: Cell<u64>,
    max_size: u64,
}

fn exceeded(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::FileTooLarge, message)
}

impl Meter {
    fn check_size(&self, size: u64) -> io::Result<()> {
        if size > self.max_size {
            return Err(exceeded(format!("it unpacks to more than {}", ByteSize(self.max_size))));
        }
        Ok(())
    }
}

impl<R: Read> Read for Metered<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let position = self.meter.position.get();
        let room = self.meter.fence.get().saturating_sub(position);
        if room == 0 {
            let limit = ByteSize(MAX_RECORDS);
            return Err(exceeded(format!("an entry's name and attributes have more than {limit}")));
        }
        let read = (&mut self.inner).take(room).read(buffer)?;
        self.meter.position.set(position + read as u64);
        self.meter.check_size(position + read as u64).map(|()| read)
    }
}

impl<R: Read> TarReader<R> {
    /// Reads an archive whose size the caller knows or checks.
    pub fn new(reader: R) -> Self {
        Self::with_limits(reader, usize::MAX, u64::MAX)
    }

    /// Reads an archive of at most `max_entries` entries and `max_size` bytes.
    pub fn with_limits(reader: R, max_entries: usize, max_size: u64) -> Self {
        let meter = Rc::new(Meter { position: Cell::new(0), fence: Cell::new(MAX_RECORDS), max_size });
        #[allow(clippy::disallowed_methods, reason = "the meter limits what it reads")]
        let archive = tar::Archive::new(Metered { inner: reader, meter: Rc::clone(&meter) });
        Self { archive, meter, max_entries }
    }

    /// Gives unpacked files the current time instead of that in the archive.
    #[must_use]
    pub fn without_times(mut self) -> Self {
        self.archive.set_preserve_mtime(false);
        self
    }

    /// Its entries.
    ///
    /// # Errors
    /// When they have been read already.
    pub fn entries(&mut self) -> io::Result<TarEntries<'_, R>> {
        let (meter, max_entries) = (Rc::clone(&self.meter), self.max_entries);
        Ok(TarEntries { entries: Some(self.archive.entries()?), meter, max_entries, count: 0, unpacked: 0 })
    }

    /// Unpacks it into an existing directory. Nothing is written outside of that, also not through links.
    ///
    /// # Errors
    /// Those of the archive and of the file system.
    pub fn unpack(mut self, to: &Path) -> io::Result<()> {
        self.entries()?.try_for_each(|entry| entry?.unpack_in(to).map(drop))
    }

    /// Reads what follows the last entry, where the checksum of a compressed archive is, and returns the stream.
    ///
    /// # Errors
    /// Those of the stream, and when it passes the limit of size.
    pub fn finish(self) -> io::Result<R> {
        self.meter.fence.set(u64::MAX);
        let mut rest = self.archive.into_inner();
        io::copy(&mut rest, &mut io::sink())?;
        Ok(rest.inner)
    }
}

impl<'a, R: Read> TarEntries<'a, R> {
    fn admit(&mut self, mut entry: TarEntry<'a, R>) -> io::Result<TarEntry<'a, R>> {
        self.count += 1;
        if self.count > self.max_entries {
            return Err(exceeded(format!("it has more than {} entries", self.max_entries)));
        }
        if entry.path_bytes().len().max(entry.link_name_bytes().map_or(0, |name| name.len())) > MAX_NAME {
            return Err(exceeded(format!("an entry's name has more than {MAX_NAME} bytes")));
        }
        self.unpacked = self.unpacked.saturating_add(entry.size());
        self.meter.check_size(self.unpacked)?;
        let end = self.meter.position.get().saturating_add(stored_size(&mut entry)?);
        self.meter.fence.set(end.saturating_add(MAX_RECORDS));
        Ok(entry)
    }
}

/// The bytes that an entry's content takes in the archive.
fn stored_size<R: Read>(entry: &mut TarEntry<'_, R>) -> io::Result<u64> {
    if !entry.header().entry_type().is_gnu_sparse() {
        return Ok(entry.size());
    }
    // No program writes both, and the fence would be in the wrong place.
    if entry.pax_extensions()?.into_iter().flatten().flatten().any(|record| record.key_bytes() == b"size") {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a sparse file has two sizes"));
    }
    entry.header().entry_size()
}

impl<'a, R: Read> Iterator for TarEntries<'a, R> {
    type Item = io::Result<TarEntry<'a, R>>;

    fn next(&mut self) -> Option<Self::Item> {
        let entry = self.entries.as_mut()?.next()?.and_then(|entry| self.admit(entry));
        if entry.is_err() {
            self.entries = None;
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use tar::{EntryType, GnuExtSparseHeader, Header};

    use super::*;

    fn header(kind: EntryType, size: u64) -> Header {
        let mut header = Header::new_gnu();
        header.set_path("a").unwrap();
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_cksum();
        header
    }

    /// An entry with content, padded.
    fn entry(kind: EntryType, content: &[u8]) -> Vec<u8> {
        let mut bytes = [header(kind, content.len() as u64).as_bytes().as_slice(), content].concat();
        bytes.resize(bytes.len().next_multiple_of(512), 0);
        bytes
    }

    /// A sparse file that is one hole.
    fn sparse(size: u64, is_extended: bool) -> Vec<u8> {
        let mut header = header(EntryType::GNUSparse, 0);
        let gnu = header.as_gnu_mut().unwrap();
        gnu.sparse[0].set_offset(size);
        gnu.sparse[0].set_length(0);
        gnu.set_real_size(size);
        gnu.set_is_extended(is_extended);
        header.set_cksum();
        header.as_bytes().to_vec()
    }

    fn sizes(archive: impl Read) -> Result<Vec<u64>, String> {
        let mut reader = TarReader::with_limits(archive, 3, 4 << 20);
        let sizes: io::Result<_> = reader.entries().unwrap().map(|entry| Ok(entry?.size())).collect();
        sizes.and_then(|sizes| reader.finish().map(|_| sizes)).map_err(|error| error.to_string())
    }

    #[test]
    fn endless_records_are_refused_also_after_a_large_entry() {
        let refusal = Err("an entry's name and attributes have more than 256 KiB".to_owned());
        for kind in [EntryType::GNULongName, EntryType::GNULongLink, EntryType::XHeader] {
            for before in [Vec::new(), entry(EntryType::Regular, &vec![0; 1 << 20]), sparse(3 << 20, false)] {
                let start = [before.as_slice(), header(kind, 400 << 20).as_bytes()].concat();
                assert_eq!(sizes(start.as_slice().chain(io::repeat(b'a'))), refusal, "{kind:?}");
            }
        }
        let mut map = GnuExtSparseHeader::new();
        map.set_is_extended(true);
        assert_eq!(sizes([sparse(1, true), map.as_bytes().repeat(1000)].concat().as_slice()), refusal);
    }

    #[test]
    fn entries_are_read_up_to_each_limit() {
        let file = |size: usize| entry(EntryType::Regular, &vec![1; size]);
        let named = |length: usize| [entry(EntryType::GNULongName, &vec![b'a'; length]), file(1)].concat();
        let too_large = Err("it unpacks to more than 4 MiB");
        for (archive, expected) in [
            ([file(1 << 20), named(4096), sparse(1 << 20, false)].concat(), Ok(vec![1 << 20, 1, 1 << 20])),
            ([file(1), vec![0; 1 << 20]].concat(), Ok(vec![1])),
            (named(4097), Err("an entry's name has more than 4096 bytes")),
            (file(0).repeat(4), Err("it has more than 3 entries")),
            (sparse(1 << 30, false), too_large.clone()),
            ([file(1), vec![0; 4 << 20]].concat(), too_large),
            (
                [entry(EntryType::XHeader, b"9 size=0\n"), sparse(1, false)].concat(),
                Err("a sparse file has two sizes"),
            ),
        ] {
            assert_eq!(sizes(archive.as_slice()), expected.map_err(str::to_owned));
        }
    }
}
