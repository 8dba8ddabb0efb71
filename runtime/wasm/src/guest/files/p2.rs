//! `wasi:filesystem/types` of WASI 0.2.

use std::io;

use rustix::fs::FileType;
use rustix::io::Errno;
use sampan_wasi::Slot;
use wasmtime::StoreContextMut;
use wasmtime::component::{ComponentNamedList, Lift, LinkerInstance, Lower, Resource};
use wasmtime_wasi::p2::bindings::filesystem::types::{self, Datetime, DescriptorType, ErrorCode};

use super::methods::{for_version, method};
use super::streams::CHUNK;
use super::{Descriptor, Receiver, define_resource, method_name, relative};
use crate::fs::lock::DotLocks;
use crate::fs::{
    FileId, FileKind, LastLink, Listed, Metadata, NewTime, OpenFlags, Position, Times, Timestamp,
};
use crate::guest::{Guest, HasGuest as _};

type Store<'a> = StoreContextMut<'a, Slot>;
type Lowered<T> = wasmtime::Result<(Result<T, ErrorCode>,)>;
/// The entries of a directory that the guest has not fetched yet.
type Listing = std::vec::IntoIter<Listed>;

for_version!();

pub(super) fn define(instance: &mut LinkerInstance<'_, Slot>) -> wasmtime::Result<()> {
    define_metadata(instance)?;
    define_names(instance)?;
    define_data(instance)?;
    define_listing(instance)?;
    instance.func_wrap(
        &method_name("is-same-object"),
        |store: Store<'_>, (this, other): (Receiver, Receiver)| {
            Ok((
                store.data().guest().descriptor(&this)?.id() == store.data().guest().descriptor(&other)?.id(),
            ))
        },
    )?;
    instance.func_wrap(
        "filesystem-error-code",
        |store: Store<'_>, (error,): (Resource<wasmtime::Error>,)| {
            Ok((store.data().guest().table.get(&error)?.downcast_ref().map(code),))
        },
    )?;
    instance.func_wrap_async(&method_name("open-at"), |store: Store<'_>, arguments: Open| {
        Box::new(open_at(store, arguments))
    })
}

async fn open_at(mut store: Store<'_>, (this, lookup, path, open, access): Open) -> Lowered<Receiver> {
    let opened = super::open_at(&mut store, &this, path, open_flags(lookup, open, access))?.await;
    push(store, opened)
}

/// Defines `open-at` of the release candidate of 2023-10-18, whose last argument Spin ignores too.
pub(super) fn define_open_with_modes(instance: &mut LinkerInstance<'_, Slot>) -> wasmtime::Result<()> {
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
        &method_name("open-at"),
        |store: Store<'_>, (this, lookup, path, open, access, _): WithModes| {
            Box::new(open_at(store, (this, lookup, path, open, access)))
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
    instance.func_wrap_async(&method_name(name), move |mut store: Store<'_>, arguments: A| {
        let call = begin(store.data_mut().guest_mut(), arguments);
        Box::new(async move { Ok((call?.await.map_err(|error| code(&error)),)) })
    })
}

fn define_data(instance: &mut LinkerInstance<'_, Slot>) -> wasmtime::Result<()> {
    method!(instance, "read", |this, length: u64, offset: u64| {
        let bytes = this.read(offset, length.min(CHUNK as u64) as usize).await?;
        let is_end = bytes.is_empty();
        Ok((bytes, is_end))
    });
    method!(instance, "write", |this, bytes: Vec<u8>, offset: u64| {
        Ok(this.write_fitting(Position::At(offset), bytes.into()).await?.0 as u64)
    });
    instance.func_wrap(
        &method_name("read-via-stream"),
        |store: Store<'_>, (this, offset): (Receiver, u64)| {
            let stream = store.data().guest().descriptor(&this)?.into_input(offset);
            push(store, stream)
        },
    )?;
    instance.func_wrap(
        &method_name("write-via-stream"),
        |store: Store<'_>, (this, offset): (Receiver, u64)| {
            let stream = store.data().guest().descriptor(&this)?.into_output(Position::At(offset));
            push(store, stream)
        },
    )?;
    instance.func_wrap(&method_name("append-via-stream"), |store: Store<'_>, (this,): (Receiver,)| {
        let stream = store.data().guest().descriptor(&this)?.into_output(Position::End);
        push(store, stream)
    })
}

fn define_listing(instance: &mut LinkerInstance<'_, Slot>) -> wasmtime::Result<()> {
    define_resource::<Listing>(instance, "directory-entry-stream")?;
    instance.func_wrap_async(&method_name("read-directory"), |store: Store<'_>, (this,): (Receiver,)| {
        Box::new(async move {
            let directory = store.data().guest().descriptor(&this)?;
            let listing = directory.list().await.map(Vec::into_iter);
            push::<Listing>(store, listing)
        })
    })?;
    instance.func_wrap(
        "[method]directory-entry-stream.read-directory-entry",
        |mut store: Store<'_>, (listing,): (Resource<Listing>,)| {
            let next = store.data_mut().guest_mut().table.get_mut(&listing)?.next();
            Ok((next.map(directory_entry).transpose().map_err(|error| code(&error)),))
        },
    )
}

/// Gives the guest a new resource, or the error.
fn push<T: Send + 'static>(mut store: Store<'_>, resource: io::Result<T>) -> Lowered<Resource<T>> {
    match resource {
        Ok(resource) => Ok((Ok(store.data_mut().guest_mut().table.push(resource)?),)),
        Err(error) => Ok((Err(code(&error)),)),
    }
}

fn file_type(kind: FileType) -> DescriptorType {
    match kind {
        FileType::RegularFile => DescriptorType::RegularFile,
        FileType::Directory => DescriptorType::Directory,
        FileType::Symlink => DescriptorType::SymbolicLink,
        FileType::Fifo => DescriptorType::Fifo,
        FileType::CharacterDevice => DescriptorType::CharacterDevice,
        FileType::BlockDevice => DescriptorType::BlockDevice,
        // The adapter for preview 1 traps on the type `socket`.
        FileType::Socket | FileType::Unknown => DescriptorType::Unknown,
    }
}

/// `None` for a time before 1970.
fn instant(time: Timestamp) -> Option<Datetime> {
    Some(Datetime { seconds: time.seconds.try_into().ok()?, nanoseconds: time.nanoseconds })
}

fn timestamp(time: Datetime) -> io::Result<Timestamp> {
    let seconds = time.seconds.try_into().map_err(|_| Errno::OVERFLOW)?;
    Ok(Timestamp { seconds, nanoseconds: time.nanoseconds })
}
