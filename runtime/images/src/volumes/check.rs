//! Checks the files of a volume's image when this process first uses them, and replaces damaged ones.
//!
//! An image's ID does not cover its unpacked files, so the digest of their archive is stored beside them, as `<hex>.json`.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use sampan_util::kept;

use super::VolumeLibrary;
use super::exchange::write_tree;
use crate::digest::Hashing;
use crate::{Digest, LibraryError, durable};

/// The state of an image's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileState {
    Intact,
    /// They are damaged, and the image can be pulled again.
    ToPull,
}

/// For how long files that were found damaged are not read again, unless they are replaced.
const RECHECK_AFTER: Duration = Duration::from_secs(300);

/// The images that were found damaged: when, and the modification time of their directory.
pub(super) type Failures = HashMap<Digest, (Instant, Option<SystemTime>)>;

impl VolumeLibrary {
    pub(super) fn digest_file(&self, id: &Digest) -> PathBuf {
        self.directory.join(id.hex()).with_extension("json")
    }

    /// Checks the files of the image with this ID.
    ///
    /// # Errors
    /// [`LibraryError::Damaged`] if they are damaged and the image was imported; those of the file system.
    pub(crate) fn check(&self, id: &str) -> Result<FileState, LibraryError> {
        let (Some(image), Ok(id)) = (self.find(id)?, id.parse::<Digest>()) else {
            return Ok(FileState::ToPull);
        };
        if self.is_intact(&id)? {
            return Ok(FileState::Intact);
        }
        let place = self.directory.join(id.hex());
        let why =
            format!("a file of {} has changed or cannot be read", image.names.first().unwrap_or(&image.id));
        if image.pinned {
            return Err(LibraryError::Damaged(kept::lost(&place, why)));
        }
        kept::repaired(&place, why);
        Ok(FileState::ToPull)
    }

    /// Whether an image's files are there and unchanged. Only a success is remembered: another process may import the image
    /// again.
    pub(super) fn is_intact(&self, id: &Digest) -> Result<bool, LibraryError> {
        let place = self.directory.join(id.hex());
        if !place.is_dir() {
            return Ok(false);
        }
        if self.checked.lock().contains(id) {
            return Ok(true);
        }
        // Pods that share an image wait for one check.
        let mut failures = self.failures.lock();
        if self.checked.lock().contains(id) {
            return Ok(true);
        }
        let modified = place.metadata().and_then(|directory| directory.modified()).ok();
        if failures.get(id).is_some_and(|(at, then)| *then == modified && at.elapsed() < RECHECK_AFTER) {
            return Ok(false);
        }
        // A read error may pass.
        let matches = || self.matches_digest(id).map_err(LibraryError::io("reading", &place));
        if !matches()? && !matches()? {
            failures.insert(*id, (Instant::now(), modified));
            return Ok(false);
        }
        failures.remove(id);
        kept::cured(&place);
        self.checked.lock().insert(*id);
        Ok(true)
    }

    fn matches_digest(&self, id: &Digest) -> io::Result<bool> {
        let found = match digest_of(&self.directory.join(id.hex())) {
            Ok(found) => kept::to_json(&found)?,
            Err(error) if kept::is_media_error(&error) => return Ok(false),
            Err(error) => return Err(error),
        };
        let file = self.digest_file(id);
        let is_intact =
            |content: &[u8]| kept::from_json::<Digest>(content).is_ok() && kept::has_checksum(content);
        // Earlier versions recorded none.
        if kept::read_with_copy(&file, &is_intact)?.is_some_and(|recorded| recorded != found) {
            return Ok(false);
        }
        kept::keep_with_copy(&file, &found);
        Ok(true)
    }

    /// Makes the files in `from` those of an image, after they have all been written to the disk. The caller has the lock.
    pub(super) fn put_in_place(&self, from: &Path, id: &Digest) -> io::Result<()> {
        let place = self.directory.join(id.hex());
        crate::system::sync_tree(from)?;
        let (file, digest) = (self.digest_file(id), kept::to_json(&digest_of(from)?)?);
        sampan_util::file::replace_private(&file, &digest)?;
        kept::keep_with_copy(&file, &digest);
        if place.is_dir() {
            // Running pods have mounted this directory, so it stays, and only its content is replaced.
            replace_content(from, &place)?;
            // That ends the finding about it, also in a node's process.
            File::open(&place)?.set_modified(SystemTime::now())?;
            return crate::system::sync_tree(&place);
        }
        durable::remove(&place)?;
        fs::rename(from, &place)?;
        durable::sync_directory(&self.directory)
    }

    /// Whether an image that is imported or pulled again needs the new files.
    pub(super) fn needs_files(&self, from: &Path, id: &Digest) -> bool {
        self.checked.lock().remove(id);
        self.failures.lock().remove(id);
        if self.digest_file(id).exists() {
            return !self.is_intact(id).unwrap_or(false);
        }
        // Without a recorded digest, only the new files can tell.
        let held = digest_of(&self.directory.join(id.hex()));
        !held.is_ok_and(|held| digest_of(from).is_ok_and(|new| new == held))
    }
}

fn digest_of(directory: &Path) -> io::Result<Digest> {
    Ok(write_tree(directory, Hashing::new(io::sink()))?.finish())
}

/// Moves each file of `from` to its place in `to`, and removes what only `to` has.
fn replace_content(from: &Path, to: &Path) -> io::Result<()> {
    let names: HashSet<_> = durable::names(from)?.into_iter().collect();
    for name in durable::names(to)? {
        if !names.contains(&name) {
            durable::remove(&to.join(name))?;
        }
    }
    let is_directory = |path: &Path| path.symlink_metadata().is_ok_and(|found| found.is_dir());
    for name in names {
        let (new, old) = (from.join(&name), to.join(&name));
        if is_directory(&new) && is_directory(&old) {
            replace_content(&new, &old)?;
            continue;
        }
        if is_directory(&new) || is_directory(&old) {
            durable::remove(&old)?;
        }
        fs::rename(&new, &old)?;
    }
    fs::set_permissions(to, from.metadata()?.permissions())
}
