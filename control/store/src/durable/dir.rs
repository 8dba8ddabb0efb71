//! The data directory: its owner, its lock and its files.
//!
//! A directory holds a store once `format` says so; that file is written last when a store is made, and again if it
//! is lost. Files of other names are ignored.
//! The lock on `lock` is held as long as the store is open.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use sampan_util::{bounded, file, kept};

use super::error::OpenError;
use crate::disk::{is_read_only, unless_read_only};
use crate::level::Level;
use sampan_util::file::sync_directory;

// The format of 0.1.0 is 1: its log knows one node only, its tables no cluster. From 2 on it
// follows the group's level, see [`Level::format`].
const FORMAT_WORD: &str = "sampan-store";
const OLDEST_FORMAT: u32 = 1;

const FORMAT_FILE: &str = "format";
const LOCK_FILE: &str = "lock";
const TABLES_FILE: &str = "state.redb";
const RESTORED_FILE: &str = "restored.redb";
const RECEIVED_FILE: &str = "received.redb";
const WAL_DIR: &str = "wal";
const SEALED_FILE: &str = "sealed";
/// Names the member that waits here to be added to a group.
const JOINING_FILE: &str = "joining";
const LAST_GOOD_FILE: &str = "last-good.snapshot";
/// What the part that orders the commands knows of the group apart from tables and log. A restore voids it.
pub(super) const MEMBERS_FILE: &str = "members.json";
pub(super) const REBUILDING_FILE: &str = "rebuilding.json";
const DAMAGED_PREFIX: &str = "damaged-";

/// A data directory of ours, locked.
#[derive(Debug)]
pub(super) struct DataDir {
    path: PathBuf,
    /// Locked while it is here.
    lock: Mutex<Option<File>>,
    /// Whether the store was still to be created when the directory was taken.
    fresh: bool,
    /// What `format` says; 0 while there is none.
    format: Mutex<u32>,
}

impl Drop for DataDir {
    fn drop(&mut self) {
        self.release();
    }
}

impl DataDir {
    /// Takes the directory, unless it has another program's `format` or data of a newer level than `newest`.
    pub(super) fn take(path: &Path, newest: Level) -> Result<Self, OpenError> {
        let unusable = |source| OpenError::io(path, source);
        match std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(unusable(error)),
            _ => {}
        }
        is_ours(path, newest)?;
        let lock = lock(path)?;
        // A program that ended in between may have renamed files in here without making that
        // durable: a power cut must not bring the old ones back under a log that goes on.
        unless_read_only(sync_directory(path)).map_err(unusable)?;
        // Another process may have made the store before this one got the lock.
        let format = is_ours(path, newest)?.unwrap_or(0);
        let (fresh, format) = (format == 0, Mutex::new(format));
        Ok(Self { path: path.to_owned(), lock: Mutex::new(Some(lock)), fresh, format })
    }

    /// Unlocks the directory for the next process; nothing may be written after this.
    pub(super) fn release(&self) {
        let Some(lock) = self.lock.lock().take() else { return };
        // Closing alone would leave it locked while a child of ours, forked just now, still has
        // our descriptors.
        if let Err(error) = lock.unlock() {
            tracing::debug!(%error, "failed to unlock the data directory; closing the lock file releases the lock");
        }
    }

    /// Whether its file system refuses writes. After an error, ext4 does so without saying it in the mount's flags.
    pub(super) fn is_read_only(&self) -> bool {
        OpenOptions::new()
            .write(true)
            .open(self.path.join(LOCK_FILE))
            .is_err_and(|error| is_read_only(&error))
    }

    /// Whether the store is still to be made.
    pub(super) fn is_fresh(&self) -> bool {
        self.fresh && *self.format.lock() == 0
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn tables(&self) -> PathBuf {
        self.path.join(TABLES_FILE)
    }

    pub(super) fn restored(&self) -> PathBuf {
        self.path.join(RESTORED_FILE)
    }

    pub(super) fn received(&self) -> PathBuf {
        self.path.join(RECEIVED_FILE)
    }

    pub(super) fn wal(&self) -> PathBuf {
        self.path.join(WAL_DIR)
    }

    pub(super) fn sealed(&self) -> PathBuf {
        self.path.join(SEALED_FILE)
    }

    pub(super) fn last_good(&self) -> PathBuf {
        self.path.join(LAST_GOOD_FILE)
    }

    /// The last good snapshot, if there is one.
    pub(super) fn kept_snapshot(&self) -> Option<PathBuf> {
        Some(self.last_good()).filter(|path| std::fs::metadata(path).is_ok_and(|file| file.len() > 0))
    }

    /// The member that waits here to be added to a group.
    pub(super) fn joining(&self) -> io::Result<Option<u64>> {
        let text = kept::read(&self.path.join(JOINING_FILE))?.unwrap_or_default();
        Ok(u64::from_str_radix(String::from_utf8_lossy(&text).trim_end(), 16).ok())
    }

    /// Remembers which member waits here, or that none does any more.
    pub(super) fn set_joining(&self, member: Option<u64>) -> io::Result<()> {
        let path = self.path.join(JOINING_FILE);
        match member {
            Some(member) => file::replace_private(&path, format!("{member:016x}\n").as_bytes()),
            None => remove(std::fs::remove_file(path)),
        }
    }

    /// Clears away what an unfinished beginning left.
    pub(super) fn clear_unfinished(&self) -> Result<(), OpenError> {
        let unusable = |source| OpenError::io(&self.path, source);
        remove(std::fs::remove_file(self.tables())).map_err(unusable)?;
        remove(std::fs::remove_dir_all(self.wal())).map_err(unusable)
    }

    /// Marks the directory as one with a whole store, which may contain data of this level from now on.
    /// The mark never goes back to an older level.
    pub(super) fn mark(&self, level: Level) -> io::Result<()> {
        let mut format = self.format.lock();
        if *format < level.format() {
            let number = level.format();
            file::replace_private(
                &self.path.join(FORMAT_FILE),
                format!("{FORMAT_WORD} {number}\n").as_bytes(),
            )?;
            *format = number;
        }
        Ok(())
    }

    /// The directories with the evidence of earlier damage.
    pub(super) fn set_aside_directories(&self) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(&self.path).into_iter().flatten().flatten();
        let aside = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(DAMAGED_PREFIX));
        aside.map(|entry| entry.path()).collect()
    }

    /// Creates another such directory.
    pub(super) fn make_aside_directory(&self) -> io::Result<PathBuf> {
        let seconds = std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .map_or(0, |elapsed| elapsed.as_secs());
        let aside = (0..)
            .map(|attempt| self.path.join(format!("{DAMAGED_PREFIX}{}", seconds + attempt)))
            .find(|path| !path.exists())
            .ok_or(io::ErrorKind::AlreadyExists)?;
        std::fs::DirBuilder::new().mode(0o700).create(&aside)?;
        Ok(aside)
    }

    /// Removes what is known of the group apart from tables and log.
    pub(super) fn forget_group(&self) -> io::Result<()> {
        for name in [MEMBERS_FILE, REBUILDING_FILE] {
            remove(std::fs::remove_file(self.path.join(name)))?;
        }
        Ok(())
    }

    /// Moves tables and log aside, as evidence.
    pub(super) fn set_aside(&self) -> io::Result<()> {
        self.move_database(&self.make_aside_directory()?)
    }

    /// The same for a database that other members have too. It replaces the last such one, so that a card which fails
    /// again and again does not fill up.
    pub(super) fn set_replica_aside(&self) -> io::Result<()> {
        let aside = self.path.join(format!("{DAMAGED_PREFIX}replica"));
        remove(std::fs::remove_dir_all(&aside))?;
        std::fs::DirBuilder::new().mode(0o700).create(&aside)?;
        self.move_database(&aside)
    }

    fn move_database(&self, aside: &Path) -> io::Result<()> {
        for name in [WAL_DIR, TABLES_FILE] {
            remove(std::fs::rename(self.path.join(name), aside.join(name)))?;
        }
        sync_directory(aside)?;
        sync_directory(&self.path)
    }
}

/// The format of the store that `path` holds, if it holds one.
fn is_ours(path: &Path, newest: Level) -> Result<Option<u32>, OpenError> {
    let file = path.join(FORMAT_FILE);
    let content = kept::read(&file).map_err(|source| OpenError::io(&file, source))?;
    let supported = newest.format();
    match content.as_deref().and_then(parse_format) {
        Some(found) if found <= supported => Ok(Some(found)),
        Some(found) => Err(OpenError::NewerFormat { path: path.to_owned(), found, supported }),
        // The tables and the log state their own versions, and `DataDir::mark` writes the file again.
        None if was_used(path).map_err(|source| OpenError::io(path, source))? => Ok(Some(OLDEST_FORMAT)),
        None if content.is_none() => Ok(None),
        None => Err(OpenError::Foreign {
            path: path.to_owned(),
            found: format!("an unrecognized `{FORMAT_FILE}` file"),
        }),
    }
}

fn parse_format(content: &[u8]) -> Option<u32> {
    std::str::from_utf8(content)
        .ok()?
        .strip_prefix(FORMAT_WORD)?
        .trim()
        .parse()
        .ok()
        .filter(|format| *format > 0)
}

/// Whether the directory has files that are only written after `format`: a log segment, or the last good snapshot.
fn was_used(path: &Path) -> io::Result<bool> {
    let has_segment = match std::fs::read_dir(path.join(WAL_DIR)) {
        Ok(entries) => {
            entries.flatten().any(|entry| entry.path().extension().is_some_and(|end| end == "wal"))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(error) => return Err(error),
    };
    Ok(has_segment || path.join(LAST_GOOD_FILE).exists())
}

fn lock(path: &Path) -> Result<File, OpenError> {
    let file = path.join(LOCK_FILE);
    let unusable = |source| OpenError::io(&file, source);
    let mut lock = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&file)
        .or_else(|error| if is_read_only(&error) { File::open(&file).or(Err(error)) } else { Err(error) })
        .map_err(unusable)?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let process = bounded::read_small_string(&file).ok().and_then(|text| text.trim().parse().ok());
            return Err(OpenError::Locked { path: path.to_owned(), process });
        }
        Err(TryLockError::Error(error)) => return Err(unusable(error)),
    }
    // Only a hint for the message above: a full device must not keep the store from opening.
    let hint =
        lock.set_len(0).and_then(|()| lock.rewind()).and_then(|()| writeln!(lock, "{}", std::process::id()));
    if let Err(error) = hint {
        tracing::debug!(%error, "failed to write the lock file");
    }
    Ok(lock)
}

/// What is not there needs no removal.
fn remove(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
