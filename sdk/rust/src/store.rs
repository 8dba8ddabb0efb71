//! A key-value store over `wasi:keyvalue`.

use std::io;

use crate::host::{
    self,
    wasi::keyvalue::{atomics, store},
};

/// A store under `/var/lib/keyvalue`: mount a volume there to keep it across restarts, or to share it.
///
/// A write is on the disk when it returns. Calls fail for keys above 4 KiB, for values above 16 MiB, and when the
/// files cannot be read or written.
#[derive(Debug)]
pub struct Store(store::Bucket);

impl Store {
    /// Opens the store of this name; a new one is empty.
    pub fn open(name: &str) -> io::Result<Self> {
        host::require()?;
        store::open(name).map(Self).map_err(error)
    }

    /// The value of a key.
    pub fn get(&self, key: &str) -> io::Result<Option<Vec<u8>>> {
        self.0.get(key).map_err(error)
    }

    /// Replaces the value of a key atomically.
    pub fn set(&self, key: &str, value: impl AsRef<[u8]>) -> io::Result<()> {
        self.0.set(key, value.as_ref()).map_err(error)
    }

    /// Deletes a key if it exists.
    pub fn delete(&self, key: &str) -> io::Result<()> {
        self.0.delete(key).map_err(error)
    }

    /// All keys, sorted.
    pub fn keys(&self) -> io::Result<Vec<String>> {
        let mut page = self.0.list_keys(None).map_err(error)?;
        let mut keys = page.keys;
        while let Some(cursor) = page.cursor {
            page = self.0.list_keys(Some(&cursor)).map_err(error)?;
            keys.extend(page.keys);
        }
        keys.sort_unstable();
        Ok(keys)
    }

    /// Adds to a counter atomically, and returns the sum. A new counter begins at zero; other values are an error.
    pub fn increment(&self, key: &str, delta: i64) -> io::Result<i64> {
        atomics::increment(&self.0, key, delta).map_err(error)
    }

    /// Replaces a value by a function of it, and returns the new value. `change` is called again if another writer
    /// came in between.
    pub fn update(
        &self,
        key: &str,
        mut change: impl FnMut(Option<Vec<u8>>) -> Vec<u8>,
    ) -> io::Result<Vec<u8>> {
        let mut read = atomics::Cas::new(&self.0, key).map_err(error)?;
        loop {
            let value = change(read.current().map_err(error)?);
            match atomics::swap(read, &value) {
                Ok(()) => return Ok(value),
                Err(atomics::CasError::CasFailed(newer)) => read = newer,
                Err(atomics::CasError::StoreError(failed)) => return Err(error(failed)),
            }
        }
    }
}

fn error(error: store::Error) -> io::Error {
    match error {
        store::Error::NoSuchStore => io::ErrorKind::NotFound.into(),
        store::Error::AccessDenied => io::ErrorKind::PermissionDenied.into(),
        store::Error::Other(why) => io::Error::other(why),
    }
}
