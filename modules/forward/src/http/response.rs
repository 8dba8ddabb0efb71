//! Parses a response as its bytes arrive. Only the beginning of its body is kept. Pure.

use std::time::Duration;

use httparse::Status;
use sampan_http::{Body, BodyError, MAX_HEAD_BYTES};

const MAX_HEADERS: usize = 100;
const MAX_BYTES: usize = 1 << 20;
const KEPT_BYTES: usize = 4 << 10;

const MALFORMED: &str = "the response is not valid HTTP";
const OVERSIZED: &str = "the response is too large";

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    /// The beginning of the body.
    pub body: Vec<u8>,
    pub is_html: bool,
    pub retry_after: Option<Duration>,
    /// Whether the connection cannot take another request.
    pub is_last: bool,
}

#[derive(Default)]
pub struct Parser {
    input: Vec<u8>,
    /// The number of all bytes so far.
    pub received: usize,
    expected: Expected,
    response: Response,
    /// Whether the request was a CONNECT, whose response has no body.
    is_tunnel: bool,
}

#[derive(Default)]
enum Expected {
    #[default]
    Head,
    Body(Body),
    UntilClosed,
}

impl Parser {
    pub fn for_tunnel() -> Self {
        Self { is_tunnel: true, ..Self::default() }
    }

    /// Takes the next bytes, and returns the response once it is complete.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<Option<Response>, &'static str> {
        self.received += bytes.len();
        if self.received > MAX_BYTES {
            return Err(OVERSIZED);
        }
        self.input.extend_from_slice(bytes);
        let is_complete = self.advance()?;
        self.response.body.truncate(KEPT_BYTES);
        if !is_complete {
            return Ok(None);
        }
        // Surplus bytes would be taken for the response to the next request.
        self.response.is_last |= !self.input.is_empty();
        Ok(Some(std::mem::take(&mut self.response)))
    }

    /// The response, if the end of the connection completes it.
    pub fn closed(&mut self) -> Option<Response> {
        matches!(self.expected, Expected::UntilClosed).then(|| std::mem::take(&mut self.response))
    }

    /// Consumes the input, and returns whether the response is complete.
    fn advance(&mut self) -> Result<bool, &'static str> {
        while matches!(self.expected, Expected::Head) {
            let Some(expected) = self.head()? else { return Ok(false) };
            self.expected = expected;
        }
        let Expected::Body(body) = &mut self.expected else {
            self.response.body.append(&mut self.input);
            return Ok(false);
        };
        body.read(&mut self.input, &mut self.response.body, MAX_BYTES).map_err(|error| match error {
            BodyError::Malformed => MALFORMED,
            BodyError::Oversized => OVERSIZED,
        })
    }

    fn head(&mut self) -> Result<Option<Expected>, &'static str> {
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut head = httparse::Response::new(&mut headers);
        let length = match head.parse(&self.input).map_err(|_| MALFORMED)? {
            Status::Complete(length) if length <= MAX_HEAD_BYTES => length,
            Status::Partial if self.input.len() <= MAX_HEAD_BYTES => return Ok(None),
            _ => return Err(OVERSIZED),
        };
        let header = |name: &str| {
            let found = head.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
            Some(String::from_utf8_lossy(found.value).trim().to_ascii_lowercase())
        };
        let has = |name, word| header(name).is_some_and(|value| value.contains(word));
        let status = head.code.ok_or(MALFORMED)?;
        let expected = match header("content-length") {
            _ if (100..200).contains(&status) => Expected::Head,
            _ if self.is_tunnel || status == 204 || status == 304 => Expected::Body(Body::Bytes(0)),
            _ if has("transfer-encoding", "chunked") => Expected::Body(Body::ChunkSize),
            Some(length) => {
                let length: u64 = length.parse().map_err(|_| MALFORMED)?;
                Expected::Body(Body::Bytes(length.try_into().unwrap_or(usize::MAX)))
            }
            None => Expected::UntilClosed,
        };
        self.response = Response {
            status,
            body: Vec::new(),
            is_html: has("content-type", "text/html"),
            retry_after: header("retry-after").and_then(|text| text.parse().ok()).map(Duration::from_secs),
            is_last: head.version == Some(0)
                || has("connection", "close")
                || matches!(expected, Expected::UntilClosed),
        };
        self.input.drain(..length);
        Ok(Some(expected))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The status, the body, and whether the connection ends.
    fn parse(text: &str) -> Result<Option<(u16, String, bool)>, &'static str> {
        let mut parser = Parser::default();
        let summary = |found: Response| (found.status, String::from_utf8(found.body).unwrap(), found.is_last);
        for bytes in text.as_bytes().chunks(if text.len() > 1000 { 1000 } else { 1 }) {
            if let Some(response) = parser.feed(bytes)? {
                return Ok(Some(summary(response)));
            }
        }
        Ok(parser.closed().map(summary))
    }

    #[test]
    fn each_framing_is_read_to_its_end() {
        for (text, status, body, is_last) in [
            ("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n", 204, "", false),
            ("HTTP/1.1 400 Bad\r\nContent-Length: 2\r\nConnection: Close\r\n\r\nab", 400, "ab", true),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n1;x\r\nb\r\n0\r\nT: v\r\n\r\n",
                200,
                "ab",
                false,
            ),
            ("HTTP/1.1 200 OK\r\n\r\nab", 200, "ab", true),
        ] {
            assert_eq!(parse(text), Ok(Some((status, body.into(), is_last))), "{text}");
        }
    }

    #[test]
    fn a_cut_malformed_or_endless_response_is_none() {
        assert_eq!(parse("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nab"), Ok(None));
        for (text, error) in [
            ("SSH-2.0\r\n".to_owned(), MALFORMED),
            ("HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n".into(), MALFORMED),
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n".into(), MALFORMED),
            ("HTTP/1.1 200 OK\r\nContent-Length: 99999999999\r\n\r\n".into(), OVERSIZED),
            (format!("HTTP/1.1 200 OK\r\nA: {}", "b".repeat(MAX_HEAD_BYTES)), OVERSIZED),
            (format!("HTTP/1.1 200 OK\r\nA: {}\r\n\r\n", "b".repeat(MAX_HEAD_BYTES)), OVERSIZED),
            (format!("HTTP/1.1 200 OK\r\n\r\n{}", "b".repeat(MAX_BYTES)), OVERSIZED),
            ("HTTP/1.1 100 Continue\r\n\r\n".repeat(MAX_BYTES / 20), OVERSIZED),
        ] {
            assert_eq!(parse(&text), Err(error), "{text:.60}");
        }
    }
}
