//! Whole bodies: those of the node's own responses, and of requests for guests that cannot stream them (WAGI commands and
//! handlers of Spin 1).

use bytes::Bytes;
use http::{Response, StatusCode};
use http_body::Body as _;
use http_body_util::{BodyExt as _, Full};
use sampan_util::bounded;
use tokio::sync::{Semaphore, SemaphorePermit};
use wasmtime_wasi_http::WasiBody;

use crate::container::Container;

/// The most bytes of all request bodies together, and of a command's output. A container with less memory gets a quarter
/// of it.
pub(super) const MAX_BODY_BYTES: u64 = 64 << 20;
/// The room for request bodies is counted in so many parts, because a container's limit can change.
const BUDGET_PERMITS: u32 = 1 << 16;

/// The room for the request bodies of a container. A body is read before its request has an instance.
pub(super) struct BodyBudget(Semaphore);

impl BodyBudget {
    pub(super) fn new() -> Self {
        Self(Semaphore::new(BUDGET_PERMITS as usize))
    }

    /// Reads a body as soon as it fits into `limit` bytes beside the others; `None` if it is too large or breaks off.
    pub(super) async fn read(&self, body: WasiBody, limit: usize) -> Option<(Bytes, SemaphorePermit<'_>)> {
        let parts = |bytes: u64| (bytes * u64::from(BUDGET_PERMITS)).div_ceil(limit.max(1) as u64);
        let most = if body.is_end_stream() { 0 } else { body.size_hint().exact().unwrap_or(limit as u64) };
        if most > limit as u64 {
            return None;
        }
        let mut reserved = self.0.acquire_many(u32::try_from(parts(most)).ok()?).await.ok()?;
        let body = bounded::collect(body, most).await.ok()?;
        let used = reserved.split(usize::try_from(parts(body.len() as u64)).ok()?)?;
        Some((body, used))
    }
}

/// The most bytes of a container's bodies, by its present memory limit.
pub(super) fn limit(container: &Container) -> usize {
    usize::try_from(MAX_BODY_BYTES.min(container.account.limit() / 4)).unwrap_or(usize::MAX)
}

/// The response to a request whose body could not be read.
pub(super) fn too_large() -> Response<WasiBody> {
    plain(StatusCode::PAYLOAD_TOO_LARGE, "the request's body is too large\n")
}

/// A response of the node's own.
pub(super) fn plain(status: StatusCode, text: &'static str) -> Response<WasiBody> {
    full(status, Bytes::from_static(text.as_bytes()))
}

/// A response with a complete body.
pub(super) fn full(status: StatusCode, body: Bytes) -> Response<WasiBody> {
    let mut response = Response::new(Full::new(body).map_err(wasmtime_wasi_http::Error::from).boxed_unsync());
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn bodies_wait_until_they_fit_beside_each_other() {
        let bodies = BodyBudget::new();
        let read = |length: usize| {
            let body = full(StatusCode::OK, vec![0_u8; length].into()).into_body();
            bodies.read(body, 100).now_or_never().map(|read| read.map(|(body, room)| (body.len(), room)))
        };
        let first = read(60).unwrap().unwrap();
        assert_eq!(first.0, 60);
        assert!(read(60).is_none(), "it waits for the first");
        assert!(read(30).unwrap().is_some() && read(0).unwrap().is_some());
        assert!(read(101).unwrap().is_none(), "it is refused at once");
        drop(first);
        assert!(read(100).unwrap().is_some());
    }
}
