//! Requests from other parts of this process, such as the ingress and probes: they need no connection.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{Request, Response};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;
use tokio_util::task::task_tracker::TaskTrackerToken;
use wasmtime_wasi_http::WasiBody;

use super::Handler;

type AnyBody = UnsyncBoxBody<Bytes, io::Error>;

/// An HTTP handler that accepts one request. A container that is asked to stop waits for its response.
pub struct HandlerCall {
    handler: Arc<Handler>,
    threads: Handle,
    _open: TaskTrackerToken,
}

impl HandlerCall {
    /// `None` if the container is ending.
    pub(crate) fn new(handler: Arc<Handler>, threads: &Handle) -> Option<Self> {
        // The token is taken before the check, so that a container that stops in between waits for this request.
        let open = handler.connections.token();
        if handler.container.is_ending() {
            return None;
        }
        Some(Self { handler, threads: threads.clone(), _open: open })
    }

    /// Passes the request to the guest, on the handlers' threads.
    ///
    /// # Errors
    /// When these threads have stopped. If the guest fails, the response's status says so.
    pub async fn send(self, request: Request<AnyBody>) -> io::Result<Response<AnyBody>> {
        let request = request
            .map(|body| body.map_err(|_| wasmtime_wasi_http::Error::ConnectionTerminated).boxed_unsync());
        let handler = self.handler.clone();
        let respond = async move { handler.respond(request, None).await };
        let response = if Handle::current().id() == self.threads.id() {
            respond.await
        } else {
            // The caller drops this future when its client leaves.
            AbortOnDropHandle::new(self.threads.spawn(respond)).await?
        };
        Ok(response.map(|body| ResponseBody { body, call: self }.boxed_unsync()))
    }
}

struct ResponseBody {
    body: WasiBody,
    call: HandlerCall,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        Poll::Ready(match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            // The body of a guest that was killed ends as if it were complete.
            None if self.call.handler.gone.is_cancelled() => Some(Err(io::ErrorKind::ConnectionReset.into())),
            frame => frame.map(|frame| frame.map_err(io::Error::other)),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
