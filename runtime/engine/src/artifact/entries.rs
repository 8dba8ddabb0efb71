//! Compiled code on disk. An entry is a directory that is renamed into its place when it is
//! complete and never changed after that:
//!
//! ```text
//! <cache>/key                            the node's key
//! <cache>/last-engine                    without compilers: the engine of the node's last start
//! <cache>/code/<engine>/<module>/code    compiled code, mapped into the process
//! <cache>/code/<engine>/<module>/mac     its authentication code
//! <cache>/tmp/…                          incomplete entries
//! ```
//!
//! `<engine>` identifies everything that compiled code depends on: version and settings of the
//! engine, processor. Entries of other engines cannot be used and are removed. A node without compilers keeps those of the
//! engine before: it may fall back to that version, for which its upgraded servers no longer compile.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hasher as _};
use std::io::{self, Seek as _};
use std::path::{Path, PathBuf};

use sampan_util::{bounded, kept};
use tempfile::TempDir;
use wasmtime::Engine;

use super::Digest;
use super::durable;
use super::key::NodeKey;
use super::native::VerifiedCode;
use crate::{compilers, system};

const CODE: &str = "code";
const MAC: &str = "mac";

/// The entries for one engine.
pub(super) struct CacheEntries {
    directory: PathBuf,
    tmp: PathBuf,
    last_engine: PathBuf,
    engine: String,
    key: NodeKey,
}

/// An incomplete entry: it is removed unless it is completed.
pub(super) struct StagedEntry(TempDir);

impl StagedEntry {
    /// The file for the compiled code.
    pub(super) fn code(&self) -> PathBuf {
        self.0.path().join(CODE)
    }

    /// Opens code that a trusted source has written, which must not be written again.
    ///
    /// # Errors
    /// Those of the file system.
    pub(super) fn open_trusted(&self) -> io::Result<VerifiedCode> {
        system::loadable(File::open(self.code())?).map(VerifiedCode::assume_verified)
    }
}

/// The engine's identifier as a directory name.
pub(super) fn engine_name(engine: &Engine) -> String {
    let mut hasher = DefaultHasher::new();
    compilers::hash_settings(engine, &mut hasher);
    format!("{:016x}", hasher.finish())
}

impl CacheEntries {
    /// Opens the cache.
    ///
    /// # Errors
    /// Those of the file system.
    pub(super) fn open(cache: &Path, engine: String) -> io::Result<Self> {
        durable::private_directory(cache)?;
        let tmp = cache.join("tmp");
        let directory = cache.join(CODE).join(&engine);
        durable::private_directory(&tmp)?;
        durable::private_directory(&directory)?;
        let last_engine = cache.join("last-engine");
        Ok(Self { directory, tmp, last_engine, engine, key: NodeKey::open(&cache.join("key"))? })
    }

    /// Removes entries of other engines and incomplete entries.
    ///
    /// # Errors
    /// Those of the file system.
    pub(super) fn clear(&self) -> io::Result<()> {
        durable::empty_directory(&self.tmp)?;
        self.remove_engines_but(&self.engine)
    }

    /// Like [`Self::clear`], but keeps the entries of the engine that ran before this one.
    ///
    /// # Errors
    /// Those of the file system.
    pub(super) fn clear_but_previous(&self) -> io::Result<()> {
        durable::empty_directory(&self.tmp)?;
        // Without the record, any other engine may be the previous one. The same holds if the recorded engine's entries are gone:
        // a build with compilers has run since, and keeps no record.
        match bounded::read_small_string(&self.last_engine) {
            Ok(last) if last == self.engine => return Ok(()),
            Ok(previous) if self.directory.with_file_name(&previous).is_dir() => {
                self.remove_engines_but(&previous)?
            }
            Ok(_) | Err(_) => {}
        }
        sampan_util::file::replace_private(&self.last_engine, self.engine.as_bytes())
    }

    /// Removes the entries of all engines but this one and `kept`.
    fn remove_engines_but(&self, kept: &str) -> io::Result<()> {
        let Some(all) = self.directory.parent() else { return Ok(()) };
        for name in durable::names(all)? {
            if name != self.engine.as_str() && name != kept {
                durable::remove(&all.join(&name))?;
            }
        }
        Ok(())
    }

    /// The compiled code of a module, if the cache has it and it is authentic. Other code is removed.
    ///
    /// # Errors
    /// Those of the file system.
    pub(super) fn find(&self, module: &Digest) -> io::Result<Option<VerifiedCode>> {
        let entry = self.directory.join(module.hex());
        match self.open_verified(&entry, module) {
            Err(error) if kept::is_media_error(&error) => {
                kept::repaired(&entry, error);
                durable::remove(&entry)?;
                Ok(None)
            }
            found => found,
        }
    }

    fn open_verified(&self, entry: &Path, module: &Digest) -> io::Result<Option<VerifiedCode>> {
        let mut code = match File::open(entry.join(CODE)) {
            // If this is a copy, the copy is verified.
            Ok(code) => system::loadable(code)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // An incomplete entry would be in the way of a complete one.
                durable::remove(entry)?;
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let mac = match bounded::read_small(entry.join(MAC)) {
            Ok(mac) => mac,
            // An empty authentication code fails the check below, which removes the entry.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(error),
        };
        if !self.key.verifies(&self.name(module), &mut code, &mac)? {
            kept::repaired(entry, "its code was changed, or has another node's key");
            durable::remove(entry)?;
            return Ok(None);
        }
        code.rewind()?;
        Ok(Some(VerifiedCode::assume_verified(code)))
    }

    /// The file of the entry whose size is nearest to `size`. It is not authenticated.
    pub(super) fn nearest(&self, size: u64) -> Option<PathBuf> {
        let files = durable::names(&self.directory).ok()?.into_iter().filter_map(|name| {
            let path = self.directory.join(name).join(CODE);
            Some((fs::metadata(&path).ok()?.len().abs_diff(size), path))
        });
        files.min().map(|(_, path)| path)
    }

    /// Creates an incomplete entry.
    ///
    /// # Errors
    /// Those of the file system.
    pub(super) fn stage_entry(&self) -> io::Result<StagedEntry> {
        tempfile::Builder::new().tempdir_in(&self.tmp).map(StagedEntry)
    }

    /// Completes an entry and moves it to its final place.
    ///
    /// # Errors
    /// Those of the file system.
    pub(super) fn complete(&self, draft: StagedEntry, module: &Digest) -> io::Result<()> {
        let mut code = File::open(draft.code())?;
        let mac = self.key.authenticate(&self.name(module), &mut code)?;
        code.sync_all()?;
        sampan_util::file::replace_concurrently(&draft.0.path().join(MAC), &mac)?;
        let entry = self.directory.join(module.hex());
        // An existing entry was found to be unusable.
        durable::remove(&entry)?;
        fs::rename(draft.0.path(), &entry)?;
        // The directory has been moved, so there is nothing to remove when the draft is dropped.
        let _ = draft.0.keep();
        durable::sync_directory(&self.directory)
    }

    /// Removes the code of a module.
    ///
    /// # Errors
    /// Those of the file system.
    pub(super) fn remove(&self, module: &Digest) -> io::Result<()> {
        durable::remove(&self.directory.join(module.hex()))
    }

    /// Removes the code of all modules but these, for every engine.
    ///
    /// # Errors
    /// Those of the file system.
    pub(super) fn retain(&self, modules: &HashSet<Digest>) -> io::Result<()> {
        let wanted: HashSet<OsString> = modules.iter().map(|module| module.hex().into()).collect();
        let Some(all) = self.directory.parent() else { return Ok(()) };
        for engine in durable::names(all)? {
            let directory = all.join(engine);
            for name in durable::names(&directory)? {
                if !wanted.contains(&name) {
                    durable::remove(&directory.join(&name))?;
                }
            }
        }
        Ok(())
    }

    /// The name under which code is authenticated, so that it is not valid for another module or engine.
    fn name(&self, module: &Digest) -> String {
        format!("{}/{}", self.engine, module.hex())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(entries: &CacheEntries, module: &Digest, code: &[u8]) {
        let draft = entries.stage_entry().unwrap();
        fs::write(draft.code(), code).unwrap();
        entries.complete(draft, module).unwrap();
    }

    #[test]
    fn an_entry_is_found_until_it_is_tampered_with() {
        let cache = tempfile::tempdir().unwrap();
        let entries = CacheEntries::open(cache.path(), "e".into()).unwrap();
        let one = Digest::of(b"1");
        let two = Digest::of(b"2");
        assert!(entries.find(&one).unwrap().is_none());
        add(&entries, &one, b"code of one");
        add(&entries, &two, b"code of two");
        assert!(entries.find(&one).unwrap().is_some());

        // Another module's code with its valid authentication code is refused too.
        let path = |module: &Digest, file: &str| cache.path().join("code/e").join(module.hex()).join(file);
        for file in [CODE, MAC] {
            fs::copy(path(&two, file), path(&one, file)).unwrap();
        }
        assert!(entries.find(&one).unwrap().is_none());
        assert!(!path(&one, CODE).exists());

        fs::write(path(&two, CODE), b"code of twO").unwrap();
        assert!(entries.find(&two).unwrap().is_none());
    }

    #[test]
    fn an_incomplete_entry_is_removed() {
        let cache = tempfile::tempdir().unwrap();
        let entries = CacheEntries::open(cache.path(), "e".into()).unwrap();
        let module = Digest::of(b"1");
        for half in [CODE, MAC] {
            let entry = cache.path().join("code/e").join(module.hex());
            fs::create_dir(&entry).unwrap();
            fs::write(entry.join(half), b"x").unwrap();
            assert!(entries.find(&module).unwrap().is_none(), "{half}");
            assert!(!entry.exists());
        }
        add(&entries, &module, b"code");
        assert!(entries.find(&module).unwrap().is_some());
    }

    #[test]
    fn drafts_and_entries_of_other_engines_are_cleared_away() {
        let cache = tempfile::tempdir().unwrap();
        let old = CacheEntries::open(cache.path(), "old".into()).unwrap();
        add(&old, &Digest::of(b"1"), b"code");
        let draft = old.stage_entry().unwrap();
        fs::write(draft.code(), b"half").unwrap();
        let left = draft.0.keep();
        let new = CacheEntries::open(cache.path(), "new".into()).unwrap();
        assert!(left.exists(), "another process may be working on it");
        new.clear().unwrap();
        assert!(!left.exists());
        assert!(!cache.path().join("code/old").exists());
        assert!(new.find(&Digest::of(b"1")).unwrap().is_none());
    }

    #[test]
    fn without_compilers_the_code_of_two_engines_outlasts_starts_in_any_order() {
        let cache = tempfile::tempdir().unwrap();
        let module = Digest::of(b"1");
        let open = |engine: &str| CacheEntries::open(cache.path(), engine.into()).unwrap();
        let has_code = |engine: &str| cache.path().join(CODE).join(engine).join(module.hex()).exists();
        for engine in ["first", "second"] {
            open(engine).clear_but_previous().unwrap();
            add(&open(engine), &module, b"code");
        }
        for engine in ["second", "first", "first", "second"] {
            open(engine).clear_but_previous().unwrap();
            assert!(has_code("first") && has_code("second"), "{engine}");
        }
        open("third").clear_but_previous().unwrap();
        assert!(!has_code("first") && has_code("second"));

        open("whole").clear().unwrap();
        add(&open("whole"), &module, b"code");
        open("fourth").clear_but_previous().unwrap();
        assert!(has_code("whole"));
    }

    #[test]
    fn what_no_image_needs_is_removed() {
        let cache = tempfile::tempdir().unwrap();
        let entries = CacheEntries::open(cache.path(), "e".into()).unwrap();
        let one = Digest::of(b"1");
        let two = Digest::of(b"2");
        let previous = CacheEntries::open(cache.path(), "previous".into()).unwrap();
        for engine in [&entries, &previous] {
            add(engine, &one, b"code");
            add(engine, &two, b"code");
        }
        entries.retain(&HashSet::from([two])).unwrap();
        for engine in [&entries, &previous] {
            assert!(engine.find(&one).unwrap().is_none());
            assert!(engine.find(&two).unwrap().is_some());
        }
        entries.remove(&two).unwrap();
        assert!(entries.find(&two).unwrap().is_none());
    }
}
