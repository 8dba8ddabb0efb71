//! `wasi:keyvalue@0.2.0-draft2`, which the SDK and Spin use.

use std::io;

use wasmtime::Result;
use wasmtime::component::Resource;

use super::bindings::wasi::keyvalue::atomics::{self, CasError};
use super::bindings::wasi::keyvalue::batch;
use super::bindings::wasi::keyvalue::store::{self, Error, KeyResponse};
use super::{Bucket, Entry, batch_writes, common_methods, files, open};
use crate::container::grants::NotGranted;
use crate::guest::Guest;
use crate::interfaces::delete;

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        if NotGranted::is_cause_of(&error) { Self::AccessDenied } else { Self::Other(error.to_string()) }
    }
}

/// A compare-and-swap that has read its value.
#[allow(unreachable_pub, reason = "the generated bindings export it")]
pub struct Cas {
    bucket: Bucket,
    key: String,
    expected: Option<Vec<u8>>,
}

impl Cas {
    /// Reads the value, which counts against the container's memory limit while the guest holds the resource.
    async fn begin(
        guest: &mut Guest,
        bucket: Bucket,
        key: String,
    ) -> wasmtime::Result<Result<Resource<Self>, Error>> {
        let expected = match bucket.get(key.clone()).await {
            Ok(expected) => expected,
            Err(error) => return Ok(Err(error.into())),
        };
        Ok(Ok(guest.table().push(Self { bucket, key, expected })?))
    }

    /// Writes the value unless the key has changed; returns whether it did.
    async fn swap(self, value: Vec<u8>) -> io::Result<bool> {
        let directory = self.bucket.lock().await?;
        directory
            .run(move |directory| {
                if files::get(directory, &self.key)? != self.expected {
                    return Ok(false);
                }
                files::write(directory, &[(self.key, Some(value))]).map(|()| true)
            })
            .await
    }
}

impl store::Host for Guest {
    async fn open(&mut self, name: String) -> Result<Result<Resource<Bucket>, Error>> {
        open(self, &name)
    }
}

impl store::HostBucket for Guest {
    common_methods!();

    async fn list_keys(
        &mut self,
        bucket: Resource<Bucket>,
        cursor: Option<String>,
    ) -> Result<Result<KeyResponse, Error>> {
        let page = match cursor.map_or(Ok(0), |cursor| cursor.parse()) {
            Ok(cursor) => self.table().get(&bucket)?.keys(cursor).await.map_err(Error::from),
            Err(_) => Err(Error::Other("invalid cursor for this store".to_owned())),
        };
        Ok(page.map(|(keys, next)| KeyResponse { keys, cursor: next.map(|next| next.to_string()) }))
    }
}

impl atomics::Host for Guest {
    async fn increment(
        &mut self,
        bucket: Resource<Bucket>,
        key: String,
        delta: i64,
    ) -> Result<Result<i64, Error>> {
        let add = Box::new(move |count: u64| count.cast_signed().checked_add(delta).map(i64::cast_unsigned));
        Ok(self.table().get(&bucket)?.increment(key, add).await.map(u64::cast_signed).map_err(Error::from))
    }

    async fn swap(&mut self, cas: Resource<Cas>, value: Vec<u8>) -> Result<Result<(), CasError>> {
        let cas = self.table().delete(cas)?;
        let bucket = cas.bucket.clone();
        let key = cas.key.clone();
        Ok(match cas.swap(value).await {
            Ok(true) => Ok(()),
            Ok(false) => match Cas::begin(self, bucket, key).await? {
                Ok(retry) => Err(CasError::CasFailed(retry)),
                Err(error) => Err(CasError::StoreError(error)),
            },
            Err(error) => Err(CasError::StoreError(error.into())),
        })
    }
}

impl atomics::HostCas for Guest {
    async fn new(&mut self, bucket: Resource<Bucket>, key: String) -> Result<Result<Resource<Cas>, Error>> {
        let bucket = self.table().get(&bucket)?.clone();
        Cas::begin(self, bucket, key).await
    }

    async fn current(&mut self, cas: Resource<Cas>) -> Result<Result<Option<Vec<u8>>, Error>> {
        Ok(Ok(self.table().get(&cas)?.expected.clone()))
    }

    async fn drop(&mut self, resource: Resource<Cas>) -> Result<()> {
        delete(self, resource)
    }
}

impl batch::Host for Guest {
    batch_writes!();

    async fn get_many(
        &mut self,
        bucket: Resource<Bucket>,
        keys: Vec<String>,
    ) -> Result<Result<Vec<Entry>, Error>> {
        Ok(self.table().get(&bucket)?.get_many(keys).await.map_err(Error::from))
    }
}
