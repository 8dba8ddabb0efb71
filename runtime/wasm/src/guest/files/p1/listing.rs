//! Lists directories.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;

use rustix::fs::FileType;
use wasmtime::Linker;

use super::{define, file_type};
use crate::fs::{FileId, Handle};
use crate::guest::CoreGuest;

pub(super) fn add_to_linker(linker: &mut Linker<CoreGuest>) -> wasmtime::Result<()> {
    define!(linker, fd_readdir(fd: u32, buffer: u32, size: u32, cookie: u64, result: u32), |call| {
        crate::account::yield_if_due().await;
        let slot = call.slot(fd)?;
        // Cookie 0 begins a new listing; the others are positions in the previous one.
        let dirents = match slot.dirents.take().filter(|_| cookie != 0) {
            Some(dirents) => dirents,
            None => Arc::new(slot.descriptor.directory()?.run(Dirents::read).await?),
        };
        slot.dirents = Some(dirents.clone());
        let bytes = dirents.part(cookie, size as usize);
        call.set_bytes(buffer, bytes)?;
        call.set_count(result, bytes.len())
    });
    Ok(())
}

/// A directory's entries in the format of `fd_readdir`. A guest fetches them in several calls, by their numbers.
/// Those would shift if each call read the directory again, so that the guest would miss entries or get them twice.
#[derive(Default)]
pub(super) struct Dirents {
    bytes: Vec<u8>,
    /// The offset of each entry in `bytes`.
    offsets: Vec<usize>,
}

impl Dirents {
    /// Reads a whole directory. Blocking.
    fn read(directory: &Handle) -> io::Result<Self> {
        let mut all = Self::default();
        all.push(".".as_ref(), FileType::Directory, directory.id);
        // The parent may be in another volume, and programs do not use this number.
        all.push("..".as_ref(), FileType::Directory, directory.id);
        for entry in directory.list()? {
            let entry = entry?;
            all.push(&entry.name, entry.kind, entry.id);
        }
        Ok(all)
    }

    fn push(&mut self, name: &OsStr, kind: FileType, (_, inode): FileId) {
        self.offsets.push(self.bytes.len());
        // A `dirent` has the next entry's cookie, the inode, the name's length, and the type padded to four bytes.
        self.bytes.extend((self.offsets.len() as u64).to_le_bytes());
        self.bytes.extend(inode.to_le_bytes());
        self.bytes.extend((name.len() as u32).to_le_bytes());
        self.bytes.extend([u8::from(file_type(kind)), 0, 0, 0]);
        self.bytes.extend(name.as_bytes());
    }

    /// The entries from number `cookie` on, cut off after `size` bytes.
    fn part(&self, cookie: u64, size: usize) -> &[u8] {
        let offset = usize::try_from(cookie).ok().and_then(|number| self.offsets.get(number));
        let rest = offset.and_then(|offset| self.bytes.get(*offset..)).unwrap_or_default();
        rest.get(..size).unwrap_or(rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_fetched_from_any_cookie_and_cut_off_at_the_end_of_the_buffer() {
        let mut dirents = Dirents::default();
        dirents.push("a".as_ref(), FileType::RegularFile, (0, 7));
        dirents.push(OsStr::from_bytes(b"\xff"), FileType::Symlink, (0, 8));
        let second = [&2u64.to_le_bytes()[..], &8u64.to_le_bytes(), &[1, 0, 0, 0, 7, 0, 0, 0, 0xff]].concat();
        assert_eq!(dirents.part(1, 1000), second);
        assert_eq!(dirents.part(0, 35)[24..], [b"a", &second[..10]].concat());
        assert!(dirents.part(2, 1000).is_empty() && dirents.part(u64::MAX, 1000).is_empty());
    }
}
