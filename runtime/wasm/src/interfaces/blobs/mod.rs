//! `wasi:blobstore` in the container's own files: a directory for each of the interface's containers, here called a
//! bucket, and a file for each object.
//!
//! [`bucket`] has the operations on disk, [`upload`] receives an object; this module translates the interface.

mod bucket;
mod upload;

use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use bytes::Bytes;
use sampan_resources::Lease;
use wasmtime::Result;
use wasmtime::component::Resource;
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream, InputStream, Pollable, StreamResult};

use self::bindings::wasi::blobstore::types::{self, ContainerMetadata, ObjectId, ObjectMetadata};
use self::bindings::wasi::blobstore::{blobstore, container};
#[allow(unreachable_pub, reason = "the generated bindings export them")]
pub use self::{bucket::Bucket, upload::Upload};
use super::{delete, push_resource, wit_error};
use crate::account::FileThreads;
use crate::container::state_directory::StateKind;
use crate::fs::Handle;
use crate::guest::Guest;
use crate::guest::files::read_range;

/// The types and traits that wasmtime generates.
#[allow(unreachable_pub, dead_code, reason = "generated code")]
pub(super) mod bindings {
    wasmtime::component::bindgen!({
        path: "wit/data.wit",
        interfaces: "import wasi:blobstore/blobstore@0.2.0-draft;",
        imports: { default: async | trappable },
        with: {
            "wasi:blobstore/container.container": crate::interfaces::blobs::Bucket,
            "wasi:blobstore/container.stream-object-names": crate::interfaces::blobs::Listing,
            "wasi:blobstore/types.incoming-value": crate::interfaces::blobs::Download,
            "wasi:blobstore/types.outgoing-value": crate::interfaces::blobs::Upload,
            "wasi:io": wasmtime_wasi::p2::bindings::io,
        },
    });
}

/// The most names that one call reads.
const MAX_NAMES: u64 = 10_000;

/// The result of a call: the guest gets errors as strings.
type WitResult<T> = Result<Result<T, String>>;

/// A range of an object that is being read.
#[allow(unreachable_pub, reason = "the generated bindings export it")]
pub struct Download {
    file: Arc<Handle>,
    range: Range<u64>,
    descriptor: Lease,
}

/// The same as a stream.
struct DownloadStream(
    DynInputStream,
    #[expect(dead_code, reason = "it counts the descriptor until it is dropped")] Lease,
);

#[async_trait::async_trait]
impl InputStream for DownloadStream {
    fn read(&mut self, size: usize) -> StreamResult<Bytes> {
        self.0.read(size)
    }

    async fn blocking_read(&mut self, size: usize) -> StreamResult<Bytes> {
        self.0.blocking_read(size).await
    }
}

#[async_trait::async_trait]
impl Pollable for DownloadStream {
    async fn ready(&mut self) {
        self.0.ready().await;
    }
}

/// The names of a bucket that have not been read yet; `None` after their end or an error.
#[allow(unreachable_pub, reason = "the generated bindings export it")]
pub struct Listing(Option<(bucket::Names, Lease)>);

impl Listing {
    /// Up to `count` names, and whether they are the last.
    async fn next(&mut self, threads: FileThreads, count: u64) -> io::Result<(Vec<String>, bool)> {
        let Some((mut names, descriptor)) = self.0.take() else { return Ok((Vec::new(), true)) };
        let (read, rest) = threads
            .run(move || {
                let read =
                    names.by_ref().take(count.min(MAX_NAMES) as usize).collect::<io::Result<Vec<_>>>()?;
                let rest = if names.peek().is_some() { Some((names, descriptor)) } else { None };
                Ok((read, rest))
            })
            .await?;
        self.0 = rest;
        Ok((read, self.0.is_none()))
    }
}

impl Guest {
    fn take_descriptor(&self) -> io::Result<Lease> {
        self.container().account.take_descriptors(1).map_err(io::Error::other)
    }

    /// Runs an operation on the bucket with this name.
    async fn with_name<T: Send + 'static>(
        &mut self,
        name: String,
        work: impl FnOnce(Bucket) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let bucket = Bucket::new(self.container(), name)?;
        self.launch.blocking(move |_| work(bucket)).await
    }

    /// Runs an operation on an open bucket.
    async fn with_bucket<T: Send + 'static>(
        &mut self,
        bucket: &Resource<Bucket>,
        work: impl FnOnce(Bucket) -> io::Result<T> + Send + 'static,
    ) -> WitResult<T> {
        let bucket = self.table().get(bucket)?.clone();
        Ok(self.launch.blocking(move |_| work(bucket)).await.map_err(wit_error))
    }
}

impl blobstore::Host for Guest {
    async fn create_container(&mut self, name: String) -> WitResult<Resource<Bucket>> {
        self.container().check_persistence(
            self.launch.directory_of(StateKind::OBJECTS).as_ref(),
            StateKind::OBJECTS.description,
        );
        let bucket = self.with_name(name, |bucket| bucket.create().map(|()| bucket)).await.map_err(wit_error);
        push_resource(self, bucket)
    }

    async fn get_container(&mut self, name: String) -> WitResult<Resource<Bucket>> {
        let bucket =
            self.with_name(name, |bucket| bucket.directory().map(|_| bucket)).await.map_err(wit_error);
        push_resource(self, bucket)
    }

    async fn delete_container(&mut self, name: String) -> WitResult<()> {
        Ok(self.with_name(name, |bucket| bucket.destroy()).await.map_err(wit_error))
    }

    async fn container_exists(&mut self, name: String) -> WitResult<bool> {
        Ok(self.with_name(name, |bucket| bucket.exists()).await.map_err(wit_error))
    }

    async fn copy_object(&mut self, from: ObjectId, to: ObjectId) -> WitResult<()> {
        let target = Bucket::new(self.container(), to.container);
        Ok(self
            .with_name(from.container, move |bucket| bucket.copy(&from.object, &target?, &to.object))
            .await
            .map_err(wit_error))
    }

    async fn move_object(&mut self, from: ObjectId, to: ObjectId) -> WitResult<()> {
        let target = Bucket::new(self.container(), to.container);
        Ok(self
            .with_name(from.container, move |bucket| bucket.rename(&from.object, &target?, &to.object))
            .await
            .map_err(wit_error))
    }
}

impl container::Host for Guest {}

impl container::HostContainer for Guest {
    async fn name(&mut self, bucket: Resource<Bucket>) -> WitResult<String> {
        Ok(Ok(self.table().get(&bucket)?.name.clone()))
    }

    async fn info(&mut self, bucket: Resource<Bucket>) -> WitResult<ContainerMetadata> {
        self.with_bucket(&bucket, |bucket| {
            Ok(ContainerMetadata {
                created_at: bucket::created_at(&bucket.directory()?.metadata()?),
                name: bucket.name,
            })
        })
        .await
    }

    async fn get_data(
        &mut self,
        bucket: Resource<Bucket>,
        name: String,
        first: u64,
        last: u64,
    ) -> WitResult<Resource<Download>> {
        let descriptor = self.take_descriptor();
        let download = self.with_bucket(&bucket, move |bucket| {
            let (file, range) = bucket.range(&name, first, last)?;
            Ok(Download { file, range, descriptor: descriptor? })
        });
        let download = download.await?;
        push_resource(self, download)
    }

    async fn write_data(
        &mut self,
        bucket: Resource<Bucket>,
        name: String,
        data: Resource<Upload>,
    ) -> WitResult<()> {
        let bucket = self.table().get(&bucket)?.clone();
        Ok(self.table().get_mut(&data)?.set_destination(bucket, name).map_err(wit_error))
    }

    async fn list_objects(&mut self, bucket: Resource<Bucket>) -> WitResult<Resource<Listing>> {
        let descriptor = self.take_descriptor();
        let listing =
            self.with_bucket(&bucket, |bucket| Ok(Listing(Some((bucket.names()?, descriptor?))))).await?;
        push_resource(self, listing)
    }

    async fn delete_object(&mut self, bucket: Resource<Bucket>, name: String) -> WitResult<()> {
        self.delete_objects(bucket, vec![name]).await
    }

    async fn delete_objects(&mut self, bucket: Resource<Bucket>, names: Vec<String>) -> WitResult<()> {
        self.with_bucket(&bucket, |bucket| bucket.delete(names.into_iter().map(Ok))).await
    }

    async fn has_object(&mut self, bucket: Resource<Bucket>, name: String) -> WitResult<bool> {
        self.with_bucket(&bucket, move |bucket| Ok(bucket.find(&name)?.is_some())).await
    }

    async fn object_info(&mut self, bucket: Resource<Bucket>, name: String) -> WitResult<ObjectMetadata> {
        self.with_bucket(&bucket, |bucket| {
            let file = bucket.object(&name)?.metadata()?;
            Ok(ObjectMetadata {
                name,
                container: bucket.name,
                created_at: bucket::created_at(&file),
                size: file.len(),
            })
        })
        .await
    }

    async fn clear(&mut self, bucket: Resource<Bucket>) -> WitResult<()> {
        self.with_bucket(&bucket, |bucket| bucket.delete(bucket.names()?)).await
    }

    async fn drop(&mut self, bucket: Resource<Bucket>) -> Result<()> {
        delete(self, bucket)
    }
}

impl container::HostStreamObjectNames for Guest {
    async fn read_stream_object_names(
        &mut self,
        listing: Resource<Listing>,
        count: u64,
    ) -> WitResult<(Vec<String>, bool)> {
        let threads = self.container().threads.clone();
        Ok(self.table().get_mut(&listing)?.next(threads, count).await.map_err(wit_error))
    }

    async fn skip_stream_object_names(
        &mut self,
        listing: Resource<Listing>,
        count: u64,
    ) -> WitResult<(u64, bool)> {
        let threads = self.container().threads.clone();
        let read = self.table().get_mut(&listing)?.next(threads, count).await;
        Ok(read.map(|(names, is_end)| (names.len() as u64, is_end)).map_err(wit_error))
    }

    async fn drop(&mut self, listing: Resource<Listing>) -> Result<()> {
        delete(self, listing)
    }
}

impl types::Host for Guest {}

impl types::HostOutgoingValue for Guest {
    async fn new_outgoing_value(&mut self) -> Result<Resource<Upload>> {
        let upload = Upload::new(self.container(), self.take_descriptor());
        Ok(self.table().push(upload)?)
    }

    async fn outgoing_value_write_body(
        &mut self,
        upload: Resource<Upload>,
    ) -> Result<Result<Resource<DynOutputStream>, ()>> {
        let stream = self.table().get_mut(&upload)?.stream();
        push_resource(self, stream.ok_or(()))
    }

    async fn finish(&mut self, upload: Resource<Upload>) -> WitResult<()> {
        Ok(self.table().delete(upload)?.finish().await.map_err(wit_error))
    }

    async fn drop(&mut self, upload: Resource<Upload>) -> Result<()> {
        delete(self, upload)
    }
}

impl types::HostIncomingValue for Guest {
    async fn incoming_value_consume_sync(&mut self, download: Resource<Download>) -> WitResult<Vec<u8>> {
        let download = self.table().delete(download)?;
        let account = &self.container().account;
        let limit = (account.limit() / 2).min(account.node().largest_copy() as u64);
        let Range { start, end } = download.range;
        if end - start > limit {
            return Ok(Err(format!("the data is larger than {limit} bytes; read it as a stream")));
        }
        let mut bytes = vec![0; (end - start) as usize];
        Ok(download
            .file
            .run(move |file| file.read_exact_at(&mut bytes, start).map(|()| bytes))
            .await
            .map_err(wit_error))
    }

    async fn incoming_value_consume_async(
        &mut self,
        download: Resource<Download>,
    ) -> WitResult<Resource<DynInputStream>> {
        let Download { file, range, descriptor } = self.table().delete(download)?;
        let stream: DynInputStream = Box::new(DownloadStream(read_range(file, range), descriptor));
        push_resource(self, Ok(stream))
    }

    async fn size(&mut self, download: Resource<Download>) -> Result<u64> {
        let range = &self.table().get(&download)?.range;
        Ok(range.end - range.start)
    }

    async fn drop(&mut self, download: Resource<Download>) -> Result<()> {
        delete(self, download)
    }
}
