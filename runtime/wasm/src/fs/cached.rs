//! Tells which calls on files the kernel answers from memory. They run on the guest's own thread, because waking
//! another one takes far longer than such a call.

use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use cap_primitives::fs::FollowSymlinks;
use rustix::fs::FileType;

use super::handle::{FileKind, Handle, read_into_vec};
use crate::system::{self, Medium};

/// The most bytes that are read or written on a guest's thread, which other guests wait for.
const MAX_BYTES: usize = 256 << 10;

impl Handle {
    /// Whether an entry of this directory can be examined, and opened for reading, without blocking.
    ///
    /// # Errors
    /// When the entry is known not to exist.
    pub(crate) fn is_cached(&self, path: &Path, links: FollowSymlinks) -> io::Result<bool> {
        if !self.is_local() || self.kind != FileKind::Directory {
            return Ok(false);
        }
        // The path may lead to a mounted file, on a file system that can hang or in a volume whose size is being measured.
        if self.volume.mounted_files.iter().any(|file| !file.source.is_local() || file.source.quota.is_some())
        {
            return Ok(false);
        }
        let medium = if self.volume.is_in_memory { Medium::Memory } else { Medium::Disk };
        match system::cached_file_type(self, path, links, medium) {
            Err(error) if error.kind() == ErrorKind::NotFound => Err(error),
            found => Ok(matches!(found, Ok(FileType::RegularFile | FileType::Directory | FileType::Symlink))),
        }
    }

    /// Whether so many bytes can be written without blocking. A quota may have to wait for its volume's measurement.
    pub(super) fn is_write_immediate(&self, bytes: usize) -> bool {
        self.is_local() && self.volume.is_in_memory && self.quota.is_none() && bytes <= MAX_BYTES
    }

    /// Reads `most` bytes, or to the end of the file; `None` if that could block.
    pub(super) fn read_cached(&self, offset: u64, most: usize) -> Option<Vec<u8>> {
        if !self.is_local() || most > MAX_BYTES {
            return None;
        }
        if self.volume.is_in_memory {
            return read_into_vec(most, |buffer| self.read_at(buffer, offset)).ok();
        }
        let bytes = read_into_vec(most, |buffer| system::read_cached(self, buffer, offset)).ok()?;
        // Programs take a short read of a regular file for its end.
        let end = offset.saturating_add(bytes.len() as u64);
        if bytes.len() < most && end < self.metadata().ok()?.len() {
            return None;
        }
        Some(bytes)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt as _;
    use rustix::fs::{Advice, CWD, Mode};

    use super::super::handle::Position;
    use super::super::{OpenFlags, Volumes};
    use super::*;

    fn mount(directory: &Path) -> Arc<Handle> {
        Arc::new(Arc::<Volumes>::default().mount_for_test(directory))
    }

    #[test]
    fn a_file_in_memory_is_opened_read_and_written_while_all_threads_are_blocked() {
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        std::fs::write(directory.path().join("file"), "text").unwrap();
        let root = mount(directory.path());
        let stall = Arc::new(parking_lot::Mutex::new(()));
        let _stalled = stall.lock();
        for stall in std::iter::repeat_n(stall.clone(), 64) {
            drop(root.volume.threads.start(move || {
                drop(stall.lock());
                Ok(())
            }));
        }
        let open = |name: &str, flags| root.open_when_ready(name.to_owned(), flags).now_or_never();
        let file = Arc::new(open("file", OpenFlags::default()).unwrap().unwrap());
        assert_eq!(file.read(1, 100).now_or_never().unwrap().unwrap(), b"ext");
        assert_eq!(open("absent", OpenFlags::default()).unwrap().err().unwrap().kind(), ErrorKind::NotFound);
        assert!(open("file", OpenFlags { write: true, ..OpenFlags::default() }).is_none());
        assert!(file.read(0, MAX_BYTES + 1).now_or_never().is_none());

        let new = Arc::new(root.create_file("new").unwrap());
        assert_eq!(new.write(Position::End, "more".into()).now_or_never().unwrap().unwrap(), (4, 4));
        assert!(new.write(Position::End, vec![0; MAX_BYTES + 1].into()).now_or_never().is_none());
        assert_eq!(std::fs::read(directory.path().join("new")).unwrap(), b"more");
    }

    #[test]
    fn pipes_devices_other_file_systems_and_paths_that_lead_outside_need_a_thread() {
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        rustix::fs::mknodat(CWD, directory.path().join("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
        std::os::unix::fs::symlink("../absent", directory.path().join("link")).unwrap();
        let own = ["pipe", "link", "../absent", "/absent"].map(|path| (directory.path(), path));
        for (root, path) in own.into_iter().chain([("/dev".as_ref(), "null"), ("/".as_ref(), "proc/version")])
        {
            assert!(!mount(root).is_cached(path.as_ref(), FollowSymlinks::Yes).unwrap(), "{path}");
        }
    }

    #[tokio::test]
    async fn a_read_is_whole_although_only_its_beginning_is_cached() {
        let directory = tempfile::tempdir().unwrap();
        let file = Arc::new(mount(directory.path()).create_file("file").unwrap());
        for _ in 0..32 {
            file.append(&[7; 4096]).unwrap();
        }
        file.sync_all().unwrap();
        rustix::fs::fadvise(&**file, 64 << 10, None, Advice::DontNeed).unwrap();
        assert_eq!(file.read(0, MAX_BYTES).await.unwrap(), [7; 128 << 10]);
    }
}
