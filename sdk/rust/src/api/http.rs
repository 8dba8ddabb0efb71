//! HTTPS through `wasi:http`. The node checks the API server's certificate with the service account's `ca.crt`.

use std::io::{self, ErrorKind};
use std::time::Duration;

use wasip2::http::outgoing_handler::handle;
use wasip2::http::types::{Fields, IncomingBody, Method, OutgoingBody, OutgoingRequest, Scheme};
use wasip2::io::streams::InputStream;

use crate::host::{self, Deadline};

pub(super) struct Request<'a> {
    pub method: &'a str,
    pub server: &'a str,
    pub path: &'a str,
    pub headers: &'a [(&'a str, &'a str)],
    pub body: &'a [u8],
}

/// The stream must be dropped before its body.
pub(super) struct Response {
    pub status: u16,
    stream: InputStream,
    _body: IncomingBody,
}

impl Request<'_> {
    pub(super) fn send(&self, deadline: Deadline) -> io::Result<Response> {
        let invalid = || {
            io::Error::new(ErrorKind::InvalidInput, format!("invalid request: {} {}", self.method, self.path))
        };
        let (request, body) = self.build().ok_or_else(invalid)?;
        let answer = handle(request, None).map_err(io::Error::other)?;
        let sent = host::send(&body.write().map_err(|()| invalid())?, self.body, deadline.left());
        // If sending fails, the answer has the cause.
        let _ = sent.map(|()| OutgoingBody::finish(body, None));
        host::wait(&answer.subscribe(), deadline.left());
        let response =
            answer.get().and_then(Result::ok).ok_or(ErrorKind::TimedOut)?.map_err(io::Error::other)?;
        let body = response.consume().map_err(|()| invalid())?;
        Ok(Response {
            status: response.status(),
            stream: body.stream().map_err(|()| invalid())?,
            _body: body,
        })
    }

    fn build(&self) -> Option<(OutgoingRequest, OutgoingBody)> {
        let headers = Fields::new();
        for (name, value) in self.headers {
            headers.append(name, value.as_bytes()).ok()?;
        }
        headers.append("content-length", self.body.len().to_string().as_bytes()).ok()?;
        let request = OutgoingRequest::new(headers);
        request.set_method(&Method::Other(self.method.to_owned())).ok()?;
        request.set_scheme(Some(&Scheme::Https)).ok()?;
        request.set_authority(Some(self.server)).ok()?;
        request.set_path_with_query(Some(self.path)).ok()?;
        let body = request.body().ok()?;
        Some((request, body))
    }
}

impl Response {
    /// The bytes that arrive in this time; `None` at the end.
    pub(super) fn receive(&self, time: Duration) -> io::Result<Option<Vec<u8>>> {
        match host::receive(&self.stream, time) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(None),
            received => received.map(Some),
        }
    }

    pub(super) fn read_to_end(&self, deadline: Deadline) -> io::Result<Vec<u8>> {
        let mut all = Vec::new();
        while let Some(bytes) = self.receive(deadline.left())? {
            if deadline.passed() {
                return Err(ErrorKind::TimedOut.into());
            }
            all.extend(bytes);
        }
        Ok(all)
    }
}
