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

/// The result of preview 1's `fd_readdir`: the entries from number `cookie` on, cut off after `size` bytes.
///
/// Each call reads the directory anew, as wasmtime's does. So a removal between two calls makes the second one miss an entry.
pub(super) fn dirents(directory: &Handle, cookie: u64, size: usize) -> io::Result<Vec<u8>> {
    let (own, skipped) = (Metadata::from_file(directory)?, usize::try_from(cookie).unwrap_or(usize::MAX));
    // A guest may not see the parent, so `..` has the directory's own metadata.
    let dots = [".", ".."].into_iter().skip(skipped).map(|name| Ok(Some((name.to_owned(), own.clone()))));
    let files = cap_primitives::fs::read_base_dir(directory)?.skip(skipped.saturating_sub(2)).map(examine);
    let (mut bytes, mut next) = (Vec::new(), cookie);
    for entry in dots.chain(files) {
        next = next.saturating_add(1);
        let Some((name, metadata)) = entry? else { continue };
        bytes.extend(next.to_le_bytes());
        bytes.extend(inode(&metadata).to_le_bytes());
        bytes.extend((name.len() as u32).to_le_bytes());
        bytes.extend([u8::from(file_type(&metadata)), 0, 0, 0]);
        bytes.extend(name.bytes());
        if bytes.len() >= size {
            break;
        }
    }
    bytes.truncate(size);
    Ok(bytes)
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
        let handle = Arc::<Volumes>::default().mount_for_test(directory.path());
        let mut builder = WasiCtxBuilder::new();
        let mut wasi = builder.preopened_dir(directory.path(), "/", FsPerms::ReadOnly).unwrap().build_p1();
        for cookie in 0..8 {
            for size in [0, 10, 24, 25, 60, 1000] {
                let mut expected = vec![0; size];
                let memory = &mut GuestMemory::Unshared(&mut expected);
                let listing = wasi.fd_readdir(memory, 3.into(), GuestPtr::new(0), size as u32, cookie);
                let length = listing.await.unwrap();
                expected.truncate(length as usize);
                assert_eq!(dirents(&handle, cookie, size).unwrap(), expected, "{cookie} {size}");
            }
        }
        assert!(dirents(&handle, u64::MAX, 1000).unwrap().is_empty());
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
