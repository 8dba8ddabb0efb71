//! A request of the script, through the node's `wasi:http`, which provides TLS, proxies and the reuse of connections.

use std::time::{Duration, Instant};

use sampan_http::is_managed;
use wasip2::http::outgoing_handler::handle;
use wasip2::http::types::{
    ErrorCode, Fields, FutureIncomingResponse, IncomingBody, Method, OutgoingBody, OutgoingRequest, Scheme,
};
use wasip2::io::poll::Pollable;
use wasip2::io::streams::{InputStream, OutputStream, StreamError};

use super::{Io, Outgoing, PIECE_BYTES, Progress, Slot, Transport, piece, unsupported};
use crate::deadline::Deadline;
use crate::engine::Plain;

/// Many services refuse a request without a user agent.
const USER_AGENT: &str = "sampan-js";

/// Streams must be dropped before their bodies.
pub struct Fetch {
    timeout: Duration,
    deadline: Deadline,
    /// Whether the deadline applies to the read in progress.
    is_read_timed: bool,
    host: String,
    upload: Option<(OutputStream, OutgoingBody)>,
    unsent: Vec<u8>,
    /// Whether the body ends with the unsent bytes.
    is_ending: bool,
    download: Option<(InputStream, IncomingBody)>,
    /// The status, the headers and the body so far of a small response, which the script gets whole.
    small: Option<(Vec<Plain>, Vec<u8>)>,
    head: FutureIncomingResponse,
    is_outage: bool,
}

impl Fetch {
    pub fn new(request: &Outgoing, timeout: Duration) -> Result<Self, String> {
        let (outgoing, body) = build(request).map_err(|what| format!("fetch failed: invalid {what}"))?;
        let head = handle(outgoing, None).map_err(|code| failure(&request.host, &describe(&code)))?;
        Ok(Self {
            timeout,
            deadline: Deadline::after(timeout),
            is_read_timed: false,
            host: request.host.clone(),
            upload: body.write().ok().map(|stream| (stream, body)),
            unsent: Vec::new(),
            is_ending: false,
            download: None,
            small: None,
            head,
            is_outage: false,
        })
    }

    /// Sends what is possible now. Returns whether nothing is left. If sending fails, the response has the cause.
    fn send(&mut self) -> bool {
        let Some((stream, _)) = &self.upload else { return true };
        match write(stream, &mut self.unsent) {
            Ok(false) => return false,
            Ok(true) if !self.is_ending => {}
            _ => {
                if let Some((stream, body)) = self.upload.take() {
                    drop(stream);
                    let _ = OutgoingBody::finish(body, None);
                }
            }
        }
        true
    }

    fn receive_head(&mut self) -> Progress {
        if self.download.is_none() {
            let Some(Ok(head)) = self.head.get() else { return Ok(None) };
            let head = head.map_err(|code| {
                self.is_outage =
                    !matches!(code, ErrorCode::TlsCertificateError | ErrorCode::HttpRequestDenied);
                describe(&code)
            })?;
            self.is_outage = matches!(head.status(), 408 | 429 | 500..);
            let text =
                |(name, value): (String, Vec<u8>)| (name, String::from_utf8_lossy(&value).into_owned());
            let headers: Vec<_> = head.headers().entries().into_iter().map(text).collect();
            let body = head.consume().map_err(|()| "the response has no body")?;
            self.download = Some((body.stream().map_err(|()| "the response has no body")?, body));
            let values = vec![Plain::Number(head.status().into()), Plain::pairs(&headers)];
            let length = headers.iter().find(|(name, _)| name == "content-length");
            // A script need not read a small body for the connection to be used again.
            if !length
                .is_some_and(|(_, length)| length.parse().is_ok_and(|length: usize| length <= PIECE_BYTES))
            {
                return Ok(Some(values));
            }
            self.small = Some((values, Vec::new()));
        }
        while let Some(bytes) = self.receive()? {
            match &mut self.small {
                Some((_, body)) if !bytes.is_empty() => body.extend(bytes),
                small => {
                    return Ok(small
                        .take()
                        .map(|(values, body)| [values, vec![Plain::Bytes(body)]].concat()));
                }
            }
        }
        Ok(None)
    }

    /// The next piece of the response's body, which is empty at its end; `None` if nothing has arrived.
    fn receive(&mut self) -> Result<Option<Vec<u8>>, String> {
        let Some((stream, _)) = &self.download else { return unsupported() };
        match stream.read(PIECE_BYTES as u64) {
            Ok(bytes) => Ok(Some(bytes).filter(|bytes| !bytes.is_empty())),
            Err(StreamError::Closed) => Ok(Some(Vec::new())),
            Err(StreamError::LastOperationFailed(error)) => {
                self.is_outage = true;
                Err(error.to_debug_string())
            }
        }
    }
}

impl Transport for Fetch {
    fn start(&mut self, io: Io) -> Result<Option<Deadline>, String> {
        match io {
            Io::Fetch(Outgoing { body, .. }) => {
                self.is_ending = body.is_some();
                self.unsent = body.unwrap_or_default();
            }
            Io::Read { is_timed } => self.is_read_timed = is_timed,
            Io::Write(Plain::Bytes(bytes)) => {
                // An upload may take longer than the time limit, as long as it moves.
                self.deadline = Deadline::after(self.timeout);
                self.unsent = bytes;
            }
            Io::End(_) => self.is_ending = true,
            _ => return unsupported(),
        }
        Ok(None)
    }

    fn advance(&mut self, slot: Slot) -> Progress {
        let is_sent = self.send();
        let progress = match slot {
            Slot::Open => self.receive_head(),
            Slot::Read => self.receive().map(|bytes| bytes.map(piece)),
            Slot::Write => Ok(is_sent.then(Vec::new)),
        };
        let is_timed = slot != Slot::Read || self.is_read_timed;
        if progress == Ok(None) && is_timed && self.deadline.has_passed(Instant::now()) {
            self.is_outage = true;
            return Err(failure(&self.host, "no response within SAMPAN_JS_TIMEOUT"));
        }
        progress.map_err(|why| failure(&self.host, &why))
    }

    fn add_events(&self, slot: Slot, events: &mut Vec<Pollable>) {
        if slot == Slot::Write || self.is_ending {
            events.extend(self.upload.as_ref().map(|(stream, _)| stream.subscribe()));
        }
        if slot != Slot::Write {
            events.push(
                self.download
                    .as_ref()
                    .map_or_else(|| self.head.subscribe(), |(stream, _)| stream.subscribe()),
            );
        }
    }

    fn unsent(&self) -> usize {
        self.unsent.len()
    }

    fn is_outage(&self) -> bool {
        self.is_outage
    }
}

/// An error names the part that is invalid.
fn build(request: &Outgoing) -> Result<(OutgoingRequest, OutgoingBody), String> {
    let headers = Fields::new();
    let length = match &request.body {
        Some(body) if body.is_empty() && !matches!(request.method.as_str(), "POST" | "PUT" | "PATCH") => None,
        Some(body) => Some(("content-length".to_owned(), body.len().to_string())),
        None => request.headers.iter().find(|(name, _)| name == "content-length").cloned(),
    };
    let own = request.headers.iter().filter(|(name, _)| !is_managed(name) && name != "host");
    for (name, value) in own.chain(&length) {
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
