//! Adds mounts and the node's own files to a [`Tree`], before its container starts. Blocking.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{Mode, OFlags};

use super::gate::Gate;
use super::plan::{Entry, Kind, Plan};
use super::tree::{Device, Directory, Mount, Source, Tree, with_path};
use super::volume::Mounter;

const TEMPORARY: &str = "/tmp";
const DEVICES: &str = "/dev";

/// A tree to which mounts are being added.
pub(super) struct Builder<'a> {
    pub tree: Tree,
    pub mounter: &'a Mounter,
    gate: Arc<Gate>,
}

impl<'a> Builder<'a> {
    pub(super) fn new(
        mounter: &'a Mounter,
        plan: &Plan,
        root: &Entry,
        working_dir: &str,
    ) -> io::Result<Self> {
        let gate = mounter.gate(plan);
        let root = mounter.mount(&root.host, root, &gate).map_err(|error| with_path(&root.host, &error))?;
        let tree = Tree { root, mounts: Vec::new(), working_directory: working_dir.into() };
        Ok(Self { tree, mounter, gate })
    }

    /// Adds a writable `/tmp` and `/dev`, and the devices, unless the container mounts a directory there.
    pub(super) fn add_standard_directories(&mut self, plan: &Plan) -> io::Result<()> {
        let is_mounted = |path: &str| plan.directories.iter().any(|entry| entry.guest == path);
        for path in [TEMPORARY, DEVICES].into_iter().filter(|path| !is_mounted(path)) {
            let root = self.tree.root.clone();
            // A writable volume at `/` decides for itself what it has.
            if !root.read_only && !root.is_private() {
                continue;
            }
            let entry = private_entry(&self.mounter.own.directory, path, false)?;
            if root.read_only {
                self.mount_directory(&entry, None)?;
            }
        }
        if !is_mounted(DEVICES) {
            for (name, device) in Device::ALL {
                let path = Path::new(DEVICES).join(name);
                self.tree.mounts.push(Mount { path, source: Source::Device(device), preopen: None });
            }
        }
        Ok(())
    }

    pub(super) fn mount_directory(&mut self, entry: &Entry, preopen: Option<String>) -> io::Result<()> {
        let volume = self
            .mounter
            .mount(&entry.host, entry, &self.gate)
            .map_err(|error| with_path(&entry.host, &error))?;
        // If a read-only volume lacks the way to it, it is still reached as a preopened directory.
        let path = self.mount_point(entry, Kind::Directory).unwrap_or_else(|_| entry.guest.clone().into());
        self.tree.mounts.push(Mount { path, source: Source::Directory(volume), preopen });
        Ok(())
    }

    pub(super) fn mount_file(&mut self, entry: &Entry) -> io::Result<()> {
        let named = |error| with_path(&entry.host, &error);
        fs::metadata(&entry.host).map_err(named)?;
        let volume =
            self.mounter.mount(sampan_util::file::parent(&entry.host), entry, &self.gate).map_err(named)?;
        let path = self.mount_point(entry, Kind::File).map_err(|error| {
            io::Error::new(error.kind(), format!("failed to create the mount point {}: {error}", entry.guest))
        })?;
        let name = entry.host.file_name().unwrap_or_default().into();
        self.tree.mounts.push(Mount { path, source: Source::File(volume, name), preopen: None });
        Ok(())
    }

    /// Creates the directory in which an entry is mounted. Returns the entry's path without links.
    fn mount_point(&self, entry: &Entry, kind: Kind) -> io::Result<PathBuf> {
        let guest = Path::new(&entry.guest);
        let (parent, name) = guest.parent().zip(guest.file_name()).ok_or(io::ErrorKind::IsADirectory)?;
        let parent = self.tree.create_directories(parent)?;
        // As on Linux, other containers of the volume see an empty entry there. This one does not need it.
        if !parent.volume.read_only && !parent.volume.is_private() {
            drop(match kind {
                Kind::File => write_new_file(&parent, name, ""),
                Kind::Directory => {
                    rustix::fs::mkdirat(&parent.file, name, Mode::from_raw_mode(0o755)).map_err(Into::into)
                }
            });
        }
        Ok(parent.path.join(name))
    }
}

/// Creates a directory of the container's own root directory.
pub(super) fn private_entry(own: &Path, guest: &str, read_only: bool) -> io::Result<Entry> {
    let host: PathBuf = own.join(format!("root{guest}")).components().collect();
    // The image may have a link here, which the node must not follow.
    if fs::symlink_metadata(&host).is_ok_and(|found| !found.is_dir()) {
        fs::remove_file(&host)?;
    }
    fs::create_dir_all(&host)?;
    Ok(Entry { guest: guest.to_owned(), host, read_only, is_of_machine: false })
}

/// Opens a directory, and creates it unless it exists; `None` if that fails, or if it is in a volume.
pub(super) fn own_directory(tree: &Tree, path: &Path) -> Option<Directory> {
    if !tree.volume_of(path).1.is_private() {
        return None;
    }
    tree.create_directories(path).ok().filter(|directory| directory.volume.is_private())
}

/// Writes a file, unless the directory has an entry of this name.
pub(super) fn write_new_file(directory: &Directory, name: impl AsRef<Path>, text: &str) -> io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let file = rustix::fs::openat(&directory.file, name.as_ref(), flags, Mode::from_raw_mode(0o644))?;
    File::from(file).write_all(text.as_bytes())
}
