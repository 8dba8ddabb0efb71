//! Closes, renumbers and describes descriptors.

use wasmtime::Linker;
use wasmtime_wasi::p1::types::{Errno, Fdflags, Fdstat, Prestat, PrestatDir, Rights};

use super::{Descriptor, define, file_type, filestat, times};
use crate::fs::FileKind;
use crate::guest::CoreGuest;

/// The modes that can change after a file has been opened.
const CHANGEABLE: Fdflags = Fdflags::APPEND.union(Fdflags::NONBLOCK);

pub(super) fn add_to_linker(linker: &mut Linker<CoreGuest>) -> wasmtime::Result<()> {
    define!(linker, fd_close(fd: u32), |call| {
        *call.files.place(fd)? = None;
        Ok(())
    });
    define!(linker, fd_renumber(from: u32, to: u32), |call| {
        call.files.place(to)?;
        if from != to {
            let moved = call.files.place(from)?.take();
            *call.files.place(to)? = moved;
        }
        Ok(())
    });
    define!(linker, fd_prestat_get(fd: u32, result: u32), |call| {
        let length = call.slot(fd)?.preopen.as_ref().ok_or(Errno::Badf)?.len();
        call.set(result, Prestat::Dir(PrestatDir { pr_name_len: length.try_into()? }))
    });
    define!(linker, fd_prestat_dir_name(fd: u32, buffer: u32, size: u32), |call| {
        let name = call.slot(fd)?.preopen.clone().ok_or(Errno::Notdir)?;
        if name.len() > size as usize {
            return Err(Errno::Nametoolong.into());
        }
        call.set_bytes(buffer, name.as_bytes())
    });
    define!(linker, fd_fdstat_get(fd: u32, result: u32), |call| {
        let file = call.descriptor(fd)?;
        let fs_flags = call.slot(fd)?.modes;
        let fs_rights_base = rights(&file);
        // wasi-libc opens a file with no more rights than its directory passes on.
        let fs_rights_inheriting = if file.is(FileKind::Directory) { Rights::all() } else { fs_rights_base };
        let fs_filetype = file_type(file.kind().await?);
        call.set(result, Fdstat { fs_filetype, fs_flags, fs_rights_base, fs_rights_inheriting })
    });
    define!(linker, fd_fdstat_set_flags(fd: u32, modes: i32), |call| {
        let slot = call.slot(fd)?;
        let modes = Fdflags::try_from(modes)?;
        let changed = modes.symmetric_difference(slot.modes);
        // Calls on a stream always wait, and a program that expects otherwise would hang.
        if slot.descriptor.is_stream() && (changed & modes).contains(Fdflags::NONBLOCK) {
            return Err(Errno::Notsup.into());
        }
        if !CHANGEABLE.contains(changed & modes) {
            return Err(Errno::Inval.into());
        }
        slot.modes ^= changed & CHANGEABLE;
        Ok(())
    });
    define!(linker, fd_filestat_get(fd: u32, result: u32), |call| {
        let metadata = call.descriptor(fd)?.stat().await?;
        call.set(result, filestat(&metadata))
    });
    define!(linker, fd_filestat_set_times(fd: u32, accessed: u64, modified: u64, flags: i32), |call| {
        Ok(call.descriptor(fd)?.set_times(times(accessed, modified, flags)?).await?)
    });
    define!(linker, fd_allocate(fd: u32, _: u64, _: u64), |call| {
        call.descriptor(fd)?.check_writable()?;
        Err(Errno::Notsup.into())
    });
    define_refusals(linker)
}

/// wasmtime has these refusals too, but would look for the descriptor in its own table.
fn define_refusals(linker: &mut Linker<CoreGuest>) -> wasmtime::Result<()> {
    macro_rules! refuse {
        ($name:ident($($type:ty),*), $error:ident) => {
            define!(linker, $name(fd: u32 $(, _: $type)*), |call| call.slot(fd).and(Err(Errno::$error.into())))
        };
    }
    refuse!(fd_fdstat_set_rights(u64, u64), Notsup);
    refuse!(sock_accept(u32, u32), Notsock);
    refuse!(sock_recv(u32, u32, u32, u32, u32), Notsock);
    refuse!(sock_send(u32, u32, u32, u32), Notsock);
    refuse!(sock_shutdown(u32), Notsock);
    Ok(())
}

/// The rights that a descriptor reports. They enforce nothing; programs read the mode of access from them, and take a
/// character device without the right to seek for a terminal.
fn rights(file: &Descriptor) -> Rights {
    let mut rights = Rights::all();
    if file.is(FileKind::Directory) {
        let of_files = Rights::FD_WRITE
            | Rights::FD_SEEK
            | Rights::FD_FILESTAT_SET_SIZE
            | Rights::PATH_FILESTAT_SET_SIZE;
        return rights - of_files;
    }
    rights.set(Rights::FD_READ | Rights::FD_READDIR, file.flags.reads());
    rights.set(Rights::FD_WRITE, file.flags.writes());
    rights.set(Rights::FD_SEEK | Rights::FD_TELL, !file.is_stream());
    rights
}
