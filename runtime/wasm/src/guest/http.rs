//! The hook through which a guest's outgoing requests of `wasi:http` leave: to the network through its container's
//! [client](crate::outgoing), or to another component of its application.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderValue, Request};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use sampan_trace::Span;
use wasmtime_wasi_http::{Error, RequestOptions, WasiBody, WasiHttpHooks};

use super::CurrentSpan;
use crate::account::Payer;
use crate::container::Container;
use crate::container::calls::{Callee, Depth, Destination, destination};
use crate::container::grants::Grants;
use crate::outgoing::{NextRequest, SendResult};

/// How many writes to a body a guest of WASI 0.2 can make before it waits. hyper sends as many in one system call.
const BUFFERED_WRITES: usize = 16;
/// The most bytes of each.
const MAX_WRITE: usize = 64 << 10;

/// The hooks of one guest.
pub(crate) struct Outgoing {
    /// The guest's container.
    pub container: Arc<Container>,
    /// What the guest may use, if it is a component of a Spin application.
    pub grants: Option<Arc<Grants>>,
    /// The settings of its next request.
    pub next: Option<NextRequest>,
    /// The depth of the request that it serves, if it serves one at a time.
    pub depth: Depth,
    /// The span of the request that it works for.
    pub span: CurrentSpan,
    /// Set when the guest is ended in the middle of its work. `None` until it sends a body.
    pub is_cut_off: Option<Arc<AtomicBool>>,
}

/// The next frame of a body, or its end.
type NextFrame = Option<Result<Frame<Bytes>, Error>>;

/// Turns the end of a body into an error, for a guest that was ended in the middle of its work. A guest of WASI 0.3 may
/// write the trailers, or that there are none, before the content. Its body then looks complete wherever it breaks off.
pub(crate) fn fail_at_end(frame: NextFrame) -> NextFrame {
    match frame {
        Some(Ok(frame)) if frame.is_data() => Some(Ok(frame)),
        Some(Err(error)) => Some(Err(error)),
        Some(Ok(_)) | None => Some(Err(Error::HttpProtocolError)),
    }
}

/// The body of a guest's request.
struct RequestBody {
    body: WasiBody,
    is_cut_off: Arc<AtomicBool>,
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<NextFrame> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if self.is_cut_off.load(SeqCst) {
            return Poll::Ready(fail_at_end(frame));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream() && !self.is_cut_off.load(SeqCst)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Outgoing {
    /// Makes the bodies that are still being sent fail.
    pub(super) fn cut_off(&self) {
        if let Some(is_cut_off) = &self.is_cut_off {
            is_cut_off.store(true, SeqCst);
        }
    }

    fn guard(&mut self, body: WasiBody) -> WasiBody {
        if body.is_end_stream() {
            return body;
        }
        let is_cut_off = self.is_cut_off.get_or_insert_default().clone();
        RequestBody { body, is_cut_off }.boxed_unsync()
    }
}

impl WasiHttpHooks for Outgoing {
    fn p2_outgoing_body_buffer_chunks(&mut self) -> usize {
        BUFFERED_WRITES
    }

    fn p2_outgoing_body_chunk_size(&mut self) -> usize {
        MAX_WRITE
    }

    fn send_request(
        &mut self,
        request: Request<WasiBody>,
        options: Option<RequestOptions>,
        _processed: Box<dyn Future<Output = Result<(), Error>> + Send>,
    ) -> Box<dyn Future<Output = SendResult> + Send> {
        let mut request = request.map(|body| self.guard(body));
        let span = self.span.get().map(|parent| parent.client_span(&mut request));
        if let Some(span) = &span {
            // A component of the same application finds its parent there.
            request.extensions_mut().insert(span.as_parent().clone());
        }
        let container = self.container.clone();
        let next = self.next.take();
        let depth = self.depth;
        let destination = self.grants.as_ref().map(|grants| destination(grants, request.uri()));
        // wasmtime may run the request in a task of its own.
        let sending = Payer::of(&self.container.account).poll(async move {
            match destination {
                Some(Destination::Denied) => return Err(Error::HttpRequestDenied),
                Some(Destination::Inside(callee)) => {
                    return call_inside(&container, &callee, depth, request).await;
                }
                Some(Destination::Outside) | None => {}
            }
            let client = container.http_client().map_err(Error::Connect)?;
            let request = container.traffic.sent.request(request);
            let sent = client.send(request, options.unwrap_or_default(), next).await;
            if is_outage(&sent) {
                container.record_absent_peer();
            }
            let (response, driver) = sent?;
            Ok((container.traffic.received.response(response), driver))
        });
        match span {
            Some(span) => Box::new(traced(span, Box::pin(sending))),
            None => Box::new(sending),
        }
    }
}

/// Sends a request, and ends its span when the response's headers have arrived.
async fn traced(mut span: Span, sending: impl Future<Output = SendResult>) -> SendResult {
    let sent = sending.await;
    match &sent {
        Ok((response, _)) => span.set_status(response.status()),
        Err(error) => span.fail(&error_type(error)),
    }
    sent
}

/// The name of an error's variant, without its fields, which may quote data.
fn error_type(error: &Error) -> String {
    format!("{error:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

/// Whether the end of a request shows that its server is away, overloaded or starting.
fn is_outage(sent: &SendResult) -> bool {
    match sent {
        Ok((response, _)) => matches!(response.status().as_u16(), 408 | 429 | 500..),
        Err(error) => !matches!(error, Error::HttpRequestUriInvalid | Error::HttpRequestDenied),
    }
}

/// Passes a request to a component of the same application.
async fn call_inside(
    container: &Container,
    callee: &Callee,
    depth: Depth,
    mut request: Request<WasiBody>,
) -> SendResult {
    request.extensions_mut().insert(depth.deeper().ok_or(Error::LoopDetected)?);
    if *callee == Callee::Application {
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        *request.uri_mut() = path.parse().map_err(|_| Error::HttpRequestUriInvalid)?;
        request.headers_mut().insert(http::header::HOST, HeaderValue::from_static("self"));
    }
    let router = container.router.get().and_then(Weak::upgrade).ok_or(Error::DestinationNotFound)?;
    let response = router.call(callee, request).await.ok_or(Error::DestinationNotFound)?;
    Ok((response, Box::new(std::future::ready(Ok(())))))
}

#[cfg(test)]
mod tests {
    use http_body_util::StreamBody;

    use super::*;

    #[tokio::test]
    async fn a_body_that_is_cut_off_fails_with_and_without_trailers() {
        for (has_trailers, is_cut_off) in [(false, false), (false, true), (true, false), (true, true)] {
            let mut frames = vec![Ok(Frame::data(Bytes::from("part")))];
            if has_trailers {
                frames.push(Ok(Frame::trailers(http::HeaderMap::new())));
            }
            let body = StreamBody::new(futures::stream::iter(frames)).boxed_unsync();
            let body = RequestBody { body, is_cut_off: Arc::new(AtomicBool::new(is_cut_off)) };
            assert_eq!(sampan_util::bounded::collect(body, 100).await.is_err(), is_cut_off, "{has_trailers}");
        }
    }
}
