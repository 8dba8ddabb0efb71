//! Requests and responses of HTTP/1.1 as bytes, without I/O. A refusal is the status of its response.

use std::fmt::Write as _;

use httparse::Status;

use crate::body::{Body, BodyError, MAX_HEAD_BYTES};

const MAX_HEADERS: usize = 64;

#[derive(Debug, PartialEq, Eq)]
pub struct Request {
    pub method: String,
    /// `localhost` if the request names none.
    pub host: String,
    /// The path with the query.
    pub target: String,
    /// The names are in lower case.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

/// Reads the requests of one connection.
#[derive(Default)]
pub struct Parser {
    /// The bytes that have not been parsed.
    pub input: Vec<u8>,
    /// A request whose body is incomplete, and what comes next.
    partial: Option<(Request, Body)>,
    /// Whether the client waits for `100 Continue`.
    pub expects_continue: bool,
    /// Whether the connection ends after the response to the last request.
    pub is_last: bool,
    /// Whether that response has no body.
    is_head: bool,
}

impl Parser {
    pub fn buffered(&self) -> usize {
        self.input.len() + self.partial.as_ref().map_or(0, |(request, _)| request.body.len())
    }

    /// Takes the next request from the input, if it is complete.
    pub fn take(&mut self, max_body_bytes: usize) -> Result<Option<Request>, u16> {
        if self.partial.is_none() {
            self.partial = self.take_head()?;
        }
        let Some((Request { body, .. }, expected)) = &mut self.partial else { return Ok(None) };
        match expected.read(&mut self.input, body, max_body_bytes) {
            Ok(true) => {}
            Ok(false) => return Ok(None),
            Err(BodyError::Malformed) => return Err(400),
            Err(BodyError::Oversized) => return Err(413),
        }
        self.expects_continue = false;
        self.input.shrink_to_fit();
        Ok(self.partial.take().map(|(request, _)| request))
    }

    fn take_head(&mut self) -> Result<Option<(Request, Body)>, u16> {
        let mut fields = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut head = httparse::Request::new(&mut fields);
        let length = match head.parse(&self.input) {
            Ok(Status::Complete(length)) if length <= MAX_HEAD_BYTES => length,
            Ok(Status::Partial) if self.input.len() <= MAX_HEAD_BYTES => return Ok(None),
            Ok(_) | Err(httparse::Error::TooManyHeaders) => return Err(431),
            Err(_) => return Err(400),
        };
        let text = |field: &httparse::Header<'_>| {
            (field.name.to_ascii_lowercase(), String::from_utf8_lossy(field.value).into_owned())
        };
        let headers: Vec<_> = head.headers.iter().map(text).collect();
        let values = |wanted: &str| -> Vec<_> {
            headers
                .iter()
                .filter(|(name, _)| name == wanted)
                .map(|(_, value)| value.to_ascii_lowercase())
                .collect()
        };
        let expected = match (values("transfer-encoding").as_slice(), values("content-length").as_slice()) {
            ([], []) => Body::Bytes(0),
            ([], [length]) if !length.is_empty() && length.bytes().all(|byte| byte.is_ascii_digit()) => {
                Body::Bytes(length.parse().unwrap_or(usize::MAX))
            }
            ([coding], []) if coding == "chunked" => Body::ChunkSize,
            _ => return Err(400),
        };
        let (method, path) = (head.method.unwrap_or_default().to_owned(), head.path.unwrap_or_default());
        let host =
            values("host").pop().filter(|host| !host.is_empty()).unwrap_or_else(|| "localhost".to_owned());
        if !path.starts_with('/')
            || !host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte))
        {
            return Err(400);
        }
        self.is_last =
            head.version == Some(0) || values("connection").iter().any(|value| value.contains("close"));
        (self.expects_continue, self.is_head) = (values("expect") == ["100-continue"], method == "HEAD");
        let request = Request { method, host, target: path.to_owned(), headers, body: Vec::new() };
        self.input.drain(..length);
        Ok(Some((request, expected)))
    }

    /// The bytes of the response to the last request.
    pub fn encode(&self, Response { status, headers, mut body }: Response) -> Vec<u8> {
        let mut head = format!("HTTP/1.1 {status} {}\r\n", reason(status));
        let breaks_line = |text: &String| text.contains(['\r', '\n']);
        for (name, value) in headers
            .iter()
            .filter(|(name, value)| !is_managed(name) && !breaks_line(name) && !breaks_line(value))
        {
            let _ = write!(head, "{name}: {value}\r\n");
        }
        let has_body = !matches!(status, 204 | 304);
        if has_body {
            let _ = write!(head, "content-length: {}\r\n", body.len());
        }
        head += if self.is_last { "connection: close\r\n\r\n" } else { "\r\n" };
        if !has_body || self.is_head {
            return head.into_bytes();
        }
        // A large body is not held twice.
        body.reserve_exact(head.len());
        body.splice(..0, head.into_bytes());
        body
    }

    /// Frees what was read of a refused request, and makes it the last.
    pub fn abandon(&mut self) {
        *self = Self { is_last: true, ..Self::default() };
    }
}

impl Request {
    /// The path without the query.
    pub fn path(&self) -> &str {
        self.target.split('?').next().unwrap_or_default()
    }
}

impl Response {
    /// Metrics in the text format of Prometheus.
    pub fn metrics(text: String) -> Self {
        let headers =
            vec![("content-type".to_owned(), "text/plain; version=0.0.4; charset=utf-8".to_owned())];
        Self { status: 200, headers, body: text.into_bytes() }
    }

    /// A response that only names its status.
    pub fn plain(status: u16) -> Self {
        let headers = vec![("content-type".to_owned(), "text/plain".to_owned())];
        Self { status, headers, body: format!("{}\n", reason(status)).into_bytes() }
    }
}

/// Whether a header describes the connection or the framing, which are not the application's.
pub fn is_managed(name: &str) -> bool {
    let managed = ["connection", "content-length", "keep-alive", "transfer-encoding", "upgrade"];
    managed.iter().any(|managed| name.eq_ignore_ascii_case(managed))
}

fn reason(status: u16) -> &'static str {
    match status {
        200 => "OK",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        413 => "Content Too Large",
        431 => "Request Header Fields Too Large",
        500 => "Internal Server Error",
        503 => "Service Unavailable",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds the text byte by byte, and returns the URL and body of each request.
    fn parse(text: &str) -> Result<Vec<String>, u16> {
        let (mut parser, mut requests) = (Parser::default(), Vec::new());
        for bytes in text.as_bytes().chunks(if text.len() > 1000 { 1000 } else { 1 }) {
            parser.input.extend(bytes);
            requests.extend(parser.take(10)?.map(|request| {
                format!("{}{} {}", request.host, request.target, request.body.escape_ascii())
            }));
        }
        Ok(requests)
    }

    #[test]
    fn requests_follow_each_other_with_both_framings() {
        let text = "GET /a?b HTTP/1.1\r\nHost: h:1\r\n\r\nPOST /b HTTP/1.1\r\nContent-Length: 10\r\n\r\n0123456789\
                    PUT /c HTTP/1.1\r\nTransfer-Encoding: Chunked\r\n\r\n2;x\r\nab\r\n1\r\nc\r\n0\r\nT: v\r\n\r\n";
        assert_eq!(parse(text).unwrap(), ["h:1/a?b ", "localhost/b 0123456789", "localhost/c abc"]);
    }

    #[test]
    fn what_is_too_large_or_ambiguous_is_refused() {
        for (rest, status) in [
            ("Content-Length: 11\r\n\r\n", 413),
            ("Content-Length: 99999999999999999999999\r\n\r\n", 413),
            ("Transfer-Encoding: chunked\r\n\r\n6\r\nabcdef\r\n5\r\n", 413),
            ("Transfer-Encoding: chunked\r\n\r\n1\r\nab\r\n", 400),
            (&format!("Transfer-Encoding: chunked\r\n\r\n1;{}\r\n", "a".repeat(MAX_HEAD_BYTES)), 400),
            ("Transfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\n", 400),
            ("Content-Length: 1\r\nContent-Length: 2\r\n\r\n", 400),
            ("Content-Length: +1\r\n\r\n", 400),
            ("Host: a/b\r\n\r\n", 400),
            (&"A: b\r\n".repeat(MAX_HEADERS + 1), 431),
            (&"a".repeat(MAX_HEAD_BYTES), 431),
        ] {
            assert_eq!(parse(&format!("POST / HTTP/1.1\r\n{rest}")), Err(status), "{rest}");
        }
    }

    #[test]
    fn the_application_cannot_change_the_framing_of_a_response() {
        let mut parser = Parser { input: b"HEAD / HTTP/1.0\r\n\r\n".to_vec(), ..Parser::default() };
        parser.take(0).unwrap().unwrap();
        let headers = [("Content-Length", "1"), ("a", "b\r\nc: d"), ("e", "f")]
            .map(|(name, value)| (name.into(), value.into()));
        let bytes = parser.encode(Response { status: 200, headers: headers.into(), body: b"abc".to_vec() });
        assert_eq!(bytes, b"HTTP/1.1 200 OK\r\ne: f\r\ncontent-length: 3\r\nconnection: close\r\n\r\n");
    }
}
