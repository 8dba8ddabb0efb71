//! Lists a container's directories, with what is mounted in them. Blocking.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;

use rustix::fs::{AtFlags, Dir, DirEntry, FileType};
use rustix::io::Errno;

use super::handle::Handle;
use super::metadata::{FileId, Metadata};
use super::tree::{Source, Tree};

/// An entry of a directory.
#[derive(Clone, Debug)]
pub(crate) struct Listed {
    pub name: OsString,
    pub kind: FileType,
    pub id: FileId,
}

/// The entries of a directory, without `.` and `..`.
pub(crate) struct Listing {
    /// The directory's own ID.
    id: FileId,
    entries: Dir,
    /// They come last, and hide the entries of the same names.
    mounts: BTreeMap<OsString, Listed>,
    has_read_all: bool,
}

impl Handle {
    pub(crate) fn list(&self) -> io::Result<Listing> {
        let (entry, file) = self.reopen_directory()?;
        let mounts = mounts_in(&self.place()?.tree, &entry.path);
        Ok(Listing { id: entry.existing()?.id, entries: Dir::new(file)?, mounts, has_read_all: false })
    }
}

fn mounts_in(tree: &Tree, directory: &std::path::Path) -> BTreeMap<OsString, Listed> {
    let mut mounts = BTreeMap::new();
    for mount in tree.mounts.iter().filter(|mount| mount.path.parent() == Some(directory)) {
        let name = mount.path.file_name().unwrap_or_default().to_owned();
        // As in Linux, the ID of a mount point need not be that of the mounted file.
        let (kind, id) = match &mount.source {
            Source::Directory(volume) => (FileType::Directory, volume.id),
            Source::File(volume, _) => (FileType::RegularFile, volume.id),
            Source::Device(device) => (device.metadata().kind, device.metadata().id),
        };
        mounts.insert(name.clone(), Listed { name, kind, id });
    }
    mounts
}

impl Listing {
    /// `None` for an entry that is not shown, or has been removed meanwhile.
    fn describe(&self, entry: &DirEntry) -> io::Result<Option<Listed>> {
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        if name == "." || name == ".." || self.mounts.contains_key(name) {
            return Ok(None);
        }
        let mut kind = entry.file_type();
        // Some file systems do not keep the type in the directory.
        if kind == FileType::Unknown {
            kind = match rustix::fs::statat(self.entries.fd()?, name, AtFlags::SYMLINK_NOFOLLOW) {
                Err(Errno::NOENT) => return Ok(None),
                found => Metadata::from(found?).kind,
            };
        }
        Ok(Some(Listed { name: name.to_owned(), kind, id: (self.id.0, entry.ino()) }))
    }
}

impl Iterator for Listing {
    type Item = io::Result<Listed>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.has_read_all
            && let Some(entry) = self.entries.next()
        {
            let listed = entry.map_err(io::Error::from).and_then(|entry| self.describe(&entry));
            if let Some(listed) = listed.transpose() {
                return Some(listed);
            }
        }
        self.has_read_all = true;
        self.mounts.pop_first().map(|(_, listed)| Ok(listed))
    }
}
