//! A node's journal: small values by key, in a [`Wal`] of their own and without tables.
//!
//! A change costs the device the sectors that it fills. A file for each value would cost it a dozen blocks of the file
//! system's metadata. All values are in memory too. When most of the log is outdated, they are written again, and the
//! older segments are used anew.
//!
//! Each entry of the log stands for itself, so damage loses only the entries that it hits, and sets the key [`LOSS`]. All
//! functions block.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use parking_lot::Mutex;
use sampan_util::{file, kept};
use serde::{Deserialize, Serialize};

use crate::disk::{Disk, is_read_only, unless_read_only};
use crate::wal::{LogId, Record, Wal, WalError};

/// The key that the journal sets when it has lost entries. Whoever draws the consequences removes it.
pub const LOSS: &str = "loss";

const SEGMENT_BYTES: usize = 512 << 10;
/// Changes are appended in parts of about this size, which leaves little of a segment unused.
const BATCH_BYTES: usize = 32 << 10;
/// The most bytes of a key with its value. The largest is the record of a sandbox with 256 KiB of annotations.
const MAX_CHANGE_BYTES: usize = 448 << 10;

/// A key's new value, or its removal.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Change {
    /// The key.
    pub key: String,
    /// The value; `None` removes the key.
    pub value: Option<Bytes>,
}

impl Change {
    /// Sets a key.
    pub fn set(key: String, value: impl Into<Bytes>) -> Self {
        Self { key, value: Some(value.into()) }
    }

    /// Removes a key.
    pub fn remove(key: String) -> Self {
        Self { key, value: None }
    }

    /// Records and log lines repeat their IDs and timestamps, and shrink to a half.
    fn encode(&self) -> io::Result<Bytes> {
        let plain = postcard::to_vec(self).map_err(io::Error::other)?;
        if plain.len() > MAX_CHANGE_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        zstd::bulk::compress(&plain, 1).map(Bytes::from)
    }

    fn decode(payload: &[u8]) -> Option<Self> {
        let plain = zstd::bulk::decompress(payload, MAX_CHANGE_BYTES).ok()?;
        postcard::from_bytes(&plain).ok()
    }
}

/// See the module's description. Only one may use a directory at a time.
pub struct Journal {
    directory: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// `None` until the log is opened.
    log: Option<Wal>,
    values: BTreeMap<String, Bytes>,
    /// Whether values stand behind damage. The next entry would void them, so they must be written again first.
    is_damaged: bool,
}

impl std::fmt::Debug for Journal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Journal").field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl Journal {
    /// The journal in a directory. It is read at its first use, and created by its first change.
    pub fn new(directory: PathBuf) -> Self {
        Self { directory, state: Mutex::default() }
    }

    /// The value of a key.
    pub fn get(&self, key: &str) -> io::Result<Option<Bytes>> {
        let mut state = self.state.lock();
        state.open_if_present(&self.directory)?;
        Ok(state.values.get(key).cloned())
    }

    /// The keys that begin with a prefix, without it, and their values.
    pub fn list(&self, prefix: &str) -> io::Result<Vec<(String, Bytes)>> {
        let mut state = self.state.lock();
        state.open_if_present(&self.directory)?;
        let found = state.values.iter().filter_map(|(key, value)| {
            let name = key.strip_prefix(prefix)?;
            Some((name.to_owned(), value.clone()))
        });
        Ok(found.collect())
    }

    /// Makes changes in their order, and returns when they are on the disk. After an error some of them may be made.
    pub fn write(&self, mut changes: Vec<Change>) -> io::Result<()> {
        let mut state = self.state.lock();
        state.open_if_present(&self.directory)?;
        // A change that restores the stored value has an effect if an earlier one of the batch has changed it.
        let mut changed = std::collections::BTreeSet::new();
        changes.retain(|change| {
            let has_effect =
                changed.contains(&change.key) || state.values.get(&change.key) != change.value.as_ref();
            if has_effect {
                changed.insert(change.key.clone());
            }
            has_effect
        });
        if changes.is_empty() {
            return Ok(());
        }
        if state.log.is_none() {
            file::make_private_dir(&self.directory)?;
            // A synced entry is lost all the same if its directory is.
            for parent in self.directory.ancestors().skip(1).take(2) {
                drop(file::sync_directory(parent));
            }
            state.open_if_present(&self.directory)?;
        }
        let written = state.write(changes);
        if written.as_ref().is_err_and(is_read_only) || state.log.as_ref().is_some_and(Wal::met_read_only) {
            // A file that was opened on a read-only disk takes no writes when the disk does again.
            state.log = None;
        }
        written
    }
}

impl State {
    fn open_if_present(&mut self, directory: &Path) -> io::Result<()> {
        if self.log.is_none() && directory.is_dir() {
            let found = Self::open(directory)?;
            let known = std::mem::replace(self, found).values;
            // The disk has failed since the first opening, and memory is the better witness.
            if !known.is_empty() && known != self.values {
                self.values = known;
                self.is_damaged = true;
            }
        }
        Ok(())
    }

    fn open(directory: &Path) -> io::Result<Self> {
        let open = || Wal::open_without_tables(directory, SEGMENT_BYTES, &Disk::default());
        let mut is_dropped = false;
        // A single error of the medium may pass.
        let opened = match open().or_else(|_| open()) {
            Err(WalError::Io { source, .. }) if !kept::is_media_error(&source) => return Err(source),
            Err(error) => {
                // Nothing that is in the journal may keep a node from starting.
                kept::repaired_by(
                    directory,
                    sampan_util::error::chain(&error),
                    "all its records are dropped",
                );
                unless_read_only(std::fs::remove_dir_all(directory))?;
                is_dropped = true;
                open()
            }
            opened => opened,
        };
        let loss = Change::set(LOSS.to_owned(), Bytes::new());
        let Ok((log, recovered)) = opened else {
            let mut state = Self::default();
            state.apply(loss);
            return Ok(state);
        };
        let mut payloads: Vec<Bytes> = recovered.entries.into_iter().map(|(_, payload)| payload).collect();
        let is_damaged = is_dropped || recovered.damage.is_some();
        if let Some(damage) = recovered.damage {
            kept::repaired(&damage.path, &damage.why);
            payloads.extend(damage.lost.into_iter().flat_map(|lost| lost.payloads));
        }
        let mut state = Self { log: Some(log), values: BTreeMap::new(), is_damaged };
        for change in payloads.iter().filter_map(|payload| Change::decode(payload)) {
            state.apply(change);
        }
        if is_damaged {
            state.apply(loss);
            // After a failure the next write tries again.
            drop(state.rewrite());
        }
        Ok(state)
    }

    fn apply(&mut self, change: Change) {
        match change.value {
            Some(value) => self.values.insert(change.key, value),
            None => self.values.remove(&change.key),
        };
    }

    fn write(&mut self, changes: Vec<Change>) -> io::Result<()> {
        if self.is_damaged {
            self.rewrite()?;
        }
        self.append(changes)?;
        if self.is_mostly_outdated()
            && let Err(error) = self.rewrite()
        {
            tracing::warn!(%error, "failed to compact the node's journal");
        }
        // With a spare segment, the journal goes on when the disk is full. On a full disk none can be made.
        drop(self.log()?.keep_reserve());
        Ok(())
    }

    fn log(&mut self) -> io::Result<&mut Wal> {
        self.log.as_mut().ok_or_else(|| io::Error::other("the node's journal cannot be opened"))
    }

    fn append(&mut self, changes: Vec<Change>) -> io::Result<()> {
        let encoded = changes.into_iter().map(|change| Ok((change.encode()?, change)));
        let mut changes = encoded.collect::<io::Result<Vec<_>>>()?.into_iter().peekable();
        // The first append after damage voids what stood behind that, so it takes as much as it can.
        let limit = if self.is_damaged { MAX_CHANGE_BYTES } else { BATCH_BYTES };
        while changes.peek().is_some() {
            let log = self.log()?;
            let mut index = log.state().last.index;
            let mut batch = Vec::new();
            let mut records = Vec::new();
            let mut bytes = 0;
            while let Some((payload, change)) =
                changes.next_if(|(payload, _)| bytes == 0 || bytes + payload.len() <= limit)
            {
                bytes += payload.len() + Wal::RECORD_OVERHEAD;
                index += 1;
                records.push(Record::Entry { id: LogId { term: 0, index }, payload });
                batch.push(change);
            }
            log.append(&records)?;
            batch.into_iter().for_each(|change| self.apply(change));
        }
        Ok(())
    }

    /// Whether writing all values again would free a segment, and at least as many bytes as it takes.
    fn is_mostly_outdated(&self) -> bool {
        let sizes = self.values.iter().map(|(key, value)| key.len() + value.len() + Wal::RECORD_OVERHEAD);
        let limit = SEGMENT_BYTES + 2 * sizes.sum::<usize>();
        self.log.as_ref().is_some_and(|log| log.bytes_in_use() > limit as u64)
    }

    /// Writes all values again, and frees the segments before them.
    fn rewrite(&mut self) -> io::Result<()> {
        let outdated = self.log()?.state().last;
        let all = self.values.iter().map(|(key, value)| Change::set(key.clone(), value.clone())).collect();
        self.append(all)?;
        let log = self.log()?;
        log.append(&[Record::Purge(outdated)])?;
        log.recycle(outdated);
        self.is_damaged = false;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt as _, MetadataExt as _};

    use super::*;

    fn set(journal: &Journal, key: &str, value: &str) {
        journal.write(vec![Change::set(key.to_owned(), value.to_owned())]).unwrap();
    }

    /// Bytes that do not compress.
    fn noise(length: usize) -> Bytes {
        let mut bytes = vec![0; length];
        getrandom::fill(&mut bytes).unwrap();
        bytes.into()
    }

    fn reopened(directory: &Path) -> BTreeMap<String, Bytes> {
        Journal::new(directory.to_owned()).list("").unwrap().into_iter().collect()
    }

    fn segments(directory: &Path) -> Vec<PathBuf> {
        let files = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
        files.filter(|path| path.extension().is_some_and(|extension| extension == "wal")).collect()
    }

    #[test]
    fn the_last_change_of_a_key_in_a_batch_counts() {
        let root = tempfile::tempdir().unwrap();
        let journal = Journal::new(root.path().to_owned());
        journal.write(vec![Change::set("a".to_owned(), "1"), Change::remove("a".to_owned())]).unwrap();
        assert_eq!(journal.get("a").unwrap(), None);
    }

    #[test]
    fn reading_and_changes_without_effect_create_nothing() {
        let root = tempfile::tempdir().unwrap();
        let journal = Journal::new(root.path().join("journal"));
        assert_eq!(journal.get("a").unwrap(), None);
        journal.write(vec![Change::remove("a".to_owned())]).unwrap();
        assert!(!root.path().join("journal").exists());
    }

    #[test]
    fn values_outlast_restarts_and_compactions_in_the_same_few_files() {
        let root = tempfile::tempdir().unwrap();
        let inodes = || {
            let files = std::fs::read_dir(root.path()).unwrap();
            files
                .map(|entry| entry.unwrap().metadata().unwrap().ino())
                .collect::<std::collections::BTreeSet<_>>()
        };
        let mut journal = Journal::new(root.path().to_owned());
        set(&journal, "first", "stays");
        let mut expected = BTreeMap::from([("first".to_owned(), Bytes::from("stays"))]);
        let mut settled = None;
        for round in 0..400 {
            let value = noise(10_000);
            let (new, old) = (format!("pod/{round}"), format!("pod/{}", round - 3));
            journal
                .write(vec![Change::set(new.clone(), value.clone()), Change::remove(old.clone())])
                .unwrap();
            expected.insert(new, value);
            expected.remove(&old);
            if round % 37 == 0 {
                journal = Journal::new(root.path().to_owned());
                assert_eq!(reopened(root.path()), expected, "round {round}");
            }
            if round == 100 {
                settled = Some(inodes());
            }
        }
        assert_eq!(reopened(root.path()), expected);
        assert_eq!(journal.list("pod/").unwrap().len(), 3);
        assert_eq!(Some(inodes()), settled);
        assert!(inodes().len() <= 4, "{:?}", inodes());
        assert_eq!(kept::findings(root.path(), kept::Outcome::Repaired), [""; 0]);
    }

    #[test]
    fn values_of_several_segments_are_compacted_only_now_and_then() {
        let root = tempfile::tempdir().unwrap();
        let journal = Journal::new(root.path().to_owned());
        let change = |key: usize, round: usize| {
            Change::set(key.to_string(), [&noise(8000)[..], round.to_string().as_bytes()].concat())
        };
        for round in 0..6 {
            for key in (0..100).step_by(10) {
                journal.write((key..key + 10).map(|key| change(key, round)).collect()).unwrap();
            }
        }
        let entries = journal.state.lock().log().unwrap().state().last.index;
        assert!(entries < 2 * 600, "{entries}");
        let values = reopened(root.path());
        assert_eq!(values.len(), 100);
        assert!(values.values().all(|value| value.ends_with(b"5")));
    }

    #[test]
    fn damage_loses_only_the_entry_that_it_hits() {
        let root = tempfile::tempdir().unwrap();
        let journal = Journal::new(root.path().to_owned());
        for key in ["before", "hit", "after"] {
            set(&journal, key, &format!("value of {key}"));
        }
        let [segment] = &segments(root.path())[..] else { panic!() };
        let offset = memchr::memmem::find(&std::fs::read(segment).unwrap(), b"value of hit").unwrap();
        let file = std::fs::File::options().write(true).open(segment).unwrap();
        file.write_all_at(b"garbage", offset as u64).unwrap();

        let journal = Journal::new(root.path().to_owned());
        set(&journal, "new", "value");
        assert_eq!(Vec::from_iter(reopened(root.path()).keys()), ["after", "before", LOSS, "new"]);
        assert!(!segment.exists());
        assert_eq!(kept::findings(root.path(), kept::Outcome::Repaired).len(), 1);
    }

    #[test]
    fn values_in_memory_outlast_a_log_that_is_lost_while_it_is_closed() {
        let root = tempfile::tempdir().unwrap();
        let journal = Journal::new(root.path().to_owned());
        set(&journal, "old", "value");
        journal.state.lock().log = None;
        std::fs::write(&segments(root.path())[0], "").unwrap();
        set(&journal, "new", "value");
        assert_eq!(Vec::from_iter(reopened(root.path()).keys()), ["new", "old"]);
    }

    #[test]
    fn a_journal_without_any_readable_entry_begins_anew() {
        for content in [Vec::new(), vec![0; SEGMENT_BYTES], vec![0xa5; 1000]] {
            let root = tempfile::tempdir().unwrap();
            set(&Journal::new(root.path().to_owned()), "old", "value");
            std::fs::write(&segments(root.path())[0], content).unwrap();
            set(&Journal::new(root.path().to_owned()), "new", "value");
            assert_eq!(Vec::from_iter(reopened(root.path()).keys()), [LOSS, "new"]);
        }
    }
}
