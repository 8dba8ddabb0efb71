//! `wasi:filesystem/types` of WASI 0.2.

use std::io;

use rustix::io::Errno;
use wasmtime::StoreContextMut;
use wasmtime::component::{ComponentNamedList, Lift, LinkerInstance, Resource};
use wasmtime_wasi::filesystem::WasiFilesystemView as _;
use wasmtime_wasi::p2::bindings::filesystem::types::{
    self, ErrorCode, HostDescriptor, HostDirectoryEntryStream as _,
};
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream};

use super::streams::{CHUNK, Input, Output};
use super::{Prepare, Receiver, for_version, method, not_directory, operation};
use crate::account::reserve_descriptor;
use crate::fs::Position;
use crate::guest::Guest;

type Store<'a> = StoreContextMut<'a, Guest>;
type Listing = Resource<types::DirectoryEntryStream>;
type Lowered<T> = wasmtime::Result<(Result<T, ErrorCode>,)>;

/// Runs wasmtime's method; on the container's threads if it may block.
macro_rules! delegate {
    (
        $instance:ident, $name:ident($($argument:ident: $type:ty),*), $access:expr
        $(, mounted($path:ident, $lookup:ident) => $on_file:ident($($passed:ident),*))?
    ) => {
        $instance.func_wrap_async(
            &method(stringify!($name)),
            |mut store: Store<'_>, (this, $($argument,)*): (Receiver, $($type,)*)| {
                Box::new(async move {
                    crate::account::yield_if_due().await;
                    let guest = store.data_mut();
                    let threads = guest.container().threads.clone();
                    // If a single file is mounted at the path, the method without a path is called on that file.
                    $(
                        let directory = guest.handle(&this)?;
                        match directory.open_mounted(&$path, links($lookup)).await {
                            Ok(None) => {}
                            Err(error) => return Ok((Err(code(error)),)),
                            Ok(Some(file)) => {
                                let file = guest.add_handle(file, Default::default())?;
                                let number = file.rep();
                                let result = threads.enter(HostDescriptor::$on_file(&mut guest.filesystem(), file, $($passed),*)).await;
                                guest.remove_handle(number)?;
                                return match result {
                                    Ok(value) => Ok((Ok(value),)),
                                    Err(error) => Ok((Err(error.downcast()?),)),
                                };
                            }
                        }
                    )?
                    let entry = guest.allow_in_place(&this, $access)?;
                    let mut files = guest.filesystem();
                    let call = HostDescriptor::$name(&mut files, this, $($argument),*);
                    let result = if entry.is_some() { call.await } else { threads.enter(call).await };
                    if let Some(entry) = entry {
                        guest.restore_entry(entry)?;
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
    define_data(instance)?;
    delegate!(instance, read_directory(), super::Access::Other);
    instance.func_wrap_async(
        "[method]directory-entry-stream.read-directory-entry",
        |store: Store<'_>, (listing,): (Listing,)| Box::new(next_entry(store, listing)),
    )?;
    instance.func_wrap_async(
        &method("is-same-object"),
        |mut store: Store<'_>, (this, other): (Receiver, Receiver)| {
            Box::new(async move {
                let threads = store.data().container().threads.clone();
                Ok((threads.enter(store.data_mut().filesystem().is_same_object(this, other)).await?,))
            })
        },
    )?;
    instance.func_wrap_async(&method("open-at"), |store: Store<'_>, arguments: Open| {
        Box::new(open_at(store, arguments))
    })
}

/// Leaves out the entries that were removed while wasmtime read the directory, for which it has kept an error.
async fn next_entry(mut store: Store<'_>, listing: Listing) -> Lowered<Option<types::DirectoryEntry>> {
    loop {
        match store.data_mut().filesystem().read_directory_entry(Resource::new_borrow(listing.rep())).await {
            Ok(entry) => return Ok((Ok(entry),)),
            Err(error) => match error.downcast()? {
                ErrorCode::NoEntry => {}
                code => return Ok((Err(code),)),
            },
        }
    }
}

type Open = (Receiver, types::PathFlags, String, types::OpenFlags, types::DescriptorFlags);

async fn open_at(mut store: Store<'_>, (this, lookup, path, open, access): Open) -> Lowered<Receiver> {
    let flags = match open_flags(lookup, open, access) {
        Ok(flags) => flags,
        Err(code) => return Ok((Err(code),)),
    };
    if !reserve_descriptor(&mut store) {
        // There is no error code for too many open files.
        return Ok((Err(ErrorCode::InsufficientMemory),));
    }
    let directory = store.data().handle(&this)?;
    match directory.open_when_ready(path, flags).await {
        Ok(opened) => Ok((Ok(store.data_mut().add_handle(opened.into(), flags)?),)),
        Err(error) => Ok((Err(code(error)),)),
    }
}

/// Defines `open-at` of the release candidate of 2023-10-18, whose last argument Spin ignores too.
pub(super) fn define_open_with_modes(instance: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    wasmtime::component::flags! {
        Modes {
            #[component(name = "readable")]
            const READABLE;
            #[component(name = "writable")]
            const WRITABLE;
            #[component(name = "executable")]
            const EXECUTABLE;
        }
    }
    type WithModes = (Receiver, types::PathFlags, String, types::OpenFlags, types::DescriptorFlags, Modes);
    instance.func_wrap_async(
        &method("open-at"),
        |store: Store<'_>, (this, lookup, path, open, access, _): WithModes| {
            Box::new(open_at(store, (this, lookup, path, open, access)))
        },
    )
}

/// Defines a method that makes one blocking call, and returns no value.
fn change<A: ComponentNamedList + Lift + Send + 'static>(
    instance: &mut LinkerInstance<'_, Guest>,
    name: &str,
    prepare: Prepare<A>,
) -> wasmtime::Result<()> {
    instance.func_wrap_async(&method(name), move |store: Store<'_>, arguments: A| {
        let guest = store.data();
        let prepared = prepare(guest, arguments).and_then(|(this, work)| Ok((guest.handle(&this)?, work)));
        Box::new(async move {
            let (handle, work) = prepared?;
            Ok((handle.run(work).await.map_err(code),))
        })
    })
}

fn define_data(instance: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    instance.func_wrap_async(
        &method("read"),
        |store: Store<'_>, (this, length, offset): (Receiver, u64, u64)| {
            let handle = store.data().handle(&this);
            Box::new(async move {
                let most = length.min(CHUNK as u64) as usize;
                let file = not_directory(handle?, Errno::BADF);
                let read = match file {
                    Ok(file) => file.read(offset, most).await,
                    Err(error) => Err(error),
                };
                let with_end = |bytes: Vec<u8>| {
                    let is_end = bytes.is_empty();
                    (bytes, is_end)
                };
                Ok((read.map(with_end).map_err(code),))
            })
        },
    )?;
    instance.func_wrap_async(
        &method("write"),
        |store: Store<'_>, (this, bytes, offset): (Receiver, Vec<u8>, u64)| {
            let handle = store.data().handle(&this);
            Box::new(async move {
                let written = handle?.write_fitting(Position::At(offset), bytes.into()).await;
                Ok((written.map(|count| count as u64).map_err(code),))
            })
        },
    )?;
    instance.func_wrap(
        &method("read-via-stream"),
        |mut store: Store<'_>, (this, offset): (Receiver, u64)| {
            let file = not_directory(store.data().handle(&this)?, Errno::ISDIR);
            let stream = file.map(|file| Box::new(Input::new(file, offset..u64::MAX)) as DynInputStream);
            push_stream(store.data_mut(), stream)
        },
    )?;
    instance.func_wrap(
        &method("write-via-stream"),
        |mut store: Store<'_>, (this, offset): (Receiver, u64)| {
            output(store.data_mut(), &this, Position::At(offset))
        },
    )?;
    instance.func_wrap(&method("append-via-stream"), |mut store: Store<'_>, (this,): (Receiver,)| {
        output(store.data_mut(), &this, Position::End)
    })
}

fn output(guest: &mut Guest, this: &Receiver, position: Position) -> Lowered<Resource<DynOutputStream>> {
    let file = guest.handle(this)?;
    let stream = file.check_writable().map(|()| Box::new(Output::new(file, position)) as DynOutputStream);
    push_stream(guest, stream)
}

fn push_stream<T: Send + 'static>(guest: &mut Guest, stream: io::Result<T>) -> Lowered<Resource<T>> {
    match stream {
        Ok(stream) => Ok((Ok(guest.table().push(stream)?),)),
        Err(error) => Ok((Err(code(error)),)),
    }
}
