//! Opens, creates, renames and removes the entries of a container's directories, within the size of their volume. No
//! path leads out of the directory that it starts from. Blocking, unless a function is asynchronous.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use cap_primitives::fs::{
    self, DirOptions, FileTypeExt as _, FollowSymlinks, Metadata, MetadataExt as _, OpenOptions,
    OpenOptionsExt as _,
};
use rustix::io::Errno;

use super::handle::{FileKind, Handle, RETRY, is_transient};
use super::quota::{BLOCK, Change, Quota};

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
}

impl OpenFlags {
    fn writes(self) -> bool {
        self.write || self.create || self.truncate
    }

    fn links(self) -> FollowSymlinks {
        if self.follow { FollowSymlinks::Yes } else { FollowSymlinks::No }
    }

    /// Whether the file is opened for reading, and for writing.
    pub(crate) fn access(self) -> (bool, bool) {
        (self.read || !self.write, self.writes())
    }
}

impl Handle {
    /// Opens a file. A named pipe is opened for writing when it has a reader.
    pub(crate) async fn open_when_ready(
        self: &Arc<Self>,
        path: String,
        flags: OpenFlags,
    ) -> io::Result<Self> {
        let path: Arc<Path> = Path::new(&path).into();
        crate::account::yield_if_due().await;
        loop {
            let path = path.clone();
            // A write may hold the lock of a volume's size while it waits for the disk.
            let opened = if !flags.writes() && !self.is_counted() && self.is_cached(&path, flags.links())? {
                self.open(&path, flags)
            } else {
                self.run(move |directory| directory.open(&path, flags)).await
            };
            match opened {
                Err(error) if is_transient(&error) => tokio::time::sleep(RETRY).await,
                result => return result,
            }
        }
    }

    /// Opens a file; fails with `WouldBlock` instead of waiting.
    pub(crate) fn open(&self, path: &Path, flags: OpenFlags) -> io::Result<Self> {
        self.check_directory()?;
        if flags.directory && (flags.create || flags.exclusive || flags.truncate) {
            return Err(Errno::INVAL.into());
        }
        if let Some(file) = self.mounted_file(path, flags.links()) {
            return file.open(flags);
        }
        if flags.writes() {
            self.check_changeable()?;
        }
        // The kernel's truncation would not tell how much it has freed.
        let is_counted = self.is_counted();
        let (read, write) = flags.access();
        let mut options = OpenOptions::new();
        options
            .read(read)
            .write(write)
            .create(flags.create)
            .create_new(flags.create && flags.exclusive)
            .truncate(flags.truncate && !is_counted)
            ._cap_fs_ext_follow(flags.links())
            .custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY);
        let is_pipe = || fs::stat(self, path, flags.links()).is_ok_and(|found| found.file_type().is_fifo());
        let open = || match fs::open(self, path, &options) {
            Err(error) if error.raw_os_error() == Some(libc::ENXIO) && is_pipe() => {
                Err(ErrorKind::WouldBlock.into())
            }
            opened => self.adopt(opened?),
        };
        let passage = (flags.create || flags.truncate).then(|| self.volume.gate.pass());
        let mut change = self.change();
        let is_new = flags.create && change.is_some() && fs::stat(self, path, flags.links()).is_err();
        let opened = if is_new { self.add_name(&mut change, open)? } else { open()? };
        // `resize` takes the same lock, and passes the same gate.
        drop(change);
        drop(passage);
        if flags.directory && opened.kind != FileKind::Directory {
            return Err(Errno::NOTDIR.into());
        }
        if flags.truncate && is_counted && opened.kind == FileKind::Regular {
            opened.resize(0)?;
        }
        Ok(opened)
    }

    /// Creates an empty file; fails if there is an entry of this name.
    pub(crate) fn create_file(&self, name: &str) -> io::Result<Self> {
        let flags =
            OpenFlags { read: true, write: true, create: true, exclusive: true, ..OpenFlags::default() };
        self.open(name.as_ref(), flags)
    }

    pub(crate) fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.create(path, || fs::create_dir(self, path, &DirOptions::new()))
    }

    pub(crate) fn symlink(&self, target: &Path, path: &Path) -> io::Result<()> {
        self.create(path, || fs::symlink(target, self, path))
    }

    pub(crate) fn link(&self, path: &Path, to: &Self, new_path: &Path) -> io::Result<()> {
        self.check_same_volume(to)?;
        self.check_not_mounted(path)?;
        to.create(new_path, || fs::hard_link(self, path, to, new_path))
    }

    pub(crate) fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.remove_name(path, |_| true, || fs::remove_file(self, path))
    }

    pub(crate) fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.remove_name(path, |_| true, || fs::remove_dir(self, path))
    }

    pub(crate) fn rename(&self, path: &Path, to: &Self, new_path: &Path) -> io::Result<()> {
        self.check_same_volume(to)?;
        self.check_not_mounted(path)?;
        // A trailing slash on either path requires a directory. cap-primitives ignores that of the new path, and leaves that
        // of the old one to the kernel, which follows a link then, unless it is Linux.
        let needs_directory = without_slash(path).or(without_slash(new_path)).is_some();
        let path = without_slash(path).unwrap_or(path);
        if needs_directory && !fs::stat(self, path, FollowSymlinks::No)?.is_dir() {
            return Err(Errno::NOTDIR.into());
        }
        // Renaming a file over one of its own names does nothing.
        let is_replaced = |old: &Metadata| {
            fs::stat(self, path, FollowSymlinks::No)
                .is_ok_and(|new| (new.dev(), new.ino()) != (old.dev(), old.ino()))
        };
        to.remove_name(new_path, is_replaced, || fs::rename(self, path, to, new_path))
    }

    /// Whether files in this directory count towards the size of a volume.
    fn is_counted(&self) -> bool {
        self.volume.quota.is_some()
    }

    fn change(&self) -> Option<Change<'_>> {
        self.volume.quota.as_deref().map(Quota::change)
    }

    /// Makes a call that fails if the name exists. That error comes first, so that `mkdir -p` works in a full volume.
    fn create(&self, path: &Path, call: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.check_changeable()?;
        let _passage = self.volume.gate.pass();
        let mut change = self.change();
        if change.is_some() && fs::stat(self, path, FollowSymlinks::No).is_ok() {
            return Err(Errno::EXIST.into());
        }
        self.add_name(&mut change, call)
    }

    fn add_name<T>(
        &self,
        change: &mut Option<Change<'_>>,
        call: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let (Some(change), Some(quota)) = (change, &self.volume.quota) else { return call() };
        if change.room(BLOCK) < BLOCK {
            return Err(self.volume.no_space(quota));
        }
        let created = call()?;
        change.named();
        Ok(created)
    }

    fn remove_name(
        &self,
        path: &Path,
        is_removed: impl FnOnce(&Metadata) -> bool,
        call: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        self.check_changeable()?;
        self.check_not_mounted(path)?;
        let _passage = self.volume.gate.pass();
        let Some(mut change) = self.change() else { return call() };
        let old = fs::stat(self, path, FollowSymlinks::No).ok().filter(is_removed);
        call()?;
        if let Some(old) = old {
            let length = if old.is_file() { old.len() } else { 0 };
            change.unnamed((old.dev(), old.ino()), old.nlink(), length);
        }
        Ok(())
    }

    pub(crate) fn check_directory(&self) -> io::Result<()> {
        if self.kind == FileKind::Directory { Ok(()) } else { Err(Errno::NOTDIR.into()) }
    }

    fn check_changeable(&self) -> io::Result<()> {
        self.check_directory()?;
        if self.volume.read_only { Err(Errno::PERM.into()) } else { self.volume.begin_change() }
    }

    /// A volume with a size is a file system of its own: programs copy files into it and out of it.
    fn check_same_volume(&self, other: &Self) -> io::Result<()> {
        self.check_changeable()?;
        other.check_changeable()?;
        let quota = |handle: &Self| handle.volume.quota.as_ref().map(Arc::as_ptr);
        if quota(self) == quota(other) { Ok(()) } else { Err(Errno::XDEV.into()) }
    }
}

/// A path without its trailing slashes, if it has any and is not the root.
fn without_slash(path: &Path) -> Option<&Path> {
    let trimmed = path.to_str()?.strip_suffix('/')?.trim_end_matches('/');
    if trimmed.is_empty() { None } else { Some(Path::new(trimmed)) }
}

#[cfg(test)]
mod tests {
    use sampan_cri::VolumeLimit;

    use super::super::Volumes;
    use super::*;

    const WRITE: OpenFlags = OpenFlags {
        read: false,
        write: true,
        create: true,
        exclusive: false,
        truncate: false,
        directory: false,
        follow: true,
    };

    /// A volume of ten blocks.
    struct Claim {
        directory: tempfile::TempDir,
        volumes: Arc<Volumes>,
        root: Handle,
    }

    impl Claim {
        fn new() -> Self {
            Self::at(tempfile::tempdir().unwrap())
        }

        fn at(directory: tempfile::TempDir) -> Self {
            let volumes = Arc::<Volumes>::default();
            limit(&volumes, directory.path(), 10);
            Self { root: volumes.mount_for_test(directory.path()), directory, volumes }
        }

        fn fill(&self, name: &str, blocks: u64) -> io::Result<Handle> {
            let file = self.root.open(name.as_ref(), WRITE)?;
            file.append(&vec![1; (blocks * BLOCK) as usize]).map(|()| file)
        }

        /// The blocks in use. A new measurement would hide a wrong count.
        fn counted(&self) -> u64 {
            self.root.volume.quota.as_ref().unwrap().counted() / BLOCK
        }
    }

    fn limit(volumes: &Volumes, directory: &Path, blocks: u64) {
        let limit = VolumeLimit { claim: "c".into(), bytes: blocks * BLOCK };
        volumes.limit(&directory.canonicalize().unwrap(), Some(limit));
    }

    fn is_full<T>(result: io::Result<T>) -> bool {
        result.is_err_and(|error| error.kind() == ErrorKind::StorageFull)
    }

    #[test]
    fn a_volume_takes_exactly_its_size_and_more_after_an_expansion() {
        let claim = Claim::new();
        assert!(is_full(claim.fill("a", 11)));
        assert_eq!(claim.directory.path().join("a").metadata().unwrap().len(), 10 * BLOCK);
        assert!(is_full(claim.fill("empty", 0)) && is_full(claim.root.create_directory("d".as_ref())));
        assert!(is_full(claim.root.symlink("a".as_ref(), "s".as_ref())));
        assert_eq!(claim.root.create_directory("a".as_ref()).unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert!(is_full(claim.fill("a", 0).unwrap().resize(10 * BLOCK + 1)));
        limit(&claim.volumes, claim.directory.path(), 12);
        claim.fill("b", 2).unwrap();
        let restarted = Claim::at(claim.directory);
        assert!(is_full(restarted.fill("c", 0)));
        assert_eq!(restarted.counted(), 12);
    }

    #[test]
    fn deletion_truncation_and_replacement_free_space_once_a_file_has_no_name_and_is_closed() {
        let claim = Claim::new();
        let path = Path::new;
        let root = &claim.root;
        let a = claim.fill("a", 4).unwrap();
        claim.fill("b", 3).unwrap();
        root.link(path("b"), root, path("c")).unwrap();
        root.rename(path("b"), root, path("c")).unwrap();
        assert_eq!(claim.counted(), 8);
        root.remove_file(path("c")).unwrap();
        assert_eq!(claim.counted(), 7);
        root.rename(path("b"), root, path("a")).unwrap();
        assert_eq!((claim.counted(), claim.volumes.unlinked(claim.directory.path()).1), (6, 1));
        assert!(is_full(a.append(&[1; 5 * BLOCK as usize])));
        drop(a);
        assert_eq!((claim.counted(), claim.volumes.unlinked(claim.directory.path())), (3, (0, 0)));
        root.open(path("a"), OpenFlags { truncate: true, ..WRITE }).unwrap();
        assert_eq!(claim.counted(), 1);
        root.remove_file(path("a")).unwrap();
        assert_eq!(claim.counted(), 0);
    }

    #[test]
    fn only_a_directory_is_renamed_with_a_trailing_slash() {
        let claim = Claim::new();
        let rename = |from: &str, to: &str| claim.root.rename(from.as_ref(), &claim.root, to.as_ref());
        claim.fill("a", 1).unwrap();
        claim.fill("b", 1).unwrap();
        claim.root.create_directory("d".as_ref()).unwrap();
        claim.root.symlink("d".as_ref(), "link".as_ref()).unwrap();
        for (from, to) in [("a", "b/"), ("a", "new/"), ("a/", "new"), ("link/", "new")] {
            assert_eq!(rename(from, to).unwrap_err().kind(), ErrorKind::NotADirectory, "{from} {to}");
        }
        rename("d/", "e").unwrap();
        rename("e", "f//").unwrap();
    }

    #[test]
    fn parts_of_a_volume_share_its_size_and_files_are_not_moved_into_it() {
        let claim = Claim::new();
        let outside = tempfile::tempdir().unwrap();
        claim.root.create_directory("part".as_ref()).unwrap();
        let part = claim.volumes.mount_for_test(&claim.directory.path().join("part"));
        part.create_file("a").unwrap().resize(9 * BLOCK).unwrap();
        assert!(is_full(claim.fill("b", 0)));
        part.rename("a".as_ref(), &claim.root, "a".as_ref()).unwrap();
        let other = claim.volumes.mount_for_test(outside.path());
        other.create_file("x").unwrap();
        for call in [Handle::rename, Handle::link] {
            let refused = call(&other, "x".as_ref(), &claim.root, "x".as_ref());
            assert_eq!(refused.unwrap_err().kind(), ErrorKind::CrossesDevices);
        }
        std::fs::remove_file(claim.directory.path().join("a")).unwrap();
        while is_full(claim.fill("b", 0)) {
            std::thread::sleep(RETRY);
        }
    }
}
