//! The log's directory, by `wasi:filesystem`. The standard library would write in pieces of 4 KiB, and cannot sync a
//! directory.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use wasip2::filesystem::preopens::get_directories;
use wasip2::filesystem::types::{Descriptor, DescriptorFlags, ErrorCode, OpenFlags, PathFlags};

use crate::store::Disk;

/// The active segment, the witness, one segment that is read, and one more.
const OPEN_FILES: usize = 4;
/// For how many seconds a file whose size cannot be read is tried again.
const STAT_RETRIES: u32 = 30;

pub struct Directory {
    path: PathBuf,
    descriptor: Descriptor,
    /// The most recently used file is the last.
    files: Vec<(String, Descriptor)>,
}

fn failure(code: ErrorCode) -> io::Error {
    match code {
        ErrorCode::NoEntry => ErrorKind::NotFound.into(),
        ErrorCode::InsufficientSpace | ErrorCode::Quota => {
            io::Error::new(ErrorKind::StorageFull, "the volume is full")
        }
        ErrorCode::Io => io::Error::new(ErrorKind::InvalidData, "input/output error"),
        other => io::Error::other(other.name().replace('-', " ")),
    }
}

fn failure_of(name: &str, code: ErrorCode) -> io::Error {
    let error = failure(code);
    io::Error::new(error.kind(), format!("{name}: {error}"))
}

impl Directory {
    /// Creates the directory if it is missing.
    pub fn open(path: &Path) -> io::Result<Self> {
        if !path.is_dir() {
            std::fs::create_dir_all(path)?;
        }
        let mounts = get_directories()
            .into_iter()
            .filter_map(|(mount, at)| Some((mount, path.strip_prefix(at).ok()?)));
        let (mount, rest) = mounts.min_by_key(|(_, rest)| rest.iter().count()).ok_or(ErrorKind::NotFound)?;
        let open = |rest: &Path, flags| {
            let rest = format!("./{}", rest.display());
            mount.open_at(PathFlags::SYMLINK_FOLLOW, &rest, OpenFlags::DIRECTORY, flags).map_err(failure)
        };
        for parent in rest.ancestors().skip(1) {
            _ = open(parent, DescriptorFlags::READ)?.sync();
        }
        let descriptor = open(rest, DescriptorFlags::READ | DescriptorFlags::MUTATE_DIRECTORY)?;
        Ok(Self { path: path.to_owned(), descriptor, files: Vec::new() })
    }

    fn file(&mut self, name: &str, creation: OpenFlags) -> io::Result<&Descriptor> {
        let file = match self.files.iter().position(|(other, _)| other == name) {
            Some(index) => self.files.remove(index),
            None => {
                self.files.drain(..usize::from(self.files.len() >= OPEN_FILES));
                let open = |flags| self.descriptor.open_at(PathFlags::empty(), name, creation, flags);
                // The log can still be drained on a disk that has become read-only.
                let file = match open(DescriptorFlags::READ | DescriptorFlags::WRITE) {
                    Err(ErrorCode::ReadOnly) if creation.is_empty() => open(DescriptorFlags::READ),
                    other => other,
                };
                (name.to_owned(), file.map_err(|code| failure_of(name, code))?)
            }
        };
        self.files.push(file);
        Ok(&self.files.last().ok_or(ErrorKind::NotFound)?.1)
    }
}

impl Disk for Directory {
    fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
        let mut all = Vec::new();
        for entry in self.path.read_dir()? {
            let Ok(name) = entry?.file_name().into_string() else { continue };
            let stat = || self.descriptor.stat_at(PathFlags::empty(), &name);
            let mut found = stat();
            // The error may pass, and the file is given up otherwise.
            for _ in 0..STAT_RETRIES {
                if matches!(found, Err(ErrorCode::Io)) {
                    std::thread::sleep(Duration::from_secs(1));
                    found = stat();
                }
            }
            match found {
                Ok(stat) => all.push((name, stat.size)),
                Err(ErrorCode::NoEntry) => {}
                Err(ErrorCode::Io) => {
                    // One file must not keep the others from being read. The witness tells what it held.
                    log::error!("{name} is unreadable, so its content is lost; check the disk");
                    all.push((name, 0));
                }
                Err(code) => return Err(failure_of(&name, code)),
            }
        }
        Ok(all)
    }

    fn exists(&mut self, name: &str) -> io::Result<bool> {
        match self.descriptor.stat_at(PathFlags::empty(), name) {
            Err(ErrorCode::NoEntry) => Ok(false),
            other => other.map(|_| true).map_err(failure),
        }
    }

    fn read(&mut self, name: &str, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let (file, mut bytes) = (self.file(name, OpenFlags::empty())?, Vec::new());
        while bytes.len() < length {
            let (part, _) = file
                .read((length - bytes.len()) as u64, offset + bytes.len() as u64)
                .map_err(|code| failure_of(name, code))?;
            match (part.is_empty(), bytes.is_empty()) {
                (true, _) => break,
                (false, true) => bytes = part,
                (false, false) => bytes.extend(part),
            }
        }
        Ok(bytes)
    }

    fn write(&mut self, name: &str, mut offset: u64, mut bytes: &[u8]) -> io::Result<()> {
        let file = self.file(name, OpenFlags::CREATE)?;
        while !bytes.is_empty() {
            let count = file.write(bytes, offset).map_err(|code| failure_of(name, code))?;
            bytes.split_off(..count as usize).filter(|_| count > 0).ok_or(ErrorKind::WriteZero)?;
            offset += count;
        }
        Ok(())
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        self.file(name, OpenFlags::empty())?.sync_data().map_err(|code| failure_of(name, code))
    }

    fn sync_directory(&mut self) -> io::Result<()> {
        self.descriptor.sync().map_err(failure)
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        self.files.retain(|(name, _)| name != from && name != to);
        self.descriptor.rename_at(from, &self.descriptor, to).map_err(failure)
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        // An open file would keep its space.
        self.files.retain(|(other, _)| other != name);
        match self.descriptor.unlink_file_at(name) {
            Err(ErrorCode::NoEntry) => Ok(()),
            other => other.map_err(failure),
        }
    }
}
