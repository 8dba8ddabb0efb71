//! Leases the memory of large messages, which gRPC holds whole whatever the windows of HTTP/2 are. A call without a lease
//! ends with `RESOURCE_EXHAUSTED`.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use http::{Request, Response};
use http_body::{Body as _, Frame};
use http_body_util::{BodyStream, StreamBody};
use parking_lot::Mutex;
use sampan_http::buffers::{Allowance, Reservation};
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::ServiceExt as _;

/// The calls whose requests may be large. The requests of the others are streams of small messages.
const KV: &str = "/etcdserverpb.KV/";
/// The connection's own lease covers smaller responses.
const SMALL_RESPONSE: usize = 4 << 10;

/// Data that keeps its lease until it has been sent.
struct LeasedData {
    data: Bytes,
    _memory: Reservation,
}

impl AsRef<[u8]> for LeasedData {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

fn exhausted() -> Status {
    Status::resource_exhausted(
        "the server has no memory for this message now; retry later, or request fewer keys",
    )
}

/// Serves a call within the allowance.
pub(crate) async fn call(
    routes: Routes,
    allowance: Allowance,
    mut request: Request<Body>,
) -> Result<Response<Body>, Infallible> {
    let held = Arc::new(Mutex::new(Vec::new()));
    if request.uri().path().starts_with(KV) {
        let (allowance, held) = (allowance.clone(), Arc::clone(&held));
        let lease = move |frame: Result<Frame<Bytes>, Status>| {
            let frame = frame?;
            if let Some(data) = frame.data_ref().filter(|data| !data.is_empty()) {
                // The message is copied when it is decoded.
                held.lock().push(allowance.transfers().take(2 * data.len()).ok_or_else(exhausted)?);
            }
            Ok::<_, Status>(frame)
        };
        request = request.map(|body| Body::new(StreamBody::new(BodyStream::new(body).map(lease))));
    }
    let response = routes.oneshot(request).await?;
    drop(held);
    if response.body().is_end_stream() {
        return Ok(response);
    }
    let lease = move |frame: Result<Frame<Bytes>, Status>| lease_response(frame?, &allowance);
    Ok(response.map(|body| Body::new(StreamBody::new(BodyStream::new(body).map(lease)))))
}

/// A frame of a response with its lease, or trailers that end the call. Frames hold whole messages.
fn lease_response(frame: Frame<Bytes>, allowance: &Allowance) -> Result<Frame<Bytes>, Status> {
    let Some(data) = frame.data_ref().filter(|data| data.len() > SMALL_RESPONSE).cloned() else {
        return Ok(frame);
    };
    let Some(memory) = allowance.transfers().take(data.len()) else {
        let mut trailers = http::HeaderMap::new();
        exhausted().add_header(&mut trailers)?;
        return Ok(Frame::trailers(trailers));
    };
    Ok(Frame::data(Bytes::from_owner(LeasedData { data, _memory: memory })))
}

#[cfg(test)]
mod tests {
    use sampan_http::buffers::Pools;
    use sampan_resources::{Budget, Consumer, Memory};

    use super::*;

    #[test]
    fn unsent_responses_hold_their_leases_and_further_ones_are_refused() {
        let allowance = Pools::new(Budget::new(8 << 20, Memory::default), Consumer::Api).allowance();
        let respond = || lease_response(Frame::data(Bytes::from(vec![0; 1 << 20])), &allowance).unwrap();
        let unsent: Vec<_> = (0..8).map(|_| respond()).collect();
        assert!(unsent[0].is_data());
        assert_eq!(unsent[7].trailers_ref().unwrap()["grpc-status"], "8");
        drop(unsent);
        assert!(respond().is_data());
    }
}
