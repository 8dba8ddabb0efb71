//! The entries that stand for handles in wasmtime's table. An entry also tells wasmtime on which thread its functions run.

use std::io;
use std::sync::{Arc, OnceLock};

use cap_primitives::fs::FollowSymlinks;
use wasmtime_wasi::filesystem::{Descriptor, Dir, File};
use wasmtime_wasi::{FsPerms, OpenMode};

use crate::account::heap::Owner;
use crate::fs::{FileKind, Handle, OpenFlags};

/// A directory that every system has, that never blocks, and that has the file `null`.
pub(super) const PLACEHOLDER: &str = "/dev";

/// The thread on which one of wasmtime's functions runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Thread {
    /// The guest's own, for a call that cannot block.
    Guest,
    /// One of its container's threads for files.
    Files,
}

/// What a function reads, as far as that decides its thread.
#[derive(Clone, Copy)]
pub(super) enum Access<'a> {
    /// The metadata of the open file.
    Metadata,
    /// The metadata of an entry of the directory.
    MetadataAt(&'a str, FollowSymlinks),
    /// Anything else.
    Other,
}

impl Access<'_> {
    pub(super) fn thread(self, handle: &Handle) -> Thread {
        let is_cached = match self {
            Self::Metadata => handle.is_local(),
            Self::MetadataAt(path, links) => handle.is_cached(path.as_ref(), links).unwrap_or(true),
            Self::Other => false,
        };
        if is_cached { Thread::Guest } else { Thread::Files }
    }
}

/// Entries to copy from, because wasmtime's constructors take a file of their own.
pub(super) fn placeholders(thread: Thread) -> io::Result<&'static (Dir, File)> {
    static FOR_GUEST: OnceLock<(Dir, File)> = OnceLock::new();
    static FOR_FILES: OnceLock<(Dir, File)> = OnceLock::new();
    let is_in_place = thread == Thread::Guest;
    let cell = if is_in_place { &FOR_GUEST } else { &FOR_FILES };
    if let Some(placeholders) = cell.get() {
        return Ok(placeholders);
    }
    Owner::NODE.run(|| {
        let open = || std::fs::File::open(PLACEHOLDER);
        let directory = Dir::new(open()?, FsPerms::ReadOnly, OpenMode::READ, is_in_place);
        let file = File::new(open()?, FsPerms::ReadOnly, OpenMode::READ, is_in_place);
        Ok(cell.get_or_init(|| (directory, file)))
    })
}

/// The entry for a handle. It shares the handle's file: closing a duplicate could block too.
pub(super) fn entry(handle: &Handle, flags: OpenFlags) -> io::Result<Descriptor> {
    let (reads, writes) = flags.access();
    let mut mode = OpenMode::empty();
    mode.set(OpenMode::READ, reads);
    mode.set(OpenMode::WRITE, writes);
    entry_on(handle, mode, Thread::Files)
}

/// The flags that a preopened directory reports.
pub(super) fn flags_of_mount(handle: &Handle) -> OpenFlags {
    OpenFlags { read: true, write: !handle.volume.read_only, ..OpenFlags::default() }
}

/// Makes a handle's entry run functions on the guest's thread. Returns the old entry, which the caller puts back.
pub(super) fn move_to_guest_thread(entry: &mut Descriptor, handle: &Handle) -> io::Result<Descriptor> {
    let mode = match entry {
        Descriptor::File(file) => file.open_mode,
        Descriptor::Dir(directory) => directory.open_mode,
    };
    Ok(std::mem::replace(entry, entry_on(handle, mode, Thread::Guest)?))
}

fn entry_on(handle: &Handle, mode: OpenMode, thread: Thread) -> io::Result<Descriptor> {
    let permissions = if handle.volume.read_only { FsPerms::ReadOnly } else { FsPerms::ReadWrite };
    let (directory, file) = placeholders(thread)?;
    Ok(if handle.kind == FileKind::Directory {
        let mut directory = directory.clone();
        directory.dir = handle.file.clone();
        directory.perms = permissions;
        directory.open_mode = mode;
        Descriptor::Dir(directory)
    } else {
        let mut file = file.clone();
        file.file = handle.file.clone();
        file.perms = permissions;
        file.open_mode = mode;
        Descriptor::File(file)
    })
}

pub(super) fn file_of(descriptor: &Descriptor) -> &Arc<std::fs::File> {
    match descriptor {
        Descriptor::File(file) => &file.file,
        Descriptor::Dir(directory) => &directory.dir,
    }
}
