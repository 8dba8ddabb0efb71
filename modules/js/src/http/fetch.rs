//! A request of the script, through the node's `wasi:http`, which provides TLS, proxies and the reuse of connections.

use std::time::{Duration, Instant};

use sampan_http::is_managed;
use wasip2::http::outgoing_handler::handle;
use wasip2::http::types::{
    ErrorCode, Fields, FutureIncomingResponse, IncomingBody, Method, OutgoingBody, OutgoingRequest, Scheme,
};
use wasip2::io::poll::Pollable;
use wasip2::io::streams::{InputStream, OutputStream, StreamError};

use super::{Outgoing, Response, encoding};
use crate::deadline::Deadline;

/// The most bytes of one read.
const READ_BYTES: u64 = 16 << 10;

/// Many services refuse a request without a user agent.
const USER_AGENT: &str = "sampan-js";

/// Why a request has no response.
pub enum FetchError {
    /// The server cannot be reached, or has broken off.
    Outage(String),
    /// The request or the response is one that another attempt would not change.
    Refused(String),
}

/// Streams must be dropped before their bodies.
pub struct Fetch {
    pub deadline: Deadline,
    host: String,
    upload: Option<(OutputStream, OutgoingBody, Vec<u8>)>,
    download: Option<(InputStream, IncomingBody, Response)>,
    head: FutureIncomingResponse,
}

impl Fetch {
    pub fn start(request: Outgoing, timeout: Duration) -> Result<Self, String> {
        let (outgoing, body) = build(&request).map_err(|what| format!("fetch failed: invalid {what}"))?;
        let head = handle(outgoing, None).map_err(|code| failure(&request.host, &describe(&code)))?;
        let upload = body.write().ok().map(|stream| (stream, body, request.body));
        Ok(Self { deadline: Deadline::after(timeout), host: request.host, upload, download: None, head })
    }

    /// The bytes of the response's body so far.
    pub fn received(&self) -> usize {
        self.download.as_ref().map_or(0, |(.., response)| response.body.len())
    }

    /// Sends and receives what is possible now. Returns the response when it is complete.
    pub fn advance(&mut self, max_bytes: usize) -> Result<Option<Response>, FetchError> {
        // If sending fails, the response has the cause.
        if let Some((stream, body, _)) =
            self.upload.take_if(|(stream, _, bytes)| write(stream, bytes).unwrap_or(true))
        {
            drop(stream);
            let _ = OutgoingBody::finish(body, None);
        }
        match self.receive(max_bytes) {
            Ok(None) if self.deadline.has_passed(Instant::now()) => {
                Err(FetchError::Outage(failure(&self.host, "no response within SAMPAN_JS_TIMEOUT")))
            }
            Ok(response) => Ok(response),
            Err(FetchError::Outage(why)) => Err(FetchError::Outage(failure(&self.host, &why))),
            Err(FetchError::Refused(why)) => Err(FetchError::Refused(failure(&self.host, &why))),
        }
    }

    /// Adds what the request waits for. They must be dropped before the next call.
    pub fn add_events(&self, events: &mut Vec<Pollable>) {
        events.extend(self.upload.as_ref().map(|(stream, ..)| stream.subscribe()));
        events.push(
            self.download.as_ref().map_or_else(|| self.head.subscribe(), |(stream, ..)| stream.subscribe()),
        );
    }

    fn receive(&mut self, max_bytes: usize) -> Result<Option<Response>, FetchError> {
        if self.download.is_none()
            && let Some(Ok(head)) = self.head.get()
        {
            let head = head.map_err(|code| match code {
                ErrorCode::TlsCertificateError | ErrorCode::HttpRequestDenied => {
                    FetchError::Refused(describe(&code))
                }
                _ => FetchError::Outage(describe(&code)),
            })?;
            let text =
                |(name, value): (String, Vec<u8>)| (name, String::from_utf8_lossy(&value).into_owned());
            let headers = head.headers().entries().into_iter().map(text).collect();
            let no_body = |()| FetchError::Outage("the response has no body".into());
            let body = head.consume().map_err(no_body)?;
            let stream = body.stream().map_err(no_body)?;
            self.download =
                Some((stream, body, Response { status: head.status(), headers, body: Vec::new() }));
        }
        let Some((stream, _, Response { body, .. })) = &mut self.download else { return Ok(None) };
        loop {
            match stream.read(READ_BYTES) {
                Ok(bytes) if bytes.is_empty() => return Ok(None),
                Ok(bytes) if body.len() + bytes.len() > max_bytes => {
                    let why = format!("the response is larger than the limit of {max_bytes} bytes");
                    return Err(FetchError::Refused(why));
                }
                Ok(bytes) => body.extend(bytes),
                Err(StreamError::Closed) => {
                    let Some((stream, body, mut response)) = self.download.take() else { return Ok(None) };
                    drop((stream, body));
                    encoding::decode(&mut response, max_bytes).map_err(FetchError::Refused)?;
                    return Ok(Some(response));
                }
                Err(StreamError::LastOperationFailed(error)) => {
                    return Err(FetchError::Outage(error.to_debug_string()));
                }
            }
        }
    }
}

/// An error names the part that is invalid.
fn build(request: &Outgoing) -> Result<(OutgoingRequest, OutgoingBody), String> {
    let headers = Fields::new();
    let length = ("content-length".to_owned(), request.body.len().to_string());
    let has_length = !request.body.is_empty() || matches!(request.method.as_str(), "POST" | "PUT" | "PATCH");
    let own = request.headers.iter().filter(|(name, _)| !is_managed(name) && name != "host");
    for (name, value) in own.chain(has_length.then_some(&length)) {
        headers.append(name, value.as_bytes()).map_err(|_| format!("header {name}"))?;
    }
    // A part of a compressed body could not be decoded.
    let encoding = if headers.has("range") { "identity" } else { "gzip" };
    for (name, value) in [("user-agent", USER_AGENT), ("accept", "*/*"), ("accept-encoding", encoding)] {
        if !headers.has(name) {
            headers.append(name, value.as_bytes()).map_err(|_| format!("header {name}"))?;
        }
    }
    let scheme = match request.scheme.as_str() {
        "http:" => Scheme::Http,
        "https:" => Scheme::Https,
        other => return Err(format!("scheme \"{other}\": expected http or https")),
    };
    let outgoing = OutgoingRequest::new(headers);
    outgoing.set_method(&Method::Other(request.method.clone())).map_err(|()| "method")?;
    outgoing.set_scheme(Some(&scheme)).map_err(|()| "scheme")?;
    outgoing.set_authority(Some(&request.host)).map_err(|()| "host")?;
    outgoing.set_path_with_query(Some(&request.path)).map_err(|()| "path")?;
    let body = outgoing.body().map_err(|()| "body")?;
    Ok((outgoing, body))
}

fn failure(host: &str, why: &str) -> String {
    format!("fetch from {host} failed: {why}")
}

fn describe(code: &ErrorCode) -> String {
    match code {
        ErrorCode::DnsError(_) | ErrorCode::DestinationNotFound => "the name does not resolve".into(),
        ErrorCode::ConnectionRefused => "connection refused".into(),
        ErrorCode::TlsCertificateError => "the server's certificate is not trusted".into(),
        other => format!("{other:?}").replace("ErrorCode::", ""),
    }
}

/// Writes what the stream takes now, and removes it from `bytes`. Returns whether the stream has passed everything on.
fn write(stream: &OutputStream, bytes: &mut Vec<u8>) -> Result<bool, StreamError> {
    loop {
        let room = stream.check_write()?.min(bytes.len() as u64) as usize;
        if room == 0 {
            return Ok(bytes.is_empty() && stream.check_write()? > 0);
        }
        stream.write(bytes.drain(..room).as_slice())?;
        if bytes.is_empty() {
            *bytes = Vec::new();
            stream.flush()?;
        }
    }
}
