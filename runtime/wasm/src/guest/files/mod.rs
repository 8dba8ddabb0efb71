//! WASI's functions for files, in place of wasmtime's, which would block the threads of all guests and count nothing.
//!
//! Those that open, read, write or change names use a [`Handle`]. All others remain wasmtime's, and run on the
//! container's threads if they may block; for them each handle has an [`mod@entry`] with the same file in wasmtime's table.

mod entry;
mod listing;
mod p1;
mod p2;
mod p3;
mod streams;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use rustix::io::Errno;
use wasmtime::StoreContextMut;
use wasmtime::component::{Linker, LinkerInstance, Resource, ResourceType};
use wasmtime_wasi::filesystem::{Descriptor, WasiFilesystem, WasiFilesystemView as _};
use wasmtime_wasi::p2::bindings::filesystem::types;

use self::entry::{Access, Thread, entry, flags_of_mount, move_to_guest_thread};
pub(crate) use self::p1::{CoreFiles, add_to_core_linker};
pub(crate) use self::streams::Input;
use super::{Guest, P2_VERSION, P3_VERSION};
use crate::fs::{FileKind, Handle, OpenFlags};

/// A component's handles.
#[derive(Default)]
pub(crate) struct Files {
    /// By the numbers of their resources.
    open: HashMap<u32, Arc<Handle>>,
    /// Its preopened directories. They are opened when it first asks for them, which many requests never do.
    preopens: Vec<Arc<Handle>>,
}

/// Replaces the functions of WASI 0.2 and 0.3.
///
/// # Errors
/// When the linker does not allow shadowing.
pub(crate) fn add_to_linker(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    p2::define(&mut common(linker, P2_VERSION)?)?;
    if linker.engine().get_concurrency_support() {
        p3::define(&mut common(linker, P3_VERSION)?)?;
    }
    Ok(())
}

/// Defines `wasi:filesystem/types` of the release candidate of 2023-10-18.
///
/// # Errors
/// As above.
pub(crate) fn define_2023_10_18(instance: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    types::add_to_linker_instance::<_, WasiFilesystem>(instance, Guest::filesystem)?;
    define_descriptor(instance)?;
    p2::define(instance)?;
    p2::define_open_with_modes(instance)
}

/// Defines what both versions have in common; returns the interface `types`.
fn common<'a>(linker: &'a mut Linker<Guest>, version: &str) -> wasmtime::Result<LinkerInstance<'a, Guest>> {
    linker.instance(&format!("wasi:filesystem/preopens@{version}"))?.func_wrap_async(
        "get-directories",
        |mut store: StoreContextMut<'_, Guest>, (): ()| {
            Box::new(async move { Ok((store.data_mut().directories().await?,)) })
        },
    )?;
    let mut types = linker.instance(&format!("wasi:filesystem/types@{version}"))?;
    define_descriptor(&mut types)?;
    Ok(types)
}

fn define_descriptor(types: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    types.resource("descriptor", ResourceType::host::<Descriptor>(), |mut store, rep| {
        store.data_mut().remove_handle(rep)
    })
}

impl Guest {
    /// Gives the guest its preopened directories, with their paths.
    async fn directories(&mut self) -> wasmtime::Result<Vec<(Resource<Descriptor>, String)>> {
        let launch = self.launch.clone();
        if self.files.preopens.is_empty() {
            self.files.preopens = launch.open_directories().await?;
        }
        let mut directories = Vec::new();
        for (preopen, handle) in launch.files.preopens.iter().zip(self.files.preopens.clone()) {
            let flags = flags_of_mount(&handle);
            directories.push((self.add_handle(handle, flags)?, preopen.guest.clone()));
        }
        Ok(directories)
    }

    /// Lets wasmtime's next call on a descriptor run on this thread, if it cannot block. Then returns the entry that
    /// [`Self::restore_entry`] must put back.
    fn allow_in_place(
        &mut self,
        this: &Receiver,
        access: Access<'_>,
    ) -> wasmtime::Result<Option<(u32, Descriptor)>> {
        let handle = self.handle(this)?;
        Ok(match access.thread(&handle) {
            Thread::Guest => Some((this.rep(), move_to_guest_thread(self.table().get_mut(this)?, &handle)?)),
            Thread::Files => None,
        })
    }

    fn restore_entry(&mut self, (number, entry): (u32, Descriptor)) -> wasmtime::Result<()> {
        *self.table().get_mut(&Receiver::new_borrow(number))? = entry;
        Ok(())
    }

    fn handle(&self, descriptor: &Resource<Descriptor>) -> wasmtime::Result<Arc<Handle>> {
        self.files
            .open
            .get(&descriptor.rep())
            .cloned()
            .ok_or_else(|| wasmtime::Error::msg("unknown file descriptor"))
    }

    /// Removes a descriptor. The handle is dropped last, since it decides where the file is closed.
    fn remove_handle(&mut self, number: u32) -> wasmtime::Result<()> {
        self.table().delete(Resource::<Descriptor>::new_own(number))?;
        self.files.open.remove(&number);
        Ok(())
    }

    /// Gives the guest a file that was opened with these flags.
    fn add_handle(
        &mut self,
        handle: Arc<Handle>,
        flags: OpenFlags,
    ) -> wasmtime::Result<Resource<Descriptor>> {
        let resource = self.table().push(entry(&handle, flags)?)?;
        self.files.open.insert(resource.rep(), handle);
        Ok(resource)
    }
}

/// The handle, unless it is a directory: then the error.
fn not_directory(handle: Arc<Handle>, error: Errno) -> io::Result<Arc<Handle>> {
    if handle.kind == FileKind::Directory { Err(error.into()) } else { Ok(handle) }
}

/// Defines, for the bindings of one version, the conversions of errors and flags, and the operations on names.
macro_rules! for_version {
    () => {
        /// wasmtime reports some errors as `io` that programs must tell apart.
        pub(super) fn code(error: std::io::Error) -> types::ErrorCode {
            match error.kind() {
                std::io::ErrorKind::CrossesDevices => types::ErrorCode::CrossDevice,
                std::io::ErrorKind::ReadOnlyFilesystem => types::ErrorCode::ReadOnly,
                std::io::ErrorKind::QuotaExceeded => types::ErrorCode::Quota,
                _ => error.into(),
            }
        }

        pub(super) fn open_flags(
            lookup: types::PathFlags,
            open: types::OpenFlags,
            access: types::DescriptorFlags,
        ) -> Result<crate::fs::OpenFlags, types::ErrorCode> {
            use types::DescriptorFlags as Access;
            if access.intersects(Access::FILE_INTEGRITY_SYNC | Access::DATA_INTEGRITY_SYNC | Access::REQUESTED_WRITE_SYNC) {
                return Err(types::ErrorCode::Unsupported);
            }
            Ok(crate::fs::OpenFlags {
                read: access.contains(Access::READ),
                write: access.contains(Access::WRITE),
                create: open.contains(types::OpenFlags::CREATE),
                exclusive: open.contains(types::OpenFlags::EXCLUSIVE),
                truncate: open.contains(types::OpenFlags::TRUNCATE),
                directory: open.contains(types::OpenFlags::DIRECTORY),
                follow: lookup.contains(types::PathFlags::SYMLINK_FOLLOW),
            })
        }

        fn define_changes(instance: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
            change(instance, "set-size", |_, (this, size): (Receiver, u64)| {
                Ok((this, operation(move |file| file.resize(size))))
            })?;
            change(instance, "create-directory-at", |_, (this, path): (Receiver, String)| {
                Ok((this, operation(move |directory| directory.create_directory(path.as_ref()))))
            })?;
            change(instance, "remove-directory-at", |_, (this, path): (Receiver, String)| {
                Ok((this, operation(move |directory| directory.remove_directory(path.as_ref()))))
            })?;
            change(instance, "unlink-file-at", |_, (this, path): (Receiver, String)| {
                Ok((this, operation(move |directory| directory.remove_file(path.as_ref()))))
            })?;
            change(instance, "symlink-at", |_, (this, target, path): (Receiver, String, String)| {
                Ok((this, operation(move |directory| directory.symlink(target.as_ref(), path.as_ref()))))
            })?;
            change(instance, "rename-at", |guest, (this, path, to, new): (Receiver, String, Receiver, String)| {
                let to = guest.handle(&to)?;
                Ok((this, operation(move |directory| directory.rename(path.as_ref(), &to, new.as_ref()))))
            })?;
            type Link = (Receiver, types::PathFlags, String, Receiver, String);
            change(instance, "link-at", |guest, (this, lookup, path, to, new): Link| {
                let to = guest.handle(&to)?;
                if lookup.contains(types::PathFlags::SYMLINK_FOLLOW) {
                    return Ok((this, operation(|_| Err(Errno::INVAL.into()))));
                }
                Ok((this, operation(move |directory| directory.link(path.as_ref(), &to, new.as_ref()))))
            })
        }

        fn links(lookup: types::PathFlags) -> cap_primitives::fs::FollowSymlinks {
            cap_primitives::fs::FollowSymlinks::follow(lookup.contains(types::PathFlags::SYMLINK_FOLLOW))
        }

        fn define_others(instance: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
            use super::Access::{Metadata, MetadataAt, Other};
            use types::{Advice, NewTimestamp as Time, PathFlags};
            delegate!(instance, advise(offset: u64, length: u64, advice: Advice), Other);
            delegate!(instance, sync_data(), Other);
            delegate!(instance, sync(), Other);
            delegate!(instance, get_flags(), Metadata);
            delegate!(instance, get_type(), Metadata);
            delegate!(instance, set_times(accessed: Time, modified: Time), Other);
            delegate!(instance, set_times_at(lookup: PathFlags, path: String, accessed: Time, modified: Time), Other,
                mounted(path, lookup) => set_times(accessed, modified));
            delegate!(instance, stat(), Metadata);
            delegate!(instance, stat_at(lookup: PathFlags, path: String), MetadataAt(&path, links(lookup)),
                mounted(path, lookup) => stat());
            delegate!(instance, readlink_at(path: String), Other);
            delegate!(instance, metadata_hash(), Metadata);
            delegate!(instance, metadata_hash_at(lookup: PathFlags, path: String), MetadataAt(&path, links(lookup)),
                mounted(path, lookup) => metadata_hash());
            Ok(())
        }
    };
}
use for_version;

/// A method's receiver.
type Receiver = Resource<Descriptor>;
/// A blocking operation on a handle.
type Operation = Box<dyn FnOnce(&Handle) -> io::Result<()> + Send>;
/// Turns the arguments of a method into its receiver and its operation.
type Prepare<A> = fn(&Guest, A) -> wasmtime::Result<(Receiver, Operation)>;

fn operation(call: impl FnOnce(&Handle) -> io::Result<()> + Send + 'static) -> Operation {
    Box::new(call)
}

/// The name under which a method of descriptors is imported.
fn method(name: &str) -> String {
    format!("[method]descriptor.{}", name.replace('_', "-"))
}
