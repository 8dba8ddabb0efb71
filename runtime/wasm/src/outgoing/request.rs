//! Where a guest's request goes, and its form in each version of HTTP. Pure.

use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, PROXY_AUTHORIZATION, TE};
use http::request::Parts;
use http::{HeaderValue, Method, Uri, Version};
use sampan_http::connect::{Origin, Scheme};
use sampan_http::proxy::Proxy;
use wasmtime_wasi_http::Error;

/// What the requests that can share a connection have in common.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) origin: Origin,
    /// Whether HTTP/2 is spoken without TLS, and so without negotiation.
    pub(super) is_h2c: bool,
}

impl Target {
    pub(super) fn of(head: &Parts) -> Result<Self, Error> {
        if !matches!(head.uri.scheme_str(), Some("http" | "https") | None) {
            return Err(Error::HttpProtocolError);
        }
        let origin = Origin::of(&head.uri).ok_or(Error::HttpRequestUriInvalid)?;
        Ok(Self { is_h2c: origin.scheme == Scheme::Http && is_grpc(head), origin })
    }
}

/// Whether a request needs HTTP/2. gRPC-Web does not: it is made for HTTP/1.1.
fn is_grpc(head: &Parts) -> bool {
    let content_type = head.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let content_type = content_type.unwrap_or_default().to_ascii_lowercase();
    content_type.strip_prefix("application/grpc").is_some_and(|rest| !rest.starts_with("-web"))
}

/// Whether a request only reads and is sent without a body, so that it can be sent again.
pub(super) fn is_repeatable(head: &Parts) -> bool {
    (head.method == Method::GET || head.method == Method::HEAD)
        && head.headers.get(CONTENT_LENGTH).is_none_or(|length| length == "0")
}

/// The request as it is sent on a connection; `proxy` is the one that reads and forwards it.
pub(super) fn for_connection(
    mut head: Parts,
    target: &Target,
    version: Version,
    proxy: Option<&Proxy>,
) -> Result<Parts, Error> {
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    // Only a query may follow the host directly.
    let path = if path.starts_with(['/', '*']) { path.to_owned() } else { format!("/{path}") };
    let scheme = if target.origin.scheme == Scheme::Https { "https" } else { "http" };
    let uri = if version == Version::HTTP_2 {
        if is_grpc(&head) {
            head.headers.entry(TE).or_insert(HeaderValue::from_static("trailers"));
        }
        let host = head.headers.remove(HOST).and_then(|host| host.to_str().ok().map(str::to_owned));
        Uri::builder().scheme(scheme).authority(host.unwrap_or_else(|| target.origin.authority()))
    } else if let Some(proxy) = proxy {
        if let Some(authorization) = &proxy.authorization {
            head.headers.append(PROXY_AUTHORIZATION, authorization.clone());
        }
        Uri::builder().scheme(scheme).authority(target.origin.authority())
    } else {
        Uri::builder()
    };
    head.uri = uri.path_and_query(path).build().map_err(|_| Error::HttpRequestUriInvalid)?;
    head.version = version;
    Ok(head)
}
