//! Checks an image's blobs when this process first uses them, and repairs what it can.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use sampan_util::kept;

use super::{Library, StoredImage};
use crate::import::Blob;
use crate::{Digest, LibraryError, ModuleBytes, embedded};

const MISMATCH: &str = "it is missing, or does not match its digest";

impl Library {
    /// Sets a directory whose files are named by their digests. A damaged blob is copied from there, if it is there.
    pub fn set_spare_blobs(&self, directory: PathBuf) {
        drop(self.spare_blobs.set(directory));
    }

    /// Checks that containers of an image would get the right files.
    ///
    /// A damaged module does not count: the compiler checks it, and code that was compiled from it earlier still runs. That of an
    /// imported image is reported all the same, because nobody else has it.
    ///
    /// # Errors
    /// [`LibraryError::Damaged`] and [`LibraryError::NoEngine`]; those of the file system that say nothing about a file's content.
    pub fn check(&self, image: &StoredImage) -> Result<(), LibraryError> {
        if image.module.digest == embedded::engine_reference() {
            return Err(LibraryError::NoEngine);
        }
        for module in image.modules() {
            if let ModuleBytes::File(path) = &module.bytes
                && !image.pulled
                && !self.is_usable(path)?
            {
                kept::lost(path, format_args!("it is a module of {}, and {MISMATCH}", name_of(image)));
            }
        }
        let configs = std::iter::once(&image.config).chain(image.others.iter().map(|other| &other.config));
        for archive in configs.filter_map(|config| config.files.as_deref()) {
            if !self.is_usable(archive)? {
                return Err(report(image, archive));
            }
        }
        Ok(())
    }

    /// Whether the blob in this file is intact, or could be replaced. Only a success is remembered: another process may
    /// import the image again.
    pub(super) fn is_usable(&self, path: &Path) -> Result<bool, LibraryError> {
        let Some(digest) = path.file_name().and_then(|name| Digest::from_hex(name.to_str()?)) else {
            return Ok(false);
        };
        if self.checked.lock().contains(&digest) {
            return Ok(true);
        }
        // A read error may pass, and a pulled image is deleted for its damage.
        if !matches_digest(path, &digest)? && !matches_digest(path, &digest)? {
            if !self.copy_spare(digest) {
                return Ok(false);
            }
            kept::repaired(path, MISMATCH);
        }
        kept::cured(path);
        self.checked.lock().insert(digest);
        Ok(true)
    }

    fn copy_spare(&self, digest: Digest) -> bool {
        let Some(path) = self.spare_blobs.get().map(|directory| directory.join(digest.hex())) else {
            return false;
        };
        path.exists() && self.lock().is_ok_and(|_lock| self.adopt(&Blob { digest, size: 0, path }).is_ok())
    }
}

fn matches_digest(path: &Path, digest: &Digest) -> Result<bool, LibraryError> {
    match File::open(path).and_then(|mut file| Digest::of_reader(&mut file)) {
        Ok((found, _)) => Ok(found == *digest),
        Err(error) if error.kind() == ErrorKind::NotFound || kept::is_media_error(&error) => Ok(false),
        Err(error) => Err(LibraryError::io("reading", path)(error)),
    }
}

/// Reports the damaged archive of an image's files.
fn report(image: &StoredImage, archive: &Path) -> LibraryError {
    let why = format!("it has the files of {}, and {MISMATCH}", name_of(image));
    if image.pulled {
        kept::repaired(archive, why);
        return LibraryError::Damaged(format!("{} is damaged, and is pulled again", archive.display()));
    }
    LibraryError::Damaged(kept::lost(archive, why))
}

fn name_of(image: &StoredImage) -> &str {
    image.info.names.first().unwrap_or(&image.info.id)
}
