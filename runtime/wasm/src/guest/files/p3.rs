//! `wasi:filesystem/types` of WASI 0.3.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use rustix::fs::FileType;
use rustix::io::Errno;
use sampan_wasi::Slot;
use tokio::sync::oneshot;
use wasmtime::component::{
    Accessor, ComponentNamedList, Destination, FutureReader, Lift, LinkerInstance, Lower, Source,
    StreamConsumer, StreamProducer, StreamReader, StreamResult,
};
use wasmtime::{AsContextMut as _, StoreContextMut};
use wasmtime_wasi::p3::bindings::filesystem::types::{
    self, DescriptorType, DirectoryEntry, ErrorCode, Instant,
};

use super::methods::{for_version, method};
use super::streams::CHUNK;
use super::{Descriptor, Receiver, method_name, open_at, relative};
use crate::account::count_asynchronous_streams;
use crate::fs::lock::DotLocks;
use crate::fs::{
    FileId, FileKind, LastLink, Listed, Metadata, NewTime, OpenFlags, Position, Times, Timestamp,
};
use crate::guest::{Guest, HasGuest as _};

/// The bytes of one read. They are kept until the guest takes them.
const READ_BYTES: usize = 16 << 10;

type Store<'a> = StoreContextMut<'a, Slot>;
/// How a stream has ended.
type StreamOutcome = Result<(), ErrorCode>;

for_version!();

pub(super) fn define(instance: &mut LinkerInstance<'_, Slot>) -> wasmtime::Result<()> {
    define_metadata(instance)?;
    define_names(instance)?;
    define_streams(instance)?;
    instance.func_wrap_concurrent(
        &method_name("is-same-object"),
        |accessor: &Accessor<Slot>, (this, other): (Receiver, Receiver)| {
            let id = move |file| {
                accessor.with(|mut store| store.data_mut().guest_mut().descriptor(file).map(|file| file.id()))
            };
            let ids = id(&this).and_then(|this| Ok((this, id(&other)?)));
            Box::pin(async move { ids.map(|(this, other)| (this == other,)) })
        },
    )?;
    instance.func_wrap_concurrent(
        &method_name("open-at"),
        |accessor: &Accessor<Slot>, (this, lookup, path, open, access): Open| {
            Box::pin(async move {
                let flags = open_flags(lookup, open, access);
                let opening = accessor.with(|mut access| {
                    let mut store = access.as_context_mut();
                    count_asynchronous_streams(&mut store)?;
                    open_at(&mut store, &this, path, flags)
                })?;
                match opening.await {
                    Ok(opened) => {
                        Ok((Ok(accessor.with(|mut store| store.data_mut().guest_mut().table.push(opened))?),))
                    }
                    Err(error) => Ok((Err(code(&error)),)),
                }
            })
        },
    )
}

/// Defines a method that does not need the store once it has begun.
fn define_method<A, R, F>(
    instance: &mut LinkerInstance<'_, Slot>,
    name: &str,
    begin: fn(&mut Guest, A) -> wasmtime::Result<F>,
) -> wasmtime::Result<()>
where
    A: ComponentNamedList + Lift + Send + 'static,
    (Result<R, ErrorCode>,): ComponentNamedList + Lower + 'static,
    F: Future<Output = io::Result<R>> + Send + 'static,
{
    instance.func_wrap_concurrent(&method_name(name), move |accessor: &Accessor<Slot>, arguments: A| {
        Box::pin(async move {
            let call = accessor.with(|mut store| begin(store.data_mut().guest_mut(), arguments))?;
            Ok((call.await.map_err(|error| code(&error)),))
        })
    })
}

fn file_type(kind: FileType) -> DescriptorType {
    match kind {
        FileType::RegularFile => DescriptorType::RegularFile,
        FileType::Directory => DescriptorType::Directory,
        FileType::Symlink => DescriptorType::SymbolicLink,
        FileType::Fifo => DescriptorType::Fifo,
        FileType::CharacterDevice => DescriptorType::CharacterDevice,
        FileType::BlockDevice => DescriptorType::BlockDevice,
        FileType::Socket => DescriptorType::Socket,
        FileType::Unknown => DescriptorType::Other(None),
    }
}

#[allow(clippy::unnecessary_wraps, reason = "that of WASI 0.2 can fail")]
fn instant(time: Timestamp) -> Option<Instant> {
    Some(Instant { seconds: time.seconds, nanoseconds: time.nanoseconds })
}

#[allow(clippy::unnecessary_wraps, reason = "that of WASI 0.2 can fail")]
fn timestamp(time: Instant) -> io::Result<Timestamp> {
    Ok(Timestamp { seconds: time.seconds, nanoseconds: time.nanoseconds })
}

fn define_streams(instance: &mut LinkerInstance<'_, Slot>) -> wasmtime::Result<()> {
    instance.func_wrap(
        &method_name("read-via-stream"),
        |mut store: Store<'_>, (this, offset): (Receiver, u64)| {
            let (end, outcome) = CompletionSender::new(&mut store)?;
            let items = chunks(store.data().guest().descriptor(&this)?, offset);
            Ok(((StreamReader::new(&mut store, Reader { items, end })?, outcome),))
        },
    )?;
    instance.func_wrap(&method_name("read-directory"), |mut store: Store<'_>, (this,): (Receiver,)| {
        let (end, outcome) = CompletionSender::new(&mut store)?;
        let items = entries(store.data().guest().descriptor(&this)?);
        Ok(((StreamReader::new(&mut store, Reader { items, end })?, outcome),))
    })?;
    type Write = (Receiver, StreamReader<u8>, u64);
    instance
        .func_wrap(&method_name("write-via-stream"), |store: Store<'_>, (this, data, offset): Write| {
            write(store, &this, data, Position::At(offset))
        })?;
    instance.func_wrap(
        &method_name("append-via-stream"),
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

fn chunks(file: Descriptor, offset: u64) -> BoxStream<'static, io::Result<BytesMut>> {
    let next = |(file, offset): (Descriptor, u64)| async move {
        let bytes = file.read(offset, READ_BYTES).await?;
        if bytes.is_empty() {
            return Ok(None);
        }
        let offset = offset.saturating_add(bytes.len() as u64);
        Ok(Some((BytesMut::from(Bytes::from(bytes)), (file, offset))))
    };
    stream::try_unfold((file, offset), next).boxed()
}

fn entries(directory: Descriptor) -> BoxStream<'static, io::Result<DirectoryEntry>> {
    let listed = async move { directory.list().await };
    listed.map_ok(|entries| stream::iter(entries).map(directory_entry)).try_flatten_stream().boxed()
}

/// Passes a file's chunks or a directory's entries to the guest. A cancelled read goes on at the next one.
struct Reader<T> {
    items: BoxStream<'static, io::Result<T>>,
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
            Poll::Ready(Some(Err(error))) => self.end.close(Err(code(&error))),
            Poll::Ready(None) => self.end.close(Ok(())),
            Poll::Pending if finish => StreamResult::Cancelled,
            Poll::Pending => return Poll::Pending,
        })
    }
}

impl StreamProducer<Slot> for Reader<BytesMut> {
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

impl StreamProducer<Slot> for Reader<DirectoryEntry> {
    type Item = DirectoryEntry;
    type Buffer = Option<DirectoryEntry>;

    fn poll_produce<'a>(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut store: Store<'a>,
        mut destination: Destination<'a, DirectoryEntry, Self::Buffer>,
        finish: bool,
    ) -> Poll<wasmtime::Result<StreamResult>> {
        if destination.remaining(&mut store)? == Some(0) {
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
    let file = store.data().guest().descriptor(this)?;
    let (mut end, outcome) = CompletionSender::new(&mut store)?;
    match file.check_writable() {
        Ok(()) => data.pipe(&mut store, Writer { file, position, writing: None, end })?,
        Err(error) => {
            data.close(&mut store)?;
            end.close(Err(code(&error)));
        }
    }
    Ok((outcome,))
}

/// Writes the guest's stream to a file.
struct Writer {
    file: Descriptor,
    position: Position,
    writing: Option<BoxFuture<'static, io::Result<(usize, u64)>>>,
    end: CompletionSender,
}

impl StreamConsumer<Slot> for Writer {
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
        let offered = source.remaining()?;
        let writing = this.writing.get_or_insert_with(|| {
            let file = this.file.clone();
            let position = this.position;
            let bytes = Bytes::copy_from_slice(offered.get(..CHUNK).unwrap_or(offered));
            async move { file.write(position, bytes).await }.boxed()
        });
        let result = match writing.poll_unpin(cx) {
            Poll::Ready(Ok((count, _))) => {
                source.mark_read(count);
                this.position = this.position.after(count);
                StreamResult::Completed
            }
            Poll::Ready(Err(error)) => this.end.close(Err(code(&error))),
            // Only a write to a pipe is sure not to have begun.
            Poll::Pending if finish && this.file.is(FileKind::Pipe) => StreamResult::Cancelled,
            Poll::Pending => return Poll::Pending,
        };
        this.writing = None;
        Poll::Ready(Ok(result))
    }
}
