//! The functions of preview 1 for files. wasmtime keeps the numbers of the descriptors, their offsets, and the standard
//! streams.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use cap_primitives::fs::FollowSymlinks;
use futures::FutureExt as _;
use rustix::io::Errno as SystemErrno;
use wasmtime::{AsContextMut as _, Caller, Extern, Linker};
use wasmtime_wasi::filesystem::Descriptor;
use wasmtime_wasi::p1::WasiP1Ctx;
use wasmtime_wasi::p1::types::{
    self, Ciovec, Errno, Error, Fd, Fdflags, Lookupflags, Oflags, Rights, SubscriptionU, Whence,
};
use wasmtime_wasi::p1::wasi_snapshot_preview1::{self as standard, WasiSnapshotPreview1 as _};
use wasmtime_wasi::p2::bindings::filesystem::types::DescriptorFlags;
use wasmtime_wasi::{FsPerms, WasiCtxBuilder, WasiView as _};
use wiggle::{GuestMemory, GuestPtr};

use super::entry::{
    Access, PLACEHOLDER, Thread, entry, file_of, flags_of_mount, move_to_guest_thread, placeholders,
};
use super::listing::Dirents;
use super::{not_directory, operation, p2};
use crate::account::reserve_descriptor;
use crate::container::Launch;
use crate::fs::{FileKind, Handle, MAX_WRITE, OpenFlags, Position};
use crate::guest::CoreGuest;

/// The descriptor of the first preopened directory.
const FIRST_PREOPEN: i32 = 3;

/// A module's handles, by their descriptors.
pub(crate) struct CoreFiles(HashMap<i32, OpenDescriptor>);

#[derive(Clone)]
struct OpenDescriptor {
    handle: Arc<Handle>,
    appends: bool,
    /// A directory's entries, as they were when the guest last began to list it.
    dirents: Option<Arc<Dirents>>,
}

impl CoreFiles {
    /// Completes a module's context with its environment and its preopened directories.
    ///
    /// # Errors
    /// When a directory cannot be opened.
    pub(crate) async fn with_context(
        mut builder: WasiCtxBuilder,
        launch: &Arc<Launch>,
    ) -> wasmtime::Result<(WasiP1Ctx, Self)> {
        let handles = launch.open_directories().await?;
        // wasmtime numbers only directories that it has opened itself.
        for preopen in &launch.files.preopens {
            builder.preopened_dir(PLACEHOLDER, &preopen.guest, FsPerms::ReadOnly)?;
        }
        let mut wasi = builder.envs(launch.environment()).build_p1();
        // The first call of any function puts the directories into the table, in their order.
        let _ = wasi.fd_prestat_get(&mut GuestMemory::Unshared(&mut []), FIRST_PREOPEN.into());
        for (placeholder, handle) in entries(&mut wasi).zip(&handles) {
            *placeholder = entry(handle, flags_of_mount(handle))?;
        }
        // The context's own list would keep the placeholders open.
        *wasi.ctx().ctx.filesystem() = Default::default();
        let opened =
            handles.into_iter().map(|handle| OpenDescriptor { handle, appends: false, dirents: None });
        Ok((wasi, Self((FIRST_PREOPEN..).zip(opened).collect())))
    }
}

fn entries(wasi: &mut WasiP1Ctx) -> impl Iterator<Item = &mut Descriptor> {
    wasi.ctx().table.iter_mut().filter_map(|entry| entry.downcast_mut())
}

/// The first entry of wasmtime's table for which `is_wanted` holds.
fn find(
    wasi: &mut WasiP1Ctx,
    is_wanted: impl Fn(&Arc<std::fs::File>) -> bool,
) -> Result<&mut Descriptor, Error> {
    Ok(entries(wasi).find(|entry| is_wanted(file_of(entry))).ok_or(Errno::Badf)?)
}

/// Replaces that entry; returns the old one.
fn replace(
    wasi: &mut WasiP1Ctx,
    is_wanted: impl Fn(&Arc<std::fs::File>) -> bool,
    new: Descriptor,
) -> Result<Descriptor, Error> {
    Ok(std::mem::replace(find(wasi, is_wanted)?, new))
}

fn errno(error: io::Error) -> Error {
    p2::code(error).into()
}

fn lower(result: Result<(), Error>) -> wasmtime::Result<i32> {
    let code = match result {
        Ok(()) => Errno::Success,
        Err(error) => error.downcast()?,
    };
    Ok(i32::from(u16::from(code)))
}

/// A call of the guest.
struct Call<'a> {
    wasi: &'a mut WasiP1Ctx,
    files: &'a mut HashMap<i32, OpenDescriptor>,
    memory: GuestMemory<'a>,
    /// The most bytes that the host may copy for it.
    fuel: usize,
}

impl<'a> Call<'a> {
    fn of(caller: &'a mut Caller<'_, CoreGuest>) -> wasmtime::Result<Self> {
        let Some(Extern::Memory(memory)) = caller.get_export("memory") else {
            wasmtime::bail!("the module exports no memory");
        };
        let fuel = caller.as_context_mut().hostcall_fuel();
        let (memory, guest) = memory.data_and_store_mut(caller);
        guest.wasi.set_hostcall_fuel(fuel);
        Ok(Self {
            wasi: &mut guest.wasi,
            files: &mut guest.files.0,
            memory: GuestMemory::Unshared(memory),
            fuel,
        })
    }

    fn opened(&self, fd: i32) -> Result<OpenDescriptor, Error> {
        Ok(self.files.get(&fd).ok_or(Errno::Badf)?.clone())
    }

    fn directory(&self, fd: i32) -> Result<Arc<Handle>, Error> {
        let handle = self.opened(fd)?.handle;
        if handle.kind == FileKind::Directory { Ok(handle) } else { Err(Errno::Badf.into()) }
    }

    fn string(&self, address: i32, length: i32) -> Result<String, Error> {
        if length.cast_unsigned() as usize > self.fuel {
            return Err(Errno::Nomem.into());
        }
        let string = GuestPtr::new((address.cast_unsigned(), length.cast_unsigned()));
        Ok(self.memory.as_cow_str(string)?.into_owned())
    }

    /// Lets wasmtime's next call on a descriptor run on this thread, if it cannot block. Then returns the entry that
    /// [`Self::restore_entry`] must put back.
    fn allow_in_place(&mut self, fd: i32, access: Access<'_>) -> Option<Descriptor> {
        let handle = &self.files.get(&fd)?.handle;
        if access.thread(handle) != Thread::Guest {
            return None;
        }
        let entry = find(self.wasi, |file| Arc::ptr_eq(file, &handle.file)).ok()?;
        move_to_guest_thread(entry, handle).ok()
    }

    fn restore_entry(&mut self, entry: Descriptor) {
        if let Ok(moved) = find(self.wasi, |file| Arc::ptr_eq(file, file_of(&entry))) {
            *moved = entry;
        }
    }

    /// If a single file is mounted at a path, lets the directory's descriptor stand for that file. Then returns the file, and
    /// the entry that the caller must put back.
    async fn enter_mounted(
        &mut self,
        fd: i32,
        lookup: i32,
        (path, length): (i32, i32),
    ) -> Result<Option<(Arc<Handle>, Descriptor)>, Error> {
        let Ok(directory) = self.directory(fd) else { return Ok(None) };
        let path = self.string(path, length)?;
        let Some(file) = directory.open_mounted(&path, links(lookup)).await.map_err(errno)? else {
            return Ok(None);
        };
        let new = entry(&file, OpenFlags::default()).map_err(errno)?;
        let old = replace(self.wasi, |known| Arc::ptr_eq(known, &directory.file), new)?;
        Ok(Some((file, old)))
    }

    /// The first buffer of a vector that is not empty. Programs call again for the others, as after any short transfer.
    fn buffer(&self, vector: i32, count: i32) -> Result<GuestPtr<[u8]>, Error> {
        if count.cast_unsigned() as usize > self.fuel / size_of::<u64>() {
            return Err(Errno::Nomem.into());
        }
        for element in GuestPtr::<[Ciovec]>::new((vector.cast_unsigned(), count.cast_unsigned())).iter() {
            let Ciovec { buf, buf_len } = self.memory.read(element?)?;
            if buf_len > 0 {
                return Ok(buf.as_array(buf_len));
            }
        }
        Ok(GuestPtr::new((0, 0)))
    }

    fn set_result(&mut self, address: i32, value: usize) -> Result<(), Error> {
        Ok(self.memory.write(GuestPtr::new(address.cast_unsigned()), u32::try_from(value)?)?)
    }

    /// The given offset, or else the descriptor's.
    fn offset(&mut self, fd: i32, given: Option<i64>) -> Result<u64, Error> {
        match given {
            Some(offset) => Ok(offset.cast_unsigned()),
            None => self.wasi.fd_tell(&mut self.memory, fd.into()),
        }
    }

    async fn seek(&mut self, fd: i32, offset: u64) -> Result<(), Error> {
        self.wasi.fd_seek(&mut self.memory, fd.into(), i64::try_from(offset)?, Whence::Set).await.map(drop)
    }

    async fn read(
        &mut self,
        fd: i32,
        (vector, count): (i32, i32),
        at: Option<i64>,
        result: i32,
    ) -> Result<(), Error> {
        let file = not_directory(self.opened(fd)?.handle, SystemErrno::BADF).map_err(errno)?;
        let buffer = self.buffer(vector, count)?;
        let offset = self.offset(fd, at)?;
        // The buffer must exist before as much is allocated.
        let most = self.memory.as_cow(buffer)?.len().min(self.fuel);
        let bytes = file.read(offset, most).await.map_err(errno)?;
        self.memory.copy_from_slice(&bytes, buffer.as_ptr().as_array(u32::try_from(bytes.len())?))?;
        if at.is_none() {
            self.seek(fd, offset.saturating_add(bytes.len() as u64)).await?;
        }
        self.set_result(result, bytes.len())
    }

    async fn write(
        &mut self,
        fd: i32,
        (vector, count): (i32, i32),
        at: Option<i64>,
        result: i32,
    ) -> Result<(), Error> {
        let OpenDescriptor { handle, appends, .. } = self.opened(fd)?;
        let buffer = self.buffer(vector, count)?;
        let mut end = self.offset(fd, at)?;
        let start = if appends { Position::End } else { Position::At(end) };
        let mut done = 0;
        // In pieces, so that a large buffer is not copied at once. An error after the first is left for the next call.
        while done < buffer.len() as usize {
            let piece = {
                let all = self.memory.as_cow(buffer)?;
                Bytes::copy_from_slice(all.get(done..all.len().min(done + MAX_WRITE)).unwrap_or_default())
            };
            match handle.write(start.after(done), piece).await {
                Ok((count, behind)) => {
                    done += count;
                    end = behind;
                }
                Err(error) if done == 0 => return Err(errno(error)),
                Err(_) => break,
            }
        }
        if at.is_none() {
            self.seek(fd, end).await?;
        }
        self.set_result(result, done)
    }

    async fn list(
        &mut self,
        fd: i32,
        (buffer, size): (i32, i32),
        cookie: i64,
        result: i32,
    ) -> Result<(), Error> {
        crate::account::yield_if_due().await;
        let directory = self.directory(fd)?;
        let size = size.cast_unsigned() as usize;
        let opened = self.files.get_mut(&fd).ok_or(Errno::Badf)?;
        // Cookie 0 begins a new listing; the others are positions in the previous one.
        if cookie == 0 {
            opened.dirents = None;
        }
        let dirents = match opened.dirents.take() {
            Some(dirents) => dirents,
            None => Arc::new(directory.run(Dirents::read).await.map_err(errno)?),
        };
        let bytes = dirents.part(cookie.cast_unsigned(), size);
        opened.dirents = Some(dirents.clone());
        self.memory
            .copy_from_slice(bytes, GuestPtr::new((buffer.cast_unsigned(), u32::try_from(bytes.len())?)))?;
        self.set_result(result, bytes.len())
    }

    async fn open(
        &mut self,
        fd: i32,
        path: String,
        flags: OpenFlags,
        modes: Fdflags,
        result: i32,
    ) -> Result<(), Error> {
        let directory = self.opened(fd)?.handle;
        let handle = Arc::new(directory.open_when_ready(path, flags).await.map_err(errno)?);
        let own = entry(&handle, flags).map_err(errno)?;
        let number = i32::from(self.allocate(fd, &directory, &handle, modes)?);
        // All other entries share their files with handles.
        replace(self.wasi, |file| Arc::strong_count(file) == 1, own)?;
        self.files.insert(
            number,
            OpenDescriptor { handle, appends: modes.contains(Fdflags::APPEND), dirents: None },
        );
        self.set_result(result, number.cast_unsigned() as usize)
    }

    /// Gets a descriptor for a handle. wasmtime gives one only to a file that it has opened itself, so it opens a stand-in
    /// of the same kind, on this thread; the caller replaces that.
    fn allocate(
        &mut self,
        fd: i32,
        directory: &Handle,
        handle: &Handle,
        modes: Fdflags,
    ) -> Result<Fd, Error> {
        let devices = placeholders(Thread::Guest).map_err(errno)?.0.clone();
        let borrowed = devices.dir.clone();
        let own = replace(self.wasi, |file| Arc::ptr_eq(file, &directory.file), Descriptor::Dir(devices))?;
        let mut name = Vec::from(if handle.kind == FileKind::Directory { "." } else { "null" });
        let path = GuestPtr::new((0, name.len() as u32));
        let memory = &mut GuestMemory::Unshared(&mut name);
        let none = Rights::empty();
        self.wasi.set_hostcall_fuel(self.fuel);
        let opening = self.wasi.path_open(
            memory,
            fd.into(),
            Lookupflags::empty(),
            path,
            Oflags::empty(),
            none,
            none,
            modes,
        );
        let opened = opening.now_or_never();
        replace(self.wasi, |file| Arc::ptr_eq(file, &borrowed), own)?;
        opened.ok_or(Errno::Io)?
    }

    /// Answers a poll at once if it names files that may block, since wasmtime would read them on the shared threads. They
    /// count as ready, as regular files always do. Returns whether there were any.
    fn poll_files(
        &mut self,
        subscriptions: i32,
        events: i32,
        count: i32,
        result: i32,
    ) -> Result<bool, Error> {
        let never_blocks = |handle: &Handle| handle.is_local() || handle.kind == FileKind::Directory;
        if self.files.values().all(|opened| never_blocks(&opened.handle)) {
            return Ok(false);
        }
        let mut event = GuestPtr::<types::Event>::new(events.cast_unsigned());
        let mut ready = 0;
        let subscriptions =
            GuestPtr::<[types::Subscription]>::new((subscriptions.cast_unsigned(), count.cast_unsigned()));
        for element in subscriptions.iter() {
            let types::Subscription { userdata, u } = self.memory.read(element?)?;
            let (type_, fd) = match u {
                SubscriptionU::FdRead(file) => (types::Eventtype::FdRead, file.file_descriptor),
                SubscriptionU::FdWrite(file) => (types::Eventtype::FdWrite, file.file_descriptor),
                SubscriptionU::Clock(_) => continue,
            };
            if self.files.get(&i32::from(fd)).is_some_and(|opened| !opened.handle.is_local()) {
                let fd_readwrite = types::EventFdReadwrite { nbytes: 1, flags: types::Eventrwflags::empty() };
                self.memory
                    .write(event, types::Event { userdata, error: Errno::Success, type_, fd_readwrite })?;
                event = event.add(1)?;
                ready += 1;
            }
        }
        if ready > 0 {
            self.set_result(result, ready)?;
        }
        Ok(ready > 0)
    }
}

/// Defines a function; its body gets the [`Call`], and returns the error number.
macro_rules! define {
    ($linker:ident, $name:ident($($argument:ident: $type:ty),*), |$call:ident| $body:expr) => {
        $linker.func_wrap_async(
            "wasi_snapshot_preview1",
            stringify!($name),
            |mut caller: Caller<'_, CoreGuest>, ($($argument,)*): ($($type,)*)| {
                Box::new(async move {
                    let $call = &mut Call::of(&mut caller)?;
                    let code: wasmtime::Result<i32> = $body;
                    code
                })
            },
        )?
    };
}

/// Runs wasmtime's function; on the container's threads if it may block, unless the descriptor is a standard stream.
macro_rules! delegate {
    ($linker:ident, $name:ident($($argument:ident: $type:ty),*)) => {
        delegate!($linker, $name($($argument: $type),*), |call, _fd| None)
    };
    (
        $linker:ident, $name:ident($($argument:ident: $type:ty),*), |$call:ident, $fd:ident| $in_place:expr
        $(, mounted($lookup:ident, $path:expr) => $on_file:ident($($passed:ident),*))?
    ) => {
        define!($linker, $name($fd: i32 $(, $argument: $type)*), |$call| {
            crate::account::yield_if_due().await;
            $(match $call.enter_mounted($fd, $lookup, $path).await {
                Ok(None) => {}
                Err(error) => return lower(Err(error)),
                Ok(Some((file, directory))) => {
                    let standard = standard::$on_file($call.wasi, &mut $call.memory, $fd, $($passed),*);
                    let code = file.volume.threads.enter(standard).await;
                    replace($call.wasi, |known| Arc::ptr_eq(known, &file.file), directory)?;
                    return code;
                }
            })?
            let entry: Option<Descriptor> = $in_place;
            let standard = standard::$name($call.wasi, &mut $call.memory, $fd, $($argument),*);
            let code = match $call.files.get(&$fd) {
                Some(opened) if entry.is_none() => opened.handle.volume.threads.enter(standard).await,
                _ => standard.await,
            };
            if let Some(entry) = entry {
                $call.restore_entry(entry);
            }
            code
        })
    };
}

/// Defines a function that makes one blocking call on a directory. The block returns the directory and that call.
macro_rules! change {
    ($linker:ident, $name:ident($($argument:ident),*), |$call:ident| $prepare:block) => {
        define!($linker, $name($($argument: i32),*), |$call| {
            let changed = async move {
                let (directory, work) = $prepare;
                directory.run(work).await.map_err(errno)
            };
            lower(changed.await)
        })
    };
}

/// Replaces wasmtime's functions.
///
/// # Errors
/// When the linker does not allow shadowing.
pub(crate) fn add_to_core_linker(linker: &mut Linker<CoreGuest>) -> wasmtime::Result<()> {
    define_descriptors(linker)?;
    define_data(linker)?;
    define_changes(linker)?;
    delegate!(linker, fd_advise(offset: i64, length: i64, advice: i32));
    delegate!(linker, fd_datasync());
    delegate!(linker, fd_sync());
    delegate!(linker, fd_fdstat_get(result: i32), |call, fd| call.allow_in_place(fd, Access::Metadata));
    delegate!(linker, fd_filestat_get(result: i32), |call, fd| call.allow_in_place(fd, Access::Metadata));
    delegate!(linker, fd_filestat_set_times(accessed: i64, modified: i64, flags: i32));
    delegate!(linker, fd_seek(offset: i64, whence: i32, result: i32), |call, fd| call.allow_in_place(fd, Access::Metadata));
    delegate!(linker, path_filestat_get(lookup: i32, path: i32, length: i32, result: i32), |call, fd| {
        call.string(path, length).ok().and_then(|path| call.allow_in_place(fd, Access::MetadataAt(&path, links(lookup))))
    }, mounted(lookup, (path, length)) => fd_filestat_get(result));
    delegate!(linker, path_filestat_set_times(lookup: i32, path: i32, length: i32, accessed: i64, modified: i64, flags: i32),
        |call, fd| None, mounted(lookup, (path, length)) => fd_filestat_set_times(accessed, modified, flags));
    delegate!(linker, path_readlink(path: i32, length: i32, buffer: i32, size: i32, result: i32));
    Ok(())
}

fn links(lookup: i32) -> FollowSymlinks {
    FollowSymlinks::follow(lookup.cast_unsigned() & Lookupflags::SYMLINK_FOLLOW.bits() != 0)
}

fn open_flags(lookup: i32, open: i32, rights: i64, modes: Fdflags) -> Result<OpenFlags, Error> {
    let rights = Rights::from_bits_truncate(rights.cast_unsigned());
    let mut access = DescriptorFlags::empty();
    if rights.contains(Rights::FD_READ) {
        access |= DescriptorFlags::READ;
    }
    if rights.contains(Rights::FD_WRITE) {
        access |= DescriptorFlags::WRITE;
    }
    if modes.intersects(Fdflags::SYNC | Fdflags::DSYNC | Fdflags::RSYNC) {
        access |= DescriptorFlags::FILE_INTEGRITY_SYNC;
    }
    Ok(p2::open_flags(Lookupflags::try_from(lookup)?.into(), Oflags::try_from(open)?.into(), access)?)
}

fn define_descriptors(linker: &mut Linker<CoreGuest>) -> wasmtime::Result<()> {
    type Open = (i32, i32, i32, i32, i32, i64, i64, i32, i32);
    linker.func_wrap_async(
        "wasi_snapshot_preview1",
        "path_open",
        |mut caller: Caller<'_, CoreGuest>, arguments: Open| {
            Box::new(async move {
                if !reserve_descriptor(&mut caller.as_context_mut()) {
                    return lower(Err(Errno::Mfile.into()));
                }
                let mut call = Call::of(&mut caller)?;
                let (fd, lookup, path, length, open, rights, _, modes, result) = arguments;
                let opened = async {
                    let path = call.string(path, length)?;
                    let modes = Fdflags::try_from(modes)?;
                    call.open(fd, path, open_flags(lookup, open, rights, modes)?, modes, result).await
                };
                lower(opened.await)
            })
        },
    )?;
    // A handle is dropped after wasmtime's entry, since it decides where the file is closed.
    define!(linker, fd_close(fd: i32), |call| {
        let code = standard::fd_close(call.wasi, &mut call.memory, fd).await?;
        call.files.remove(&fd);
        Ok(code)
    });
    define!(linker, fd_renumber(from: i32, to: i32), |call| {
        let code = standard::fd_renumber(call.wasi, &mut call.memory, from, to).await?;
        if code == 0 {
            let moved = call.files.remove(&from);
            call.files.remove(&to);
            if let Some(opened) = moved {
                call.files.insert(to, opened);
            }
        }
        Ok(code)
    });
    define!(linker, fd_fdstat_set_flags(fd: i32, modes: i32), |call| {
        let code = standard::fd_fdstat_set_flags(call.wasi, &mut call.memory, fd, modes)?;
        if code == 0
            && let Some(opened) = call.files.get_mut(&fd)
        {
            opened.appends = Fdflags::try_from(modes)?.contains(Fdflags::APPEND);
        }
        Ok(code)
    });
    define!(linker, poll_oneoff(subscriptions: i32, events: i32, count: i32, result: i32), |call| {
        match call.poll_files(subscriptions, events, count, result) {
            Ok(false) => standard::poll_oneoff(call.wasi, &mut call.memory, subscriptions, events, count, result).await,
            answered => lower(answered.map(drop)),
        }
    });
    Ok(())
}

fn define_data(linker: &mut Linker<CoreGuest>) -> wasmtime::Result<()> {
    /// Transfers the data of a file, and leaves standard streams to wasmtime.
    macro_rules! transfer {
        ($name:ident($($offset:ident)?), $method:ident, $at:expr) => {
            define!(linker, $name(fd: i32, vector: i32, count: i32, $($offset: i64,)? result: i32), |call| {
                if call.files.contains_key(&fd) {
                    lower(call.$method(fd, (vector, count), $at, result).await)
                } else {
                    standard::$name(call.wasi, &mut call.memory, fd, vector, count, $($offset,)? result).await
                }
            })
        };
    }
    transfer!(fd_read(), read, None);
    transfer!(fd_pread(offset), read, Some(offset));
    transfer!(fd_write(), write, None);
    transfer!(fd_pwrite(offset), write, Some(offset));
    define!(linker, fd_readdir(fd: i32, buffer: i32, size: i32, cookie: i64, result: i32), |call| {
        lower(call.list(fd, (buffer, size), cookie, result).await)
    });
    define!(linker, fd_filestat_set_size(fd: i32, size: i64), |call| {
        let opened = call.opened(fd);
        lower(async { opened?.handle.run(move |file| file.resize(size.cast_unsigned())).await.map_err(errno) }.await)
    });
    Ok(())
}

fn define_changes(linker: &mut Linker<CoreGuest>) -> wasmtime::Result<()> {
    change!(linker, path_create_directory(fd, path, length), |call| {
        let path = call.string(path, length)?;
        (call.directory(fd)?, operation(move |directory| directory.create_directory(path.as_ref())))
    });
    change!(linker, path_remove_directory(fd, path, length), |call| {
        let path = call.string(path, length)?;
        (call.directory(fd)?, operation(move |directory| directory.remove_directory(path.as_ref())))
    });
    change!(linker, path_unlink_file(fd, path, length), |call| {
        let path = call.string(path, length)?;
        (call.directory(fd)?, operation(move |directory| directory.remove_file(path.as_ref())))
    });
    change!(linker, path_symlink(target, target_length, fd, path, length), |call| {
        let target = call.string(target, target_length)?;
        let path = call.string(path, length)?;
        (call.directory(fd)?, operation(move |directory| directory.symlink(target.as_ref(), path.as_ref())))
    });
    change!(linker, path_rename(fd, path, length, to, new, new_length), |call| {
        let path = call.string(path, length)?;
        let to = call.directory(to)?;
        let new = call.string(new, new_length)?;
        (call.directory(fd)?, operation(move |directory| directory.rename(path.as_ref(), &to, new.as_ref())))
    });
    change!(linker, path_link(fd, lookup, path, length, to, new, new_length), |call| {
        let path = call.string(path, length)?;
        let to = call.directory(to)?;
        let new = call.string(new, new_length)?;
        if Lookupflags::try_from(lookup)?.contains(Lookupflags::SYMLINK_FOLLOW) {
            return Err(Errno::Inval.into());
        }
        (call.directory(fd)?, operation(move |directory| directory.link(path.as_ref(), &to, new.as_ref())))
    });
    Ok(())
}
