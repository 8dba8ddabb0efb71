//! What a guest has opened, and what its calls do with it in every version of WASI.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use rustix::fs::FileType;
use rustix::io::Errno;

use super::device::OpenDevice;
use crate::container::Launch;
use crate::fs::{Device, FileId, FileKind, Handle, Listed, Metadata, OpenFlags, Opened, Position, Times};
use crate::stdio::Stdio;

/// See the module's description.
#[derive(Clone)]
pub(super) struct Descriptor {
    pub object: Object,
    pub flags: OpenFlags,
}

/// What a descriptor refers to.
#[derive(Clone)]
pub(super) enum Object {
    File(Arc<Handle>),
    Device(OpenDevice),
}

impl Descriptor {
    /// A file that is open for reading.
    pub(super) fn of_file(file: Arc<Handle>) -> Self {
        Self { object: Object::File(file), flags: OpenFlags::default() }
    }

    /// One of a guest's standard streams.
    pub(super) fn of_stream(device: Device, streams: &Stdio) -> io::Result<Self> {
        let flags = OpenFlags { write: device != Device::Stdin, ..OpenFlags::default() };
        Ok(Self { object: Object::Device(OpenDevice::new(device, streams)?), flags })
    }

    /// Opens the preopened directories of an instance, with their names.
    pub(super) async fn preopens(launch: &Arc<Launch>) -> io::Result<Vec<(String, Self)>> {
        let describe = |(name, directory): (String, Handle)| {
            let flags = OpenFlags { read: true, write: !directory.volume.read_only, ..OpenFlags::default() };
            (name, Self { object: Object::File(directory.into()), flags })
        };
        Ok(launch.open_preopens().await?.into_iter().map(describe).collect())
    }

    /// Its handle, unless it is one of the container's devices.
    pub(super) fn handle(&self) -> Option<&Arc<Handle>> {
        match &self.object {
            Object::File(handle) => Some(handle),
            Object::Device(_) => None,
        }
    }

    pub(super) fn is(&self, kind: FileKind) -> bool {
        self.handle().is_some_and(|handle| handle.kind == kind)
    }

    /// Whether it has no offsets.
    pub(super) fn is_stream(&self) -> bool {
        match &self.object {
            Object::File(handle) => handle.kind == FileKind::Pipe,
            Object::Device(device) => device.is_stream(),
        }
    }

    pub(super) fn id(&self) -> FileId {
        match &self.object {
            Object::File(handle) => handle.id,
            Object::Device(device) => device.metadata().id,
        }
    }

    pub(super) async fn kind(&self) -> io::Result<FileType> {
        Ok(match self.handle().map(|handle| handle.kind) {
            Some(FileKind::Directory) => FileType::Directory,
            Some(FileKind::Regular) => FileType::RegularFile,
            _ => self.stat().await?.kind,
        })
    }

    pub(super) async fn stat(&self) -> io::Result<Metadata> {
        match &self.object {
            Object::File(handle) => handle.stat().await,
            Object::Device(device) => Ok(device.metadata()),
        }
    }

    pub(super) fn check_readable(&self) -> io::Result<()> {
        if self.is(FileKind::Directory) {
            return Err(Errno::ISDIR.into());
        }
        if self.flags.reads() { Ok(()) } else { Err(Errno::BADF.into()) }
    }

    pub(super) fn check_writable(&self) -> io::Result<()> {
        if self.flags.writes() && !self.is(FileKind::Directory) { Ok(()) } else { Err(Errno::BADF.into()) }
    }

    /// Reads up to `most` bytes; none at the end.
    pub(super) async fn read(&self, offset: u64, most: usize) -> io::Result<Vec<u8>> {
        self.check_readable()?;
        match &self.object {
            Object::File(handle) => handle.read(offset, most).await,
            Object::Device(device) => device.read(most).await,
        }
    }

    /// Writes at least one of the bytes, unless there are none. Returns how many, and the offset behind them.
    pub(super) async fn write(&self, position: Position, bytes: Bytes) -> io::Result<(usize, u64)> {
        self.check_writable()?;
        match &self.object {
            Object::File(handle) => handle.write(position, bytes).await,
            Object::Device(device) => Ok((device.write(bytes).await?, 0)),
        }
    }

    /// Writes all bytes, or as many as fit: an error after the first is left for the next call. Returns as above.
    pub(super) async fn write_fitting(&self, position: Position, bytes: Bytes) -> io::Result<(usize, u64)> {
        let (mut done, mut end) = self.write(position, bytes.clone()).await?;
        while done < bytes.len()
            && let Ok((count, behind)) = self.write(position.after(done), bytes.slice(done..)).await
        {
            done += count;
            end = behind;
        }
        Ok((done, end))
    }

    pub(super) async fn resize(&self, length: u64) -> io::Result<()> {
        self.file()?.run(move |file| file.resize(length)).await
    }

    /// Puts a file or a directory on the disk.
    pub(super) async fn sync(&self) -> io::Result<()> {
        self.file()?.run(Handle::sync).await
    }

    /// The same, but without the times of a file.
    pub(super) async fn sync_data(&self) -> io::Result<()> {
        if self.is(FileKind::Directory) {
            self.sync().await
        } else {
            self.file()?.run(|file| file.sync_data()).await
        }
    }

    /// Advice changes no result, so the node leaves the cache to the kernel.
    pub(super) fn advise(&self) -> io::Result<()> {
        if self.is(FileKind::Directory) { Err(Errno::BADF.into()) } else { Ok(()) }
    }

    pub(super) async fn set_times(&self, times: Times) -> io::Result<()> {
        // Devices keep no times.
        let Some(handle) = self.handle() else { return Ok(()) };
        handle.run(move |file| file.set_times(times)).await
    }

    /// Its handle, for a call that no device has.
    pub(super) fn file(&self) -> io::Result<&Arc<Handle>> {
        Ok(self.handle().ok_or(Errno::INVAL)?)
    }

    /// Its handle, for a call with a path.
    pub(super) fn directory(&self) -> io::Result<&Arc<Handle>> {
        Ok(self.handle().filter(|handle| handle.kind == FileKind::Directory).ok_or(Errno::NOTDIR)?)
    }

    /// Opens a path in this directory, for an instance with these standard streams.
    pub(super) async fn open(&self, path: PathBuf, flags: OpenFlags, streams: &Stdio) -> io::Result<Self> {
        let object = match self.directory()?.open_when_ready(path, flags).await? {
            Opened::File(handle) => Object::File(handle.into()),
            Opened::Device(device) => Object::Device(OpenDevice::new(device, streams)?),
        };
        Ok(Self { object, flags })
    }

    /// All entries of this directory. They are read at once, so that a guest's listings keep no files open.
    pub(super) async fn list(&self) -> io::Result<Vec<Listed>> {
        self.directory()?.run(|directory| directory.list()?.collect()).await
    }
}
