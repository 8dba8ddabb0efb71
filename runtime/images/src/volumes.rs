//! Images that pods mount as volumes. They are stored beside the images that containers run:
//!
//! ```text
//! <images>/volumes/index.json    names and IDs
//! <images>/volumes/<hex>/…       an image's files, as its volumes show them
//! <images>/volumes/<hex>.json    the digest of these files, with a second copy
//! <images>/volumes/tmp/…         what is being unpacked
//! <images>/volumes/lock          held while anything is changed
//! ```
//!
//! Pods mount these directories directly, so an image's files do not change until the image is removed. Its digest is
//! one of its names, so that the image stays when its tag refers to a newer one. The kubelet decides whether an image
//! is still in use. Everything here blocks.

mod check;
mod exchange;

pub(crate) use check::FileState;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use sampan_cri::ImageInfo;
use serde::{Deserialize, Serialize};

use super::error::{ImportError, LibraryError};
use super::import::{self, Descriptor};
use super::index::{Index, Origin, Record};
use super::index_file::IndexFile;
use super::library::parse;
use super::registry::Destination;
use super::{Library, Reference};
use crate::{Digest, durable};

/// The name that these images have instead of a runtime handler.
const HANDLER: &str = "volume";

/// The content of an image for volumes. It has no fields: all files are in the directory that is named after the
/// image's ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Files {}

/// The images for volumes, stored below the directory of all images.
pub struct VolumeLibrary {
    /// The library of images that containers run; pulls use its directories for unfinished downloads.
    images: Arc<Library>,
    directory: PathBuf,
    list: IndexFile<Files>,
    /// The images whose files this process has found intact.
    checked: parking_lot::Mutex<std::collections::HashSet<Digest>>,
    failures: parking_lot::Mutex<check::Failures>,
}

impl VolumeLibrary {
    /// Opens the images for volumes that belong to a library.
    ///
    /// # Errors
    /// When the directory cannot be created or belongs to another user.
    pub fn open(images: Arc<Library>) -> Result<Self, LibraryError> {
        let directory = images.directory().join("volumes");
        durable::private_directory(&directory).map_err(LibraryError::io("opening", &directory))?;
        Ok(Self {
            images,
            list: IndexFile::new(&directory),
            directory,
            checked: parking_lot::Mutex::default(),
            failures: parking_lot::Mutex::default(),
        })
    }

    /// The image for a reference: a name, a name with a digest, or an ID.
    ///
    /// # Errors
    /// When the reference does not parse or the index cannot be read.
    pub fn find(&self, reference: &str) -> Result<Option<ImageInfo>, LibraryError> {
        let index = self.list.read()?;
        if let Some(found) = reference.parse().ok().and_then(|id| index.find_by_id(&id)) {
            return Ok(Some(found.info(HANDLER)));
        }
        Ok(index.named(&parse(reference)?).map(|record| record.info(HANDLER)))
    }

    /// All images.
    ///
    /// # Errors
    /// When the index cannot be read.
    pub fn list(&self) -> Result<Vec<ImageInfo>, LibraryError> {
        Ok(self.list.read()?.images.iter().map(|record| record.info(HANDLER)).collect())
    }

    /// The directory with the files of an image, given by its ID.
    #[must_use]
    pub fn path(&self, id: &str) -> Option<PathBuf> {
        let id: Digest = id.parse().ok()?;
        Some(self.directory.join(id.hex())).filter(|path| path.is_dir())
    }

    /// Adds an image, an archive, a directory or a single file under a name, so that volumes can show its files.
    ///
    /// # Errors
    /// When the name is invalid or the file cannot be used; nothing has changed then.
    pub fn import(&self, name: &str, file: &Path) -> Result<ImageInfo, LibraryError> {
        let reference = parse(name)?;
        if reference.digest().is_some() {
            return Err(LibraryError::DigestGiven(name.to_owned()));
        }
        self.add(&reference, file, Origin::Imported)
    }

    /// Removes an image with all its names and files. Returns whether there was one.
    ///
    /// # Errors
    /// When the index cannot be changed.
    pub fn remove(&self, reference: &str) -> Result<bool, LibraryError> {
        let Some(found) = self.find(reference)? else { return Ok(false) };
        let _lock = self.list.lock(&self.tmp())?;
        let mut index = Index::clone(&*self.list.read()?);
        let removed = index.remove(&found.id);
        self.write(&index)?;
        Ok(removed)
    }

    /// Restores a damaged index.
    pub fn repair(&self) -> Result<(), LibraryError> {
        self.list.repair(&self.tmp())
    }

    fn tmp(&self) -> PathBuf {
        self.directory.join("tmp")
    }

    fn add(&self, reference: &Reference, file: &Path, origin: Origin) -> Result<ImageInfo, LibraryError> {
        let tmp = self.tmp();
        let _lock = self.list.lock(&tmp)?;
        let staging =
            tempfile::tempdir_in(&tmp).map_err(LibraryError::io("creating a directory in", &tmp))?;
        let unpacked = import::unpack(file, reference, staging.path()).map_err(|fault| fault.of(file))?;
        if let Some(digest) = reference.digest()
            && !unpacked.digests.iter().any(|found| found.to_string() == digest)
        {
            return Err(ImportError::broken(format!("the image does not match digest {digest}")).of(file));
        }
        let place = self.directory.join(unpacked.id.hex());
        if self.needs_files(&unpacked.root, &unpacked.id) {
            self.put_in_place(&unpacked.root, &unpacked.id).map_err(LibraryError::io("writing", &place))?;
        }
        let (id, digests, size) = (unpacked.id, unpacked.digests, unpacked.size);
        let names = std::collections::BTreeSet::new();
        let imported_at = origin.timestamp();
        let record = Record { id, names, digests, origin, imported_at, size, content: Files {} };
        self.add_to_index(reference, record)
    }

    /// Adds an image to the index under a name, and also under its digest in the same repository, so that the image
    /// stays when the name refers to another one.
    fn add_to_index(&self, reference: &Reference, record: Record<Files>) -> Result<ImageInfo, LibraryError> {
        let mut index = Index::clone(&*self.list.read()?);
        let by_digest = format!("{}@{}", reference.repository(), record.id).parse().ok();
        for name in by_digest.iter().chain([reference]) {
            index.add(name, record.clone());
        }
        self.write(&index)?;
        Ok(index.find_by_id(&record.id).unwrap_or(&record).info(HANDLER))
    }

    /// Replaces the index, and removes the directories of images that are no longer in it.
    fn write(&self, index: &Index<Files>) -> Result<(), LibraryError> {
        self.list.write(index)?;
        for name in durable::names(&self.directory).map_err(LibraryError::io("reading", &self.directory))? {
            let id = name.to_str().and_then(|name| Digest::from_hex(name.split('.').next()?));
            if id.is_some_and(|id| index.find_by_id(&id).is_none()) {
                let path = self.directory.join(&name);
                durable::remove(&path).map_err(LibraryError::io("removing", &path))?;
            }
        }
        Ok(())
    }
}

impl Destination for VolumeLibrary {
    type Stored = ImageInfo;

    fn find_current(&self, image: &Reference, digest: &Digest) -> Result<Option<ImageInfo>, LibraryError> {
        let find = |index: &Index<Files>| {
            index.images.iter().find(|record| record.digests.contains(digest)).cloned()
        };
        let Some(record) = find(&*self.list.read()?) else { return Ok(None) };
        if !self.is_intact(&record.id)? {
            return Ok(None);
        }
        if record.names.contains(&image.to_string()) {
            return Ok(Some(record.info(HANDLER)));
        }
        let _lock = self.list.lock(&self.tmp())?;
        // The image may have been removed before this process got the lock.
        find(&*self.list.read()?).map(|record| self.add_to_index(image, record)).transpose()
    }

    fn staging(&self) -> Result<tempfile::TempDir, LibraryError> {
        self.images.staging()
    }

    fn parts(&self) -> PathBuf {
        self.images.parts()
    }

    fn missing(layout: &Path, image: &Reference) -> Result<Vec<Descriptor>, ImportError> {
        import::missing_files(layout, image)
    }

    fn take(&self, image: &Reference, layout: &Path) -> Result<ImageInfo, LibraryError> {
        self.add(image, layout, Origin::Pulled)
    }
}
