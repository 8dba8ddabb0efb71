//! Files for the tests of the modules that use them.

use std::io;
use std::path::Path;
use std::sync::Arc;

use sampan_cri::{LinuxContainer, VolumeLimit};

use super::plan::Entry;
use super::{Handle, Mounter, OwnFiles, Tree, User, Volumes, plan};
use crate::account::{FileThreads, Writer};

struct NoopWriter;

impl Writer for NoopWriter {
    fn wrote_to_memory(&self) -> io::Result<()> {
        Ok(())
    }

    fn is_memory_counted(&self) -> bool {
        true
    }

    fn report_full(&self, _: &VolumeLimit) {}
}

impl Volumes {
    /// The mounter of a container without an account, whose private directory is `own`.
    pub(super) fn mounter_for_test(self: &Arc<Self>, own: &Path) -> Mounter {
        Mounter {
            node: self.clone(),
            own: OwnFiles { directory: own.to_owned(), scratch: None, small_files: None },
            user: Arc::new(User::of(&LinuxContainer::default())),
            threads: FileThreads::new().unwrap(),
            writer: Arc::new(NoopWriter),
        }
    }

    /// A tree that is just this directory.
    pub(crate) fn tree_for_test(self: &Arc<Self>, directory: &Path) -> Arc<Tree> {
        let host = directory.canonicalize().unwrap();
        let mounter = self.mounter_for_test(&host);
        let entry = Entry { guest: "/".into(), host, read_only: false, is_of_machine: false };
        let root =
            mounter.mount(&entry.host, &entry, &mounter.gate(&plan(&[], &[], false).unwrap())).unwrap();
        Arc::new(Tree { root, mounts: Vec::new(), working_directory: "/".into() })
    }

    /// The same, opened.
    pub(crate) fn mount_for_test(self: &Arc<Self>, directory: &Path) -> Handle {
        self.tree_for_test(directory).open(Path::new("/"))
    }
}

impl Tree {
    /// Opens a directory as a guest does.
    pub(super) fn open(self: &Arc<Self>, path: &Path) -> Handle {
        super::inside::directory(self, path).unwrap().unwrap()
    }
}
