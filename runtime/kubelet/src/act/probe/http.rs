//! HTTP requests of probes and lifecycle hooks: a new connection for each, any certificate is accepted, redirects
//! are followed within the same host. A handler in this process needs no connection.

use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, select};
use http::header::{ACCEPT, CONNECTION, HOST, LOCATION, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper::body::Body;
use k8s_openapi::api::core::v1::HTTPGetAction;
use sampan_cri::{HandlerBusy, ProbeRequest};
use sampan_http::BoxedStream;
use url::Url;

use super::error::{HttpError, RequestError};
use super::{ProbeResult, target, tls};
use crate::context::Context;

/// How many redirects are followed.
const MAX_REDIRECTS: usize = 10;
/// How much of a response's body is read, in bytes.
const MAX_BODY_BYTES: usize = 10 << 10;

/// The client that the `User-Agent` header names.
#[derive(Clone, Copy, Debug)]
pub(in crate::act) enum UserAgent {
    /// A probe.
    Probe,
    /// A lifecycle hook.
    Lifecycle,
}

/// A request.
#[derive(Clone, Debug)]
pub(in crate::act) struct Get<'a> {
    /// The URL.
    pub(in crate::act) url: Url,
    /// The probe's or hook's specification, with its headers.
    pub(in crate::act) action: &'a HTTPGetAction,
    /// The client to name.
    pub(in crate::act) user_agent: UserAgent,
    /// The kubelet's context.
    pub(in crate::act) context: &'a Context,
}

/// A response.
#[derive(Debug)]
pub(in crate::act) struct Response {
    status: StatusCode,
    location: Option<String>,
    body: Vec<u8>,
    /// Whether the runtime has responded, because it had no room for another instance of the handler.
    is_busy: bool,
}

/// Runs an HTTP probe.
pub(super) async fn run(get: Get<'_>, limit: Duration) -> ProbeResult {
    let url = get.url.clone();
    match tokio::time::timeout(limit, follow_redirects(get)).await {
        Ok(Ok(response)) => evaluate(&response),
        Ok(Err(error)) => ProbeResult::Failure(sampan_util::error::chain(&error)),
        Err(_) => ProbeResult::Failure(format!(
            "Get \"{url}\": context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
        )),
    }
}

fn evaluate(response: &Response) -> ProbeResult {
    if response.is_busy {
        return ProbeResult::Unknown("the handler is busy, and has no room for another instance".to_owned());
    }
    match response.status.as_u16() {
        200..=299 => ProbeResult::Success,
        300..=399 => ProbeResult::Warning(format!(
            "Probe terminated redirects, Response body: {}",
            String::from_utf8_lossy(&response.body)
        )),
        code => ProbeResult::Failure(format!("HTTP probe failed with statuscode: {code}")),
    }
}

/// Follows redirects as long as they stay on the same host.
async fn follow_redirects(first: Get<'_>) -> Result<Response, HttpError> {
    let headers = headers(&first);
    let mut url = first.url.clone();
    let mut host = headers.get(HOST).cloned();
    for _ in 0..=MAX_REDIRECTS {
        let response = send(&first, &url, &headers, host.as_ref()).await?;
        let followed = matches!(response.status.as_u16(), 301 | 302 | 303 | 307 | 308);
        let Some(location) = response.location.as_deref().filter(|_| followed) else { return Ok(response) };
        let next = url.join(location).map_err(|source| HttpError {
            url: url.to_string(),
            source: RequestError::InvalidLocation { location: location.to_owned(), source },
        })?;
        if next.host() != first.url.host() {
            return Ok(response);
        }
        // The probe's own Host header is kept unless the redirect names another host.
        if Url::parse(location).is_ok() {
            host = None;
        }
        url = next;
    }
    Err(HttpError { url: url.into(), source: RequestError::TooManyRedirects(MAX_REDIRECTS) })
}

/// Sends a request without following redirects.
pub(in crate::act) async fn get(get: Get<'_>) -> Result<Response, HttpError> {
    let headers = headers(&get);
    send(&get, &get.url, &headers, headers.get(HOST)).await
}

fn headers(get: &Get<'_>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for header in get.action.http_headers.iter().flatten() {
        // The API server has validated names and values.
        let name = HeaderName::from_bytes(header.name.as_bytes());
        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(header.value.as_bytes())) {
            headers.append(name, value);
        }
    }
    if !headers.contains_key(USER_AGENT) {
        let user_agent = match get.user_agent {
            UserAgent::Probe => "kube-probe",
            UserAgent::Lifecycle => "kube-lifecycle",
        };
        let version = get.context.config.version.trim_start_matches('v');
        let minor: Vec<&str> = version.split('.').take(2).collect();
        if let Ok(user_agent) =
            HeaderValue::from_bytes(format!("{user_agent}/{}", minor.join(".")).as_bytes())
        {
            headers.insert(USER_AGENT, user_agent);
        }
    }
    match headers.get(ACCEPT) {
        None => drop(headers.insert(ACCEPT, HeaderValue::from_static("*/*"))),
        Some(accept) if accept.is_empty() => drop(headers.remove(ACCEPT)),
        Some(_) => {}
    }
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    headers
}

async fn send(
    get: &Get<'_>,
    url: &Url,
    headers: &HeaderMap,
    host: Option<&HeaderValue>,
) -> Result<Response, HttpError> {
    let failed = |source: RequestError| HttpError { url: url.to_string(), source };
    let name = url.host_str().unwrap_or_default().trim_start_matches('[').trim_end_matches(']');
    let port = url.port_or_known_default().unwrap_or(80);
    let path = match url.query() {
        Some(query) => format!("{}?{query}", url.path()),
        None => url.path().to_owned(),
    };
    let mut request = Request::get(path).body(Empty::new()).map_err(|error| failed(error.into()))?;
    *request.headers_mut() = headers.clone();
    let default = HeaderValue::from_bytes(target::authority(name, port).as_bytes()).ok();
    if let Some(host) = host.cloned().or(default) {
        request.headers_mut().insert(HOST, host);
    }
    let handler =
        || get.context.config.local_pods.as_ref()?.handler(SocketAddr::new(name.parse().ok()?, port));
    if url.scheme() == "http"
        && let Some(handler) = handler()
    {
        if matches!(get.user_agent, UserAgent::Probe) {
            request.extensions_mut().insert(ProbeRequest);
        }
        let request = request.map(|body| body.map_err(|never| match never {}).boxed_unsync());
        let response = async { read(handler(request).await?).await };
        return response.await.map_err(|error| failed(RequestError::Handler(error)));
    }
    // Boxed, so that probes of handlers do not carry the state of a TLS connection.
    Box::pin(connect_and_send(url.scheme(), name, port, request)).await.map_err(failed)
}

async fn connect_and_send(
    scheme: &str,
    name: &str,
    port: u16,
    request: Request<Empty<Bytes>>,
) -> Result<Response, RequestError> {
    let stream = target::dial(name, port).await?;
    let stream: BoxedStream =
        if scheme == "https" { Box::new(tls::connect(name, stream).await?) } else { Box::new(stream) };
    exchange(stream, request.map(sampan_http::body)).await.map_err(RequestError::from)
}

/// Sends one request on a stream and reads its response, without spawning a task.
async fn exchange(
    stream: BoxedStream,
    request: Request<sampan_http::Body>,
) -> Result<Response, hyper::Error> {
    let (mut sender, connection) = sampan_http::client::http1(stream).await?;
    let response = async { read(sender.send_request(request).await?).await };
    match select(pin!(response), connection).await {
        Either::Left((response, _)) => response,
        Either::Right((_, response)) => response.await,
    }
}

/// Reads a response with the beginning of its body; the rest is not awaited.
async fn read<B: Body<Data = Bytes> + Unpin>(response: http::Response<B>) -> Result<Response, B::Error> {
    let (head, mut body) = response.into_parts();
    let location = head.headers.get(LOCATION).and_then(|value| value.to_str().ok()).map(str::to_owned);
    let mut read = Vec::new();
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame?.into_data() {
            let room = MAX_BODY_BYTES - read.len();
            read.extend(data.iter().take(room));
            if data.len() >= room {
                break;
            }
        }
    }
    let is_busy = head.extensions.get::<HandlerBusy>().is_some();
    Ok(Response { status: head.status, location, body: read, is_busy })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_guests_own_503_fails_a_probe() {
        let mut response = http::Response::builder().status(503).body(Empty::<Bytes>::new()).unwrap();
        assert!(matches!(evaluate(&read(response.clone()).await.unwrap()), ProbeResult::Failure(_)));
        response.extensions_mut().insert(HandlerBusy);
        assert!(matches!(evaluate(&read(response).await.unwrap()), ProbeResult::Unknown(_)));
    }
}
