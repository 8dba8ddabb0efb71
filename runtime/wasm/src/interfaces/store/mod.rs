//! Key-value stores in the container's own files, so that a volume decides how long they last and who shares them.
//!
//! [`Bucket`] has the operations, `files` the format on disk; the other modules translate the interfaces.

pub(super) mod files;
mod spin;
pub(super) mod wasi;
mod wasi_draft;

use std::io;
use std::path::Path;
use std::sync::Arc;

use wasmtime::component::Resource;

use super::push_resource;
use crate::container::state_directory::StateKind;
use crate::container::{Container, Launch};
use crate::fs::{Handle, inside, lock};
use crate::guest::Guest;

/// A key and its value, if it has one.
type Entry = (String, Option<Vec<u8>>);

/// A store. It holds no open file; its directory is created by the first write.
#[derive(Clone)]
#[allow(unreachable_pub, reason = "the generated bindings export it")]
pub struct Bucket {
    container: Arc<Container>,
    launch: Arc<Launch>,
    /// Its directory in the container.
    path: Arc<Path>,
}

impl Bucket {
    fn open(container: &Arc<Container>, name: &str) -> io::Result<Self> {
        let launch = container.launched()?.clone();
        let root = Path::new(launch.directory_of(StateKind::STORES));
        let name = if name.is_empty() { "default" } else { name };
        let path = root.join(files::directory_name(name)?).into();
        Ok(Self { container: container.clone(), launch, path })
    }

    /// Runs `work` on the directory; a store without one is empty.
    async fn read<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&Handle) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let path = self.path.clone();
        self.launch
            .blocking(move |launch| match launch.directory(&path)? {
                Some(directory) => work(&directory),
                None => Ok(T::default()),
            })
            .await
    }

    /// The directory, locked against the writers of all containers until it is closed.
    async fn lock(&self) -> io::Result<Arc<Handle>> {
        // The volume of a single store may be mounted below the directory of all.
        self.container.check_persistence(&self.path, StateKind::STORES.description);
        let path = self.path.clone();
        let named = |error| io::Error::other(format!("{} cannot be written: {error}", self.path.display()));
        let directory = self
            .launch
            .blocking(move |launch| launch.writable_directory(&path).map(Arc::new))
            .await
            .map_err(named)?;
        lock::exclusive(&directory).await.map_err(named)?;
        Ok(directory)
    }

    async fn get(&self, key: String) -> io::Result<Option<Vec<u8>>> {
        // There, only the directory tells the name of a key's file.
        if crate::system::FOLDS_FILE_NAMES {
            return self.read(move |directory| files::get(directory, &key)).await;
        }
        files::load(&self.launch, &self.path, &key).await
    }

    async fn get_many(&self, keys: Vec<String>) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for key in keys {
            let value = self.get(key.clone()).await?;
            bytes += value.as_ref().map_or(0, Vec::len);
            files::check_size("the batch", bytes, files::MAX_VALUE_BYTES)?;
            entries.push((key, value));
        }
        Ok(entries)
    }

    async fn exists(&self, key: String) -> io::Result<bool> {
        self.read(
            move |directory| Ok(inside::file(directory, &files::file_name(directory, &key)?)?.is_some()),
        )
        .await
    }

    /// A page of keys, and the cursor of the next page if there is one.
    async fn keys(&self, cursor: u64) -> io::Result<(Vec<String>, Option<u64>)> {
        self.read(move |directory| files::keys(directory, cursor, files::PAGE_BYTES)).await
    }

    /// Sets the keys that have a value, and deletes the others.
    async fn write(&self, entries: Vec<Entry>) -> io::Result<()> {
        self.lock().await?.run(move |directory| files::write(directory, &entries)).await
    }

    /// Adds to a counter: eight bytes, little-endian, as in Spin and wasmCloud. `add` returns `None` on overflow.
    async fn increment(
        &self,
        key: String,
        add: Box<dyn FnOnce(u64) -> Option<u64> + Send>,
    ) -> io::Result<u64> {
        let directory = self.lock().await?;
        directory
            .run(move |directory| {
                let bytes = files::get(directory, &key)?.map_or(Ok([0; 8]), <[u8; 8]>::try_from);
                let bytes =
                    bytes.map_err(|_| io::Error::other("the value is not a counter of eight bytes"))?;
                let sum = add(u64::from_le_bytes(bytes))
                    .ok_or_else(|| io::Error::other("the counter overflows"))?;
                files::write(directory, &[(key, Some(sum.to_le_bytes().into()))]).map(|()| sum)
            })
            .await
    }
}

/// The methods that the stores of `wasi:keyvalue` and Spin 2 have in common, with their interface's `Error`.
macro_rules! common_methods {
    () => {
        async fn get(
            &mut self,
            bucket: Resource<Bucket>,
            key: String,
        ) -> Result<Result<Option<Vec<u8>>, Error>> {
            Ok(self.table().get(&bucket)?.get(key).await.map_err(Error::from))
        }

        async fn set(
            &mut self,
            bucket: Resource<Bucket>,
            key: String,
            value: Vec<u8>,
        ) -> Result<Result<(), Error>> {
            Ok(self.table().get(&bucket)?.write(vec![(key, Some(value))]).await.map_err(Error::from))
        }

        async fn delete(&mut self, bucket: Resource<Bucket>, key: String) -> Result<Result<(), Error>> {
            Ok(self.table().get(&bucket)?.write(vec![(key, None)]).await.map_err(Error::from))
        }

        async fn exists(&mut self, bucket: Resource<Bucket>, key: String) -> Result<Result<bool, Error>> {
            Ok(self.table().get(&bucket)?.exists(key).await.map_err(Error::from))
        }

        async fn drop(&mut self, bucket: Resource<Bucket>) -> Result<()> {
            crate::interfaces::delete(self, bucket)
        }
    };
}
use common_methods;

/// The methods that both drafts of `wasi:keyvalue/batch` have in common.
macro_rules! batch_writes {
    () => {
        async fn set_many(
            &mut self,
            bucket: Resource<Bucket>,
            pairs: Vec<(String, Vec<u8>)>,
        ) -> Result<Result<(), Error>> {
            let entries = pairs.into_iter().map(|(key, value)| (key, Some(value))).collect();
            Ok(self.table().get(&bucket)?.write(entries).await.map_err(Error::from))
        }

        async fn delete_many(
            &mut self,
            bucket: Resource<Bucket>,
            keys: Vec<String>,
        ) -> Result<Result<(), Error>> {
            let entries = keys.into_iter().map(|key| (key, None)).collect();
            Ok(self.table().get(&bucket)?.write(entries).await.map_err(Error::from))
        }
    };
}
use batch_writes;

/// The types and traits that wasmtime generates.
#[allow(unreachable_pub, dead_code, reason = "generated code")]
pub(super) mod bindings {
    wasmtime::component::bindgen!({
        path: "../../sdk/wit",
        interfaces: "
            import wasi:keyvalue/atomics@0.2.0-draft2;
            import wasi:keyvalue/batch@0.2.0-draft2;
        ",
        imports: { default: async | trappable },
        with: {
            "wasi:keyvalue/atomics.cas": crate::interfaces::store::wasi::Cas,
            "wasi:keyvalue/store.bucket": crate::interfaces::store::Bucket,
        },
    });
}

/// The same for the interfaces of Spin and wasmCloud that the SDK does not use.
#[allow(unreachable_pub, dead_code, reason = "generated code")]
pub(super) mod compat {
    wasmtime::component::bindgen!({
        path: "wit/compat.wit",
        interfaces: "
            import fermyon:spin/key-value@2.0.0;
            import spin:key-value/key-value@3.0.0;
            import wasi:keyvalue/atomics@0.2.0-draft;
            import wasi:keyvalue/batch@0.2.0-draft;
        ",
        imports: { default: async | trappable },
        with: {
            "fermyon:spin/key-value.store": crate::interfaces::store::Bucket,
            "spin:key-value/key-value.store": crate::interfaces::store::Bucket,
            "wasi:keyvalue/store.bucket": crate::interfaces::store::Bucket,
        },
    });
}

/// Opens a store as a resource of the guest.
fn open<E: From<io::Error>>(guest: &mut Guest, name: &str) -> wasmtime::Result<Result<Resource<Bucket>, E>> {
    let allowed = guest.launch.grants.as_ref().map_or(Ok(()), |grants| grants.check_store(name));
    let opened = allowed.and_then(|()| Bucket::open(guest.container(), name));
    push_resource(guest, opened.map_err(E::from))
}
