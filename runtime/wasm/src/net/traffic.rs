//! Counts the bytes that a container receives and sends: HTTP messages of `wasi:http`, and the data of WASI 0.2 TCP
//! sockets. A WebAssembly pod has no network interface that would count them.

use std::mem::replace;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use sampan_cri::NetworkCounters;
use wasmtime_wasi::p2::pipe::{ClosedInputStream, ClosedOutputStream};
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream, InputStream, OutputStream, Pollable, StreamResult};
use wasmtime_wasi_http::{Error, WasiBody};

/// The bytes of an HTTP/1.1 request line beside method and path, and the empty line after the headers.
const REQUEST_LINE: usize = "  HTTP/1.1\r\n\r\n".len();
/// The same for a status line.
const STATUS_LINE: usize = "HTTP/1.1 200 OK\r\n\r\n".len();

/// The traffic of a container.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// Incoming bytes.
    pub received: Counter,
    /// Outgoing bytes.
    pub sent: Counter,
}

/// The bytes in one direction. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counter(Arc<AtomicU64>);

/// A body or a stream whose bytes are counted.
struct CountingStream<T> {
    inner: T,
    counter: Counter,
}

impl Traffic {
    /// The counts, under the name that a Linux pod's interface has.
    pub(crate) fn counters(&self) -> NetworkCounters {
        let of =
            |counter: &Counter| sampan_cri::Traffic { bytes: counter.0.load(Relaxed), ..Default::default() };
        NetworkCounters { interface: "eth0".to_owned(), received: of(&self.received), sent: of(&self.sent) }
    }
}

impl Counter {
    fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Relaxed);
    }

    /// Counts a request's head as HTTP/1.1 would send it, and its body as it is read.
    pub(crate) fn request(&self, request: Request<WasiBody>) -> Request<WasiBody> {
        let path = request.uri().path_and_query().map_or(1, |path| path.as_str().len());
        self.add(REQUEST_LINE + request.method().as_str().len() + path + size(request.headers()));
        request.map(|body| self.body(body))
    }

    /// The same for a response.
    pub(crate) fn response(&self, response: Response<WasiBody>) -> Response<WasiBody> {
        self.add(STATUS_LINE + size(response.headers()));
        response.map(|body| self.body(body))
    }

    /// Makes a stream count the bytes that are read from it.
    pub(crate) fn input(&self, stream: &mut DynInputStream) {
        let inner = replace(stream, Box::new(ClosedInputStream));
        *stream = Box::new(CountingStream { inner, counter: self.clone() });
    }

    /// Makes a stream count the bytes that are written to it.
    pub(crate) fn output(&self, stream: &mut DynOutputStream) {
        let inner = replace(stream, Box::new(ClosedOutputStream));
        *stream = Box::new(CountingStream { inner, counter: self.clone() });
    }

    fn body(&self, body: WasiBody) -> WasiBody {
        if body.is_end_stream() {
            body
        } else {
            CountingStream { inner: body, counter: self.clone() }.boxed_unsync()
        }
    }
}

fn size(headers: &HeaderMap) -> usize {
    headers.iter().map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len()).sum()
}

impl Body for CountingStream<WasiBody> {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(cx));
        if let Some(data) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            self.counter.add(data.len());
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

#[async_trait::async_trait]
impl<T: Pollable> Pollable for CountingStream<T> {
    async fn ready(&mut self) {
        self.inner.ready().await;
    }
}

#[async_trait::async_trait]
impl InputStream for CountingStream<DynInputStream> {
    fn read(&mut self, size: usize) -> StreamResult<Bytes> {
        let bytes = self.inner.read(size)?;
        self.counter.add(bytes.len());
        Ok(bytes)
    }

    async fn cancel(&mut self) {
        self.inner.cancel().await;
    }
}

#[async_trait::async_trait]
impl OutputStream for CountingStream<DynOutputStream> {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        let length = bytes.len();
        self.inner.write(bytes)?;
        self.counter.add(length);
        Ok(())
    }

    fn flush(&mut self) -> StreamResult<()> {
        self.inner.flush()
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        self.inner.check_write()
    }

    async fn cancel(&mut self) {
        self.inner.cancel().await;
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;

    use super::*;

    #[tokio::test]
    async fn a_request_counts_as_http_1_would_send_it() {
        let traffic = Traffic::default();
        let body = Full::new(Bytes::from("body")).map_err(|never| -> Error { match never {} }).boxed_unsync();
        let request = Request::post("http://a/x?y").header("host", "a").body(body).unwrap();
        let request = traffic.received.request(request);
        assert_eq!(request.body().size_hint().exact(), Some(4));
        request.into_body().collect().await.unwrap();
        let counters = traffic.counters();
        let expected = "POST /x?y HTTP/1.1\r\nhost: a\r\n\r\nbody".len() as u64;
        assert_eq!((counters.received.bytes, counters.sent.bytes), (expected, 0));
    }
}
