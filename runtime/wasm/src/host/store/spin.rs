//! Spin's own key-value interfaces: version 2 blocks, version 3 is asynchronous.

use std::io;

use wasmtime::component::{Accessor, ComponentType, FutureReader, Lift, Lower, Resource, StreamReader};

use super::{Bucket, define_common, files};
use crate::guest::Guest;
use crate::host::{Instance, define_resource, function, give};

#[derive(ComponentType, Lift, Lower)]
#[component(variant)]
enum Error {
    #[component(name = "store-table-full")]
    StoreTableFull,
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

async fn all_keys(bucket: &Bucket) -> Result<Vec<String>, Error> {
    match bucket.keys(0).await? {
        (keys, None) => Ok(keys),
        _ => Err(Error::Other(format!("the list of keys is larger than {} bytes", files::PAGE_BYTES))),
    }
}

pub(crate) fn define_v2(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    define_common::<Error>(instance, "store", "[static]store.open")?;
    function!(instance, "[method]store.get-keys", |guest, bucket: Resource<Bucket>| {
        all_keys(guest.table().get(&bucket)?).await
    })
}

fn bucket(host: &Accessor<Guest>, store: &Resource<Bucket>) -> wasmtime::Result<Bucket> {
    host.with(|mut access| Ok(access.get().table().get(store)?.clone()))
}

pub(crate) fn define_v3(instance: &mut Instance<'_>) -> wasmtime::Result<()> {
    define_resource::<Bucket>(instance, "store")?;
    instance.func_wrap_concurrent("[static]store.open", |host, (name,): (String,)| {
        Box::pin(async move {
            host.with(|mut access| {
                let opened = Bucket::open(access.get().container(), &name);
                Ok((give(access.get(), opened.map_err(Error::from))?,))
            })
        })
    })?;
    instance.func_wrap_concurrent("[method]store.get", |host, (store, key)| {
        Box::pin(async move { Ok((bucket(host, &store)?.get(key).await.map_err(Error::from),)) })
    })?;
    instance.func_wrap_concurrent("[method]store.set", |host, (store, key, value)| {
        let entries = vec![(key, Some(value))];
        Box::pin(async move { Ok((bucket(host, &store)?.write(entries).await.map_err(Error::from),)) })
    })?;
    instance.func_wrap_concurrent("[method]store.delete", |host, (store, key)| {
        let entries = vec![(key, None)];
        Box::pin(async move { Ok((bucket(host, &store)?.write(entries).await.map_err(Error::from),)) })
    })?;
    instance.func_wrap_concurrent("[method]store.exists", |host, (store, key)| {
        Box::pin(async move { Ok((bucket(host, &store)?.exists(key).await.map_err(Error::from),)) })
    })?;
    instance.func_wrap_concurrent("[method]store.get-keys", |host, (store,)| {
        Box::pin(async move {
            let mut keys = Vec::new();
            let end = all_keys(&bucket(host, &store)?).await.map(|all| keys = all);
            let end = std::future::ready(wasmtime::Result::<_>::Ok(end));
            host.with(|mut access| {
                Ok(((StreamReader::new(&mut access, keys)?, FutureReader::new(&mut access, end)?),))
            })
        })
    })
}
