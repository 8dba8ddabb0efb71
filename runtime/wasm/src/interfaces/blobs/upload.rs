//! An object that a guest writes as a stream. Each write goes to the disk before the next one is accepted.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use sampan_resources::Lease;
use wasmtime_wasi::p2::{DynOutputStream, OutputStream, Pollable, StreamError, StreamResult};

use super::bucket::{Bucket, PartialObject, file_name};
use crate::account::FileThreads;
use crate::container::Container;

/// The most bytes of one write.
const WRITE_BYTES: usize = 64 << 10;

/// The object after all operations so far, or the first error.
type PendingObject = Shared<BoxFuture<'static, Result<Arc<(PartialObject, Lease)>, Arc<io::Error>>>>;

/// See the module's description.
#[allow(unreachable_pub, reason = "the generated bindings export it")]
pub struct Upload {
    body: Body,
    has_stream: bool,
    destination: Option<(Bucket, String)>,
}

/// `None` after the upload's end.
#[derive(Clone)]
struct Body(Arc<Mutex<Option<PendingObject>>>, FileThreads);

/// Starts blocking work at once, so that it also happens if the guest never waits for it.
fn start_operation(
    threads: &FileThreads,
    work: impl FnOnce() -> io::Result<Arc<(PartialObject, Lease)>> + Send + 'static,
) -> PendingObject {
    threads.start(work).map(|result| result.map_err(Arc::new)).boxed().shared()
}

impl Upload {
    pub(super) fn new(container: &Container, descriptor: io::Result<Lease>) -> Self {
        let launch = container.launched().cloned();
        let created = start_operation(&container.threads, move || {
            let lease = descriptor?;
            let object = PartialObject::create(launch?)?;
            Ok(Arc::new((object, lease)))
        });
        Self {
            body: Body(Arc::new(Mutex::new(Some(created))), container.threads.clone()),
            has_stream: false,
            destination: None,
        }
    }

    /// The stream for its content; `None` from the second call on.
    pub(super) fn stream(&mut self) -> Option<DynOutputStream> {
        if self.has_stream {
            return None;
        }
        self.has_stream = true;
        Some(Box::new(self.body.clone()))
    }

    /// Sets the object that it becomes when it is finished.
    pub(super) fn set_destination(&mut self, bucket: Bucket, name: String) -> io::Result<()> {
        file_name(&name)?;
        self.destination = Some((bucket, name));
        Ok(())
    }

    pub(super) async fn finish(self) -> io::Result<()> {
        let progress = self.body.0.lock().take().ok_or(io::ErrorKind::BrokenPipe)?;
        let (bucket, name) = self
            .destination
            .ok_or_else(|| io::Error::other("the value has no name: call write-data before finish"))?;
        let object = progress.await.map_err(io::Error::other)?;
        bucket.launch.clone().blocking(move |_| object.0.finish(&bucket, &name)).await
    }
}

impl Body {
    /// The object, unless an operation is in progress.
    fn idle(&self) -> StreamResult<Option<Arc<(PartialObject, Lease)>>> {
        let progress = self.0.lock().clone().ok_or(StreamError::Closed)?;
        progress
            .now_or_never()
            .transpose()
            .map_err(|error| StreamError::LastOperationFailed(wasmtime::Error::new(error)))
    }
}

impl OutputStream for Body {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        let object = match self.idle()? {
            Some(object) if bytes.len() <= WRITE_BYTES => object,
            _ => return Err(StreamError::trap("the guest wrote more than check-write permitted")),
        };
        *self.0.lock() =
            Some(start_operation(&self.1, move || object.0.file.append(&bytes).map(|()| object)));
        Ok(())
    }

    fn flush(&mut self) -> StreamResult<()> {
        self.idle().map(drop)
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        Ok(if self.idle()?.is_some() { WRITE_BYTES } else { 0 })
    }
}

#[async_trait::async_trait]
impl Pollable for Body {
    async fn ready(&mut self) {
        let Some(progress) = self.0.lock().clone() else { return };
        // The next call of the stream reports an error.
        let _ = progress.await;
    }
}
