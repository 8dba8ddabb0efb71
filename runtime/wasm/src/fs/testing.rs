//! Files for the tests of the modules that use them.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use sampan_cri::VolumeLimit;

use super::{Handle, MaterialisedFiles, Preopen, Volume, Volumes};
use crate::account::{FileThreads, Writer};

impl Volumes {
    /// A directory as a container without an account has it mounted.
    pub(crate) fn mount_for_test(self: &Arc<Self>, directory: &Path) -> Handle {
        let mut files = MaterialisedFiles::default();
        files.preopens.push(Preopen { host: directory.to_owned(), guest: "/".into(), read_only: false });
        Handle::of_mount(&self.mount_all_for_test(&files)[0], File::open(directory).unwrap().into())
    }

    /// The same for all directories of a container.
    pub(crate) fn mount_all_for_test(self: &Arc<Self>, files: &MaterialisedFiles) -> Arc<[Arc<Volume>]> {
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
        let own =
            super::OwnFiles { directory: files.preopens[0].host.clone(), scratch: None, small_files: None };
        self.mount(files, &own, &FileThreads::new().unwrap(), &(Arc::new(NoopWriter) as _)).unwrap()
    }
}
