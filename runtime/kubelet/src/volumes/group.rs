//! Changes the group of volumes (`fsGroup`), so that programs of other users can use them.

use std::ffi::CStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags};
use rustix::io::Errno;

use super::payload::Payload;

/// The setgid bit: new files in a folder with it belong to the folder's group.
const SET_GROUP: u32 = 0o2000;
/// The group's permissions for files and folders.
const FILE_MODE: u32 = 0o660;
const DIRECTORY_MODE: u32 = 0o770 | SET_GROUP;
/// How deep directories may be nested. Each level takes a descriptor.
const MAX_DEPTH: usize = 512;

/// Changes the group of a volume and everything in it. A volume that has the group already is left as it is, because
/// its containers may have changed modes and groups inside since.
pub(super) fn change_group(volume: &Path, group: u32) -> io::Result<()> {
    let found = fs::metadata(volume)?;
    if found.gid() == group && found.mode() & DIRECTORY_MODE == DIRECTORY_MODE {
        return Ok(());
    }
    Change { group: Gid::from_raw(group), is_writable: true }.directory(&File::open(volume)?, 0)
}

/// Changes the group of files that this node writes; the group may read them as their owner does.
pub(super) fn change_group_of_files(volume: &Path, group: u32) -> io::Result<()> {
    Change { group: Gid::from_raw(group), is_writable: false }.directory(&File::open(volume)?, 0)
}

/// Makes files that are to be written readable for the group, from the moment in which they appear.
pub(super) fn readable(payload: &mut Payload, group: u32) {
    for file in payload.values_mut() {
        file.group = Some(group);
        file.mode |= (file.mode & 0o500) >> 3;
    }
}

/// A change of a whole tree. It goes by descriptors: a running container could replace a part of a path by a link.
struct Change {
    group: Gid,
    /// Whether the group gets the permission to read and write.
    is_writable: bool,
}

impl Change {
    /// The directory itself comes last: after an interruption the next try starts again.
    fn directory(&self, directory: &File, depth: usize) -> io::Result<()> {
        if depth > MAX_DEPTH {
            return Err(io::Error::other(format!("its directories are nested more than {MAX_DEPTH} deep")));
        }
        let entries: Vec<_> = Dir::read_from(directory)?.collect::<Result<_, _>>()?;
        for name in entries.iter().map(|entry| entry.file_name()).filter(|name| ![c".", c".."].contains(name))
        {
            match self.entry(directory, name, depth) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                changed => changed?,
            }
        }
        self.file(directory, DIRECTORY_MODE)
    }

    fn entry(&self, parent: &File, name: &CStr, depth: usize) -> io::Result<()> {
        let kind =
            FileType::from_raw_mode(rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode);
        let open = |flags| {
            let flags = flags | OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            Ok::<_, Errno>(File::from(rustix::fs::openat(parent, name, flags, Mode::empty())?))
        };
        match kind {
            FileType::Directory => self.directory(&open(OFlags::DIRECTORY)?, depth + 1),
            FileType::RegularFile | FileType::Fifo => self.file(&open(OFlags::empty())?, FILE_MODE),
            // These cannot be opened, and a change of the mode by name would follow a link.
            _ => Ok(rustix::fs::chownat(parent, name, None, Some(self.group), AtFlags::SYMLINK_NOFOLLOW)?),
        }
    }

    fn file(&self, file: &File, permissions: u32) -> io::Result<()> {
        rustix::fs::fchown(file, None, Some(self.group))?;
        if self.is_writable {
            file.set_permissions(Permissions::from_mode((file.metadata()?.mode() & 0o7777) | permissions))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_and_its_files_get_the_group_once() {
        let folder = tempfile::tempdir().unwrap();
        let (volume, outside) = (folder.path().join("v"), folder.path().join("outside"));
        fs::create_dir_all(volume.join("a")).unwrap();
        for file in [&volume.join("a/b"), &outside] {
            fs::write(file, "").unwrap();
            fs::set_permissions(file, Permissions::from_mode(0o600)).unwrap();
        }
        std::os::unix::fs::symlink(&outside, volume.join("link")).unwrap();
        // Every user may assign one of their own groups.
        let group = fs::metadata(&volume).unwrap().gid();
        let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o7777;
        change_group(&volume, group).unwrap();
        assert_eq!([mode(&volume.join("a/b")), mode(&outside)], [0o660, 0o600]);
        assert_eq!(mode(&volume.join("a")) & DIRECTORY_MODE, DIRECTORY_MODE);
        fs::set_permissions(volume.join("a/b"), Permissions::from_mode(0o600)).unwrap();
        change_group(&volume, group).unwrap();
        assert_eq!(mode(&volume.join("a/b")), 0o600, "the container set this mode");
    }
}
