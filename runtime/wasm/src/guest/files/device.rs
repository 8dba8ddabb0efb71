//! The devices of `/dev`, and the standard streams of a guest.

use std::io;

use bytes::Bytes;
use rustix::fs::FileType;
use rustix::io::Errno;
use wasmtime_wasi::cli::IsTerminal as _;
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream, StreamError};

use crate::account::yield_if_due;
use crate::fs::{Device, Metadata};
use crate::stdio::Stdio;

/// The most bytes of one read. They are made on the guest's thread, which other guests wait for.
const MAX_READ: usize = 1 << 20;

/// A device as one instance has it.
#[derive(Clone)]
pub(super) struct OpenDevice {
    device: Device,
    streams: Stdio,
}

impl OpenDevice {
    /// # Errors
    /// `ENXIO` for the terminal of an instance that has none.
    pub(super) fn new(device: Device, streams: &Stdio) -> io::Result<Self> {
        let opened = Self { device, streams: streams.clone() };
        if device == Device::Terminal && !opened.is_terminal() { Err(Errno::NXIO.into()) } else { Ok(opened) }
    }

    pub(super) fn is_stream(&self) -> bool {
        matches!(self.device, Device::Stdin | Device::Stdout | Device::Stderr | Device::Terminal)
    }

    fn is_terminal(&self) -> bool {
        match self.device {
            Device::Stdin => self.streams.stdin.is_terminal(),
            Device::Stdout | Device::Terminal => self.streams.stdout.is_terminal(),
            Device::Stderr => self.streams.stderr.is_terminal(),
            Device::Null | Device::Zero | Device::Full | Device::Random => false,
        }
    }

    pub(super) fn metadata(&self) -> Metadata {
        let metadata = self.device.metadata();
        if self.is_terminal() { Metadata { kind: FileType::CharacterDevice, ..metadata } } else { metadata }
    }

    /// The standard stream that it reads.
    pub(super) fn input(&self) -> Option<DynInputStream> {
        matches!(self.device, Device::Stdin | Device::Terminal).then(|| self.streams.stdin.p2_stream())
    }

    /// The standard stream that it writes.
    pub(super) fn output(&self) -> Option<DynOutputStream> {
        match self.device {
            Device::Stdout | Device::Terminal => Some(self.streams.stdout.p2_stream()),
            Device::Stderr => Some(self.streams.stderr.p2_stream()),
            _ => None,
        }
    }

    /// Reads up to `most` bytes; none at the end.
    pub(super) async fn read(&self, most: usize) -> io::Result<Vec<u8>> {
        yield_if_due().await;
        let most = most.min(MAX_READ);
        match self.device {
            _ if most == 0 => Ok(Vec::new()),
            Device::Null => Ok(Vec::new()),
            Device::Zero | Device::Full => Ok(vec![0; most]),
            Device::Random => {
                let mut bytes = vec![0; most];
                getrandom::fill(&mut bytes).map_err(|_| Errno::IO)?;
                Ok(bytes)
            }
            _ => match self.input().ok_or(Errno::BADF)?.blocking_read(most).await {
                Ok(bytes) => Ok(bytes.into()),
                Err(StreamError::Closed) => Ok(Vec::new()),
                Err(_) => Err(Errno::IO.into()),
            },
        }
    }

    /// Writes all bytes, and returns how many.
    pub(super) async fn write(&self, bytes: Bytes) -> io::Result<usize> {
        yield_if_due().await;
        let count = bytes.len();
        match self.device {
            Device::Null | Device::Zero | Device::Random => {}
            Device::Full => return Err(Errno::NOSPC.into()),
            _ => self
                .output()
                .ok_or(Errno::BADF)?
                .blocking_write_and_flush(bytes)
                .await
                .map_err(|_| Errno::IO)?,
        }
        Ok(count)
    }
}
