//! The hook through which a guest's outgoing requests of `wasi:http` leave: to the network through its container's
//! [client](crate::outgoing), or to another component of its application.

use std::sync::{Arc, Weak};

use http::{HeaderValue, Request};
use wasmtime_wasi_http::{Error, RequestOptions, WasiBody, WasiHttpHooks};

use crate::container::Container;
use crate::container::calls::{Callee, Depth, Destination, destination};
use crate::container::grants::Grants;
use crate::outgoing::{NextRequest, SendResult};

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
}

impl WasiHttpHooks for Outgoing {
    fn send_request(
        &mut self,
        request: Request<WasiBody>,
        options: Option<RequestOptions>,
        _processed: Box<dyn Future<Output = Result<(), Error>> + Send>,
    ) -> Box<dyn Future<Output = SendResult> + Send> {
        let container = self.container.clone();
        let next = self.next.take();
        let depth = self.depth;
        let destination = self.grants.as_ref().map(|grants| destination(grants, request.uri()));
        // wasmtime may run the request in a task of its own.
        Box::new(self.container.account.owner().poll(async move {
            match destination {
                Some(Destination::Denied) => return Err(Error::HttpRequestDenied),
                Some(Destination::Inside(callee)) => {
                    return call_inside(&container, &callee, depth, request).await;
                }
                Some(Destination::Outside) | None => {}
            }
            let client = container.http_client().map_err(Error::Connect)?;
            let request = container.traffic.sent.request(request);
            let (response, driver) = client.send(request, options.unwrap_or_default(), next).await?;
            Ok((container.traffic.received.response(response), driver))
        }))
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
