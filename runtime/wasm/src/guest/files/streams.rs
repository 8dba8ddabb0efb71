//! The streams of WASI 0.2 for files.

use std::io;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use futures::FutureExt as _;
use wasmtime_wasi::p2::{
    DynInputStream, DynOutputStream, InputStream, OutputStream, Pollable, StreamError, StreamResult,
};
use wasmtime_wasi::runtime::AbortOnDropJoinHandle;

use super::descriptor::{Descriptor, Object};
use crate::account::Payer;
use crate::fs::{FileKind, Handle, Position};

/// The most bytes of one read or write.
pub(super) const CHUNK: usize = 64 << 10;
/// The bytes that are read ahead for a guest that waits for a stream without having read.
const READ_AHEAD: usize = 4096;

/// A stream that reads a range of a file.
pub(crate) fn read_range(file: Arc<Handle>, range: std::ops::Range<u64>) -> DynInputStream {
    Box::new(Input { file: Descriptor::of_file(file), range, state: ReadState::Idle })
}

impl Descriptor {
    pub(super) fn into_input(self, offset: u64) -> io::Result<DynInputStream> {
        self.check_readable()?;
        // A stream of its own would read ahead, and take that from other readers of standard input.
        if let Object::Device(device) = &self.object
            && let Some(standard) = device.input()
        {
            return Ok(standard);
        }
        Ok(Box::new(Input { file: self, range: offset..u64::MAX, state: ReadState::Idle }))
    }

    pub(super) fn into_output(self, position: Position) -> io::Result<DynOutputStream> {
        self.check_writable()?;
        if let Object::Device(device) = &self.object
            && let Some(standard) = device.output()
        {
            return Ok(standard);
        }
        Ok(Box::new(Output { file: self, state: WriteState::Idle(position) }))
    }
}

/// Begins an operation at once. If it must wait, it goes on while the guest does something else, in the state `waiting`.
fn start_operation<T: Send + 'static>(
    operation: impl Future<Output = T> + Send + 'static,
    waiting: fn(AbortOnDropJoinHandle<T>) -> T,
) -> T {
    let mut operation = operation.boxed();
    if let Some(state) = (&mut operation).now_or_never() {
        return state;
    }
    waiting(wasmtime_wasi::runtime::spawn(Payer::current().poll(operation)))
}

fn failed(error: io::Error) -> StreamError {
    StreamError::LastOperationFailed(error.into())
}

/// Reads a range of a file.
struct Input {
    file: Descriptor,
    /// What has not been passed to the guest yet.
    range: std::ops::Range<u64>,
    state: ReadState,
}

enum ReadState {
    Idle,
    Waiting(AbortOnDropJoinHandle<ReadState>),
    Read(Bytes),
    Failed(io::Error),
    Closed,
}

impl Input {
    fn next(&self, size: usize) -> impl Future<Output = ReadState> + use<> {
        let left = usize::try_from(self.range.end.saturating_sub(self.range.start)).unwrap_or(usize::MAX);
        let file = self.file.clone();
        let offset = self.range.start;
        async move {
            match file.read(offset, size.min(left).min(CHUNK)).await {
                Ok(bytes) if bytes.is_empty() => ReadState::Closed,
                Ok(bytes) => ReadState::Read(bytes.into()),
                Err(error) => ReadState::Failed(error),
            }
        }
    }
}

#[async_trait::async_trait]
impl InputStream for Input {
    fn read(&mut self, size: usize) -> StreamResult<Bytes> {
        if let ReadState::Waiting(task) = &mut self.state
            && let Some(state) = task.now_or_never()
        {
            self.state = state;
        }
        if matches!(self.state, ReadState::Idle) && size > 0 {
            self.state = start_operation(self.next(size), ReadState::Waiting);
        }
        let mut read = Bytes::new();
        self.state = match std::mem::replace(&mut self.state, ReadState::Closed) {
            ReadState::Read(mut bytes) => {
                read = bytes.split_to(size.min(bytes.len()));
                if bytes.is_empty() { ReadState::Idle } else { ReadState::Read(bytes) }
            }
            ReadState::Failed(error) => return Err(failed(error)),
            ReadState::Closed => return Err(StreamError::Closed),
            unchanged => unchanged,
        };
        self.range.start = self.range.start.saturating_add(read.len() as u64);
        Ok(read)
    }

    async fn blocking_read(&mut self, size: usize) -> StreamResult<Bytes> {
        match &mut self.state {
            ReadState::Waiting(task) => self.state = task.await,
            ReadState::Idle if size > 0 => self.state = self.next(size).await,
            _ => {}
        }
        self.read(size)
    }
}

#[async_trait::async_trait]
impl Pollable for Input {
    async fn ready(&mut self) {
        if matches!(self.state, ReadState::Idle) {
            self.state = start_operation(self.next(READ_AHEAD), ReadState::Waiting);
        }
        if let ReadState::Waiting(task) = &mut self.state {
            self.state = task.await;
        }
    }
}

/// Writes a file.
struct Output {
    file: Descriptor,
    state: WriteState,
}

enum WriteState {
    Idle(Position),
    Waiting(AbortOnDropJoinHandle<WriteState>),
    Failed(io::Error),
    Closed,
}

impl Output {
    /// Where the next write goes; `None` while one is in progress.
    fn position(&mut self) -> StreamResult<Option<Position>> {
        match std::mem::replace(&mut self.state, WriteState::Closed) {
            WriteState::Failed(error) => Err(failed(error)),
            WriteState::Closed => Err(StreamError::Closed),
            state => {
                self.state = state;
                Ok(if let WriteState::Idle(position) = self.state { Some(position) } else { None })
            }
        }
    }

    fn write_all(&mut self, mut bytes: Bytes) -> StreamResult<impl Future<Output = WriteState> + use<>> {
        let permitted = self.position()?;
        let mut position =
            permitted.ok_or_else(|| StreamError::trap("check-write has not permitted a write"))?;
        let file = self.file.clone();
        Ok(async move {
            while !bytes.is_empty() {
                match file.write(position, bytes.clone()).await {
                    Ok((count, _)) => {
                        bytes.advance(count);
                        position = position.after(count);
                    }
                    Err(error) => return WriteState::Failed(error),
                }
            }
            WriteState::Idle(position)
        })
    }
}

#[async_trait::async_trait]
impl OutputStream for Output {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.state = start_operation(self.write_all(bytes)?, WriteState::Waiting);
        Ok(())
    }

    async fn blocking_write_and_flush(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.ready().await;
        self.state = self.write_all(bytes)?.await;
        self.flush()
    }

    fn flush(&mut self) -> StreamResult<()> {
        self.position().map(drop)
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        Ok(if self.position()?.is_some() { CHUNK } else { 0 })
    }

    /// A write to a file must not overtake what the guest does next; one to a pipe may never end.
    async fn cancel(&mut self) {
        if self.file.is(FileKind::Regular) {
            self.ready().await;
        }
    }
}

#[async_trait::async_trait]
impl Pollable for Output {
    async fn ready(&mut self) {
        if let WriteState::Waiting(task) = &mut self.state {
            self.state = task.await;
        }
    }
}
