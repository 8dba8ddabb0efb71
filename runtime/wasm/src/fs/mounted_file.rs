//! Mounts of single files, which WASI does not have. As with a bind mount of Linux, the directory has an entry of the file's
//! name, the mount point, and a lookup that arrives there gets the mounted file instead. Blocking, unless a function is
//! asynchronous.

use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cap_primitives::fs::{self, FollowSymlinks, MetadataExt as _};
use rustix::io::Errno;

use super::volume::MountedFile;
use super::{Handle, OpenFlags};

/// How many links a lookup follows, as in Linux.
const MAX_LINKS: usize = 40;

impl MountedFile {
    pub(super) fn open(&self, flags: OpenFlags) -> io::Result<Handle> {
        let directory = crate::system::open_without_links(&self.source.path)?;
        let directory = Handle::of_mount(&self.source, directory.into());
        // A container that has the whole volume could have replaced the file by a link or a directory.
        let file = directory.open(&self.source_name, OpenFlags { follow: false, ..flags })?;
        if file.kind == super::FileKind::Directory { Err(Errno::ISDIR.into()) } else { Ok(file) }
    }
}

impl Handle {
    /// The file that is mounted at a path of this directory.
    pub(super) fn mounted_file(&self, path: &Path, links: FollowSymlinks) -> Option<&MountedFile> {
        let files = &self.volume.mounted_files;
        if files.is_empty() {
            return None;
        }
        let mut path = Cow::Borrowed(path);
        for _ in 0..MAX_LINKS {
            let parent = path.parent()?;
            let name = path.file_name()?;
            let is_in_parent = |file: &&MountedFile| {
                let found = fs::stat(self, &parent.join("."), FollowSymlinks::Yes);
                found.is_ok_and(|found| (found.dev(), found.ino()) == file.parent)
            };
            let found = files.iter().filter(|file| file.name == name).find(is_in_parent);
            if found.is_some() || links == FollowSymlinks::No {
                return found;
            }
            path = Cow::Owned(parent.join(fs::read_link(self, &path).ok()?));
        }
        None
    }

    /// Opens the file that is mounted at a path, if there is one, for a call on its metadata.
    pub(crate) async fn open_mounted(
        self: &Arc<Self>,
        path: &str,
        links: FollowSymlinks,
    ) -> io::Result<Option<Arc<Self>>> {
        if self.volume.mounted_files.is_empty() {
            return Ok(None);
        }
        let path = PathBuf::from(path);
        let is_cached = self.is_cached(&path, links)?;
        let open = move |directory: &Self| {
            let file = directory.mounted_file(&path, links);
            file.map(|file| file.open(OpenFlags::default()).map(Arc::new)).transpose()
        };
        if is_cached { open(self) } else { self.run(open).await }
    }

    /// A mount point cannot be removed, renamed, replaced or linked.
    pub(super) fn check_not_mounted(&self, path: &Path) -> io::Result<()> {
        match self.mounted_file(path, FollowSymlinks::No) {
            Some(_) => Err(Errno::BUSY.into()),
            None => Ok(()),
        }
    }
}
