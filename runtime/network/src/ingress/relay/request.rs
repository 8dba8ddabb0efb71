//! Recognises a simple HTTP/1.1 request, and writes it for a backend. Pure.

use std::mem::MaybeUninit;

use httparse::{Header, Status};

use super::{content_length, write_header};
use crate::ingress::headers::{self, Client};

/// A request with a longer head is not simple.
pub(super) const LONGEST_HEAD: usize = 8 << 10;
/// Nor is one with more headers.
const MOST_HEADERS: usize = 64;

/// Room for the headers of a request.
pub(super) type Room<'a> = [MaybeUninit<Header<'a>>; MOST_HEADERS];

/// Empty room.
pub(super) fn room<'a>() -> Room<'a> {
    [const { MaybeUninit::uninit() }; MOST_HEADERS]
}

/// Why the bytes of a client are no [`Simple`] request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NotSimple {
    /// The head is not complete yet.
    Partial,
    /// It is anything else, valid or not.
    Other,
}

/// An HTTP/1.1 request for a path, which has arrived with all of its body and asks nothing of its connection.
#[derive(Debug)]
pub(super) struct Simple<'a> {
    pub(super) method: &'a str,
    /// Path and query.
    pub(super) target: &'a str,
    /// As the client wrote it.
    pub(super) host: &'a str,
    headers: &'a [Header<'a>],
    pub(super) body: &'a [u8],
    /// Whether the client asks to close the connection after the response.
    pub(super) is_last: bool,
    /// Of head and body, in bytes.
    pub(super) length: usize,
}

/// The lines of [`Client::forwarded`], kept for the next request of a connection: it is nearly always for the same host.
#[derive(Default)]
pub(super) struct Forwarded {
    host: String,
    lines: Vec<u8>,
}

impl Forwarded {
    pub(super) fn lines(&mut self, client: &Client, host: &str) -> &[u8] {
        if self.host != host {
            *self = Self { host: host.to_owned(), lines: Vec::new() };
            for (name, value) in client.forwarded(host.as_bytes()) {
                write_header(&mut self.lines, name.as_str(), value);
            }
        }
        &self.lines
    }
}

impl<'a> Simple<'a> {
    /// The request with which `input` begins.
    pub(super) fn parse<'b: 'a>(input: &'b [u8], room: &'a mut Room<'b>) -> Result<Self, NotSimple> {
        let mut head = httparse::Request::new(&mut []);
        match head.parse_with_uninit_headers(input, room) {
            Ok(Status::Complete(length)) => Self::new(head, input, length).ok_or(NotSimple::Other),
            Ok(Status::Partial) if input.len() < LONGEST_HEAD => Err(NotSimple::Partial),
            _ => Err(NotSimple::Other),
        }
    }

    fn new<'b: 'a>(head: httparse::Request<'a, 'b>, input: &'a [u8], head_length: usize) -> Option<Self> {
        let (method, target, headers) = (head.method?, head.path?, &*head.headers);
        let (mut host, mut length, mut connection, mut cookie) = (None, None, None, None);
        for Header { name, value } in headers {
            let is = |other: &str| name.eq_ignore_ascii_case(other);
            let only_one = match name.len() {
                4 if is("host") => &mut host,
                14 if is("content-length") => &mut length,
                10 if is("connection") => &mut connection,
                6 if is("cookie") => &mut cookie,
                _ if is("transfer-encoding") || is("te") || is("upgrade") || is("expect") => return None,
                _ if is("content-type") && headers::is_grpc_type(value) => return None,
                _ => continue,
            };
            if only_one.replace(*value).is_some() {
                return None;
            }
        }
        let is_last = connection.is_some_and(|value| value.eq_ignore_ascii_case(b"close"));
        let is_kept = connection.is_none_or(|value| value.eq_ignore_ascii_case(b"keep-alive"));
        let host = std::str::from_utf8(host?).ok()?;
        let body_length = usize::try_from(length.map_or(Some(0), content_length)?).ok()?;
        let length = head_length.checked_add(body_length)?;
        let body = input.get(head_length..length)?;
        let is_simple = head.version == Some(1) && method != "CONNECT" && (is_last || is_kept);
        (is_simple && is_target(target) && is_host(host)).then_some(Self {
            method,
            target,
            host,
            headers,
            body,
            is_last,
            length,
        })
    }

    /// The target without its query.
    pub(super) fn path(&self) -> &'a str {
        self.target.split_once('?').map_or(self.target, |(path, _)| path)
    }

    /// Whether sending it twice does no harm (RFC 9110, 9.2.2).
    pub(super) fn is_idempotent(&self) -> bool {
        matches!(self.method, "GET" | "HEAD" | "OPTIONS" | "PUT" | "DELETE")
    }

    /// Appends the request as [`headers::forward`] makes it. `None` if `host` or `path`, which replace the request's,
    /// are unusual.
    pub(super) fn write(
        &self,
        out: &mut Vec<u8>,
        forwarded: &[u8],
        host: Option<&str>,
        path: Option<&str>,
    ) -> Option<()> {
        if !(host.is_none_or(is_host) && path.is_none_or(is_target)) {
            return None;
        }
        let query = self.target.strip_prefix(self.path())?;
        for part in [self.method, " ", path.unwrap_or(self.path()), query, " HTTP/1.1\r\n"] {
            out.extend_from_slice(part.as_bytes());
        }
        write_header(out, "host", host.unwrap_or(self.host).as_bytes());
        for header in self.headers.iter().filter(|header| headers::is_passed_on(header.name)) {
            write_header(out, header.name, header.value);
        }
        out.extend_from_slice(forwarded);
        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(self.body);
        Some(())
    }
}

/// Whether it is a path, perhaps with a query, in the characters that URLs allow.
fn is_target(text: &str) -> bool {
    let is_allowed =
        |byte| matches!(byte, b'!' | b'$'..=b';' | b'=' | b'?'..=b'[' | b']' | b'_' | b'a'..=b'z' | b'~');
    text.starts_with('/') && text.bytes().all(is_allowed)
}

fn is_host(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn forwarded(input: &[u8], host: Option<&str>, path: Option<&str>) -> Result<Vec<u8>, NotSimple> {
        let (client, mut out) = (Client::example(), Vec::new());
        let (mut room, mut forwarded) = (room(), Forwarded::default());
        let request = Simple::parse(input, &mut room)?;
        forwarded.lines(&client, "earlier");
        request
            .write(&mut out, forwarded.lines(&client, request.host), host, path)
            .ok_or(NotSimple::Other)?;
        Ok(out)
    }

    #[test]
    fn a_backend_gets_the_clients_address_but_no_headers_of_its_connection() {
        let sent = b"POST /a?b=c HTTP/1.1\nConnection: Close\nHost: A.b:443\nX-Real-Ip: 10.0.0.1\nForwarded: for=x\n\
                     Keep-Alive: 5\nX-Own:  One \nContent-Length: 2\n\nhiGET /next";
        let expected = "POST /new?b=c HTTP/1.1\r\nhost: inner\r\nx-own: One\r\ncontent-length: 2\r\n\
                        x-real-ip: 192.0.2.7\r\nx-forwarded-for: 192.0.2.7\r\nx-forwarded-host: A.b:443\r\n\
                        x-forwarded-port: 443\r\nx-forwarded-proto: https\r\nx-forwarded-scheme: https\r\n\
                        x-scheme: https\r\n\r\nhi";
        assert_eq!(
            String::from_utf8(forwarded(sent, Some("inner"), Some("/new")).unwrap()).unwrap(),
            expected
        );
        assert_eq!(forwarded(sent, Some("a\r\nx: y"), None), Err(NotSimple::Other));
        assert_eq!(forwarded(sent, None, Some("/a b")), Err(NotSimple::Other));
    }

    #[test]
    fn whatever_is_unusual_or_ambiguous_is_not_simple() {
        let lines = ["GET / HTTP/1.0", "CONNECT / HTTP/1.1", "GET http://a/ HTTP/1.1", "OPTIONS * HTTP/1.1"];
        let more = ["GET /a#b HTTP/1.1", "GET /\u{e9} HTTP/1.1", "GET /a\\b HTTP/1.1", "PRI * HTTP/2.0"];
        let headers = [
            "host: b",
            "Transfer-Encoding: chunked",
            "transfer-encoding : chunked",
            "content-length: 1\r\ncontent-length: 1",
            "content-length: +1",
            "content-length: 1, 1",
            "content-length: 4",
            "content-length: 18446744073709551615",
            "connection: keep-alive, x-own",
            "cookie: a=1\r\ncookie: b=2",
            "content-type: application/grpc",
            "expect: 100-continue",
            "te: trailers",
            "upgrade: websocket",
            "x: a\r\n folded",
        ];
        let by_line = lines.iter().chain(&more).map(|line| format!("{line}\r\nhost: a\r\n\r\n"));
        let by_header =
            headers.iter().map(|header| format!("GET / HTTP/1.1\r\nhost: a\r\n{header}\r\n\r\nabc"));
        let others = ["GET / HTTP/1.1\r\n\r\n".to_owned(), format!("GET /{}", "a".repeat(LONGEST_HEAD))];
        for sent in by_line.chain(by_header).chain(others) {
            assert_eq!(forwarded(sent.as_bytes(), None, None), Err(NotSimple::Other), "{sent:?}");
        }
        assert_eq!(forwarded(b"GET / HTTP/1.1\r\nhost: a\r\n", None, None), Err(NotSimple::Partial));
    }

    proptest! {
        #[test]
        fn a_backend_reads_exactly_one_request_with_the_same_body(
            at in any::<prop::sample::Index>(),
            inserted in "[\r\n\t :,0-9a\0]{0,4}",
        ) {
            let mut sent = b"PUT /a HTTP/1.1\r\nhost: a\r\nx: y\r\ncontent-length: 3\r\n\r\nabcGET / HTTP/1.1\r\n\r\n".to_vec();
            let at = at.index(sent.len());
            sent.splice(at..at, inserted.bytes());
            if let Ok(out) = forwarded(&sent, None, None) {
                let (mut first, mut second) = (room(), room());
                let (asked, got) = (Simple::parse(&sent, &mut first).unwrap(), Simple::parse(&out, &mut second).unwrap());
                assert_eq!((got.length, got.body, got.target), (out.len(), asked.body, asked.target));
            }
        }
    }
}
