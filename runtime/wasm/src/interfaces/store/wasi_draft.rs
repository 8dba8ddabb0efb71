//! `wasi:keyvalue@0.2.0-draft`, which wasmCloud and wasmtime use.

use std::io;

use wasmtime::Result;
use wasmtime::component::Resource;

use super::compat::wasi::keyvalue::store::{self, Error, KeyResponse};
use super::compat::wasi::keyvalue::{atomics, batch};
use super::{Bucket, batch_writes, common_methods, open};
use crate::container::grants::NotGranted;
use crate::guest::Guest;

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        if NotGranted::is_cause_of(&error) { Self::AccessDenied } else { Self::Other(error.to_string()) }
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
        cursor: Option<u64>,
    ) -> Result<Result<KeyResponse, Error>> {
        let page = self.table().get(&bucket)?.keys(cursor.unwrap_or(0)).await;
        Ok(page.map(|(keys, cursor)| KeyResponse { keys, cursor }).map_err(Error::from))
    }
}

impl atomics::Host for Guest {
    async fn increment(
        &mut self,
        bucket: Resource<Bucket>,
        key: String,
        delta: u64,
    ) -> Result<Result<u64, Error>> {
        let add = Box::new(move |count: u64| count.checked_add(delta));
        Ok(self.table().get(&bucket)?.increment(key, add).await.map_err(Error::from))
    }
}

impl batch::Host for Guest {
    batch_writes!();

    async fn get_many(
        &mut self,
        bucket: Resource<Bucket>,
        keys: Vec<String>,
    ) -> Result<Result<Vec<Option<(String, Vec<u8>)>>, Error>> {
        let entries = self.table().get(&bucket)?.get_many(keys).await.map_err(Error::from);
        Ok(entries.map(|all| all.into_iter().map(|(key, value)| Some((key, value?))).collect()))
    }
}
