//! Visits the files below a directory that a pod writes, however deep they are.
//!
//! A path may be longer than `PATH_MAX`, so each directory is opened from its parent. Only one is open at a time, because
//! the pod chooses the depth.

use std::ffi::{CStr, CString};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;

const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// A file, a link or a directory.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    /// Its device and inode.
    pub identity: (u64, u64),
    /// Whether it is a regular file.
    pub is_file: bool,
    /// The number of its names.
    pub links: u64,
    /// Its length in bytes.
    pub length: u64,
    /// The bytes of its blocks.
    pub allocated: u64,
    /// Its modification time in nanoseconds, which wrap around.
    pub modified_nanos: u64,
}

/// Whether a walk has seen everything that was there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// It has, apart from what was removed meanwhile.
    Complete,
    /// A directory could not be read, or was moved.
    Partial,
}

/// A directory on the way from the root to the open one.
struct Level {
    name: CString,
    identity: (u64, u64),
    /// Its directories that are still to be visited.
    pending: Vec<CString>,
}

impl Entry {
    #[allow(
        trivial_numeric_casts,
        clippy::unnecessary_cast,
        reason = "the fields' types differ between systems"
    )]
    fn of(stat: &Stat) -> Self {
        Self {
            identity: (stat.st_dev as u64, stat.st_ino as u64),
            is_file: FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile,
            links: stat.st_nlink as u64,
            length: stat.st_size as u64,
            allocated: (stat.st_blocks as u64).saturating_mul(512),
            modified_nanos: (stat.st_mtime as u64)
                .wrapping_mul(1_000_000_000)
                .wrapping_add(stat.st_mtime_nsec as u64),
        }
    }
}

/// Calls `visit` for each entry below `root`. Links are not followed, and files may be removed meanwhile.
pub fn walk(root: &Path, visit: &mut dyn FnMut(Entry)) -> Coverage {
    let root = match rustix::fs::open(root, DIRECTORY, Mode::empty()) {
        Ok(root) => root,
        Err(Errno::NOENT) => return Coverage::Complete,
        Err(_) => return Coverage::Partial,
    };
    let Ok((mut open, level)) = enter(&root, c".", visit) else { return Coverage::Partial };
    let mut levels = vec![level];
    let mut coverage = Coverage::Complete;
    while let Some(level) = levels.last_mut() {
        if let Some(name) = level.pending.pop() {
            match enter(&open, &name, visit) {
                Ok((child, level)) => {
                    open = child;
                    levels.push(level);
                }
                Err(Errno::NOENT) => {}
                Err(_) => coverage = Coverage::Partial,
            }
            continue;
        }
        levels.pop();
        let Some(parent) = levels.last() else { break };
        match open_child(&open, c"..") {
            Ok((above, identity)) if identity == parent.identity => open = above,
            // The directory was moved or removed, so what is above it may be outside the tree.
            _ => {
                let depth = levels.len();
                let Some(found) = descend(&root, &mut levels) else { return Coverage::Partial };
                open = found;
                if levels.len() < depth {
                    coverage = Coverage::Partial;
                }
            }
        }
    }
    coverage
}

fn open_child(parent: impl AsFd, name: &CStr) -> Result<(OwnedFd, (u64, u64)), Errno> {
    let child = rustix::fs::openat(parent, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty())?;
    let identity = Entry::of(&rustix::fs::fstat(&child)?).identity;
    Ok((child, identity))
}

/// Opens a directory, and visits its entries.
fn enter(parent: &OwnedFd, name: &CStr, visit: &mut dyn FnMut(Entry)) -> Result<(OwnedFd, Level), Errno> {
    let (directory, identity) = open_child(parent, name)?;
    let mut pending = Vec::new();
    for entry in Dir::read_from(&directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        let Ok(stat) = rustix::fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) else { continue };
        visit(Entry::of(&stat));
        if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
            pending.push(name.to_owned());
        }
    }
    Ok((directory, Level { name: name.to_owned(), identity, pending }))
}

/// Opens the deepest of the levels that can still be reached from the root, and drops those below it.
fn descend(root: &OwnedFd, levels: &mut Vec<Level>) -> Option<OwnedFd> {
    let mut open = None;
    let mut depth = 0;
    for level in levels.iter() {
        let Ok((child, _)) = open_child(open.as_ref().unwrap_or(root), &level.name) else { break };
        open = Some(child);
        depth += 1;
    }
    levels.truncate(depth);
    open
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_below_a_path_longer_than_path_max_is_visited() {
        let root = tempfile::tempdir().unwrap();
        let name = "d".repeat(200);
        let mut open = rustix::fs::open(root.path(), DIRECTORY, Mode::empty()).unwrap();
        for _ in 0..40 {
            rustix::fs::mkdirat(&open, "sibling", Mode::RWXU).unwrap();
            rustix::fs::mkdirat(&open, &name, Mode::RWXU).unwrap();
            open = rustix::fs::openat(&open, &name, DIRECTORY, Mode::empty()).unwrap();
        }
        let file = rustix::fs::openat(&open, "file", OFlags::CREATE | OFlags::WRONLY, Mode::RWXU).unwrap();
        rustix::io::write(&file, &[1; 1234]).unwrap();
        std::os::unix::fs::symlink("/", root.path().join("link")).unwrap();

        let mut entries = Vec::new();
        assert_eq!(walk(root.path(), &mut |entry| entries.push(entry)), Coverage::Complete);
        assert_eq!(entries.len(), 82);
        let lengths: Vec<u64> =
            entries.iter().filter(|entry| entry.is_file).map(|entry| entry.length).collect();
        assert_eq!(lengths, [1234]);
    }

    #[test]
    fn a_directory_that_is_moved_out_does_not_take_the_walk_with_it() {
        let base = tempfile::tempdir().unwrap();
        let [root, outside] = ["root", "outside"].map(|name| base.path().join(name));
        for name in ["a", "b"] {
            std::fs::create_dir_all(root.join(name)).unwrap();
            std::fs::write(root.join(name).join("file"), name.repeat(3)).unwrap();
            std::fs::create_dir_all(outside.join(name)).unwrap();
            std::fs::write(outside.join(name).join("file"), "outside").unwrap();
        }
        let inode = |path: &Path| Entry::of(&rustix::fs::stat(path).unwrap()).identity;
        let of_a = inode(&root.join("a/file"));
        let mut lengths = Vec::new();
        walk(&root, &mut |entry| {
            if entry.is_file {
                let name = if entry.identity == of_a { "a" } else { "b" };
                drop(std::fs::rename(root.join(name), outside.join(format!("moved-{name}"))));
                lengths.push(entry.length);
            }
        });
        assert_eq!(lengths, [3, 3]);
    }
}
