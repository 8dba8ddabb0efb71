//! Lists directories for preview 1 and WASI 0.3. An entry that is removed meanwhile, as in the update of a ConfigMap, is no
//! error. Blocking.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io::{self, ErrorKind};

use cap_primitives::fs::{DirEntry, FileTypeExt as _, Metadata, MetadataExt as _};
use rustix::io::Errno;
use wasmtime_wasi::p1::types::Filetype;

use crate::fs::Handle;

/// An entry's name and metadata; `None` if it has been removed since the directory was read.
pub(super) fn examine(entry: io::Result<DirEntry>) -> io::Result<Option<(String, Metadata)>> {
    let entry = entry?;
    let metadata = match entry.metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        metadata => metadata?,
    };
    Ok(Some((entry.file_name().into_string().map_err(|_| Errno::ILSEQ)?, metadata)))
}

/// A directory's entries in the format of preview 1's `fd_readdir`. A guest fetches them in several calls, by their numbers.
/// Those would shift if each call read the directory again, so that the guest would miss entries or get them twice.
#[derive(Default)]
pub(super) struct Dirents {
    bytes: Vec<u8>,
    /// The offset of each entry in `bytes`.
    offsets: Vec<usize>,
}

impl Dirents {
    /// Reads a whole directory.
    pub(super) fn read(directory: &Handle) -> io::Result<Self> {
        let mut all = Self::default();
        let own = Metadata::from_file(directory)?;
        all.push(".", &own);
        // A guest may not see the parent.
        all.push("..", &own);
        for entry in cap_primitives::fs::read_base_dir(directory)? {
            if let Some((name, metadata)) = examine(entry)? {
                all.push(&name, &metadata);
            }
        }
        Ok(all)
    }

    fn push(&mut self, name: &str, metadata: &Metadata) {
        self.offsets.push(self.bytes.len());
        // A `dirent` has the next entry's cookie, the inode, the name's length, and the type padded to four bytes.
        self.bytes.extend((self.offsets.len() as u64).to_le_bytes());
        self.bytes.extend(inode(metadata).to_le_bytes());
        self.bytes.extend((name.len() as u32).to_le_bytes());
        self.bytes.extend([u8::from(file_type(metadata)), 0, 0, 0]);
        self.bytes.extend(name.bytes());
    }

    /// The entries from number `cookie` on, cut off after `size` bytes.
    pub(super) fn part(&self, cookie: u64, size: usize) -> &[u8] {
        let offset = usize::try_from(cookie).ok().and_then(|number| self.offsets.get(number));
        let rest = offset.and_then(|offset| self.bytes.get(*offset..)).unwrap_or_default();
        rest.get(..size).unwrap_or(rest)
    }
}

/// The number that wasmtime's `path_filestat_get` reports for the file.
fn inode(metadata: &Metadata) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one((metadata.dev(), metadata.ino()))
}

fn file_type(metadata: &Metadata) -> Filetype {
    match metadata.file_type() {
        found if found.is_dir() => Filetype::Directory,
        found if found.is_symlink() => Filetype::SymbolicLink,
        found if found.is_file() => Filetype::RegularFile,
        found if found.is_block_device() => Filetype::BlockDevice,
        found if found.is_char_device() => Filetype::CharacterDevice,
        _ => Filetype::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use wasmtime_wasi::p1::wasi_snapshot_preview1::WasiSnapshotPreview1 as _;
    use wasmtime_wasi::{FsPerms, WasiCtxBuilder};
    use wiggle::{GuestMemory, GuestPtr};

    use super::*;
    use crate::fs::Volumes;

    #[tokio::test]
    async fn an_unchanged_directory_is_listed_as_wasmtime_lists_it() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("file"), "").unwrap();
        std::fs::create_dir(directory.path().join("répertoire")).unwrap();
        std::os::unix::fs::symlink("absent", directory.path().join("link")).unwrap();
        std::os::unix::net::UnixListener::bind(directory.path().join("socket")).unwrap();
        let dirents = Dirents::read(&Arc::<Volumes>::default().mount_for_test(directory.path())).unwrap();
        let mut builder = WasiCtxBuilder::new();
        let mut wasi = builder.preopened_dir(directory.path(), "/", FsPerms::ReadOnly).unwrap().build_p1();
        for cookie in 0..8 {
            for size in [0, 10, 24, 25, 60, 1000] {
                let mut expected = vec![0; size];
                let memory = &mut GuestMemory::Unshared(&mut expected);
                let listing = wasi.fd_readdir(memory, 3.into(), GuestPtr::new(0), size as u32, cookie);
                let length = listing.await.unwrap();
                expected.truncate(length as usize);
                assert_eq!(dirents.part(cookie, size), expected, "{cookie} {size}");
            }
        }
        assert!(dirents.part(u64::MAX, 1000).is_empty());
    }

    #[test]
    fn an_entry_that_was_removed_after_it_was_read_is_left_out() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("file"), "").unwrap();
        let handle = Arc::<Volumes>::default().mount_for_test(directory.path());
        let read = || cap_primitives::fs::read_base_dir(&handle).unwrap().next().unwrap();
        assert_eq!(examine(read()).unwrap().unwrap().0, "file");
        let entry = read();
        std::fs::remove_file(directory.path().join("file")).unwrap();
        assert!(examine(entry).unwrap().is_none());
    }
}
