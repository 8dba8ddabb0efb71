//! Files by absolute paths, within the directories that the host has opened.

use std::io;

use wasip2::clocks::wall_clock::Datetime;
use wasip2::filesystem::preopens::get_directories;
use wasip2::filesystem::types::{
    Descriptor, DescriptorFlags, DescriptorStat, DescriptorType, ErrorCode, NewTimestamp, OpenFlags,
    PathFlags,
};
use wasip2::io::streams::OutputStream;

use crate::sys::{How, Kind, Stat, Time};

thread_local! {
    /// The opened directories, deepest first.
    static OPENED: Vec<(Descriptor, String)> = {
        let mut opened = get_directories();
        opened.sort_by_key(|(_, path)| std::cmp::Reverse(path.trim_end_matches('/').len()));
        opened
    };
}

/// Finds the opened directory that contains a path, and calls `act` with it and the path within it.
fn within<T>(path: &str, act: impl FnOnce(&Descriptor, &str) -> Result<T, ErrorCode>) -> io::Result<T> {
    OPENED.with(|opened| {
        let found = opened.iter().find_map(|(directory, root)| {
            let rest = path.strip_prefix(root.trim_end_matches('/'))?;
            (rest.is_empty() || rest.starts_with('/')).then_some((directory, rest.trim_matches('/')))
        });
        let (directory, below) = found.ok_or(io::ErrorKind::NotFound)?;
        act(directory, if below.is_empty() { "." } else { below }).map_err(error)
    })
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
    let (found, hash): (DescriptorStat, _) = within(path, |directory, below| {
        let found = directory.stat_at(flags(follow), below)?;
        Ok((found, directory.metadata_hash_at(flags(follow), below).map_or(0, |hash| hash.lower)))
    })?;
    let kind = kind(found.type_);
    Ok(Stat {
        kind,
        size: found.size,
        links: found.link_count,
        modified: time(found.data_modification_timestamp),
        accessed: time(found.data_access_timestamp),
        mode: match kind {
            Kind::Directory => 0o755,
            Kind::Link => 0o777,
            _ => 0o644,
        },
        identity: hash,
    })
}

/// The names in a directory, including the opened directories directly below it.
pub fn list(path: &str) -> io::Result<Vec<String>> {
    let mut names = within(path, |directory, below| {
        let flags = DescriptorFlags::READ;
        let directory = directory.open_at(PathFlags::SYMLINK_FOLLOW, below, OpenFlags::DIRECTORY, flags)?;
        let entries = directory.read_directory()?;
        let mut names = Vec::new();
        while let Some(entry) = entries.read_directory_entry()? {
            names.push(entry.name);
        }
        Ok(names)
    })?;
    let above = path.trim_end_matches('/');
    OPENED.with(|opened| {
        for (_, root) in opened {
            if let Some(name) = root.strip_prefix(above).and_then(|rest| rest.strip_prefix('/'))
                && !name.is_empty()
                && !name.contains('/')
                && !names.iter().any(|known| known == name)
            {
                names.push(name.to_owned());
            }
        }
    });
    Ok(names)
}

pub fn make_directory(path: &str) -> io::Result<()> {
    within(path, |directory, below| match below {
        "." => Err(ErrorCode::Exist),
        below => directory.create_directory_at(below),
    })
}

pub fn remove_directory(path: &str) -> io::Result<()> {
    within(path, |directory, below| match below {
        "." => Err(ErrorCode::Busy),
        below => directory.remove_directory_at(below),
    })
}

pub fn remove_file(path: &str) -> io::Result<()> {
    within(path, |directory, below| directory.unlink_file_at(below))
}

/// Calls `act` with the opened directories of two paths.
fn between(
    from: &str,
    to: &str,
    act: impl FnOnce(&Descriptor, &str, &Descriptor, &str) -> Result<(), ErrorCode>,
) -> io::Result<()> {
    let mut outcome = Ok(());
    within(from, |from, from_below| {
        outcome = within(to, |to, to_below| act(from, from_below, to, to_below));
        Ok(())
    })?;
    outcome
}

pub fn rename(from: &str, to: &str) -> io::Result<()> {
    between(from, to, |from, from_below, to, to_below| from.rename_at(from_below, to, to_below))
}

pub fn link(target: &str, path: &str) -> io::Result<()> {
    between(target, path, |from, from_below, to, to_below| {
        from.link_at(PathFlags::empty(), from_below, to, to_below)
    })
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

/// WASI has no permissions: only the file's existence is checked.
pub fn set_mode(path: &str, _: u32) -> io::Result<()> {
    stat(path, true).map(drop)
}
