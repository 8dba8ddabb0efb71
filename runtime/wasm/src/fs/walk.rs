//! Resolves a path in a container's [`Tree`], one name at a time.
//!
//! The kernel gets only single names, never `..`, and is told not to follow links. The node reads each link and continues
//! from the container's root or the link's directory, and it computes `..` from the path that it has come by. So no path
//! leads out of the container, whatever other programs do to its volumes meanwhile.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use super::handle::{Base, Handle};
use super::metadata::Metadata;
use super::tree::{Device, Directory, Source, Tree, contains, open_volume};
use super::user::SEARCH;
use super::volume::Volume;
use crate::system;

/// The most links that a lookup follows, and the most bytes of a path, as in Linux.
const MAX_LINKS: usize = 40;
const MAX_PATH_BYTES: usize = 4095;
/// The most names that a lookup visits. After `..` it may visit those of the whole path again.
const MAX_STEPS: usize = 16_384;
/// The same on a guest's thread, which other guests wait for.
const MAX_CACHED_STEPS: usize = 64;

/// What a lookup does with a link that is the last name of its path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LastLink {
    Follow,
    /// It is followed only before a trailing slash, as by `lstat`.
    #[default]
    NoFollow,
    /// It is never followed, because the call changes the name itself.
    Keep,
}

impl LastLink {
    pub(crate) fn following(follows: bool) -> Self {
        if follows { Self::Follow } else { Self::NoFollow }
    }
}

/// How a lookup uses the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lookup {
    /// It fails with `WouldBlock` unless the kernel has everything in memory.
    Cached,
    Blocking,
    /// The node's own, before the container starts. It creates missing directories, and needs no permissions.
    Creating,
}

/// Where a path leads.
pub(super) enum Target {
    Entry(Entry),
    Device(Device),
}

/// An entry of a directory of the node, which need not exist. Calls on it must not follow a link.
pub(super) struct Entry {
    pub parent: Directory,
    /// It is `.` if the path ends with `.` or `..`, or at a mounted directory.
    pub name: OsString,
    /// Its path in the container, without links.
    pub path: PathBuf,
    /// What was there at the time of the lookup.
    pub found: Option<Metadata>,
    pub is_mounted: bool,
    /// Whether the path has a trailing slash.
    pub needs_directory: bool,
}

impl Handle {
    /// Resolves a path that is absolute, or relative to this directory. Only its last name may be missing.
    pub(super) fn resolve(&self, path: &Path, last: LastLink, lookup: Lookup) -> io::Result<Target> {
        let place = self.place()?;
        let mut has_retried = false;
        loop {
            let start =
                Directory { file: self.file.clone(), volume: self.volume.clone(), path: place.path.clone() };
            if lookup == Lookup::Cached && !self.is_local() {
                return Err(ErrorKind::WouldBlock.into());
            }
            let mut walk = Walk::new(&place.tree, Some(start), lookup);
            walk.add(path)?;
            if place.base == Base::WorkingDirectory && !walk.begins_in_root()? {
                walk.add_names(&place.tree.working_directory);
            }
            let target = walk.run(last);
            // The update of a ConfigMap replaces a link, and then removes the directory that the old one named.
            if walk.links == 0 || has_retried || !is_missing(&target) {
                return target;
            }
            has_retried = true;
        }
    }
}

fn is_missing(target: &io::Result<Target>) -> bool {
    match target {
        Ok(Target::Entry(entry)) => entry.found.is_none(),
        Ok(Target::Device(_)) => false,
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

impl Tree {
    /// Opens the directory with an absolute path, and creates it and its parents unless they exist. Blocking.
    pub(super) fn create_directories(&self, path: &Path) -> io::Result<Directory> {
        let mut walk = Walk::new(self, None, Lookup::Creating);
        walk.add(&path.join("."))?;
        match walk.run(LastLink::Follow)? {
            Target::Entry(entry) => Ok(entry.parent),
            Target::Device(_) => Err(Errno::NOTDIR.into()),
        }
    }
}

/// A lookup in progress.
struct Walk<'a> {
    tree: &'a Tree,
    lookup: Lookup,
    /// The directory at which it has arrived.
    path: PathBuf,
    /// The directory that it has opened last. That is the one at `path`, or one that it has passed.
    opened: Option<Directory>,
    /// The directory at which it has begun, for as long as `path` depends on that one's path.
    start: Option<Directory>,
    /// The names that are left, the next one last.
    pending: Vec<OsString>,
    needs_directory: bool,
    links: usize,
    steps: usize,
}

impl<'a> Walk<'a> {
    fn new(tree: &'a Tree, start: Option<Directory>, lookup: Lookup) -> Self {
        let path = start.as_ref().map_or_else(|| "/".into(), |start| start.path.clone());
        let opened = start.clone();
        Self {
            tree,
            lookup,
            path,
            opened,
            start,
            pending: Vec::new(),
            needs_directory: false,
            links: 0,
            steps: 0,
        }
    }

    /// Continues with a path, before the names that are left.
    fn add(&mut self, path: &Path) -> io::Result<()> {
        let bytes = path.as_os_str().as_bytes();
        if bytes.is_empty() {
            return Err(Errno::NOENT.into());
        }
        if bytes.len() > MAX_PATH_BYTES {
            return Err(Errno::NAMETOOLONG.into());
        }
        if self.pending.is_empty() && bytes.ends_with(b"/") {
            self.needs_directory = true;
        }
        if path.is_absolute() {
            self.path = "/".into();
            self.start = None;
            self.opened.take_if(|opened| opened.path != self.path);
        }
        self.add_names(path);
        Ok(())
    }

    fn add_names(&mut self, path: &Path) {
        let names = path.as_os_str().as_bytes().rsplit(|byte| *byte == b'/');
        self.pending.extend(names.filter(|name| !name.is_empty()).map(|name| OsStr::from_bytes(name).into()));
    }

    /// Whether the root directory has the first name of the path. wasi-libc passes `x` and `/x` alike, so this is the only
    /// sign of an absolute path.
    fn begins_in_root(&mut self) -> io::Result<bool> {
        let first = self.pending.last().cloned().unwrap_or_default();
        if first == "." || first == ".." {
            return Ok(false);
        }
        Ok(self.tree.leads_to_mount(&self.path.join(&first)) || self.examine(&first)?.1.is_some())
    }

    fn run(&mut self, last: LastLink) -> io::Result<Target> {
        while let Some(name) = self.pending.pop() {
            self.count_step()?;
            if name == ".." {
                self.leave()?;
            } else if name != "."
                && let Some(target) = self.visit(name, last)?
            {
                return Ok(target);
            }
        }
        let parent = self.directory()?;
        Ok(Target::Entry(Entry {
            found: Some(Metadata::of(&parent.file)?),
            is_mounted: self.tree.volume_of(&self.path).0 == self.path,
            name: ".".into(),
            path: self.path.clone(),
            needs_directory: self.needs_directory,
            parent,
        }))
    }

    /// Goes on to an entry of the present directory. Returns the target if the walk ends there.
    fn visit(&mut self, name: OsString, last: LastLink) -> io::Result<Option<Target>> {
        let path = self.path.join(&name);
        let is_last = self.pending.is_empty();
        match self.tree.mount_at(&path) {
            Some(Source::Directory(_)) => self.path = path,
            Some(_) if !is_last || self.needs_directory => return Err(Errno::NOTDIR.into()),
            Some(Source::Device(device)) => return Ok(Some(Target::Device(*device))),
            Some(Source::File(volume, name)) => return self.mounted_file(volume, name, path).map(Some),
            None if is_last => return self.visit_last(name, path, last),
            // The way to a mount has no links, and is opened only if the path turns off it.
            None if self.lookup != Lookup::Creating && self.tree.leads_to_mount(&path) => self.path = path,
            None => self.enter(&name, path)?,
        }
        Ok(None)
    }

    fn visit_last(&mut self, name: OsString, path: PathBuf, last: LastLink) -> io::Result<Option<Target>> {
        let (parent, found) = self.examine(&name)?;
        let needs_directory = self.needs_directory;
        let follows = last == LastLink::Follow || (last == LastLink::NoFollow && needs_directory);
        match found {
            Some(found) if found.kind == FileType::Symlink && follows => {
                if !self.follow(&parent, &name)? {
                    // Another program has replaced the link.
                    self.pending.push(name);
                }
                Ok(None)
            }
            Some(found) if needs_directory && !found.is_directory() && last != LastLink::Keep => {
                Err(Errno::NOTDIR.into())
            }
            _ => Ok(Some(Target::Entry(Entry {
                parent,
                name,
                path,
                found,
                is_mounted: false,
                needs_directory,
            }))),
        }
    }

    fn mounted_file(&self, volume: &Arc<Volume>, name: &OsStr, path: PathBuf) -> io::Result<Target> {
        let parent = self.open_volume(&self.path, volume)?;
        let found = self.stat(&parent, name)?;
        // A container that has the whole volume could have replaced the file by a link or a directory.
        match found.kind {
            FileType::Directory => return Err(Errno::ISDIR.into()),
            FileType::Symlink => return Err(Errno::LOOP.into()),
            _ => {}
        }
        let name = name.to_owned();
        Ok(Target::Entry(Entry {
            parent,
            name,
            path,
            found: Some(found),
            is_mounted: true,
            needs_directory: false,
        }))
    }

    /// Goes into a directory, or on with a link.
    fn enter(&mut self, name: &OsStr, path: PathBuf) -> io::Result<()> {
        let parent = self.directory()?;
        match self.open_child(&parent, name) {
            Ok(child) => {
                self.opened = Some(child);
                self.path = path;
                Ok(())
            }
            Err(error) if is_not_directory(&error) => {
                if self.follow(&parent, name)? {
                    Ok(())
                } else {
                    Err(Errno::NOTDIR.into())
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Goes on with the content of a link. Returns whether the entry is one.
    fn follow(&mut self, parent: &Directory, name: &OsStr) -> io::Result<bool> {
        let content = match rustix::fs::readlinkat(&parent.file, name, Vec::new()) {
            Err(Errno::INVAL) => return Ok(false),
            content => content?,
        };
        self.links += 1;
        if self.links > MAX_LINKS {
            return Err(Errno::LOOP.into());
        }
        self.add(Path::new(OsStr::from_bytes(content.as_bytes())))?;
        Ok(true)
    }

    /// Goes to the parent directory. That of the root directory is the root directory.
    fn leave(&mut self) -> io::Result<()> {
        // `..` is an entry like any other. The condition spares the usual container opening the directory.
        if !self.tree.root.user.is_root() {
            let directory = self.directory()?;
            self.check_search(&directory)?;
        }
        // If the directory of a guest's descriptor has been moved, its old path would give another parent.
        if let Some(start) = self.start.take() {
            let reached = std::mem::replace(&mut self.path, start.path);
            self.opened = None;
            if Metadata::of(&self.directory()?.file)?.id != Metadata::of(&start.file)?.id {
                return Err(Errno::NOENT.into());
            }
            self.path = reached;
        }
        self.path.pop();
        Ok(())
    }

    /// Opens the present directory.
    fn directory(&mut self) -> io::Result<Directory> {
        let (mounted_at, volume) = self.tree.volume_of(&self.path);
        let passed = self.opened.take();
        let mut directory = match passed {
            Some(passed) if Arc::ptr_eq(&passed.volume, volume) && contains(&passed.path, &self.path) => {
                passed
            }
            _ => self.open_volume(mounted_at, volume)?,
        };
        if directory.path.as_os_str() != self.path.as_os_str() {
            let rest = self.path.strip_prefix(&directory.path).map_err(io::Error::other)?.to_owned();
            for name in &rest {
                self.count_step()?;
                directory = self.open_child(&directory, name)?;
            }
        }
        Ok(self.opened.insert(directory).clone())
    }

    /// The present directory, and what it has under a name.
    fn examine(&mut self, name: &OsStr) -> io::Result<(Directory, Option<Metadata>)> {
        let parent = self.directory()?;
        self.check_search(&parent)?;
        match self.stat(&parent, name) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok((parent, None)),
            found => Ok((parent, Some(found?))),
        }
    }

    fn open_volume(&self, mounted_at: &Path, volume: &Arc<Volume>) -> io::Result<Directory> {
        if self.lookup == Lookup::Cached && !volume.is_local() {
            return Err(ErrorKind::WouldBlock.into());
        }
        open_volume(mounted_at, volume)
    }

    fn open_child(&self, parent: &Directory, name: &OsStr) -> io::Result<Directory> {
        self.check_search(parent)?;
        let file = match self.lookup {
            Lookup::Cached => {
                system::open_cached(&parent.file, name, OFlags::DIRECTORY, parent.volume.medium())?
            }
            Lookup::Blocking => system::open_subdirectory(&parent.file, name)?,
            Lookup::Creating => open_or_create(parent, name)?,
        };
        Ok(Directory { file: Arc::new(file), volume: parent.volume.clone(), path: parent.path.join(name) })
    }

    fn stat(&self, parent: &Directory, name: &OsStr) -> io::Result<Metadata> {
        if self.lookup == Lookup::Cached {
            return Metadata::of(system::open_cached(
                &parent.file,
                name,
                OFlags::empty(),
                parent.volume.medium(),
            )?);
        }
        Ok(rustix::fs::statat(&parent.file, name, AtFlags::SYMLINK_NOFOLLOW)?.into())
    }

    fn check_search(&self, directory: &Directory) -> io::Result<()> {
        if self.lookup == Lookup::Creating { Ok(()) } else { directory.check_access(SEARCH) }
    }

    fn count_step(&mut self) -> io::Result<()> {
        self.steps += 1;
        match self.lookup {
            Lookup::Cached if self.steps > MAX_CACHED_STEPS => Err(ErrorKind::WouldBlock.into()),
            _ if self.steps > MAX_STEPS => Err(Errno::LOOP.into()),
            _ => Ok(()),
        }
    }
}

impl Directory {
    /// Succeeds if the container's user has all the `wanted` permissions on it.
    pub(super) fn check_access(&self, wanted: u32) -> io::Result<()> {
        // This spares the usual container a system call.
        if self.volume.user.is_root() {
            return Ok(());
        }
        self.volume.check_access(&Metadata::of(&self.file)?, wanted)
    }
}

/// Systems differ in their error for a link that is opened as a directory without following it.
fn is_not_directory(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOTDIR | Errno::LOOP))
}

fn open_or_create(parent: &Directory, name: &OsStr) -> io::Result<File> {
    match system::open_subdirectory(&parent.file, name) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        opened => return opened,
    }
    if parent.volume.read_only && !parent.volume.is_private() {
        return Err(Errno::ROFS.into());
    }
    match rustix::fs::mkdirat(&parent.file, name, Mode::from_raw_mode(0o755)) {
        // Another container of the volume may create the same directory at the same time.
        Ok(()) | Err(Errno::EXIST) => system::open_subdirectory(&parent.file, name),
        Err(error) => Err(error.into()),
    }
}
