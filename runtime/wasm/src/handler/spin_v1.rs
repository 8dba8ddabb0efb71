//! The HTTP handler of Spin 1, which spin-redirect exports: one call takes a whole request and returns a whole response.
//! Its instances run in the [pool](super::pool), after [`super::bodies`] has read the request's body.

use http::header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderName, HeaderValue, StatusCode};
use sampan_util::bounded;
use sampan_wasi::Slot;
use wasmtime::component::{ComponentType, Lift, Lower, TypedFunc};
use wasmtime::{Result, Store, format_err};
use wasmtime_wasi_http::WasiBody;

use super::bodies::{MAX_BODY_BYTES, full, plain};
use crate::guest::program::SpinV1Pre;

type Pairs = Vec<(String, String)>;

#[derive(Clone, Copy, ComponentType, Lower)]
#[component(enum)]
#[repr(u8)]
enum Method {
    #[component(name = "get")]
    Get,
    #[component(name = "post")]
    Post,
    #[component(name = "put")]
    Put,
    #[component(name = "delete")]
    Delete,
    #[component(name = "patch")]
    Patch,
    #[component(name = "head")]
    Head,
    #[component(name = "options")]
    Options,
}

#[derive(ComponentType, Lower)]
#[component(record)]
struct Request {
    method: Method,
    uri: String,
    headers: Pairs,
    /// Spin leaves it empty.
    params: Pairs,
    body: Option<Vec<u8>>,
}

#[derive(ComponentType, Lift)]
#[component(record)]
struct Response {
    status: u16,
    headers: Option<Pairs>,
    body: Option<Vec<u8>>,
}

/// The handler of an instance.
pub(super) struct SpinV1(TypedFunc<(Request,), (Response,)>);

impl SpinV1 {
    pub(super) async fn instantiate(linked: &SpinV1Pre, store: &mut Store<Slot>) -> Result<Self> {
        let instance = linked.pre.instantiate_async(&mut *store).await?;
        instance.get_typed_func(store, linked.export).map(Self)
    }

    /// Calls the guest. After an error, the instance must be dropped.
    pub(super) async fn call(
        &self,
        store: &mut Store<Slot>,
        request: http::Request<WasiBody>,
    ) -> Result<http::Response<WasiBody>> {
        let (head, body) = request.into_parts();
        let method = match head.method.as_str() {
            "GET" => Method::Get,
            "POST" => Method::Post,
            "PUT" => Method::Put,
            "DELETE" => Method::Delete,
            "PATCH" => Method::Patch,
            "HEAD" => Method::Head,
            "OPTIONS" => Method::Options,
            _ => return Ok(plain(StatusCode::METHOD_NOT_ALLOWED, "")),
        };
        if !super::cgi::has_utf8_values(&head.headers) {
            return Ok(plain(StatusCode::BAD_REQUEST, "a header is not UTF-8\n"));
        }
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let request = Request {
            method,
            uri: head.uri.path_and_query().map_or("/", |path| path.as_str()).to_owned(),
            headers: head.headers.iter().map(|(name, value)| (name.to_string(), text(value))).collect(),
            params: Vec::new(),
            body: Some(bounded::collect(body, MAX_BODY_BYTES).await?.into()),
        };
        self.0.call_async(store, (request,)).await?.0.into_http(method)
    }
}

impl Response {
    fn into_http(self, method: Method) -> Result<http::Response<WasiBody>> {
        let status = StatusCode::from_u16(self.status).ok().filter(|status| !status.is_informational());
        let status = status.ok_or_else(|| format_err!("invalid status code {}", self.status))?;
        let body = self.body.unwrap_or_default();
        // The node frames the body; only for HEAD does the guest know its length better.
        let keeps_length = matches!(method, Method::Head) && body.is_empty();
        let mut response = full(status, body.into());
        for (name, value) in self.headers.unwrap_or_default() {
            let name = HeaderName::try_from(name)?;
            let value = HeaderValue::from_bytes(value.as_bytes())?;
            if ![CONNECTION, TRANSFER_ENCODING, UPGRADE].contains(&name)
                && (keeps_length || name != CONTENT_LENGTH)
            {
                response.headers_mut().try_append(name, value)?;
            }
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers_of(status: u16, headers: &[(&str, &str)], method: Method) -> Option<Vec<String>> {
        let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let response = Response { status, headers: Some(headers), body: None }.into_http(method).ok()?;
        Some(
            response
                .headers()
                .iter()
                .map(|(name, value)| format!("{name}={}", value.to_str().unwrap()))
                .collect(),
        )
    }

    #[test]
    fn a_response_keeps_repeated_headers_and_loses_those_that_frame_it() {
        let headers =
            [("Set-Cookie", "a"), ("set-cookie", "b"), ("content-length", "9"), ("connection", "close")];
        assert_eq!(headers_of(200, &headers, Method::Get).unwrap(), ["set-cookie=a", "set-cookie=b"]);
        assert_eq!(headers_of(200, &headers[2..], Method::Head).unwrap(), ["content-length=9"]);
    }

    #[test]
    fn an_invalid_status_or_header_is_an_error() {
        for (status, header) in
            [(0, ("a", "b")), (101, ("a", "b")), (200, ("a b", "c")), (200, ("a", "b\r\nc: d"))]
        {
            assert_eq!(headers_of(status, &[header], Method::Get), None, "{status} {header:?}");
        }
    }
}
