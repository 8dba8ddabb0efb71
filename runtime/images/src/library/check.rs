//! Checks an image's blobs when this process first uses them, and repairs what it can.

use std::path::{Path, PathBuf};

use sampan_util::kept;

use super::{Library, StoredImage};
use crate::import::Blob;
use crate::{Digest, LibraryError, ModuleBytes};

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
    /// [`LibraryError::Damaged`].
    pub fn check(&self, image: &StoredImage) -> Result<(), LibraryError> {
        for module in image.modules() {
            if let ModuleBytes::File(path) = &module.bytes
                && !image.pulled
                && !self.is_usable(path)
            {
                kept::lost(path, format_args!("it is a module of {}, and {MISMATCH}", name_of(image)));
            }
        }
        let configs = std::iter::once(&image.config).chain(image.others.iter().map(|other| &other.config));
        let mut archives = configs.filter_map(|config| config.files.as_deref());
        let Some(damaged) = archives.find(|archive| !self.is_usable(archive)) else { return Ok(()) };
        let why = format!("it has the files of {}, and {MISMATCH}", name_of(image));
        if image.pulled {
            kept::repaired(damaged, why);
            return Err(LibraryError::Damaged(format!(
                "{} is damaged, and is pulled again",
                damaged.display()
            )));
        }
        Err(LibraryError::Damaged(kept::lost(damaged, why)))
    }

    /// Whether the blob in this file is intact, or could be replaced. Only a success is remembered: another process may
    /// import the image again.
    pub(super) fn is_usable(&self, path: &Path) -> bool {
        let Some(digest) = path.file_name().and_then(|name| Digest::from_hex(name.to_str()?)) else {
            return false;
        };
        if self.checked.lock().contains(&digest) {
            return true;
        }
        if !self.has(&digest) {
            if !self.copy_spare(digest) {
                return false;
            }
            kept::repaired(path, MISMATCH);
        }
        self.checked.lock().insert(digest);
        true
    }

    fn copy_spare(&self, digest: Digest) -> bool {
        let Some(path) = self.spare_blobs.get().map(|directory| directory.join(digest.hex())) else {
            return false;
        };
        path.exists() && self.lock().is_ok_and(|_lock| self.adopt(&Blob { digest, size: 0, path }).is_ok())
    }
}

fn name_of(image: &StoredImage) -> &str {
    image.info.names.first().unwrap_or(&image.info.id)
}
