//! Uploads a backup of unknown size: in one request if it is small, and otherwise in parts.
//!
//! One part is sent while the next is filled. Two at a time would share a slow link, and each would be silent for twice as long.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use object_store::multipart::MultipartStore as _;
use object_store::multipart::PartId;
use object_store::path::Path;
use object_store::{MultipartId, ObjectStoreExt as _};
use sampan_resources::{Budget, Consumer, Lease};
use tokio::task::JoinSet;

use super::{AmazonS3, Bucket, WRITING, explain, within};
use crate::BackupError;
use crate::destination::Sink;

/// The least that S3 takes for every part but the last.
const MIN_PART: usize = 5 << 20;
/// The most parts that S3 takes.
const MAX_PARTS: usize = 10_000;
/// After so many parts their size doubles, and again after each [`PARTS_PER_SIZE`].
const SMALL_PARTS: usize = 6_000;
const PARTS_PER_SIZE: usize = 500;

/// The size of the part with this index, if the machine has the memory. All together take more than a terabyte.
fn part_size(index: usize) -> usize {
    match index.checked_sub(SMALL_PARTS) {
        Some(beyond) => MIN_PART << (1 + beyond / PARTS_PER_SIZE),
        None => MIN_PART,
    }
}

/// An object that is being uploaded.
pub(super) struct Upload {
    bucket: Bucket,
    name: String,
    path: Path,
    filling: Option<Part>,
    begun: MultipartUpload,
    /// At most one part. It is cancelled when this is dropped.
    under_way: JoinSet<object_store::Result<PartId>>,
    done: Vec<PartId>,
}

/// A part in memory.
struct Part {
    bytes: BytesMut,
    /// The number of bytes with which it is full.
    size: usize,
    lease: Lease,
}

/// A multipart upload that has begun; it is aborted where it is dropped.
struct MultipartUpload(Option<(Arc<AmazonS3>, Path, MultipartId)>);

impl MultipartUpload {
    async fn abort(mut self) {
        if let Some((store, path, id)) = self.0.take() {
            abort(store, path, id).await;
        }
    }
}

impl Drop for MultipartUpload {
    fn drop(&mut self) {
        if let (Some((store, path, id)), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(abort(store, path, id));
        }
    }
}

/// Where this fails, the bucket's own rules for unfinished uploads are what is left.
async fn abort(store: Arc<AmazonS3>, path: Path, id: MultipartId) {
    if let Err(error) = within(store.abort_multipart(&path, &id)).await {
        tracing::warn!(%path, why = explain(&error), "failed to abort an unfinished S3 upload");
    }
}

impl Upload {
    pub(super) fn new(bucket: Bucket, name: &str) -> Self {
        Self {
            path: bucket.path(name),
            bucket,
            name: name.to_owned(),
            filling: None,
            begun: MultipartUpload(None),
            under_way: JoinSet::new(),
            done: Vec::new(),
        }
    }

    fn failed(&self, error: object_store::Error) -> BackupError {
        self.bucket.failed(WRITING, &self.name, error)
    }

    /// Begins the next part. A small machine has its memory only after the last one has arrived, or only for a smaller one.
    async fn begin_part(&mut self) -> Result<Part, BackupError> {
        let index = self.done.len() + self.under_way.len();
        if index == MAX_PARTS {
            return Err(BackupError::Bucket {
                operation: format!("{WRITING} {}/{} failed", self.bucket, self.name),
                why: format!(
                    "it needs more than {MAX_PARTS} parts of the size that fits this machine's memory"
                ),
            });
        }
        let budget = Budget::default();
        let mut size = part_size(index);
        let lease = loop {
            if let Some(lease) = budget.share(Consumer::Files).take(size as u64) {
                break lease;
            }
            if !self.under_way.is_empty() {
                self.await_part().await.map_err(|error| self.failed(error))?;
            } else if size > MIN_PART {
                size /= 2;
            } else {
                break crate::memory::lease(&budget, size as u64, "upload the backup to S3").await?;
            }
        };
        Ok(Part { bytes: BytesMut::with_capacity(size), size, lease })
    }

    async fn send_part(&mut self, Part { bytes, lease, .. }: Part) -> object_store::Result<()> {
        let store = Arc::clone(&self.bucket.store);
        let id = match &self.begun.0 {
            Some((_, _, id)) => id.clone(),
            None => {
                let id = within(store.create_multipart(&self.path)).await?;
                self.begun.0 = Some((Arc::clone(&store), self.path.clone(), id.clone()));
                id
            }
        };
        self.await_part().await?;
        let index = self.done.len();
        let path = self.path.clone();
        self.under_way.spawn(async move {
            let _lease = lease;
            store.put_part(&path, &id, index, bytes.freeze().into()).await
        });
        Ok(())
    }

    /// Waits until no part is under way.
    async fn await_part(&mut self) -> object_store::Result<()> {
        if let Some(part) = self.under_way.join_next().await {
            self.done.push(part??);
        }
        Ok(())
    }

    async fn complete(&mut self) -> object_store::Result<()> {
        if self.begun.0.is_none() {
            let whole = self.filling.as_mut().map(|part| part.bytes.split().freeze()).unwrap_or_default();
            self.bucket.store.put(&self.path, whole.into()).await?;
            return Ok(());
        }
        if let Some(last) = self.filling.take() {
            self.send_part(last).await?;
        }
        self.await_part().await?;
        if let Some((store, path, id)) = &self.begun.0 {
            within(store.complete_multipart(path, id, std::mem::take(&mut self.done))).await?;
        }
        self.begun.0 = None;
        Ok(())
    }
}

#[async_trait]
impl Sink for Upload {
    async fn write(&mut self, mut bytes: Bytes) -> Result<(), BackupError> {
        while !bytes.is_empty() {
            let mut part = match self.filling.take() {
                Some(part) => part,
                None => self.begin_part().await?,
            };
            let room = part.size - part.bytes.len();
            part.bytes.extend_from_slice(&bytes.split_to(bytes.len().min(room)));
            if part.bytes.len() == part.size {
                self.send_part(part).await.map_err(|error| self.failed(error))?;
            } else {
                self.filling = Some(part);
            }
        }
        Ok(())
    }

    async fn commit(mut self: Box<Self>) -> Result<(), BackupError> {
        match self.complete().await {
            Ok(()) => Ok(()),
            Err(error) => {
                let error = self.failed(error);
                self.discard().await;
                Err(error)
            }
        }
    }

    async fn discard(self: Box<Self>) {
        let Self { begun, mut under_way, .. } = *self;
        under_way.shutdown().await;
        begun.abort().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_grow_within_the_limits_of_s3() {
        let sizes: Vec<u64> = (0..MAX_PARTS).map(|index| part_size(index) as u64).collect();
        assert!(sizes.iter().all(|size| (5 << 20..=5 << 30).contains(size)));
        assert_eq!(sizes[5_999..6_001], [5 << 20, 10 << 20]);
        assert!(sizes.iter().sum::<u64>() > 1 << 40);
    }
}
