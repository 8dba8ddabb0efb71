//! Tells which calls on files the kernel answers from memory. They run on the guest's own thread, because waking
//! another one takes far longer than such a call.

use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use super::handle::{Handle, read_into_vec};
use super::walk::Lookup;
use crate::system;

/// The most bytes that are read or written on a guest's thread, which other guests wait for.
const MAX_BYTES: usize = 256 << 10;

impl Handle {
    /// Makes a call that resolves a path and changes nothing: on this thread if the kernel has all that it needs in memory,
    /// and else on one of the container's.
    pub(super) async fn look_up<T: Send + 'static>(
        self: &Arc<Self>,
        call: impl Fn(&Self, Lookup) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        crate::account::yield_if_due().await;
        // That takes more system calls, which only a shared thread needs.
        let may_block = crate::account::is_visiting() && self.is_prompt();
        match call(self, if may_block { Lookup::Blocking } else { Lookup::Cached }) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            result => return result,
        }
        self.run(move |directory| call(directory, Lookup::Blocking)).await
    }

    /// Whether so many bytes can be written without blocking. A quota may have to wait for its volume's measurement.
    pub(super) fn is_write_immediate(&self, bytes: usize) -> bool {
        self.is_local() && self.volume.is_in_memory && self.volume.quota.is_none() && bytes <= MAX_BYTES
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
    use std::path::Path;

    use futures::FutureExt as _;
    use rustix::fs::{Advice, CWD, FileType, Mode};

    use super::super::handle::Position;
    use super::super::{LastLink, OpenFlags, Opened, Volumes};
    use super::*;

    fn mount(directory: &Path) -> Arc<Handle> {
        Arc::new(Arc::<Volumes>::default().mount_for_test(directory))
    }

    #[test]
    fn a_file_in_memory_is_opened_read_and_written_while_all_threads_are_blocked() {
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        std::fs::write(directory.path().join("file"), "text").unwrap();
        rustix::fs::mknodat(CWD, directory.path().join("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
        let root = mount(directory.path());
        let stall = Arc::new(parking_lot::Mutex::new(()));
        let _stalled = stall.lock();
        for stall in std::iter::repeat_n(stall.clone(), 64) {
            drop(root.volume.threads.start(move || {
                drop(stall.lock());
                Ok(())
            }));
        }
        let open = |name: &str, flags| root.open_when_ready(name.into(), flags).now_or_never();
        let Some(Ok(Opened::File(file))) = open("file", OpenFlags::default()) else { panic!("not opened") };
        let file = Arc::new(file);
        assert_eq!(file.read(1, 100).now_or_never().unwrap().unwrap(), b"ext");
        assert_eq!(open("absent", OpenFlags::default()).unwrap().err().unwrap().kind(), ErrorKind::NotFound);
        assert!(open("file", OpenFlags { write: true, ..OpenFlags::default() }).is_none());
        assert!(open("pipe", OpenFlags::default()).is_none());
        assert!(file.read(0, MAX_BYTES + 1).now_or_never().is_none());

        let new = Arc::new(root.create_file("new").unwrap());
        assert_eq!(new.write(Position::End, "more".into()).now_or_never().unwrap().unwrap(), (4, 4));
        assert!(new.write(Position::End, vec![0; MAX_BYTES + 1].into()).now_or_never().is_none());
        assert_eq!(std::fs::read(directory.path().join("new")).unwrap(), b"more");
    }

    #[test]
    fn other_file_systems_need_a_thread() {
        let found = mount("/".as_ref()).examine("proc/version".as_ref(), LastLink::Follow, Lookup::Cached);
        assert_eq!(found.err().unwrap().kind(), ErrorKind::WouldBlock);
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
