//! The library's side of [`crate::Libraries`]: describes programs for other machines, and stores theirs.

use std::fs;
use std::path::PathBuf;

use super::{Library, built_in};
use crate::import::Blob;
use crate::index::{Component, Index, Program, Record};
use crate::{Digest, ImageDescription, LibraryError, MissingPart, Reference, durable};

impl Library {
    /// The file of a blob, which need not exist.
    #[must_use]
    pub fn blob_path(&self, blob: &Digest) -> PathBuf {
        self.blobs.join(blob.hex())
    }

    /// The digests of a described program's blobs.
    ///
    /// # Errors
    /// When the description is not that of a program.
    pub fn blobs_of(image: &ImageDescription) -> Result<Vec<Digest>, LibraryError> {
        Ok(image.record::<Program>()?.content.blobs.into_iter().collect())
    }

    pub(crate) fn describe(&self, name: &Reference) -> Result<Option<ImageDescription>, LibraryError> {
        let image = ImageDescription::find(&*self.index()?, name);
        // A server may only send an import to nodes, and never run it. The nodes refuse a damaged blob themselves.
        if let Some(import) = image.as_ref().filter(|image| image.is_import)
            && let Some(stored) = self.find_by_id(&import.id)?
        {
            drop(self.check(&stored));
        }
        Ok(image)
    }

    pub(crate) fn missing_parts(
        &self,
        name: &Reference,
        image: &ImageDescription,
    ) -> Result<Vec<MissingPart>, LibraryError> {
        let (index, new) = (self.index()?, image.record::<Program>()?.content);
        if image.record_for(&*index, name)?.is_none() {
            return Ok(Vec::new());
        }
        let stored_at = |record: &&Record| {
            let Component { module, files, .. } = &record.content.first;
            let modified = |blob| fs::metadata(self.blob_path(blob)).and_then(|file| file.modified()).ok();
            std::iter::once(module).chain(files).filter_map(modified).max()
        };
        let newest =
            || index.images.iter().filter(|record| record.has_repository_of(name)).max_by_key(stored_at);
        let old = index.named(name).or_else(newest).map(|record| &record.content);
        let missing = new.blobs.iter().filter(|blob| !self.has(blob)).map(|blob| MissingPart {
            part: *blob,
            base: old.and_then(|old| counterpart(&new, blob, old)).map(|base| self.blob_path(&base)),
        });
        Ok(missing.collect())
    }

    pub(crate) fn store(
        &self,
        name: &Reference,
        image: &ImageDescription,
        downloaded: &dyn Fn(&Digest) -> PathBuf,
    ) -> Result<(), LibraryError> {
        if built_in(name).is_some() {
            return Err(LibraryError::BuiltIn(name.to_string()));
        }
        let _lock = self.lock()?;
        let mut index = Index::clone(&*self.index()?);
        let Some(record) = image.record_for(&index, name)? else { return Ok(()) };
        for digest in &record.content.blobs {
            let path = downloaded(digest);
            self.share(&Blob { digest: *digest, size: 0, path: path.clone() })
                .map_err(|fault| fault.of(&path))?;
        }
        durable::sync_directory(&self.blobs).map_err(LibraryError::io("writing", &self.blobs))?;
        index.add(name, record);
        self.write(&index)
    }
}

/// The blob of `old` that has the role of `blob` in `new`: the module or the files of the component at the same position.
fn counterpart(new: &Program, blob: &Digest, old: &Program) -> Option<Digest> {
    let earlier = std::iter::once(&old.first).chain(&old.others).chain(std::iter::repeat(&old.first));
    let mut pairs = std::iter::once(&new.first).chain(&new.others).zip(earlier);
    let found = pairs.find_map(|(new, old)| {
        if new.module == *blob { Some(old.module) } else { old.files.filter(|_| new.files == Some(*blob)) }
    });
    // The built-in engine is no blob.
    found.filter(|base| old.blobs.contains(base))
}
