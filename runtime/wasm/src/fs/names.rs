//! Creates, renames and removes the entries of a container's directories, within the size of their volume. Blocking.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags};
use rustix::io::Errno;

use super::handle::Handle;
use super::metadata::{FileId, Metadata};
use super::quota::{BLOCK, Quota};
use super::tree::Directory;
use super::user::{Provider, READ, SEARCH, SET_GROUP, STICKY, WRITE};
use super::volume::Volume;
use super::walk::{Entry, LastLink, Lookup, Target};

impl Handle {
    pub(crate) fn create_directory(&self, path: &Path) -> io::Result<()> {
        let entry = self.new_entry(path)?;
        entry
            .add(|| Ok(rustix::fs::mkdirat(&entry.parent.file, &entry.name, Mode::from_raw_mode(0o777))?))?;
        // Another program may have put somebody else's directory there, whose content must not be given away.
        if entry.parent.volume.has_other_user()
            && let Ok(directory) = entry.open_directory()
            && Dir::read_from(&directory).is_ok_and(|mut names| names.nth(2).is_none())
        {
            entry.parent.give_to_user(&directory);
        }
        Ok(())
    }

    pub(crate) fn symlink(&self, content: &Path, path: &Path) -> io::Result<()> {
        let entry = self.new_file_entry(path)?;
        entry.add(|| Ok(rustix::fs::symlinkat(content, &entry.parent.file, &entry.name)?))
    }

    pub(crate) fn link(&self, path: &Path, last: LastLink, to: &Self, new_path: &Path) -> io::Result<()> {
        let old = match self.resolve(path, last, Lookup::Blocking)? {
            Target::Entry(entry) if entry.existing()?.is_directory() => return Err(Errno::PERM.into()),
            Target::Entry(entry) if !entry.is_mounted => entry,
            _ => return Err(Errno::XDEV.into()),
        };
        let found = old.existing()?;
        let new = to.new_file_entry(new_path)?;
        let volume = &old.parent.volume;
        check_movable(found, volume, &new.parent.volume)?;
        // As with Linux' `protected_hardlinks`, nobody keeps a file that they cannot use.
        if !volume.owns(found) && volume.check_access(found, READ | WRITE).is_err() {
            return Err(Errno::PERM.into());
        }
        new.add(|| {
            Ok(rustix::fs::linkat(
                &old.parent.file,
                &old.name,
                &new.parent.file,
                &new.name,
                AtFlags::empty(),
            )?)
        })
    }

    pub(crate) fn remove_file(&self, path: &Path) -> io::Result<()> {
        let entry = self.changeable_entry(path)?;
        match entry.found {
            Some(found) if found.is_directory() => return Err(Errno::ISDIR.into()),
            Some(_) if entry.is_mounted => return Err(Errno::BUSY.into()),
            Some(_) if entry.needs_directory => return Err(Errno::NOTDIR.into()),
            _ => entry.check_removable()?,
        }
        entry.remove(None, || Ok(rustix::fs::unlinkat(&entry.parent.file, &entry.name, AtFlags::empty())?))
    }

    pub(crate) fn remove_directory(&self, path: &Path) -> io::Result<()> {
        let entry = self.changeable_entry(path)?;
        if entry.is_mounted {
            return Err(if entry.existing()?.is_directory() { Errno::BUSY } else { Errno::NOTDIR }.into());
        }
        entry.check_removable()?;
        if self.place()?.tree.leads_to_mount(&entry.path) {
            return Err(Errno::NOTEMPTY.into());
        }
        entry.remove(None, || Ok(rustix::fs::unlinkat(&entry.parent.file, &entry.name, AtFlags::REMOVEDIR)?))
    }

    pub(crate) fn rename(&self, path: &Path, to: &Self, new_path: &Path) -> io::Result<()> {
        self.rename_durably(path, to, new_path, None)
    }

    /// Renames a file, and syncs both directories if it is the file with this ID.
    pub(crate) fn rename_durably(
        &self,
        path: &Path,
        to: &Self,
        new_path: &Path,
        id: Option<FileId>,
    ) -> io::Result<()> {
        let [old, new] = self.rename_entry(path, to, new_path)?;
        if Some(old.existing()?.id) != id {
            return Ok(());
        }
        new.parent.open_for_reading()?.sync_all()?;
        if old.parent.path != new.parent.path {
            old.parent.open_for_reading()?.sync_all()?;
        }
        Ok(())
    }

    /// Returns the old entry and the new one.
    fn rename_entry(&self, path: &Path, to: &Self, new_path: &Path) -> io::Result<[Entry; 2]> {
        let old = self.changeable_entry(path)?;
        let new = to.changeable_entry(new_path)?;
        // Mounts keep their paths, which guests know as those of their preopened directories.
        let tree = &self.place()?.tree;
        if [&old, &new].iter().any(|entry| entry.name == "." || tree.leads_to_mount(&entry.path)) {
            return Err(Errno::BUSY.into());
        }
        let moved = old.existing()?;
        check_movable(moved, &old.parent.volume, &new.parent.volume)?;
        old.check_removable()?;
        if (old.needs_directory || new.needs_directory) && !moved.is_directory() {
            return Err(Errno::NOTDIR.into());
        }
        new.check_removable()?;
        // A directory's entry `..` changes with its parent.
        if moved.is_directory() && old.parent.path != new.parent.path {
            old.parent.volume.check_access(moved, WRITE)?;
        }
        new.remove(Some(moved), || {
            Ok(rustix::fs::renameat(&old.parent.file, &old.name, &new.parent.file, &new.name)?)
        })?;
        Ok([old, new])
    }

    /// The entry that a call is to remove or replace.
    fn changeable_entry(&self, path: &Path) -> io::Result<Entry> {
        match self.resolve(path, LastLink::Keep, Lookup::Blocking)? {
            Target::Entry(entry) => Ok(entry),
            Target::Device(_) => Err(Errno::BUSY.into()),
        }
    }

    /// The entry that a call is to create. `EEXIST` comes first, so that `mkdir -p` works in a full or read-only volume.
    fn new_entry(&self, path: &Path) -> io::Result<Entry> {
        match self.resolve(path, LastLink::Keep, Lookup::Blocking)? {
            Target::Entry(entry) if entry.found.is_none() => Ok(entry),
            _ => Err(Errno::EXIST.into()),
        }
    }

    /// The same for anything but a directory.
    fn new_file_entry(&self, path: &Path) -> io::Result<Entry> {
        let entry = self.new_entry(path)?;
        if entry.needs_directory { Err(Errno::NOENT.into()) } else { Ok(entry) }
    }
}

impl Entry {
    /// What the lookup has found.
    pub(super) fn existing(&self) -> io::Result<&Metadata> {
        Ok(self.found.as_ref().ok_or(Errno::NOENT)?)
    }

    /// Opens it for reading if it is a directory.
    pub(super) fn open_directory(&self) -> io::Result<File> {
        open_directory(&self.parent.file, self.name.as_ref())
    }

    /// Makes a call that creates it.
    pub(super) fn add<T>(&self, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let volume = &self.parent.volume;
        self.parent.begin_change()?;
        let _passage = volume.gate.pass();
        let Some(quota) = &volume.quota else { return call() };
        let mut change = quota.change();
        if change.room(BLOCK) < BLOCK {
            return Err(volume.no_space(quota));
        }
        let created = call()?;
        change.named();
        Ok(created)
    }

    /// Succeeds if the container may remove or replace what is there.
    fn check_removable(&self) -> io::Result<()> {
        let volume = &self.parent.volume;
        self.parent.begin_change()?;
        if self.found.is_none_or(|found| volume.owns(&found)) {
            return Ok(());
        }
        let parent = Metadata::of(&self.parent.file)?;
        // Only the real owner counts, because the node owns every volume in memory, and these are sticky.
        if parent.mode & STICKY == 0 || parent.owner == volume.user.id {
            Ok(())
        } else {
            Err(Errno::PERM.into())
        }
    }

    /// Makes a call that removes it, or that puts the file `replacement` in its place.
    fn remove(
        &self,
        replacement: Option<&Metadata>,
        call: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let volume = &self.parent.volume;
        let _passage = volume.gate.pass();
        let Some(mut change) = volume.quota.as_deref().map(Quota::change) else { return call() };
        // Only now can no other container of the volume change the file's size.
        let old =
            rustix::fs::statat(&self.parent.file, &self.name, AtFlags::SYMLINK_NOFOLLOW).map(Metadata::from);
        call()?;
        // Renaming a file over one of its own names does nothing.
        if let Ok(old) = old
            && replacement.is_none_or(|new| new.id != old.id)
        {
            let length = if old.kind == FileType::RegularFile { old.size } else { 0 };
            change.unnamed(old.id, old.links, length);
        }
        Ok(())
    }
}

impl Directory {
    /// A descriptor that can be synced.
    fn open_for_reading(&self) -> io::Result<File> {
        open_directory(&self.file, ".".as_ref())
    }

    /// Must be called before a change of its entries.
    fn begin_change(&self) -> io::Result<()> {
        self.volume.begin_change()?;
        self.check_access(WRITE | SEARCH)
    }

    /// Makes the container's user the owner of a file that was just created here.
    pub(super) fn give_to_user(&self, file: &File) {
        if !self.volume.has_other_user() {
            return;
        }
        let user = &self.volume.user;
        let inherits_group = Metadata::of(&self.file).is_ok_and(|own| own.mode & SET_GROUP != 0);
        let group = if inherits_group { None } else { Some(user.group) };
        // File systems without owners refuse this, and so does a user namespace that lacks the user.
        drop(std::os::unix::fs::fchown(file, Some(user.id), group));
    }
}

fn open_directory(parent: &File, name: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(parent, name, flags, Mode::empty())?.into())
}

/// Succeeds if a file of one volume may get a name in another. Otherwise programs copy it, as between file systems.
fn check_movable(file: &Metadata, from: &Arc<Volume>, to: &Arc<Volume>) -> io::Result<()> {
    if Arc::ptr_eq(from, to) {
        return Ok(());
    }
    let has_same_quota = from.quota.as_ref().map(Arc::as_ptr) == to.quota.as_ref().map(Arc::as_ptr);
    // A file must not get to a place where the container has more rights to it.
    let gains_rights = from.read_only || (to.provider > from.provider && !from.user.is_root());
    // Nor must the machine get a file that seems to be root's, and that another user has written.
    let may_be_foreign = from.user.is_node_root()
        && !from.user.is_root()
        && (file.is_directory() || file.owner != from.user.id);
    let is_forged = may_be_foreign && to.provider == Provider::Machine && from.provider != Provider::Machine;
    if has_same_quota && !gains_rights && !is_forged { Ok(()) } else { Err(Errno::XDEV.into()) }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use sampan_cri::VolumeLimit;

    use super::super::handle::RETRY;
    use super::super::{OpenFlags, Volumes};
    use super::*;

    const WRITE: OpenFlags = OpenFlags {
        read: false,
        write: true,
        create: true,
        exclusive: false,
        truncate: false,
        directory: false,
        follow: true,
        sync: false,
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
        root.link(path("b"), LastLink::Keep, root, path("c")).unwrap();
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
        let name = Path::new("x");
        for refused in
            [other.rename(name, &claim.root, name), other.link(name, LastLink::Keep, &claim.root, name)]
        {
            assert_eq!(refused.unwrap_err().kind(), ErrorKind::CrossesDevices);
        }
        std::fs::remove_file(claim.directory.path().join("a")).unwrap();
        while is_full(claim.fill("b", 0)) {
            std::thread::sleep(RETRY);
        }
    }
}
