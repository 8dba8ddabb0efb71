//! Files by absolute paths.

use std::io;

use wasip2::clocks::wall_clock::Datetime;
use wasip2::filesystem::preopens::get_directories;
use wasip2::filesystem::types::{
    Descriptor, DescriptorFlags, DescriptorType, ErrorCode, NewTimestamp, OpenFlags, PathFlags,
};
use wasip2::io::streams::OutputStream;

use crate::sys::{How, Kind, Stat, Time};

#[allow(unsafe_code, missing_docs, clippy::all)]
mod generated {
    wit_bindgen::generate!({ path: "files.wit", world: "files" });
}
use generated::sampan::toolbox_files::attributes;

thread_local! {
    /// The root directory, which leads to all volumes.
    static ROOT: Option<Descriptor> = get_directories().into_iter().find(|(_, path)| path == "/").map(|(root, _)| root);
}

/// Calls `act` with the root directory and the path within it.
fn within<T>(path: &str, act: impl FnOnce(&Descriptor, &str) -> Result<T, ErrorCode>) -> io::Result<T> {
    // Work on files never waits, so `rm -r` would otherwise go on to its end after Ctrl-C.
    if super::is_interrupted() {
        return Err(io::ErrorKind::Interrupted.into());
    }
    ROOT.with(|root| act(root.as_ref().ok_or(io::ErrorKind::NotFound)?, below_root(path)).map_err(error))
}

fn below_root(path: &str) -> &str {
    Some(path.trim_matches('/')).filter(|below| !below.is_empty()).unwrap_or(".")
}

fn from_errno(number: u16) -> io::Error {
    io::Error::from_raw_os_error(number.into())
}

fn error(code: ErrorCode) -> io::Error {
    use io::ErrorKind as K;
    let kind = match code {
        ErrorCode::NoEntry => K::NotFound,
        ErrorCode::Exist => K::AlreadyExists,
        ErrorCode::Access | ErrorCode::NotPermitted => K::PermissionDenied,
        ErrorCode::NotDirectory => K::NotADirectory,
        ErrorCode::IsDirectory => K::IsADirectory,
        ErrorCode::NotEmpty => K::DirectoryNotEmpty,
        ErrorCode::ReadOnly => K::ReadOnlyFilesystem,
        ErrorCode::InsufficientSpace => K::StorageFull,
        ErrorCode::Quota => K::QuotaExceeded,
        ErrorCode::FileTooLarge => K::FileTooLarge,
        ErrorCode::Busy => K::ResourceBusy,
        ErrorCode::CrossDevice => K::CrossesDevices,
        ErrorCode::Invalid => K::InvalidInput,
        ErrorCode::Unsupported => K::Unsupported,
        other => return io::Error::other(other.message()),
    };
    kind.into()
}

/// An open file.
pub struct File {
    // This field comes first, because it must be dropped before the descriptor.
    end: Option<OutputStream>,
    descriptor: Descriptor,
}

impl File {
    pub fn open(path: &str, how: How) -> io::Result<Self> {
        let (read, write) = (DescriptorFlags::READ, DescriptorFlags::WRITE);
        let (open, flags) = match how {
            How::Read => (OpenFlags::empty(), read),
            How::Write => (OpenFlags::CREATE | OpenFlags::TRUNCATE, write),
            How::Create => (OpenFlags::CREATE | OpenFlags::EXCLUSIVE, write),
            How::Append => (OpenFlags::CREATE, write),
            How::Update => (OpenFlags::CREATE, read | write),
        };
        let descriptor = within(path, |directory, below| {
            directory.open_at(PathFlags::SYMLINK_FOLLOW, below, open, flags)
        })?;
        let end = match how {
            How::Append => Some(descriptor.append_via_stream().map_err(error)?),
            _ => None,
        };
        Ok(Self { end, descriptor })
    }

    /// Bytes from a position on; empty at the end.
    pub fn read(&self, most: usize, position: u64) -> io::Result<Vec<u8>> {
        Ok(self.descriptor.read(most as u64, position).map_err(error)?.0)
    }

    /// Writes at a position, or at the end if it was opened so.
    pub fn write(&self, bytes: &[u8], position: u64) -> io::Result<usize> {
        let Some(end) = &self.end else {
            return Ok(self.descriptor.write(bytes, position).map_err(error)? as usize);
        };
        // The largest size that this call accepts.
        let now = bytes.get(..4096).unwrap_or(bytes);
        end.blocking_write_and_flush(now).map_err(super::broken)?;
        Ok(now.len())
    }

    pub fn size(&self) -> io::Result<u64> {
        Ok(self.descriptor.stat().map_err(error)?.size)
    }

    pub fn sync(&self) -> io::Result<()> {
        self.descriptor.sync().map_err(error)
    }

    pub fn resize(&self, size: u64) -> io::Result<()> {
        self.descriptor.set_size(size).map_err(error)
    }
}

fn time(time: Option<Datetime>) -> Time {
    time.map_or(Time::default(), |time| Time { seconds: time.seconds as i64, nanos: time.nanoseconds })
}

fn kind(kind: DescriptorType) -> Kind {
    match kind {
        DescriptorType::RegularFile => Kind::File,
        DescriptorType::Directory => Kind::Directory,
        DescriptorType::SymbolicLink => Kind::Link,
        _ => Kind::Other,
    }
}

fn flags(follow: bool) -> PathFlags {
    if follow { PathFlags::SYMLINK_FOLLOW } else { PathFlags::empty() }
}

pub fn stat(path: &str, follow: bool) -> io::Result<Stat> {
    let found = within(path, |directory, below| directory.stat_at(flags(follow), below))?;
    let attributes::Attributes { inode, mode, owner, group, may_read, may_write } =
        attributes::get(path, follow).map_err(from_errno)?;
    Ok(Stat {
        kind: kind(found.type_),
        size: found.size,
        links: found.link_count,
        modified: time(found.data_modification_timestamp),
        accessed: time(found.data_access_timestamp),
        mode,
        owner,
        group,
        may_read,
        may_write,
        identity: inode,
    })
}

/// The names in a directory.
pub fn list(path: &str) -> io::Result<Vec<String>> {
    within(path, |directory, below| {
        let flags = DescriptorFlags::READ;
        let directory = directory.open_at(PathFlags::SYMLINK_FOLLOW, below, OpenFlags::DIRECTORY, flags)?;
        let entries = directory.read_directory()?;
        let mut names = Vec::new();
        while let Some(entry) = entries.read_directory_entry()? {
            names.push(entry.name);
        }
        Ok(names)
    })
}

pub fn make_directory(path: &str) -> io::Result<()> {
    within(path, |directory, below| directory.create_directory_at(below))
}

pub fn remove_directory(path: &str) -> io::Result<()> {
    within(path, |directory, below| directory.remove_directory_at(below))
}

pub fn remove_file(path: &str) -> io::Result<()> {
    within(path, |directory, below| directory.unlink_file_at(below))
}

pub fn rename(from: &str, to: &str) -> io::Result<()> {
    within(from, |root, from| root.rename_at(from, root, below_root(to)))
}

pub fn link(target: &str, path: &str) -> io::Result<()> {
    within(target, |root, target| root.link_at(PathFlags::empty(), target, root, below_root(path)))
}

pub fn symlink(target: &str, path: &str) -> io::Result<()> {
    within(path, |directory, below| directory.symlink_at(target, below))
}

pub fn read_link(path: &str) -> io::Result<String> {
    within(path, |directory, below| directory.readlink_at(below))
}

pub fn set_modified(path: &str, time: Time) -> io::Result<()> {
    let time = Datetime { seconds: time.seconds.max(0) as u64, nanoseconds: time.nanos };
    within(path, |directory, below| {
        directory.set_times_at(flags(true), below, NewTimestamp::NoChange, NewTimestamp::Timestamp(time))
    })
}

pub fn set_mode(path: &str, mode: u32) -> io::Result<()> {
    attributes::set_mode(path, mode).map_err(from_errno)
}

pub fn set_owner(path: &str, owner: Option<u32>, group: Option<u32>) -> io::Result<()> {
    attributes::set_owner(path, owner, group).map_err(from_errno)
}
