//! What stands for a bucket in a build without the Cargo feature `s3`: a type that has no value.
#![allow(clippy::unused_async, reason = "the signatures are those of the real bucket")]

use bytes::Bytes;
use tokio::io::AsyncRead;

use super::{BucketSettings, Entry, Existing, Sink};
use crate::BackupError;

/// A folder of a bucket.
#[derive(Clone, Debug)]
pub enum Bucket {}

impl std::fmt::Display for Bucket {
    fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match *self {}
    }
}

impl Bucket {
    /// Refuses all settings.
    pub fn new(_: &BucketSettings) -> Result<Self, BackupError> {
        Err(BackupError::setting("this sampan was built without the Cargo feature `s3`"))
    }

    pub(crate) fn refusal(&self, _: u64) -> Option<String> {
        match *self {}
    }

    pub(crate) async fn put(&self, _: &str, _: Bytes) -> Result<(), BackupError> {
        match *self {}
    }

    pub(super) async fn read(&self, _: &str) -> Result<Box<dyn AsyncRead + Send + Unpin>, BackupError> {
        match *self {}
    }

    pub(super) async fn read_prefix(&self, _: &str, _: usize) -> Result<Bytes, BackupError> {
        match *self {}
    }

    pub(super) async fn delete(&self, _: &str) -> Result<(), BackupError> {
        match *self {}
    }

    pub(super) async fn entries(&self) -> Result<Vec<Entry>, BackupError> {
        match *self {}
    }

    pub(super) async fn create(&self, _: &str, _: Existing) -> Result<Box<dyn Sink>, BackupError> {
        match *self {}
    }
}
