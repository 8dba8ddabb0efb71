//! WASI's functions for files, on a container's [tree](crate::fs). wasmtime's own would keep a guest inside each preopened
//! directory, block the threads of all guests, and count nothing.
//!
//! A [`Descriptor`] behaves alike in all versions; [`p1`], [`p2`] and [`p3`] translate arguments and results.

mod descriptor;
mod device;
mod methods;
mod p1;
mod p2;
mod p3;
mod streams;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::io::Errno;
use sampan_wasi::Slot;
use wasmtime::StoreContextMut;
use wasmtime::component::{Linker, LinkerInstance, Resource, ResourceType};

use self::descriptor::Descriptor;
pub(crate) use self::methods::inode;
pub(crate) use self::p1::{CoreFiles, add_to_core_linker, errno};
pub(crate) use self::streams::read_range;
use super::{Guest, HasGuest as _, P2_VERSION, P3_VERSION};
use crate::account::reserve_descriptor;
use crate::fs::lock::DotLocks;
use crate::fs::{FileId, Handle, OpenFlags};
use crate::stdio::Stdio;

/// A method's receiver.
type Receiver = Resource<Descriptor>;

/// What a component has beside the descriptors in its table.
pub(crate) struct Files {
    streams: Stdio,
    locks: DotLocks,
    /// Its preopened directories. They are opened when it first asks for them, which many requests never do.
    preopens: Vec<(String, Descriptor)>,
    /// The file that it has synced last.
    synced: Option<FileId>,
}

impl Files {
    pub(crate) fn new(streams: Stdio) -> Self {
        Self { streams, locks: DotLocks::default(), preopens: Vec::new(), synced: None }
    }
}

/// Replaces the functions of WASI 0.2 and 0.3.
///
/// # Errors
/// When the linker does not allow shadowing.
pub(crate) fn add_to_linker(linker: &mut Linker<Slot>) -> wasmtime::Result<()> {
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
pub(crate) fn define_2023_10_18(instance: &mut LinkerInstance<'_, Slot>) -> wasmtime::Result<()> {
    define_resource::<Descriptor>(instance, "descriptor")?;
    p2::define(instance)?;
    p2::define_open_with_modes(instance)
}

/// Defines what both versions have in common; returns the interface `types`.
fn common<'a>(linker: &'a mut Linker<Slot>, version: &str) -> wasmtime::Result<LinkerInstance<'a, Slot>> {
    linker.instance(&format!("wasi:filesystem/preopens@{version}"))?.func_wrap_async(
        "get-directories",
        |mut store: StoreContextMut<'_, Slot>, (): ()| {
            Box::new(async move { Ok((store.data_mut().guest_mut().directories().await?,)) })
        },
    )?;
    let mut types = linker.instance(&format!("wasi:filesystem/types@{version}"))?;
    define_resource::<Descriptor>(&mut types, "descriptor")?;
    Ok(types)
}

fn define_resource<T: Send + 'static>(
    types: &mut LinkerInstance<'_, Slot>,
    name: &str,
) -> wasmtime::Result<()> {
    types.resource(name, ResourceType::host::<T>(), |mut store, number| {
        store.data_mut().guest_mut().table.delete(Resource::<T>::new_own(number))?;
        Ok(())
    })
}

impl Guest {
    /// How many files it keeps open.
    pub(super) fn count_files(&mut self) -> usize {
        let locked = self.files.locks.count();
        self.open_handles().count() + locked
    }

    fn open_handles(&mut self) -> impl Iterator<Item = &Arc<Handle>> {
        self.table
            .iter_mut()
            .filter_map(|(_, entry)| entry.into_entry_mut().downcast_ref::<Descriptor>()?.handle())
    }

    fn descriptor(&self, resource: &Receiver) -> wasmtime::Result<Descriptor> {
        Ok(self.table.get(resource)?.clone())
    }

    async fn open_preopens(&mut self) -> io::Result<()> {
        if self.files.preopens.is_empty() {
            self.files.preopens = Descriptor::preopens(&self.launch).await?;
        }
        Ok(())
    }

    /// Its root directory.
    pub(crate) async fn root_directory(&mut self) -> io::Result<Arc<Handle>> {
        self.open_preopens().await?;
        let (_, root) = self.files.preopens.first().ok_or(Errno::NOENT)?;
        root.directory().cloned()
    }

    /// Gives the guest its preopened directories, with their names.
    async fn directories(&mut self) -> wasmtime::Result<Vec<(Receiver, String)>> {
        self.open_preopens().await?;
        let preopens = self.files.preopens.iter().cloned();
        preopens.map(|(name, directory)| Ok((self.table.push(directory)?, name))).collect()
    }
}

/// Begins `open-at`. The caller puts the result into the table.
fn open_at(
    store: &mut StoreContextMut<'_, Slot>,
    this: &Receiver,
    path: String,
    flags: OpenFlags,
) -> wasmtime::Result<impl Future<Output = io::Result<Descriptor>> + use<>> {
    let is_allowed = reserve_descriptor(store);
    let directory = store.data().guest().descriptor(this)?;
    let streams = store.data().guest().files.streams.clone();
    Ok(async move {
        if !is_allowed {
            // There is no error code for too many open files.
            return Err(Errno::NOMEM.into());
        }
        directory.open(relative(path)?, flags, &streams).await
    })
}

/// A guest's path. WASI has no absolute ones: the guest's library turns them into a descriptor and the rest.
fn relative(path: impl Into<PathBuf>) -> io::Result<PathBuf> {
    let path = path.into();
    if path.is_absolute() { Err(Errno::PERM.into()) } else { Ok(path) }
}

/// The name under which a method of descriptors is imported.
fn method_name(name: &str) -> String {
    format!("[method]descriptor.{name}")
}
