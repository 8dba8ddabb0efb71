//! Spin's own key-value interfaces: version 2 blocks, version 3 is asynchronous.

use std::io;

use sampan_wasi::Slot;
use wasmtime::Result;
use wasmtime::component::{Accessor, FutureReader, HasSelf, Resource, StreamReader};

use super::compat::fermyon::spin::key_value::{self as v2, Error};
use super::compat::spin::key_value::key_value as v3;
use super::{Bucket, common_methods, files, open};
use crate::container::grants::NotGranted;
use crate::guest::Guest;
use crate::interfaces::delete;

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        if NotGranted::is_cause_of(&error) { Self::AccessDenied } else { Self::Other(error.to_string()) }
    }
}

async fn all_keys(bucket: &Bucket) -> Result<Vec<String>, Error> {
    match bucket.keys(0).await? {
        (keys, None) => Ok(keys),
        _ => Err(Error::Other(format!("the list of keys is larger than {} bytes", files::PAGE_BYTES))),
    }
}

impl v2::Host for Guest {}

impl v2::HostStore for Guest {
    common_methods!();

    async fn open(&mut self, name: String) -> Result<Result<Resource<Bucket>, Error>> {
        open(self, &name)
    }

    async fn get_keys(&mut self, bucket: Resource<Bucket>) -> Result<Result<Vec<String>, Error>> {
        Ok(all_keys(self.table().get(&bucket)?).await)
    }
}

type Host = Accessor<Slot, HasSelf<Guest>>;

fn bucket(host: &Host, store: &Resource<Bucket>) -> Result<Bucket> {
    host.with(|mut access| Ok(access.get().table().get(store)?.clone()))
}

impl v3::Host for Guest {}

impl v3::HostStore for Guest {
    async fn drop(&mut self, store: Resource<Bucket>) -> Result<()> {
        delete(self, store)
    }
}

impl v3::HostStoreWithStore<Slot> for HasSelf<Guest> {
    async fn open(host: &Host, name: String) -> Result<Result<Resource<Bucket>, Error>> {
        host.with(|mut access| open(access.get(), &name))
    }

    async fn get(
        host: &Host,
        store: Resource<Bucket>,
        key: String,
    ) -> Result<Result<Option<Vec<u8>>, Error>> {
        Ok(bucket(host, &store)?.get(key).await.map_err(Error::from))
    }

    async fn set(
        host: &Host,
        store: Resource<Bucket>,
        key: String,
        value: Vec<u8>,
    ) -> Result<Result<(), Error>> {
        Ok(bucket(host, &store)?.write(vec![(key, Some(value))]).await.map_err(Error::from))
    }

    async fn delete(host: &Host, store: Resource<Bucket>, key: String) -> Result<Result<(), Error>> {
        Ok(bucket(host, &store)?.write(vec![(key, None)]).await.map_err(Error::from))
    }

    async fn exists(host: &Host, store: Resource<Bucket>, key: String) -> Result<Result<bool, Error>> {
        Ok(bucket(host, &store)?.exists(key).await.map_err(Error::from))
    }

    async fn get_keys(
        host: &Host,
        store: Resource<Bucket>,
    ) -> Result<(StreamReader<String>, FutureReader<Result<(), Error>>)> {
        let (keys, end) = match all_keys(&bucket(host, &store)?).await {
            Ok(keys) => (keys, Ok(())),
            Err(error) => (Vec::new(), Err(error)),
        };
        let end = std::future::ready(Result::<_>::Ok(end));
        host.with(|mut access| {
            Ok((StreamReader::new(&mut access, keys)?, FutureReader::new(&mut access, end)?))
        })
    }
}
