//! Reads and changes the metadata of a container's files. Blocking, unless a function is asynchronous.

use std::ffi::OsString;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT};
use rustix::io::Errno;

use super::handle::{FileKind, Handle};
use super::metadata::{Metadata, Timestamp};
use super::user::{READ, SET_GROUP, SET_USER, WRITE};
use super::volume::Volume;
use super::walk::{Entry, LastLink, Lookup, Target};

/// What one of a file's times becomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NewTime {
    Unchanged,
    Now,
    At(Timestamp),
}

/// The times that a program can set.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    pub accessed: NewTime,
    pub modified: NewTime,
}

/// A file's metadata, and what the container may do with it.
pub(crate) struct Rights {
    pub metadata: Metadata,
    pub may_read: bool,
    pub may_write: bool,
}

impl NewTime {
    fn for_kernel(self) -> io::Result<Timespec> {
        Ok(match self {
            Self::Unchanged => Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
            Self::Now => Timespec { tv_sec: 0, tv_nsec: UTIME_NOW },
            Self::At(time) if time.nanoseconds >= 1_000_000_000 => return Err(Errno::INVAL.into()),
            Self::At(time) => Timespec { tv_sec: time.seconds, tv_nsec: time.nanoseconds as _ },
        })
    }
}

impl Times {
    /// Checks that the container may give a file these times.
    fn prepare(self, volume: &Volume, file: &Metadata) -> io::Result<Timestamps> {
        volume.begin_change()?;
        if !volume.owns(file) {
            if matches!(self.accessed, NewTime::At(_)) || matches!(self.modified, NewTime::At(_)) {
                return Err(Errno::PERM.into());
            }
            volume.check_access(file, WRITE)?;
        }
        Ok(Timestamps {
            last_access: self.accessed.for_kernel()?,
            last_modification: self.modified.for_kernel()?,
        })
    }
}

impl Handle {
    /// Its own metadata.
    pub(crate) async fn stat(self: &Arc<Self>) -> io::Result<Metadata> {
        if self.kind == FileKind::Directory {
            return self.stat_at(".".into(), LastLink::Follow).await;
        }
        self.run_briefly(|file| Metadata::of(file)).await
    }

    pub(crate) async fn stat_at(self: &Arc<Self>, path: PathBuf, last: LastLink) -> io::Result<Metadata> {
        Ok(self.rights(path, last).await?.metadata)
    }

    pub(crate) async fn rights(self: &Arc<Self>, path: PathBuf, last: LastLink) -> io::Result<Rights> {
        self.look_up(move |directory, lookup| directory.examine(&path, last, lookup)).await
    }

    pub(super) fn examine(&self, path: &Path, last: LastLink, lookup: Lookup) -> io::Result<Rights> {
        let entry = match self.resolve(path, last, lookup)? {
            Target::Entry(entry) => entry,
            Target::Device(device) => {
                return Ok(Rights { metadata: device.metadata(), may_read: true, may_write: true });
            }
        };
        let metadata = *entry.existing()?;
        let volume = &entry.parent.volume;
        let may_read = volume.check_access(&metadata, READ).is_ok();
        let may_write = !volume.read_only && volume.check_access(&metadata, WRITE).is_ok();
        Ok(Rights { metadata: volume.user.sees(metadata), may_read, may_write })
    }

    /// The content of a link.
    pub(crate) async fn read_link(self: &Arc<Self>, path: PathBuf) -> io::Result<OsString> {
        self.look_up(move |directory, lookup| {
            let Target::Entry(entry) = directory.resolve(&path, LastLink::NoFollow, lookup)? else {
                return Err(Errno::INVAL.into());
            };
            if entry.existing()?.kind != FileType::Symlink {
                return Err(Errno::INVAL.into());
            }
            let content = rustix::fs::readlinkat(&entry.parent.file, &entry.name, Vec::new())?;
            Ok(OsString::from_vec(content.into_bytes()))
        })
        .await
    }

    /// A descriptor of this directory that can be listed and synced, which that of a mount cannot.
    pub(super) fn reopen_directory(&self) -> io::Result<(Entry, File)> {
        let Target::Entry(entry) = self.resolve(".".as_ref(), LastLink::Follow, Lookup::Blocking)? else {
            return Err(Errno::NOTDIR.into());
        };
        entry.parent.check_access(READ)?;
        let file = entry.open_directory()?;
        Ok((entry, file))
    }

    /// Puts a file's content and metadata on the disk, or a directory's entries.
    pub(crate) fn sync(&self) -> io::Result<()> {
        if self.kind == FileKind::Directory {
            self.reopen_directory()?.1.sync_all()
        } else {
            self.file.sync_all()
        }
    }

    pub(crate) fn set_times(&self, times: Times) -> io::Result<()> {
        if self.kind == FileKind::Directory {
            return self.set_times_at(".".as_ref(), LastLink::Follow, times);
        }
        let times = times.prepare(&self.volume, &Metadata::of(&self.file)?)?;
        let _passage = self.volume.gate.pass();
        Ok(rustix::fs::futimens(&self.file, &times)?)
    }

    pub(crate) fn set_times_at(&self, path: &Path, last: LastLink, times: Times) -> io::Result<()> {
        // Devices keep no times, and `touch /dev/null` must succeed.
        let Target::Entry(entry) = self.resolve(path, last, Lookup::Blocking)? else { return Ok(()) };
        let volume = &entry.parent.volume;
        let times = times.prepare(volume, entry.existing()?)?;
        let _passage = volume.gate.pass();
        Ok(rustix::fs::utimensat(&entry.parent.file, &entry.name, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Changes the mode of a file or a directory.
    pub(crate) fn set_mode(&self, path: &Path, mode: u32) -> io::Result<()> {
        let (volume, file, metadata) = self.open_owned(path)?;
        // A guest must not make a program of the machine privileged.
        let is_privileged = !metadata.is_directory() && mode & (SET_USER | SET_GROUP) != 0;
        // A node without root must still be able to back the file up, and to remove it.
        let needed = if metadata.is_directory() { 0o700 } else { 0o400 };
        if is_privileged || (!volume.user.is_node_root() && mode & needed != needed) {
            return Err(Errno::PERM.into());
        }
        let _passage = volume.gate.pass();
        // A user that only counts as the owner would lose a file that it makes private.
        if volume.user.is_node_root() && !volume.user.is_root() && metadata.owner != volume.user.id {
            std::os::unix::fs::fchown(&file, Some(volume.user.id), None)?;
        }
        file.set_permissions(Permissions::from_mode(mode & 0o7777))
    }

    /// Changes the owner or the group of a file or a directory.
    ///
    /// # Errors
    /// `ENOTSUP` on a node without root, whose files are those of each container's user already.
    pub(crate) fn set_owner(&self, path: &Path, owner: Option<u32>, group: Option<u32>) -> io::Result<()> {
        let (volume, file, metadata) = self.open_owned(path)?;
        let user = &volume.user;
        let gives_away = owner.is_some_and(|owner| owner != user.id && owner != metadata.owner);
        let is_foreign_group = group.is_some_and(|group| !user.is_in_group(group) && group != metadata.group);
        if !user.is_root() && (gives_away || is_foreign_group) {
            return Err(Errno::PERM.into());
        }
        if !user.is_node_root() {
            return Err(Errno::NOTSUP.into());
        }
        let _passage = volume.gate.pass();
        std::os::unix::fs::fchown(file, owner, group)
    }

    /// Opens a file or a directory of the container's user, in order to change its metadata. A call by name could meet a
    /// link, or another user's file.
    fn open_owned(&self, path: &Path) -> io::Result<(Arc<Volume>, File, Metadata)> {
        let Target::Entry(entry) = self.resolve(path, LastLink::Follow, Lookup::Blocking)? else {
            return Err(Errno::PERM.into());
        };
        // Opening a device may have an effect.
        if !matches!(entry.existing()?.kind, FileType::RegularFile | FileType::Directory) {
            return Err(Errno::PERM.into());
        }
        let volume = entry.parent.volume;
        volume.begin_change()?;
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::openat(&entry.parent.file, &entry.name, flags, Mode::empty())?);
        let metadata = Metadata::of(&file)?;
        if volume.owns(&metadata) { Ok((volume, file, metadata)) } else { Err(Errno::PERM.into()) }
    }
}
