//! Reads the head of a backend's HTTP/1 response, and writes it for the client. Pure.

use std::mem::MaybeUninit;
use std::time::SystemTime;

use http::StatusCode;
use httparse::{Header, ParserConfig, Status};

use super::framing::{Framing, Invalid};
use super::{content_length, write_header};
use crate::ingress::headers::is_hop_by_hop;
use crate::ingress::respond::{STATUS_TYPE, status_text};

/// The limits of a head, the same as hyper's.
pub(super) const LONGEST_HEAD: usize = 408 << 10;
const MOST_HEADERS: usize = 100;

/// What a response depends on besides the backend.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    /// The method is HEAD.
    pub(super) is_head: bool,
    /// The client's connection ends after this response.
    pub(super) is_last: bool,
}

/// The head of a final response.
#[derive(Debug)]
pub(super) struct Head {
    pub(super) status: StatusCode,
    pub(super) framing: Framing,
    /// Whether the backend takes another request on its connection.
    pub(super) is_kept: bool,
}

/// Takes the head of the final response from `input` and appends the client's to `out`; `None` if it has not arrived
/// yet. Informational responses are dropped. `now` is for a response without a date.
pub(super) fn pass_head(
    input: &mut &[u8],
    out: &mut Vec<u8>,
    asked: Asked,
    now: fn() -> SystemTime,
) -> Result<Option<Head>, Invalid> {
    loop {
        let mut room = [const { MaybeUninit::uninit() }; MOST_HEADERS];
        let mut head = httparse::Response::new(&mut []);
        let length =
            match ParserConfig::default().parse_response_with_uninit_headers(&mut head, input, &mut room) {
                Ok(Status::Complete(length)) => length,
                Ok(Status::Partial) if input.len() < LONGEST_HEAD => return Ok(None),
                _ => return Err(Invalid),
            };
        *input = input.get(length..).unwrap_or_default();
        let status = StatusCode::from_u16(head.code.unwrap_or_default()).map_err(|_| Invalid)?;
        if status == StatusCode::SWITCHING_PROTOCOLS {
            return Err(Invalid);
        }
        if !status.is_informational() {
            return convert(&head, status, out, asked, now).map(Some).ok_or(Invalid);
        }
    }
}

/// Appends a response of the proxy itself.
pub(super) fn write_own(out: &mut Vec<u8>, status: StatusCode, asked: Asked, now: fn() -> SystemTime) {
    let text = status_text(status);
    write_status(out, status, status.canonical_reason());
    write_header(out, "content-type", STATUS_TYPE.as_bytes());
    write_header(out, "content-length", text.len().to_string().as_bytes());
    end_head(out, asked, Some(now()));
    if !asked.is_head {
        out.extend_from_slice(text.as_bytes());
    }
}

fn convert(
    head: &httparse::Response<'_, '_>,
    status: StatusCode,
    out: &mut Vec<u8>,
    asked: Asked,
    now: fn() -> SystemTime,
) -> Option<Head> {
    let headers = &*head.headers;
    let is_old = head.version != Some(1);
    let last_coding = items(headers, "transfer-encoding").last();
    let mut lengths = items(headers, "content-length").filter(|_| last_coding.is_none());
    let length = lengths.next();
    // The order is that of RFC 9112, 6.3.
    let framing = match (last_coding, length) {
        _ if asked.is_head || matches!(status.as_u16(), 204 | 304) => Framing::Length(0),
        (Some(_), _) if is_old => return None,
        (Some(coding), _) if coding.eq_ignore_ascii_case(b"chunked") => Framing::ChunkSize,
        (None, Some(length)) if lengths.any(|other| other != length) => return None,
        (None, Some(length)) => Framing::Length(content_length(length)?),
        _ => Framing::UntilClose,
    };
    write_status(out, status, head.reason);
    let options: Vec<&[u8]> =
        items(headers, "connection").filter(|option| !option.eq_ignore_ascii_case(b"keep-alive")).collect();
    let is_option = |name: &str| options.iter().any(|option| option.eq_ignore_ascii_case(name.as_bytes()));
    let mut has_date = false;
    for Header { name, value } in headers {
        if !(is_hop_by_hop(name) || is_option(name) || name.eq_ignore_ascii_case("content-length")) {
            has_date |= name.eq_ignore_ascii_case("date");
            write_header(out, name, value);
        }
    }
    if !matches!(framing, Framing::Length(_)) {
        write_header(out, "transfer-encoding", b"chunked");
    } else if let Some(length) = length.filter(|_| status != StatusCode::NO_CONTENT) {
        content_length(length)?;
        write_header(out, "content-length", length);
    }
    end_head(out, asked, (!has_date).then(now));
    Some(Head { status, is_kept: !(is_old || is_option("close") || framing == Framing::UntilClose), framing })
}

/// The items of all headers of a name, which commas separate.
fn items<'a>(headers: &'a [Header<'_>], name: &'a str) -> impl Iterator<Item = &'a [u8]> {
    let named = headers.iter().filter(move |header| header.name.eq_ignore_ascii_case(name));
    named.flat_map(|header| header.value.split(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
}

fn write_status(out: &mut Vec<u8>, status: StatusCode, reason: Option<&str>) {
    for part in ["HTTP/1.1 ", status.as_str(), " ", reason.unwrap_or_default(), "\r\n"] {
        out.extend_from_slice(part.as_bytes());
    }
}

fn end_head(out: &mut Vec<u8>, asked: Asked, date: Option<SystemTime>) {
    if asked.is_last {
        write_header(out, "connection", b"close");
    }
    if let Some(date) = date {
        // A machine's clock may be before 1970, which has no such form.
        write_header(out, "date", httpdate::fmt_http_date(date.max(SystemTime::UNIX_EPOCH)).as_bytes());
    }
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The client's head with `|` between its lines, the framing, and whether the backend's connection is kept.
    fn passed(head: &str, is_head: bool) -> Result<Option<(String, Framing, bool)>, Invalid> {
        let (input, mut out) = (format!("HTTP/1.{}\r\n\r\n", head.replace('|', "\r\n")), Vec::new());
        let asked = Asked { is_head, is_last: false };
        let head = pass_head(&mut input.as_bytes(), &mut out, asked, || SystemTime::UNIX_EPOCH)?;
        let out = String::from_utf8(out).unwrap().trim_end().replace("\r\n", "|");
        let out = out.replace("HTTP/1.1 ", "").replace("Thu, 01 Jan 1970 00:00:00 GMT", "now");
        Ok(head.map(|head| (out, head.framing, head.is_kept)))
    }

    #[test]
    fn the_client_gets_one_unambiguous_framing() {
        use Framing::{ChunkSize, Length, UntilClose};
        let chunked = "200 OK|transfer-encoding: chunked|date: now";
        for (head, is_head, expected, framing, is_kept) in [
            (
                "1 200 Fine|Date: d|Content-Length: 2",
                false,
                "200 Fine|date: d|content-length: 2",
                Length(2),
                true,
            ),
            ("1 200 OK|content-length: 2, 2", false, "200 OK|content-length: 2|date: now", Length(2), true),
            ("1 200 OK|content-length: 2", true, "200 OK|content-length: 2|date: now", Length(0), true),
            ("0 200 OK|content-length: 2", false, "200 OK|content-length: 2|date: now", Length(2), false),
            ("1 200 OK|content-length: 2|Transfer-Encoding: Chunked", false, chunked, ChunkSize, true),
            ("1 200 OK|transfer-encoding: chunked", true, "200 OK|date: now", Length(0), true),
            ("1 200 OK", false, chunked, UntilClose, false),
            ("1 204 None|content-length: 9", false, "204 None|date: now", Length(0), true),
            (
                "1 304 Same|Connection: x-a, close|X-A: 1|Keep-Alive: 5",
                false,
                "304 Same|date: now",
                Length(0),
                false,
            ),
            ("1 103 Hints|link: a||HTTP/1.1 200 OK", false, chunked, UntilClose, false),
        ] {
            assert_eq!(passed(head, is_head), Ok(Some((expected.to_owned(), framing, is_kept))), "{head}");
        }
        assert_eq!(passed("1 100 Continue", false), Ok(None));
    }

    #[test]
    fn an_ambiguous_or_endless_head_is_refused() {
        for head in [
            "1 200 OK|content-length: 2|content-length: 3",
            "1 200 OK|content-length: -1",
            "1 200 OK|content-length:",
            "1 200 OK|content-length : 2",
            "0 200 OK|transfer-encoding: chunked",
            "1 101 Switching",
            "1 099 Low",
            &format!("1 200 OK{}", "|a: b".repeat(MOST_HEADERS + 1)),
        ] {
            assert_eq!(passed(head, false), Err(Invalid), "{head}");
        }
        let endless = format!("HTTP/1.1 200 OK\r\na: {}", "b".repeat(LONGEST_HEAD));
        let asked = Asked { is_head: false, is_last: false };
        assert!(pass_head(&mut endless.as_bytes(), &mut Vec::new(), asked, SystemTime::now).is_err());
    }
}
