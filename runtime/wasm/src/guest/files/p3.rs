//! `wasi:filesystem/types` of WASI 0.3.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use cap_primitives::fs::{FileTypeExt as _, Metadata, ReadDir};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use rustix::io::Errno;
use tokio::sync::oneshot;
use wasmtime::component::{
    Accessor, ComponentNamedList, Destination, FutureReader, Lift, LinkerInstance, Source, StreamConsumer,
    StreamProducer, StreamReader, StreamResult,
};
use wasmtime::{AsContextMut as _, StoreContextMut};
use wasmtime_wasi::filesystem::{WasiFilesystem, WasiFilesystemView as _};
use wasmtime_wasi::p3::bindings::filesystem::types::{
    self, DescriptorType, DirectoryEntry, ErrorCode, HostDescriptorWithStore,
};

use super::listing::examine;
use super::streams::CHUNK;
use super::{Prepare, Receiver, for_version, method, not_directory, operation};
use crate::account::reserve_descriptor;
use crate::fs::{FileKind, Handle, Position};
use crate::guest::Guest;

/// The bytes of one read. They are kept until the guest takes them.
const READ_BYTES: usize = 16 << 10;
/// How many entries of a directory are read at a time.
const ENTRIES_PER_READ: usize = 64;

type Store<'a> = StoreContextMut<'a, Guest>;
/// How a stream has ended.
type StreamOutcome = Result<(), ErrorCode>;

/// Runs wasmtime's method; on the container's threads if it may block.
macro_rules! delegate {
    (
        $instance:ident, $name:ident($($argument:ident: $type:ty),*), $access:expr
        $(, mounted($path:ident, $lookup:ident) => $on_file:ident($($passed:ident),*))?
    ) => {
        $instance.func_wrap_concurrent(
            &method(stringify!($name)),
            |accessor: &Accessor<Guest>, (this, $($argument,)*): (Receiver, $($type,)*)| {
                Box::pin(async move {
                    crate::account::yield_if_due().await;
                    let threads = accessor.with(|mut store| store.data_mut().container().threads.clone());
                    let files = accessor.with_getter::<WasiFilesystem>(Guest::filesystem);
                    // If a single file is mounted at the path, the method without a path is called on that file.
                    $(
                        let directory = accessor.with(|mut store| store.data_mut().handle(&this))?;
                        match directory.open_mounted(&$path, links($lookup)).await {
                            Ok(None) => {}
                            Err(error) => return Ok((Err(code(error)),)),
                            Ok(Some(file)) => {
                                let file = accessor.with(|mut store| store.data_mut().add_handle(file, Default::default()))?;
                                let number = file.rep();
                                let call = <WasiFilesystem as HostDescriptorWithStore<Guest>>::$on_file(&files, file, $($passed),*);
                                let result = threads.enter(call).await;
                                accessor.with(|mut store| store.data_mut().remove_handle(number))?;
                                return match result {
                                    Ok(value) => Ok((Ok(value),)),
                                    Err(error) => Ok((Err(error.downcast()?),)),
                                };
                            }
                        }
                    )?
                    let entry = accessor.with(|mut store| store.data_mut().allow_in_place(&this, $access))?;
                    let call = <WasiFilesystem as HostDescriptorWithStore<Guest>>::$name(&files, this, $($argument),*);
                    let result = if entry.is_some() { call.await } else { threads.enter(call).await };
                    if let Some(entry) = entry {
                        accessor.with(|mut store| store.data_mut().restore_entry(entry))?;
                    }
                    match result {
                        Ok(value) => Ok((Ok(value),)),
                        Err(error) => Ok((Err(error.downcast()?),)),
                    }
                })
            },
        )?
    };
}

for_version!();

pub(super) fn define(instance: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    define_changes(instance)?;
    define_others(instance)?;
    define_streams(instance)?;
    instance.func_wrap_concurrent(
        &method("is-same-object"),
        |accessor: &Accessor<Guest>, (this, other): (Receiver, Receiver)| {
            Box::pin(async move {
                let threads = accessor.with(|mut store| store.data_mut().container().threads.clone());
                let files = accessor.with_getter::<WasiFilesystem>(Guest::filesystem);
                let call =
                    <WasiFilesystem as HostDescriptorWithStore<Guest>>::is_same_object(&files, this, other);
                Ok((threads.enter(call).await?,))
            })
        },
    )?;
    type Open = (Receiver, types::PathFlags, String, types::OpenFlags, types::DescriptorFlags);
    instance.func_wrap_concurrent(
        &method("open-at"),
        |accessor: &Accessor<Guest>, (this, lookup, path, open, access): Open| {
            Box::pin(async move {
                let flags = match open_flags(lookup, open, access) {
                    Ok(flags) => flags,
                    Err(code) => return Ok((Err(code),)),
                };
                if !accessor.with(|mut store| reserve_descriptor(&mut store.as_context_mut())) {
                    // There is no error code for too many open files.
                    return Ok((Err(ErrorCode::InsufficientMemory),));
                }
                let directory = accessor.with(|mut store| store.data_mut().handle(&this))?;
                match directory.open_when_ready(path, flags).await {
                    Ok(opened) => Ok((Ok(
                        accessor.with(|mut store| store.data_mut().add_handle(opened.into(), flags))?
                    ),)),
                    Err(error) => Ok((Err(code(error)),)),
                }
            })
        },
    )
}

/// Defines a method that makes one blocking call, and returns no value.
fn change<A: ComponentNamedList + Lift + Send + 'static>(
    instance: &mut LinkerInstance<'_, Guest>,
    name: &str,
    prepare: Prepare<A>,
) -> wasmtime::Result<()> {
    instance.func_wrap_concurrent(&method(name), move |accessor: &Accessor<Guest>, arguments: A| {
        Box::pin(async move {
            let (this, work) = accessor.with(|mut store| prepare(store.data_mut(), arguments))?;
            let handle = accessor.with(|mut store| store.data_mut().handle(&this))?;
            Ok((handle.run(work).await.map_err(code),))
        })
    })
}

fn define_streams(instance: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    instance.func_wrap(
        &method("read-via-stream"),
        |mut store: Store<'_>, (this, offset): (Receiver, u64)| {
            let (end, outcome) = CompletionSender::new(&mut store)?;
            let chunks = match not_directory(store.data().handle(&this)?, Errno::ISDIR) {
                Ok(file) => chunks(file, offset),
                Err(error) => stream::iter([Err(code(error))]).boxed(),
            };
            Ok(((StreamReader::new(&mut store, Reader { items: chunks, end })?, outcome),))
        },
    )?;
    instance.func_wrap(&method("read-directory"), |mut store: Store<'_>, (this,): (Receiver,)| {
        let (end, outcome) = CompletionSender::new(&mut store)?;
        let items = entries(store.data().handle(&this)?);
        Ok(((StreamReader::new(&mut store, Reader { items, end })?, outcome),))
    })?;
    type Write = (Receiver, StreamReader<u8>, u64);
    instance.func_wrap(&method("write-via-stream"), |store: Store<'_>, (this, data, offset): Write| {
        write(store, &this, data, Position::At(offset))
    })?;
    instance.func_wrap(
        &method("append-via-stream"),
        |store: Store<'_>, (this, data): (Receiver, StreamReader<u8>)| {
            write(store, &this, data, Position::End)
        },
    )
}

/// Tells the guest how a stream has ended: well, unless it has failed before it is dropped.
struct CompletionSender(Option<oneshot::Sender<StreamOutcome>>);

impl CompletionSender {
    fn new(store: &mut Store<'_>) -> wasmtime::Result<(Self, FutureReader<StreamOutcome>)> {
        let (sender, receiver) = oneshot::channel();
        Ok((Self(Some(sender)), FutureReader::new(store, receiver)?))
    }

    fn close(&mut self, outcome: StreamOutcome) -> StreamResult {
        if let Some(sender) = self.0.take() {
            // The guest may have dropped the future.
            let _ = sender.send(outcome);
        }
        StreamResult::Dropped
    }
}

impl Drop for CompletionSender {
    fn drop(&mut self) {
        self.close(Ok(()));
    }
}

fn chunks(file: Arc<Handle>, offset: u64) -> BoxStream<'static, Result<BytesMut, ErrorCode>> {
    let next = |(file, offset): (Arc<Handle>, u64)| async move {
        let bytes = file.read(offset, READ_BYTES).await.map_err(code)?;
        if bytes.is_empty() {
            return Ok(None);
        }
        let offset = offset.saturating_add(bytes.len() as u64);
        Ok::<_, ErrorCode>(Some((BytesMut::from(Bytes::from(bytes)), (file, offset))))
    };
    stream::try_unfold((file, offset), next).boxed()
}

/// The entries of a directory. No thread waits while the guest does not read them.
fn entries(directory: Arc<Handle>) -> BoxStream<'static, Result<DirectoryEntry, ErrorCode>> {
    type Batch = VecDeque<Result<DirectoryEntry, ErrorCode>>;
    let next = |(directory, mut listing, mut batch): (Arc<Handle>, Option<ReadDir>, Batch)| async move {
        if batch.is_empty() {
            let read = directory.run(|directory| {
                directory.check_directory()?;
                let mut listing = match listing {
                    Some(listing) => listing,
                    None => cap_primitives::fs::read_base_dir(directory)?,
                };
                let present = listing.by_ref().filter_map(|entry| examine(entry).transpose());
                let batch: Batch =
                    present.take(ENTRIES_PER_READ).map(|entry| entry.map(describe).map_err(code)).collect();
                Ok((Some(listing), batch))
            });
            (listing, batch) = read.await.map_err(code)?;
        }
        Ok::<_, ErrorCode>(batch.pop_front().transpose()?.map(|entry| (entry, (directory, listing, batch))))
    };
    stream::try_unfold((directory, None, Batch::new()), next).boxed()
}

fn describe((name, metadata): (String, Metadata)) -> DirectoryEntry {
    let type_ = match metadata.file_type() {
        found if found.is_dir() => DescriptorType::Directory,
        found if found.is_symlink() => DescriptorType::SymbolicLink,
        found if found.is_file() => DescriptorType::RegularFile,
        found if found.is_block_device() => DescriptorType::BlockDevice,
        found if found.is_char_device() => DescriptorType::CharacterDevice,
        _ => DescriptorType::Other(None),
    };
    DirectoryEntry { type_, name }
}

/// Passes a file's chunks or a directory's entries to the guest. A cancelled read goes on at the next one.
struct Reader<T> {
    items: BoxStream<'static, Result<T, ErrorCode>>,
    end: CompletionSender,
}

impl<T> Reader<T> {
    fn poll_item(
        &mut self,
        cx: &mut Context<'_>,
        finish: bool,
        deliver: impl FnOnce(T),
    ) -> Poll<StreamResult> {
        Poll::Ready(match self.items.poll_next_unpin(cx) {
            Poll::Ready(Some(Ok(item))) => {
                deliver(item);
                StreamResult::Completed
            }
            Poll::Ready(Some(Err(code))) => self.end.close(Err(code)),
            Poll::Ready(None) => self.end.close(Ok(())),
            Poll::Pending if finish => StreamResult::Cancelled,
            Poll::Pending => return Poll::Pending,
        })
    }
}

impl StreamProducer<Guest> for Reader<BytesMut> {
    type Item = u8;
    type Buffer = BytesMut;

    fn poll_produce<'a>(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        _: Store<'a>,
        mut destination: Destination<'a, u8, BytesMut>,
        finish: bool,
    ) -> Poll<wasmtime::Result<StreamResult>> {
        self.poll_item(cx, finish, |bytes| destination.set_buffer(bytes)).map(Ok)
    }
}

impl StreamProducer<Guest> for Reader<DirectoryEntry> {
    type Item = DirectoryEntry;
    type Buffer = Option<DirectoryEntry>;

    fn poll_produce<'a>(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut store: Store<'a>,
        mut destination: Destination<'a, DirectoryEntry, Self::Buffer>,
        finish: bool,
    ) -> Poll<wasmtime::Result<StreamResult>> {
        if destination.remaining(&mut store) == Some(0) {
            return Poll::Ready(Ok(StreamResult::Completed));
        }
        self.poll_item(cx, finish, |entry| destination.set_buffer(Some(entry))).map(Ok)
    }
}

fn write(
    mut store: Store<'_>,
    this: &Receiver,
    mut data: StreamReader<u8>,
    position: Position,
) -> wasmtime::Result<(FutureReader<StreamOutcome>,)> {
    let file = store.data().handle(this)?;
    let (mut end, outcome) = CompletionSender::new(&mut store)?;
    match file.check_writable() {
        Ok(()) => data.pipe(&mut store, Writer { file, position, writing: None, end })?,
        Err(error) => {
            data.close(&mut store)?;
            end.close(Err(code(error)));
        }
    }
    Ok((outcome,))
}

/// Writes the guest's stream to a file.
struct Writer {
    file: Arc<Handle>,
    position: Position,
    writing: Option<BoxFuture<'static, io::Result<(usize, u64)>>>,
    end: CompletionSender,
}

impl StreamConsumer<Guest> for Writer {
    type Item = u8;

    fn poll_consume(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        store: Store<'_>,
        source: Source<'_, u8>,
        finish: bool,
    ) -> Poll<wasmtime::Result<StreamResult>> {
        let this = self.get_mut();
        let mut source = source.as_direct(store);
        let writing = this.writing.get_or_insert_with(|| {
            let file = this.file.clone();
            let position = this.position;
            let offered = source.remaining();
            let bytes = Bytes::copy_from_slice(offered.get(..CHUNK).unwrap_or(offered));
            async move { file.write(position, bytes).await }.boxed()
        });
        let result = match writing.poll_unpin(cx) {
            Poll::Ready(Ok((count, _))) => {
                source.mark_read(count);
                this.position = this.position.after(count);
                StreamResult::Completed
            }
            Poll::Ready(Err(error)) => this.end.close(Err(code(error))),
            // Only a write to a pipe is sure not to have begun.
            Poll::Pending if finish && this.file.kind == FileKind::Pipe => StreamResult::Cancelled,
            Poll::Pending => return Poll::Pending,
        };
        this.writing = None;
        Poll::Ready(Ok(result))
    }
}
