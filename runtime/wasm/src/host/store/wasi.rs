//! `wasi:keyvalue`: `v1` is `0.2.0-draft` (wasmCloud, wasmtime), `v2` is `0.2.0-draft2` (Spin).

use std::io;

use wasmtime::component::{ComponentType, Lower, Resource};

use super::{Bucket, define_common, files};
use crate::guest::Guest;
use crate::host::{Instance, blocking, define_resource, function};

#[derive(ComponentType, Lower)]
#[component(variant)]
#[allow(dead_code, reason = "the interface has these cases")]
enum Error {
    #[component(name = "no-such-store")]
    NoSuchStore,
    #[component(name = "access-denied")]
    AccessDenied,
    #[component(name = "other")]
    Other(String),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Other(error.to_string())
    }
}

#[derive(ComponentType, Lower)]
#[component(record)]
struct Page<Cursor> {
    keys: Vec<String>,
    cursor: Option<Cursor>,
}

/// A compare-and-swap that has read its value.
struct Cas {
    bucket: Bucket,
    key: String,
    seen: Option<Vec<u8>>,
}

#[derive(ComponentType, Lower)]
#[component(variant)]
enum CasError {
    #[component(name = "store-error")]
    Store(Error),
    #[component(name = "cas-failed")]
    Failed(Resource<Cas>),
}

impl Cas {
    /// Reads the value, which counts against the container's memory limit while the guest holds the resource.
    async fn begin(
        guest: &mut Guest,
        bucket: Bucket,
        key: String,
    ) -> wasmtime::Result<Result<Resource<Self>, Error>> {
        let seen = match bucket.get(key.clone()).await {
            Ok(seen) => seen,
            Err(error) => return Ok(Err(error.into())),
        };
        Ok(Ok(guest.table().push(Self { bucket, key, seen })?))
    }

    /// Writes the value unless the key has changed; returns whether it did.
    async fn swap(self, value: Vec<u8>) -> io::Result<bool> {
        let directory = self.bucket.lock().await?;
        blocking(move || {
            if files::get(&directory, &self.key)? != self.seen {
                return Ok(false);
            }
            files::write(&directory, &[(self.key, Some(value))]).map(|()| true)
        })
        .await
    }
}

pub(crate) fn define_store_v1(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    define_common::<Error>(instance, "bucket", "open")?;
    function!(instance, "[method]bucket.list-keys", |guest, bucket: Resource<Bucket>, cursor: Option<u64>| {
        let page = guest.table().get(&bucket)?.keys(cursor.unwrap_or(0)).await;
        page.map(|(keys, cursor)| Page { keys, cursor }).map_err(Error::from)
    })
}

pub(crate) fn define_store_v2(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    define_common::<Error>(instance, "bucket", "open")?;
    function!(instance, "[method]bucket.list-keys", |guest, bucket: Resource<Bucket>, at: Option<String>| {
        let page = match at.map_or(Ok(0), |cursor| cursor.parse()) {
            Ok(cursor) => guest.table().get(&bucket)?.keys(cursor).await.map_err(Error::from),
            Err(_) => Err(Error::Other("invalid cursor for this store".to_owned())),
        };
        page.map(|(keys, next)| Page { keys, cursor: next.map(|next| next.to_string()) })
    })
}

pub(crate) fn define_atomics_v1(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    function!(instance, "increment", |guest, bucket: Resource<Bucket>, key: String, delta: u64| {
        let add = Box::new(move |count: u64| count.checked_add(delta));
        guest.table().get(&bucket)?.increment(key, add).await.map_err(Error::from)
    })
}

pub(crate) fn define_atomics_v2(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    function!(instance, "increment", |guest, bucket: Resource<Bucket>, key: String, delta: i64| {
        let add = Box::new(move |count: u64| count.cast_signed().checked_add(delta).map(i64::cast_unsigned));
        guest.table().get(&bucket)?.increment(key, add).await.map(u64::cast_signed).map_err(Error::from)
    })?;
    define_resource::<Cas>(instance, "cas")?;
    function!(instance, "[static]cas.new", |guest, bucket: Resource<Bucket>, key: String| {
        let bucket = guest.table().get(&bucket)?.clone();
        Cas::begin(guest, bucket, key).await?
    })?;
    instance.func_wrap("[method]cas.current", |mut store, (cas,): (Resource<Cas>,)| {
        Ok((Ok::<_, Error>(store.data_mut().table().get(&cas)?.seen.clone()),))
    })?;
    function!(instance, "swap", |guest, cas: Resource<Cas>, value: Vec<u8>| {
        let cas = guest.table().delete(cas)?;
        let (bucket, key) = (cas.bucket.clone(), cas.key.clone());
        match cas.swap(value).await {
            Ok(true) => Ok(()),
            Ok(false) => {
                Err(Cas::begin(guest, bucket, key).await?.map_or_else(CasError::Store, CasError::Failed))
            }
            Err(error) => Err(CasError::Store(error.into())),
        }
    })
}

pub(crate) fn define_batch_v1(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    function!(instance, "get-many", |guest, bucket: Resource<Bucket>, keys: Vec<String>| {
        let entries = guest.table().get(&bucket)?.get_many(keys).await.map_err(Error::from);
        entries.map(|all| all.into_iter().map(|(key, value)| Some((key, value?))).collect::<Vec<_>>())
    })?;
    define_batch_writes(instance)
}

pub(crate) fn define_batch_v2(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    function!(instance, "get-many", |guest, bucket: Resource<Bucket>, keys: Vec<String>| {
        guest.table().get(&bucket)?.get_many(keys).await.map_err(Error::from)
    })?;
    define_batch_writes(instance)
}

fn define_batch_writes(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    function!(instance, "set-many", |guest, bucket: Resource<Bucket>, pairs: Vec<(String, Vec<u8>)>| {
        let entries = pairs.into_iter().map(|(key, value)| (key, Some(value))).collect();
        guest.table().get(&bucket)?.write(entries).await.map_err(Error::from)
    })?;
    function!(instance, "delete-many", |guest, bucket: Resource<Bucket>, keys: Vec<String>| {
        let entries = keys.into_iter().map(|key| (key, None)).collect();
        guest.table().get(&bucket)?.write(entries).await.map_err(Error::from)
    })
}
