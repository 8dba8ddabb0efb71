//! Decides where an HTTP request of a Spin component goes: outside, to its own application, or nowhere.

use futures::future::BoxFuture;
use http::{Request, Response, Uri};
use wasmtime_wasi_http::WasiBody;

use super::grants::Grants;

/// The domain in which each component has its ID as a name.
const INTERNAL_DOMAIN: &str = ".spin.internal";

/// How many calls between components may be nested. Without a limit, a component that calls itself would go on after
/// its client has left, as each instance that ends makes room for another.
const MAX_DEPTH: u8 = 16;

/// How many calls between components have led to a request; an extension of that request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Depth(u8);

impl Depth {
    /// The depth of a further call; `None` if that is one too many.
    pub(crate) fn deeper(self) -> Option<Self> {
        if self.0 < MAX_DEPTH { Some(Self(self.0 + 1)) } else { None }
    }
}

/// The destination of a component's request within its application.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Callee {
    /// The route of the request's path.
    Application,
    /// The component with this ID.
    Component(String),
}

/// The components of an application, as they reach each other. The container's HTTP server implements it.
pub(crate) trait Components: Send + Sync {
    /// Responds to a request of one of them; `None` if there is no such callee.
    fn call<'a>(
        &'a self,
        callee: &'a Callee,
        request: Request<WasiBody>,
    ) -> BoxFuture<'a, Option<Response<WasiBody>>>;
}

/// Where a request goes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    /// To the network.
    Outside,
    /// To the application, without a connection.
    Inside(Callee),
    /// The component may not send it.
    Denied,
}

/// Whether a host name, with or without a port, names a component.
pub(crate) fn is_internal_host(host: &str) -> bool {
    host.split(':').next().is_some_and(|name| name.to_ascii_lowercase().ends_with(INTERNAL_DOMAIN))
}

/// The destination of a request to `uri`.
pub(crate) fn destination(grants: &Grants, uri: &Uri) -> Destination {
    // Spin's SDKs send a relative URL with an empty host.
    let host = uri.host().unwrap_or_default().to_ascii_lowercase();
    if matches!(host.as_str(), "" | "self" | "self.alt") {
        return grants.check_own().map_or(Destination::Denied, |()| Destination::Inside(Callee::Application));
    }
    let scheme = uri.scheme_str().unwrap_or("https");
    if grants.check_host(scheme, &host, uri.port_u16()).is_err() {
        return Destination::Denied;
    }
    match host.strip_suffix(INTERNAL_DOMAIN) {
        Some(id) => Destination::Inside(Callee::Component(id.to_owned())),
        None => Destination::Outside,
    }
}
