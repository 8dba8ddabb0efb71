//! Requests and responses of HTTP/1.1 as bytes, without I/O. A refusal is the status of its response.

use std::fmt::Write as _;

use httparse::Status;

use crate::body::{Body, BodyError, MAX_HEAD_BYTES};

const MAX_HEADERS: usize = 64;
/// The largest length that a streamed body may announce. A larger one need not fit into a `usize`.
const MAX_STREAMED_BYTES: usize = i32::MAX as usize;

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
    /// Whether a request is taken without its body if that is in chunks, or too large.
    pub streams: bool,
    /// What comes next of such a body.
    pub rest: Option<Body>,
    /// Whether the client speaks HTTP/1.0, which has no chunks.
    is_old: bool,
    /// Whether the client waits for `100 Continue`.
    pub expects_continue: bool,
    /// Whether the connection ends after the response to the last request.
    pub is_last: bool,
    /// Whether that response has no body.
    is_head: bool,
}

/// How a client learns where a response's body ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// So many bytes are left.
    Length(u64),
    Chunks,
    /// With the connection.
    Close,
    /// The response has no body.
    Nothing,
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
        let is_streamed = |(_, body): &mut (Request, Body)| match *body {
            Body::Bytes(length) => length > max_body_bytes && length <= MAX_STREAMED_BYTES,
            _ => true,
        };
        if self.streams
            && let Some((request, rest)) = self.partial.take_if(is_streamed)
        {
            self.rest = Some(rest);
            return Ok(Some(request));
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

    /// Takes what the input has of a streamed body.
    pub fn take_rest(&mut self) -> Result<Vec<u8>, BodyError> {
        let mut bytes = Vec::new();
        if let Some(rest) = &mut self.rest
            && rest.read(&mut self.input, &mut bytes, MAX_STREAMED_BYTES)?
        {
            self.rest = None;
        }
        Ok(bytes)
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
        self.is_old = head.version == Some(0);
        self.is_last = self.is_old || values("connection").iter().any(|value| value.contains("close"));
        (self.expects_continue, self.is_head) = (values("expect") == ["100-continue"], method == "HEAD");
        let request = Request { method, host, target: path.to_owned(), headers, body: Vec::new() };
        self.input.drain(..length);
        Ok(Some((request, expected)))
    }

    /// The head of the response to the last request, and the framing of its body. `length` is `None` if only its headers can tell.
    pub fn encode_head(
        &self,
        status: u16,
        headers: &[(String, String)],
        length: Option<u64>,
    ) -> (String, Framing) {
        let mut head = format!("HTTP/1.1 {status} {}\r\n", reason(status));
        let breaks_line = |text: &String| text.contains(['\r', '\n']);
        for (name, value) in headers {
            if !is_managed(name) && !breaks_line(name) && !breaks_line(value) {
                head.extend([name, ": ", value, "\r\n"]);
            }
        }
        let announced = || headers.iter().find(|(name, _)| name == "content-length")?.1.parse().ok();
        let length = match length {
            // The response to HEAD describes a body that it lacks.
            Some(0) if self.is_head => announced().or(length),
            _ => length.or_else(announced),
        };
        let framing = match length {
            _ if matches!(status, 101 | 204 | 304) => Framing::Nothing,
            Some(length) => Framing::Length(length),
            None if self.is_old => Framing::Close,
            None => Framing::Chunks,
        };
        match framing {
            Framing::Length(length) => _ = write!(head, "content-length: {length}\r\n"),
            Framing::Chunks => head += "transfer-encoding: chunked\r\n",
            Framing::Close | Framing::Nothing => {}
        }
        head += match status {
            101 => "connection: upgrade\r\nupgrade: websocket\r\n\r\n",
            _ if self.is_last => "connection: close\r\n\r\n",
            _ => "\r\n",
        };
        (head, if self.is_head { Framing::Nothing } else { framing })
    }

    /// The bytes of the response to the last request.
    pub fn encode(&self, Response { status, headers, mut body }: Response) -> Vec<u8> {
        let (head, framing) = self.encode_head(status, &headers, Some(body.len() as u64));
        if framing == Framing::Nothing {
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
        101 => "Switching Protocols",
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
    fn a_body_in_chunks_or_beyond_the_limit_is_streamed_up_to_the_next_request() {
        for body in [
            "Content-Length: 11\r\n\r\n0123456789a",
            "Transfer-Encoding: chunked\r\n\r\nb\r\n0123456789a\r\n0\r\n\r\n",
        ] {
            let input = format!("PUT / HTTP/1.1\r\n{body}GET /next HTTP/1.1\r\n\r\n").into();
            let mut parser = Parser { input, streams: true, ..Parser::default() };
            assert_eq!(parser.take(10).unwrap().unwrap().body, b"");
            assert_eq!(parser.take_rest().ok().unwrap(), b"0123456789a");
            assert!(parser.rest.is_none());
            assert_eq!(parser.take(10).unwrap().unwrap().target, "/next");
        }
        let input = "PUT / HTTP/1.1\r\nContent-Length: 4294967297\r\n\r\n".into();
        assert_eq!(Parser { input, streams: true, ..Parser::default() }.take(10), Err(413));
    }

    #[test]
    fn a_streamed_response_is_framed_as_its_client_can_read_it() {
        let length = [("content-length".to_owned(), "7".to_owned())];
        for (request, status, headers, expected) in [
            ("GET / HTTP/1.1", 200, &[][..], Framing::Chunks),
            ("GET / HTTP/1.1", 200, &length, Framing::Length(7)),
            ("GET / HTTP/1.0", 200, &[], Framing::Close),
            ("HEAD / HTTP/1.1", 200, &length, Framing::Nothing),
            ("GET / HTTP/1.1", 304, &[], Framing::Nothing),
        ] {
            let mut parser = Parser { input: format!("{request}\r\n\r\n").into(), ..Parser::default() };
            parser.take(0).unwrap();
            assert_eq!(parser.encode_head(status, headers, None).1, expected, "{request} {status}");
        }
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
