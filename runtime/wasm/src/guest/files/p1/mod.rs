//! The functions of preview 1 that take a descriptor, and a module's table of descriptors. Arguments, variables, clocks and
//! random numbers remain wasmtime's.

mod data;
mod descriptors;
mod listing;
mod locks;
mod paths;
mod poll;

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::fs::FileType;
use wasmtime::{AsContextMut as _, Caller, Extern, Linker};
use wasmtime_wasi::p1::WasiP1Ctx;
use wasmtime_wasi::p1::types::{Errno, Error, Fdflags, Filestat, Filetype, Fstflags};
use wiggle::{GuestMemory, GuestPtr, GuestType};

use self::listing::Dirents;
use super::{Descriptor, p2, relative};
use crate::account::InstanceAccount;
use crate::container::Launch;
use crate::fs::lock::DotLocks;
use crate::fs::snapshot::{Loan, Snapshot};
use crate::fs::{Device, Handle, Metadata, NewTime, Times, Timestamp};
use crate::guest::CoreGuest;
use crate::stdio::Stdio;

const MODULE: &str = "wasi_snapshot_preview1";
const NANOSECONDS: u64 = 1_000_000_000;

/// A module's open files.
pub(crate) struct CoreFiles {
    /// By their numbers.
    slots: Vec<Option<Slot>>,
    streams: Stdio,
    locks: DotLocks,
}

/// A descriptor, with what preview 1 keeps for it.
struct Slot {
    descriptor: Descriptor,
    offset: u64,
    modes: Fdflags,
    /// The name of a preopened directory.
    preopen: Option<String>,
    /// A directory's entries, as they were when the guest last began to list it.
    dirents: Option<Arc<Dirents>>,
    /// What SQLite reads instead of the file.
    snapshot: Option<Arc<Snapshot>>,
    /// The snapshots that must hear of SQLite's writes.
    loan: Option<Loan>,
}

impl Slot {
    fn new(descriptor: Descriptor, modes: Fdflags) -> Self {
        Self { descriptor, offset: 0, modes, preopen: None, dirents: None, snapshot: None, loan: None }
    }
}

impl CoreFiles {
    /// Opens a module's standard streams and its preopened directories.
    ///
    /// # Errors
    /// When a directory cannot be opened.
    pub(crate) async fn new(launch: &Arc<Launch>, streams: Stdio) -> io::Result<Self> {
        let mut slots = Vec::new();
        for device in [Device::Stdin, Device::Stdout, Device::Stderr] {
            slots.push(Some(Slot::new(Descriptor::of_stream(device, &streams)?, Fdflags::empty())));
        }
        for (name, directory) in Descriptor::preopens(launch).await? {
            slots.push(Some(Slot { preopen: Some(name), ..Slot::new(directory, Fdflags::empty()) }));
        }
        Ok(Self { slots, streams, locks: DotLocks::default() })
    }

    /// How many descriptors it keeps. Devices count too, so that the table stays small.
    pub(crate) fn count(&self) -> usize {
        self.slots.iter().flatten().count().saturating_sub(3) + self.locks.count()
    }

    fn handles(&self) -> impl Iterator<Item = &Arc<Handle>> {
        self.slots.iter().flatten().filter_map(|slot| slot.descriptor.handle())
    }

    /// Adds a descriptor, and returns its number: as in POSIX, the lowest that is free.
    fn insert(&mut self, slot: Slot) -> usize {
        if let Some((number, free)) = self.slots.iter_mut().enumerate().find(|(_, slot)| slot.is_none()) {
            *free = Some(slot);
            return number;
        }
        self.slots.push(Some(slot));
        self.slots.len() - 1
    }

    /// The place of an open descriptor.
    fn place(&mut self, fd: u32) -> Result<&mut Option<Slot>, Failure> {
        Ok(self.slots.get_mut(fd as usize).filter(|slot| slot.is_some()).ok_or(Errno::Badf)?)
    }
}

/// Why a call has failed: an error number for the guest, or a trap.
struct Failure(Error);

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self(p2::code(&error).into())
    }
}

macro_rules! failure_from {
    ($($type:ty),*) => {
        $(impl From<$type> for Failure {
            fn from(error: $type) -> Self {
                Self(error.into())
            }
        })*
    };
}
failure_from!(Error, Errno, wiggle::GuestError, std::num::TryFromIntError);

/// An error's number in preview 1.
pub(crate) fn errno(error: &io::Error) -> u16 {
    Errno::from(p2::code(error)).into()
}

fn lower(result: Result<(), Failure>) -> wasmtime::Result<i32> {
    let code = match result {
        Ok(()) => Errno::Success,
        Err(Failure(error)) => error.downcast()?,
    };
    Ok(i32::from(u16::from(code)))
}

/// A call of the guest.
struct Call<'a> {
    wasi: &'a mut WasiP1Ctx,
    files: &'a mut CoreFiles,
    account: &'a InstanceAccount,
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
        Ok(Self {
            wasi: &mut guest.wasi,
            files: &mut guest.files,
            account: &guest.account,
            memory: GuestMemory::Unshared(memory),
            fuel,
        })
    }

    fn slot(&mut self, fd: u32) -> Result<&mut Slot, Failure> {
        Ok(self.files.place(fd)?.as_mut().ok_or(Errno::Badf)?)
    }

    fn descriptor(&mut self, fd: u32) -> Result<Descriptor, Failure> {
        Ok(self.slot(fd)?.descriptor.clone())
    }

    /// A string of the guest. It need not be UTF-8, just as the names of files.
    fn string(&self, address: u32, length: u32) -> Result<PathBuf, Failure> {
        if length as usize > self.fuel {
            return Err(Errno::Nomem.into());
        }
        Ok(OsString::from_vec(self.memory.to_vec(GuestPtr::<[u8]>::new((address, length)))?).into())
    }

    /// A directory, and a path in it.
    fn path(&mut self, fd: u32, address: u32, length: u32) -> Result<(Arc<Handle>, PathBuf), Failure> {
        let path = relative(self.string(address, length)?)?;
        Ok((self.slot(fd)?.descriptor.directory()?.clone(), path))
    }

    fn set<T: GuestType>(&mut self, address: u32, value: T) -> Result<(), Failure> {
        Ok(self.memory.write(GuestPtr::new(address), value)?)
    }

    fn set_bytes(&mut self, address: u32, bytes: &[u8]) -> Result<(), Failure> {
        Ok(self.memory.copy_from_slice(bytes, GuestPtr::new((address, u32::try_from(bytes.len())?)))?)
    }

    fn set_count(&mut self, address: u32, count: usize) -> Result<(), Failure> {
        self.set(address, u32::try_from(count)?)
    }
}

/// Defines a function; its body gets the [`Call`].
macro_rules! define {
    ($linker:ident, in $module:expr, $name:ident($($argument:tt: $type:ty),* $(,)?), |$call:ident| $body:expr) => {
        $linker.func_wrap_async(
            $module,
            stringify!($name),
            |mut caller: wasmtime::Caller<'_, CoreGuest>, ($($argument,)*): ($($type,)*)| {
                Box::new(async move {
                    let $call = &mut super::Call::of(&mut caller)?;
                    super::lower(async move { $body }.await)
                })
            },
        )?
    };
    ($linker:ident, $name:ident($($argument:tt: $type:ty),* $(,)?), |$call:ident| $body:expr) => {
        define!($linker, in super::MODULE, $name($($argument: $type),*), |$call| $body)
    };
}
use define;

/// Replaces wasmtime's functions.
///
/// # Errors
/// When the linker does not allow shadowing.
pub(crate) fn add_to_core_linker(linker: &mut Linker<CoreGuest>) -> wasmtime::Result<()> {
    data::add_to_linker(linker)?;
    descriptors::add_to_linker(linker)?;
    listing::add_to_linker(linker)?;
    locks::add_to_linker(linker)?;
    paths::add_to_linker(linker)?;
    poll::add_to_linker(linker)
}

fn file_type(kind: FileType) -> Filetype {
    match kind {
        FileType::RegularFile => Filetype::RegularFile,
        FileType::Directory => Filetype::Directory,
        FileType::Symlink => Filetype::SymbolicLink,
        FileType::CharacterDevice => Filetype::CharacterDevice,
        FileType::BlockDevice => Filetype::BlockDevice,
        FileType::Socket => Filetype::SocketStream,
        FileType::Fifo | FileType::Unknown => Filetype::Unknown,
    }
}

fn filestat(metadata: &Metadata) -> Filestat {
    // A time that preview 1 cannot express must not make the file unusable.
    let nanoseconds = |time: Timestamp| {
        let seconds = u64::try_from(time.seconds).unwrap_or(0);
        seconds.saturating_mul(NANOSECONDS).saturating_add(time.nanoseconds.into())
    };
    Filestat {
        dev: metadata.id.0,
        ino: metadata.id.1,
        filetype: file_type(metadata.kind),
        nlink: metadata.links,
        size: metadata.size,
        atim: nanoseconds(metadata.accessed),
        mtim: nanoseconds(metadata.modified),
        ctim: nanoseconds(metadata.changed),
    }
}

fn times(accessed: u64, modified: u64, flags: i32) -> Result<Times, Failure> {
    let flags = Fstflags::try_from(flags)?;
    let convert = |time: u64, given, now| match (flags.contains(given), flags.contains(now)) {
        (true, true) => Err(Errno::Inval),
        (true, false) => {
            let seconds = (time / NANOSECONDS).cast_signed();
            Ok(NewTime::At(Timestamp { seconds, nanoseconds: (time % NANOSECONDS) as u32 }))
        }
        (false, true) => Ok(NewTime::Now),
        (false, false) => Ok(NewTime::Unchanged),
    };
    Ok(Times {
        accessed: convert(accessed, Fstflags::ATIM, Fstflags::ATIM_NOW)?,
        modified: convert(modified, Fstflags::MTIM, Fstflags::MTIM_NOW)?,
    })
}
