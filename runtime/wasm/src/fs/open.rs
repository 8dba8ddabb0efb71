//! Opens and creates a container's files, within the size of their volume. Blocking, unless a function is asynchronous.

use std::fs::{File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{FileType, Mode, OFlags};
use rustix::io::Errno;

use super::handle::{Base, FileKind, Handle, Place, RETRY, is_transient};
use super::metadata::Metadata;
use super::tree::Device;
use super::user::{READ, SET_GROUP, SET_USER, WRITE};
use super::walk::{Entry, LastLink, Lookup, Target};

/// How often a path is resolved again if its entry has changed before it could be opened.
const ATTEMPTS: usize = 8;

/// How a file is opened: the flags of `open(2)`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OpenFlags {
    pub read: bool,
    pub write: bool,
    pub create: bool,
    pub exclusive: bool,
    pub truncate: bool,
    pub directory: bool,
    pub follow: bool,
    /// Whether each write returns only when it is on the disk.
    pub sync: bool,
}

/// What a path has been opened as.
pub(crate) enum Opened {
    File(Handle),
    Device(Device),
}

impl OpenFlags {
    /// Whether the file is opened for reading.
    pub(crate) fn reads(self) -> bool {
        self.read || !self.write
    }

    /// Whether the file is opened for writing.
    pub(crate) fn writes(self) -> bool {
        self.write || self.create || self.truncate
    }

    fn must_create(self) -> bool {
        self.create && self.exclusive
    }

    fn last_link(self) -> LastLink {
        if self.must_create() { LastLink::Keep } else { LastLink::following(self.follow) }
    }

    fn permissions(self) -> u32 {
        let read = if self.reads() { READ } else { 0 };
        if self.writes() { read | WRITE } else { read }
    }

    fn for_kernel(self) -> OFlags {
        let mut flags = match (self.reads(), self.writes()) {
            (true, true) => OFlags::RDWR,
            (false, true) => OFlags::WRONLY,
            (_, false) => OFlags::RDONLY,
        };
        flags.set(OFlags::SYNC, self.sync);
        flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC
    }
}

impl Handle {
    /// Opens a file or a device. A named pipe is opened for writing when it has a reader.
    pub(crate) async fn open_when_ready(
        self: &Arc<Self>,
        path: PathBuf,
        flags: OpenFlags,
    ) -> io::Result<Opened> {
        let path: Arc<Path> = path.into();
        loop {
            let path = path.clone();
            let opened = if flags.writes() {
                self.run(move |directory| directory.open_by(&path, flags, Lookup::Blocking)).await
            } else {
                self.look_up(move |directory, lookup| directory.open_by(&path, flags, lookup)).await
            };
            match opened {
                Err(error) if is_transient(&error) => tokio::time::sleep(RETRY).await,
                result => return result,
            }
        }
    }

    /// Opens a file, but none of the container's devices; fails with `WouldBlock` instead of waiting.
    pub(crate) fn open(&self, path: &Path, flags: OpenFlags) -> io::Result<Self> {
        match self.open_by(path, flags, Lookup::Blocking)? {
            Opened::File(file) => Ok(file),
            Opened::Device(_) => Err(Errno::NXIO.into()),
        }
    }

    /// Creates an empty file; fails if there is an entry of this name.
    pub(crate) fn create_file(&self, name: &str) -> io::Result<Self> {
        let flags =
            OpenFlags { read: true, write: true, create: true, exclusive: true, ..OpenFlags::default() };
        self.open(name.as_ref(), flags)
    }

    pub(super) fn open_by(&self, path: &Path, flags: OpenFlags, lookup: Lookup) -> io::Result<Opened> {
        if flags.directory && (flags.create || flags.exclusive || flags.truncate) {
            return Err(Errno::INVAL.into());
        }
        let mut attempt = 1;
        loop {
            let entry = match self.resolve(path, flags.last_link(), lookup)? {
                Target::Entry(entry) => entry,
                Target::Device(device) => {
                    return check_kind(&device.metadata(), flags).map(|()| Opened::Device(device));
                }
            };
            let opened = match &entry.found {
                Some(found) => self.open_existing(&entry, found, flags, lookup),
                None => self.create(&entry, flags),
            };
            match opened {
                Err(error) if attempt < ATTEMPTS && has_changed(&entry, flags, &error) => attempt += 1,
                opened => return opened.map(Opened::File),
            }
        }
    }

    fn open_existing(
        &self,
        entry: &Entry,
        found: &Metadata,
        flags: OpenFlags,
        lookup: Lookup,
    ) -> io::Result<Self> {
        let volume = &entry.parent.volume;
        check_kind(found, flags)?;
        if lookup == Lookup::Cached && !matches!(found.kind, FileType::RegularFile | FileType::Directory) {
            return Err(ErrorKind::WouldBlock.into());
        }
        if flags.writes() {
            volume.begin_change()?;
        }
        volume.check_access(found, flags.permissions())?;
        let file =
            match rustix::fs::openat(&entry.parent.file, &entry.name, flags.for_kernel(), Mode::empty()) {
                Err(Errno::NXIO) if found.kind == FileType::Fifo => return Err(ErrorKind::WouldBlock.into()),
                file => File::from(file?),
            };
        // Another program may have replaced the entry since it was examined.
        let opened = Metadata::of(&file)?;
        check_kind(&opened, flags)?;
        if entry.is_mounted && opened.kind != found.kind {
            return Err(Errno::NOENT.into());
        }
        volume.check_access(&opened, flags.permissions())?;
        // Linux takes these bits from a program that a user changes, but it sees only the node's user.
        let privileges = opened.mode & (SET_USER | SET_GROUP);
        if flags.writes() && privileges != 0 && volume.user.is_node_root() && !volume.user.is_root() {
            file.set_permissions(Permissions::from_mode(opened.mode & !privileges))?;
        }
        let handle = self.adopt(entry, file, &opened)?;
        if flags.truncate && handle.kind == FileKind::Regular {
            handle.resize(0)?;
        }
        Ok(handle)
    }

    fn create(&self, entry: &Entry, flags: OpenFlags) -> io::Result<Self> {
        if !flags.create {
            return Err(Errno::NOENT.into());
        }
        if entry.needs_directory {
            return Err(Errno::ISDIR.into());
        }
        entry.add(|| {
            // An exclusive creation shows that the file is new, so it is right to count it and to give it away.
            let flags = flags.for_kernel() | OFlags::CREATE | OFlags::EXCL;
            let file = File::from(rustix::fs::openat(
                &entry.parent.file,
                &entry.name,
                flags,
                Mode::from_raw_mode(0o666),
            )?);
            entry.parent.give_to_user(&file);
            let metadata = Metadata::of(&file)?;
            self.adopt(entry, file, &metadata)
        })
    }

    fn adopt(&self, entry: &Entry, file: File, metadata: &Metadata) -> io::Result<Self> {
        let tree = &self.place()?.tree;
        let place = || Place { tree: tree.clone(), path: entry.path.clone(), base: Base::Itself };
        Ok(Self::new(&entry.parent.volume, file, metadata, metadata.is_directory().then(place)))
    }
}

/// Succeeds if an existing file of this kind can be opened so.
fn check_kind(found: &Metadata, flags: OpenFlags) -> io::Result<()> {
    let error = match found.kind {
        _ if flags.must_create() => Errno::EXIST,
        FileType::Directory if flags.writes() => Errno::ISDIR,
        FileType::Directory => return Ok(()),
        _ if flags.directory => Errno::NOTDIR,
        FileType::Symlink => Errno::LOOP,
        _ => return Ok(()),
    };
    Err(error.into())
}

/// Whether an error shows that an entry has changed since its lookup.
fn has_changed(entry: &Entry, flags: OpenFlags, error: &io::Error) -> bool {
    match (&entry.found, Errno::from_io_error(error)) {
        (None, Some(Errno::EXIST)) => !flags.exclusive,
        (Some(_), Some(Errno::NOENT)) => true,
        (Some(found), Some(Errno::LOOP)) => found.kind != FileType::Symlink,
        _ => false,
    }
}
