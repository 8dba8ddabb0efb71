//! Lets the node's SQLite commit during another connection's long read, without a write-ahead log. Such a log needs shared memory,
//! and would keep WebAssembly programs with their own SQLite out of the database.
//!
//! A reader turns its shared lock into a [`Snapshot`]. A writer of this node may borrow that lock for its commit ([`Loan`]), and
//! gives the snapshot a copy of each block before it changes the block. One of the two always holds a lock, so other programs see
//! SQLite's usual protocol. A snapshot that cannot be kept up is lost, and its reads fail.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::ops::Range;
use std::sync::{Arc, LazyLock, Weak};

use parking_lot::Mutex;
use rustix::io::Errno;

use super::lock::{Lock, READER_BYTES, try_set};
use super::{FileId, Handle};
use crate::account::Owner;

/// The unit in which a file's old content is kept.
const BLOCK: u64 = 4096;

/// The snapshots of each file that has any.
static SNAPSHOTS: LazyLock<Mutex<HashMap<FileId, Vec<Weak<Snapshot>>>>> = LazyLock::new(Mutex::default);

/// A file as it was when its reader had locked it.
pub(crate) struct Snapshot {
    file: Arc<Handle>,
    length: u64,
    /// The reader, whose memory the blocks are.
    owner: Owner,
    /// Whether the reader has room for more than so many bytes now.
    has_room: Box<dyn Fn(u64) -> bool + Send + Sync>,
    /// The old content of the blocks that have changed, by their numbers. `None` once the snapshot is lost.
    blocks: Mutex<Option<BTreeMap<u64, Vec<u8>>>>,
    /// Whether the reader still wants its lock. It is held during each change of that lock.
    is_wanted: Mutex<bool>,
}

impl Snapshot {
    /// The file must have a reader's lock.
    pub(crate) async fn begin(
        file: &Arc<Handle>,
        has_room: impl Fn(u64) -> bool + Send + Sync + 'static,
    ) -> io::Result<Arc<Self>> {
        let snapshot = Arc::new(Self {
            file: file.clone(),
            length: file.run_briefly(|file| file.metadata()).await?.len(),
            owner: Owner::current(),
            has_room: Box::new(has_room),
            blocks: Mutex::new(Some(BTreeMap::new())),
            is_wanted: Mutex::new(true),
        });
        Owner::NODE.run(|| SNAPSHOTS.lock().entry(file.id).or_default().push(Arc::downgrade(&snapshot)));
        Ok(snapshot)
    }

    /// Turns what was just read from the file, with room for `wanted` bytes, into what the snapshot has there.
    pub(crate) fn restore(&self, offset: u64, wanted: usize, bytes: &mut Vec<u8>) -> io::Result<()> {
        let blocks = self.blocks.lock();
        let blocks = blocks.as_ref().ok_or(Errno::IO)?;
        let end = offset.saturating_add(wanted as u64).min(self.length).max(offset);
        // A writer may have made the file longer or shorter.
        bytes.resize((end - offset) as usize, 0);
        for (number, block) in blocks.range(block_numbers(offset..end)) {
            let start = number * BLOCK;
            let old = block.iter().skip(offset.saturating_sub(start) as usize);
            let new = bytes.iter_mut().skip(start.saturating_sub(offset) as usize);
            new.zip(old).for_each(|(new, old)| *new = *old);
        }
        Ok(())
    }

    /// Keeps writers from touching the reader's lock, so that the reader can change it. Blocking.
    pub(crate) fn end(&self) {
        *self.is_wanted.lock() = false;
    }

    fn set_lock(&self, lock: Lock) -> io::Result<bool> {
        let is_wanted = self.is_wanted.lock();
        if *is_wanted { try_set(&self.file, lock, READER_BYTES) } else { Ok(true) }
    }

    fn lose(&self) {
        *self.blocks.lock() = None;
    }

    /// Copies the blocks of a range that it does not have yet.
    async fn preserve(&self, range: Range<u64>) -> io::Result<()> {
        for number in block_numbers(range.start..range.end.min(self.length)) {
            match &*self.blocks.lock() {
                None => return Ok(()),
                Some(blocks) if blocks.contains_key(&number) => continue,
                Some(blocks) if !(self.has_room)(blocks.len() as u64 * BLOCK) => {
                    return Err(Errno::NOMEM.into());
                }
                Some(_) => {}
            }
            let length = BLOCK.min(self.length - number * BLOCK) as usize;
            let block = self.file.read(number * BLOCK, length).await?;
            if block.len() < length {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if let Some(blocks) = &mut *self.blocks.lock() {
                self.owner.run(|| blocks.insert(number, block.clone()));
            }
        }
        Ok(())
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        let mut snapshots = SNAPSHOTS.lock();
        let Some(of_file) = snapshots.get_mut(&self.file.id) else { return };
        of_file.retain(|snapshot| snapshot.strong_count() > 0);
        if of_file.is_empty() {
            snapshots.remove(&self.file.id);
        }
    }
}

fn block_numbers(bytes: Range<u64>) -> Range<u64> {
    if bytes.is_empty() { 0..0 } else { bytes.start / BLOCK..bytes.end.div_ceil(BLOCK) }
}

/// A writer's exclusive lock, for which the file's snapshots have given up theirs. They are lost unless it is given back.
pub(crate) struct Loan {
    lenders: Mutex<Vec<Weak<Snapshot>>>,
    /// Keeps the writer's lock until the lenders know of their loss.
    file: Arc<Handle>,
}

impl Loan {
    /// Turns a reader's lock into a writer's; `None` if a reader without a snapshot is in the way. Blocking.
    pub(crate) fn take(file: &Arc<Handle>) -> io::Result<Option<Self>> {
        let lenders = SNAPSHOTS.lock().get(&file.id).cloned().unwrap_or_default();
        let loan = Self { lenders: Mutex::new(lenders), file: file.clone() };
        for lender in loan.lenders() {
            lender.set_lock(Lock::Unlocked)?;
        }
        if try_set(file, Lock::Exclusive, READER_BYTES)? {
            return Ok(Some(loan));
        }
        loan.relock_lenders();
        Ok(None)
    }

    /// Must be called before these bytes of the file change. A snapshot that cannot keep them stops no writer.
    pub(crate) async fn preserve(&self, range: Range<u64>) {
        for lender in self.lenders() {
            if lender.preserve(range.clone()).await.is_err() {
                lender.lose();
            }
        }
    }

    /// Leaves the writer with a reader's lock, and returns theirs to the lenders. Blocking.
    pub(crate) fn give_back(&self) -> io::Result<()> {
        if !self.lenders.lock().is_empty() {
            try_set(&self.file, Lock::Shared, READER_BYTES)?;
            self.relock_lenders();
        }
        Ok(())
    }

    fn relock_lenders(&self) {
        for lender in self.lenders() {
            if !lender.set_lock(Lock::Shared).unwrap_or(false) {
                lender.lose();
            }
        }
        self.lenders.lock().clear();
    }

    fn lenders(&self) -> Vec<Arc<Snapshot>> {
        self.lenders.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.lenders().iter().for_each(|lender| lender.lose());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::lock::is_free;
    use crate::fs::{OpenFlags, Position, Volumes};

    const LENGTH: usize = 3 * BLOCK as usize + 100;

    /// A file of ones with a snapshot, and that file opened again by a writer that has a reader's lock.
    async fn read_and_opened(max_bytes: u64) -> (Arc<Snapshot>, Arc<Handle>, tempfile::TempDir) {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("db"), [1; LENGTH]).unwrap();
        let root = Arc::new(Volumes::default()).mount_for_test(directory.path());
        let [reader, writer] = [(); 2].map(|()| {
            let file =
                root.open("db".as_ref(), OpenFlags { read: true, write: true, ..OpenFlags::default() });
            let file = Arc::new(file.unwrap());
            assert!(try_set(&file, Lock::Shared, READER_BYTES).unwrap());
            file
        });
        (Snapshot::begin(&reader, move |kept| kept < max_bytes).await.unwrap(), writer, directory)
    }

    async fn write(loan: &Loan, range: Range<u64>) {
        loan.preserve(range.clone()).await;
        let twos = vec![2; (range.end - range.start) as usize];
        loan.file.write(Position::At(range.start), twos.into()).await.unwrap();
    }

    async fn read(snapshot: &Snapshot, offset: u64, wanted: usize) -> io::Result<Vec<u8>> {
        let mut bytes = snapshot.file.read(offset, wanted).await?;
        snapshot.restore(offset, wanted, &mut bytes).map(|()| bytes)
    }

    #[tokio::test]
    async fn a_snapshot_outlasts_writes_growth_and_truncation_and_gets_its_lock_back() {
        let (snapshot, writer, _directory) = read_and_opened(1 << 20).await;
        for range in [10..BLOCK + 10, 0..20, 3 * BLOCK..5 * BLOCK] {
            let loan = Loan::take(&writer).unwrap().unwrap();
            write(&loan, range).await;
            assert_eq!(read(&snapshot, 5, 10 * BLOCK as usize).await.unwrap(), [1; LENGTH - 5]);
            loan.give_back().unwrap();
            assert!(!is_free(&writer, Lock::Exclusive, READER_BYTES).unwrap());
        }
        let loan = Loan::take(&writer).unwrap().unwrap();
        loan.preserve(50..u64::MAX).await;
        writer.resize(50).unwrap();
        assert_eq!(read(&snapshot, 0, LENGTH).await.unwrap(), [1; LENGTH]);
        assert_eq!(read(&snapshot, 9 * BLOCK, 10).await.unwrap(), [0; 0]);
    }

    #[tokio::test]
    async fn a_snapshot_is_lost_if_it_grows_too_large_or_its_writer_ends_in_a_commit() {
        let (snapshot, writer, _directory) = read_and_opened(BLOCK).await;
        let loan = Loan::take(&writer).unwrap().unwrap();
        write(&loan, 0..BLOCK).await;
        assert!(read(&snapshot, 0, 1).await.is_ok());
        write(&loan, BLOCK..BLOCK + 1).await;
        assert!(read(&snapshot, 0, 1).await.is_err());

        let (snapshot, writer, _directory) = read_and_opened(BLOCK).await;
        drop(Loan::take(&writer).unwrap().unwrap());
        assert!(read(&snapshot, 0, 1).await.is_err());
    }

    #[tokio::test]
    async fn a_reader_without_a_snapshot_stops_the_writer_and_the_lenders_keep_their_locks() {
        let (snapshot, writer, directory) = read_and_opened(BLOCK).await;
        let other = std::fs::File::open(directory.path().join("db")).unwrap();
        assert!(try_set(&other, Lock::Shared, READER_BYTES).unwrap());
        assert!(Loan::take(&writer).unwrap().is_none());
        drop(other);
        assert!(!is_free(&writer, Lock::Exclusive, READER_BYTES).unwrap());
        assert!(read(&snapshot, 0, 1).await.is_ok());
    }
}
