//! The functions that take a path.

use std::os::unix::ffi::OsStrExt as _;

use wasmtime::{AsContextMut as _, Caller, Linker};
use wasmtime_wasi::p1::types::{Errno, Fdflags, Lookupflags, Oflags, Rights};

use super::{Call, Failure, MODULE, Slot, define, filestat, lower, relative, times};
use crate::account::reserve_descriptor;
use crate::fs::lock::DotLocks;
use crate::fs::{LastLink, OpenFlags};
use crate::guest::CoreGuest;

/// The arguments of `path_open`.
type Open = (u32, i32, u32, u32, i32, u64, u64, i32, u32);

pub(super) fn add_to_linker(linker: &mut Linker<CoreGuest>) -> wasmtime::Result<()> {
    linker.func_wrap_async(MODULE, "path_open", |mut caller: Caller<'_, CoreGuest>, arguments: Open| {
        Box::new(async move {
            if !reserve_descriptor(&mut caller.as_context_mut()) {
                return lower(Err(Errno::Mfile.into()));
            }
            lower(Call::of(&mut caller)?.open(arguments).await)
        })
    })?;
    define!(linker, path_filestat_get(fd: u32, lookup: i32, path: u32, length: u32, result: u32), |call| {
        let (directory, path) = call.path(fd, path, length)?;
        let metadata = directory.stat_at(path, last_link(lookup)?).await?;
        call.set(result, filestat(&metadata))
    });
    define!(
        linker,
        path_filestat_set_times(
            fd: u32,
            lookup: i32,
            path: u32,
            length: u32,
            accessed: u64,
            modified: u64,
            flags: i32,
        ),
        |call| {
            let (directory, path) = call.path(fd, path, length)?;
            let last = last_link(lookup)?;
            let times = times(accessed, modified, flags)?;
            Ok(directory.run(move |parent| parent.set_times_at(&path, last, times)).await?)
        }
    );
    define!(
        linker,
        path_readlink(fd: u32, path: u32, length: u32, buffer: u32, size: u32, result: u32),
        |call| {
            let (directory, path) = call.path(fd, path, length)?;
            let content = directory.read_link(path).await?;
            let fitting = content.as_bytes().get(..size as usize).unwrap_or(content.as_bytes());
            call.set_bytes(buffer, fitting)?;
            call.set_count(result, fitting.len())
        }
    );
    define_names(linker)
}

fn define_names(linker: &mut Linker<CoreGuest>) -> wasmtime::Result<()> {
    define!(linker, path_create_directory(fd: u32, path: u32, length: u32), |call| {
        let (directory, path) = call.path(fd, path, length)?;
        let locks = call.files.locks.clone();
        let open = DotLocks::candidates(&path, call.files.handles());
        Ok(directory.run(move |parent| locks.create_directory(parent, &path, &open)).await?)
    });
    define!(linker, path_remove_directory(fd: u32, path: u32, length: u32), |call| {
        let (directory, path) = call.path(fd, path, length)?;
        let locks = call.files.locks.clone();
        Ok(directory.run(move |parent| locks.remove_directory(parent, &path)).await?)
    });
    define!(linker, path_unlink_file(fd: u32, path: u32, length: u32), |call| {
        let (directory, path) = call.path(fd, path, length)?;
        Ok(directory.run(move |parent| parent.remove_file(&path)).await?)
    });
    define!(
        linker,
        path_symlink(content: u32, content_length: u32, fd: u32, path: u32, length: u32),
        |call| {
            let content = call.string(content, content_length)?;
            let (directory, path) = call.path(fd, path, length)?;
            Ok(directory.run(move |parent| parent.symlink(&content, &path)).await?)
        }
    );
    define!(
        linker,
        path_rename(fd: u32, path: u32, length: u32, to: u32, new: u32, new_length: u32),
        |call| {
            let (directory, path) = call.path(fd, path, length)?;
            let (to, new) = call.path(to, new, new_length)?;
            Ok(directory.run(move |parent| parent.rename(&path, &to, &new)).await?)
        }
    );
    define!(
        linker,
        path_link(fd: u32, lookup: i32, path: u32, length: u32, to: u32, new: u32, new_length: u32),
        |call| {
            let (directory, path) = call.path(fd, path, length)?;
            let (to, new) = call.path(to, new, new_length)?;
            let last = last_link(lookup)?;
            Ok(directory.run(move |parent| parent.link(&path, last, &to, &new)).await?)
        }
    );
    Ok(())
}

fn last_link(lookup: i32) -> Result<LastLink, Failure> {
    Ok(LastLink::following(Lookupflags::try_from(lookup)?.contains(Lookupflags::SYMLINK_FOLLOW)))
}

impl Call<'_> {
    async fn open(
        &mut self,
        (fd, lookup, path, length, open, rights, _, modes, result): Open,
    ) -> Result<(), Failure> {
        let path = relative(self.string(path, length)?)?;
        let open = Oflags::try_from(open)?;
        let rights = Rights::from_bits_truncate(rights);
        let modes = Fdflags::try_from(modes)?;
        let flags = OpenFlags {
            read: rights.contains(Rights::FD_READ),
            write: rights.contains(Rights::FD_WRITE),
            create: open.contains(Oflags::CREAT),
            exclusive: open.contains(Oflags::EXCL),
            truncate: open.contains(Oflags::TRUNC),
            directory: open.contains(Oflags::DIRECTORY),
            follow: last_link(lookup)? == LastLink::Follow,
            sync: modes.intersects(Fdflags::SYNC | Fdflags::DSYNC),
        };
        let opened = self.descriptor(fd)?.open(path, flags, &self.files.streams).await?;
        let number = self.files.insert(Slot::new(opened, modes));
        self.set_count(result, number)
    }
}
