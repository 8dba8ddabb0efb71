//! Fuzz tests of the parser of requests.

use crate::body::MAX_HEAD_BYTES;
use crate::wire::{Parser, Request};

const MAX_BODY_BYTES: usize = 100;
const SEEDS: [&str; 3] = [
    "GET /a?b HTTP/1.1\r\nHost: h:1\r\nAccept: */*\r\n\r\nHEAD / HTTP/1.0\r\n\r\n",
    "POST /b HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 10\r\n\r\n0123456789GET / HTTP/1.1\r\n\r\n",
    "PUT /c HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n2;name=value\r\nab\r\n1\r\nc\r\n0\r\nTrailer: value\r\n\r\n",
];

/// The requests, and whether a refusal follows them.
fn parse(pieces: &[&[u8]]) -> (Vec<Request>, bool) {
    let mut parser = Parser::default();
    let mut requests = Vec::new();
    for piece in pieces {
        parser.input.extend_from_slice(piece);
        while let Some(taken) = parser.take(MAX_BODY_BYTES).transpose() {
            let Ok(request) = taken else { return (requests, true) };
            assert!(request.body.len() <= MAX_BODY_BYTES && request.target.starts_with('/'));
            assert!(!request.headers.iter().any(|(_, value)| value.contains(['\r', '\n'])));
            requests.push(request);
        }
        assert!(parser.buffered() <= MAX_HEAD_BYTES + MAX_BODY_BYTES);
    }
    (requests, false)
}

#[test]
fn requests_are_the_same_wherever_the_stream_is_cut() {
    sampan_fuzz::run(&SEEDS, 1500, |input, random| {
        sampan_fuzz::within_memory(512 << 10, || assert_eq!(parse(&random.cut(input)), parse(&[input])));
    });
}
