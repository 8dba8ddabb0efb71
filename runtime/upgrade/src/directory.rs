//! The files of upgrades in a data directory. They are below `runtime`, because earlier versions refuse to start with an
//! unknown entry in the directory itself.
//!
//! ```text
//! runtime/upgrade/
//!   journal.json            the journal                 service.json  how the service was started
//!   reserve                 space for the journal       control.sock  the service's socket
//!   stage.lock              held while staging          trial.lock    held by the guard of a trial
//!   before.snapshot         a running server's state    db-before/    a stopped server's database
//!   staged/                 binaries, if the installed one's directory cannot hold them
//! images/compiled/kept/     links to the old version's compiled code, during a trial
//! ```

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use sampan_util::file;
use sampan_util::kept;
use serde::de::DeserializeOwned;

use crate::journal::{Journal, Upgrade};
use crate::service::Service;

const JOURNAL: &str = "journal.json";
const SERVICE: &str = "service.json";
const RESERVE: &str = "reserve";
const CODE: &str = "images/compiled/code";
const KEPT_CODE: &str = "images/compiled/kept";

/// A lock that ends with its process.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lock {
    Stage,
    Trial,
}

/// A lock that is held.
#[derive(Debug)]
pub(crate) struct LockGuard(File);

impl Drop for LockGuard {
    fn drop(&mut self) {
        // Closing alone would leave it locked while a child that was forked just now has the descriptor.
        drop(self.0.unlock());
    }
}

/// See the module's description.
#[derive(Clone, Debug)]
pub struct Directory {
    data_dir: PathBuf,
    path: PathBuf,
}

impl Directory {
    /// The path of the directory within a data directory.
    pub const NAME: &str = "runtime/upgrade";
    /// The file within a data directory that exists only while a server has no other members.
    pub const SOLE: &str = "db/sole";

    /// The files in this data directory; nothing is read or created.
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        let data_dir = fs::canonicalize(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        Self { path: data_dir.join(Self::NAME), data_dir }
    }

    /// The data directory.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The snapshot that a server saved before its last upgrade.
    #[must_use]
    pub fn snapshot(&self) -> PathBuf {
        self.path.join("before.snapshot")
    }

    /// The copies of the cluster's state from before the last upgrade.
    #[must_use]
    pub fn saved_states(&self) -> [PathBuf; 3] {
        [self.snapshot(), self.path.join("db-before"), self.path.join("db-before.new")]
    }

    /// The newest upgrade of this machine, with its outcome.
    #[must_use]
    pub fn last_upgrade(&self) -> Option<Upgrade> {
        self.journal().upgrade
    }

    /// The level above which the cluster must not rise, because this server may still go back to its old version.
    #[must_use]
    pub fn held_level(&self) -> Option<u16> {
        self.journal().pending().map(|upgrade| upgrade.level)
    }

    /// Records how the service was started; `None` if it must never be replaced.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn set_service(&self, service: Option<&Service>) -> io::Result<()> {
        match service {
            None => remove(&self.path.join(SERVICE)),
            Some(service) if self.service().as_ref() == Some(service) => Ok(()),
            Some(service) => kept::write_json(&self.path.join(SERVICE), service),
        }
    }

    /// Removes the directory of a service that has never come into being.
    pub fn discard(&self) {
        drop(self.set_service(None));
        for path in self.path.ancestors().take(2) {
            // This fails unless it is empty.
            drop(fs::remove_dir(path));
        }
    }

    pub(crate) fn service(&self) -> Option<Service> {
        self.read(SERVICE)
    }

    /// Whether the service is a server that may have to wait for others.
    pub(crate) fn has_other_servers(&self) -> bool {
        self.service().is_some_and(|service| service.is_server()) && !self.data_dir.join(Self::SOLE).exists()
    }

    /// The journal; a damaged one counts as empty.
    pub(crate) fn journal(&self) -> Journal {
        self.read(JOURNAL).unwrap_or_default()
    }

    /// Whether this process's user wrote the journal. It names binaries to run, so another user's must not be followed.
    pub(crate) fn owns_journal(&self) -> bool {
        fs::metadata(self.path.join(JOURNAL))
            .is_ok_and(|file| file.uid() == rustix::process::geteuid().as_raw())
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        kept::read_json(&self.path.join(name))
    }

    /// Sets space aside, so that the outcome can be recorded on a full disk.
    pub(crate) fn reserve(&self) -> io::Result<()> {
        file::replace_private(&self.path.join(RESERVE), &vec![0xff; 128 << 10])
    }

    /// Replaces the journal durably.
    pub(crate) fn write(&self, journal: &Journal) -> io::Result<()> {
        let (path, content) = (self.path.join(JOURNAL), kept::to_json(journal)?);
        file::replace_private(&path, &content).or_else(|_| {
            remove(&self.path.join(RESERVE))?;
            file::replace_private(&path, &content)
        })
    }

    /// Takes a lock; `None` if it is held.
    pub(crate) fn try_lock(&self, lock: Lock) -> io::Result<Option<LockGuard>> {
        let name = match lock {
            Lock::Stage => "stage.lock",
            Lock::Trial => "trial.lock",
        };
        let path = self.path.join(name);
        // On a read-only disk, a start must still find the upgraded binary.
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path);
        let file = file.or_else(|error| File::open(&path).or(Err(error)))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(LockGuard(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Whether a guard has not finished its trial, including the installation after it.
    pub(crate) fn has_trial(&self) -> bool {
        matches!(self.try_lock(Lock::Trial), Ok(None))
    }

    /// Copies the database of a stopped server, whose state only a running one could read as a snapshot.
    pub(crate) fn copy_database(&self) -> io::Result<()> {
        let (copy, partial) = (self.path.join("db-before"), self.path.join("db-before.new"));
        remove(&copy)?;
        remove(&partial)?;
        let copy_file = |from: &Path, to: &Path| fs::copy(from, to).and_then(|_| File::open(to)?.sync_all());
        let copied = copy_tree(&self.data_dir.join("db"), &partial, &copy_file)
            .and_then(|()| fs::rename(&partial, &copy));
        copied.inspect_err(|_| drop(remove(&partial)))
    }

    /// Links the compiled code to a second place: at its start, a node removes the code of other engines.
    pub(crate) fn keep_code(&self) -> io::Result<()> {
        let kept = self.data_dir.join(KEPT_CODE);
        remove(&kept)?;
        copy_tree(&self.data_dir.join(CODE), &kept, &|from, to| fs::hard_link(from, to))
    }

    /// Puts back the code that the new version has removed. What is lost is compiled again.
    pub(crate) fn restore_code(&self) {
        let entries = |directory: PathBuf| fs::read_dir(directory).into_iter().flatten().flatten();
        for engine in entries(self.data_dir.join(KEPT_CODE)) {
            let target = self.data_dir.join(CODE).join(engine.file_name());
            // This fails if the engine still has code.
            if fs::rename(engine.path(), &target).is_ok() {
                continue;
            }
            // The new version removes the code of modules that it does not know, such as the old built-in ones.
            for module in entries(engine.path()) {
                drop(fs::rename(module.path(), target.join(module.file_name())));
            }
        }
        self.discard_code();
    }

    pub(crate) fn discard_code(&self) {
        drop(remove(&self.data_dir.join(KEPT_CODE)));
    }
}

/// Creates the directories of `from` in `to`, and calls `copy` for each file. Damaged databases are left out.
fn copy_tree(from: &Path, to: &Path, copy: &dyn Fn(&Path, &Path) -> io::Result<()>) -> io::Result<()> {
    let entries = match fs::read_dir(from) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    file::make_private_dir(to)?;
    for entry in entries {
        let entry = entry?;
        let (kind, name) = (entry.file_type()?, entry.file_name());
        if kind.is_file() {
            copy(&entry.path(), &to.join(name))?;
        } else if kind.is_dir() && !name.to_string_lossy().starts_with("damaged-") {
            copy_tree(&entry.path(), &to.join(name), copy)?;
        }
    }
    Ok(())
}

/// Removes a file or a directory, if it exists.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_old_code_is_back_after_the_new_version_has_removed_it() {
        let data = tempfile::tempdir().unwrap();
        let (directory, engine) = (Directory::new(data.path()), data.path().join(CODE).join("old"));
        for module in ["one", "two"] {
            fs::create_dir_all(engine.join(module)).unwrap();
            fs::write(engine.join(module).join("code"), module).unwrap();
        }
        for removed in [engine.clone(), engine.join("one")] {
            directory.keep_code().unwrap();
            fs::remove_dir_all(&removed).unwrap();
            directory.restore_code();
            for module in ["one", "two"] {
                assert_eq!(fs::read_to_string(engine.join(module).join("code")).unwrap(), module);
            }
            assert!(!data.path().join(KEPT_CODE).exists());
        }
    }
}
