//! The volumes' side of [`crate::Libraries`]: an image's files travel as a tar archive, which is the same on every machine,
//! so that an earlier version can be the base of a difference.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use tar::{Builder, EntryType, Header};

use super::{Files, VolumeLibrary};
use crate::index::Record;
use crate::{Digest, ImageDescription, LibraryError, MissingPart, Reference, TarReader, durable};

impl VolumeLibrary {
    /// Writes the files of the image with this ID to a tar archive.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn write_archive(&self, id: &Digest, output: &Path) -> io::Result<()> {
        // The receiver cannot tell damaged files from the right ones.
        if self.check(&id.to_string()).map_err(io::Error::other)? != super::FileState::Intact {
            return Err(io::Error::other(format!("the files of image {id} are damaged")));
        }
        write_tree(&self.directory.join(id.hex()), BufWriter::new(File::create(output)?))?.flush()
    }

    pub(crate) fn describe(&self, name: &Reference) -> Result<Option<ImageDescription>, LibraryError> {
        Ok(ImageDescription::find(&*self.list.read()?, name))
    }

    pub(crate) fn missing_parts(
        &self,
        name: &Reference,
        image: &ImageDescription,
        staging: &Path,
    ) -> Result<Vec<MissingPart>, LibraryError> {
        let index = self.list.read()?;
        if index.find_by_id(&image.id).is_some() && self.is_intact(&image.id)? {
            return Ok(Vec::new());
        }
        let stored_at = |record: &&Record<Files>| {
            fs::metadata(self.directory.join(record.id.hex())).and_then(|found| found.modified()).ok()
        };
        let newest =
            || index.images.iter().filter(|record| record.has_repository_of(name)).max_by_key(stored_at);
        let base = index.named(name).or_else(newest).and_then(|old| {
            let archive = tempfile::NamedTempFile::new_in(staging).ok()?;
            self.write_archive(&old.id, archive.path()).ok()?;
            archive.into_temp_path().keep().ok()
        });
        Ok(vec![MissingPart { part: image.id, base }])
    }

    pub(crate) fn store(
        &self,
        name: &Reference,
        image: &ImageDescription,
        archive: &Path,
    ) -> Result<(), LibraryError> {
        let (tmp, place) = (self.tmp(), self.directory.join(image.id.hex()));
        let _lock = self.list.lock(&tmp)?;
        if !self.is_intact(&image.id)? {
            let root = tmp.join("files");
            let stored = unpack(archive, &root).and_then(|()| self.put_in_place(&root, &image.id));
            // After a failure this frees the space at once. The next change would do so too.
            let _ = durable::remove(&root);
            stored.map_err(LibraryError::io("writing", &place))?;
        }
        match image.record_for(&*self.list.read()?, name)? {
            Some(record) => self.add_to_index(name, record).map(drop),
            None => Ok(()),
        }
    }
}

/// Writes the archive of a directory.
pub(super) fn write_tree<W: io::Write>(root: &Path, output: W) -> io::Result<W> {
    let mut archive = Builder::new(output);
    append(&mut archive, root, Path::new(""))?;
    archive.into_inner()
}

/// Appends the content of a directory below `root`, in the order of the names and without times or owners.
fn append(archive: &mut Builder<impl io::Write>, root: &Path, directory: &Path) -> io::Result<()> {
    let entries = fs::read_dir(root.join(directory))?.map(|entry| entry.map(|entry| entry.file_name()));
    let mut names = entries.collect::<io::Result<Vec<_>>>()?;
    names.sort();
    for name in names {
        let inside = directory.join(name);
        let path = root.join(&inside);
        let (found, mut header) = (fs::symlink_metadata(&path)?, Header::new_gnu());
        header.set_mode(found.permissions().mode() & 0o777);
        header.set_size(if found.is_file() { found.len() } else { 0 });
        if found.is_dir() {
            header.set_entry_type(EntryType::Directory);
            archive.append_data(&mut header, &inside, io::empty())?;
            append(archive, root, &inside)?;
        } else if found.is_symlink() {
            header.set_entry_type(EntryType::Symlink);
            archive.append_link(&mut header, &inside, fs::read_link(&path)?)?;
        } else {
            header.set_entry_type(EntryType::Regular);
            archive.append_data(&mut header, &inside, File::open(&path)?)?;
        }
    }
    Ok(())
}

fn unpack(archive: &Path, root: &Path) -> io::Result<()> {
    fs::create_dir(root)?;
    fs::set_permissions(root, fs::Permissions::from_mode(0o755))?;
    TarReader::new(BufReader::new(File::open(archive)?)).without_times().unpack(root)
}
