//! Fuzz tests of the parser of responses.

use super::response::{Parser, Response};

const SEEDS: [&str; 4] = [
    "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\nDate: today\r\n\r\n",
    "HTTP/1.1 429 Slow\r\nRetry-After: 5\r\nContent-Length: 2\r\nConnection: close\r\n\r\nab",
    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n2;name=value\r\nbc\r\n0\r\nTrailer: value\r\n\r\n",
    "HTTP/1.0 502 Bad\r\nContent-Type: text/html\r\n\r\n<html>",
];

fn parse(pieces: &[&[u8]]) -> Result<Option<Response>, ()> {
    let mut parser = Parser::default();
    for piece in pieces {
        if let Some(response) = parser.feed(piece).map_err(drop)? {
            assert!(response.body.len() <= 4 << 10 && !(100..200).contains(&response.status));
            // Surplus bytes end the connection, but only show here if they arrive with the response.
            return Ok(Some(Response { is_last: true, ..response }));
        }
    }
    Ok(parser.closed())
}

#[test]
fn a_response_is_the_same_wherever_the_stream_is_cut() {
    sampan_fuzz::run(&SEEDS, 1500, |input, random| {
        sampan_fuzz::within_memory(256 << 10, || assert_eq!(parse(&random.cut(input)), parse(&[input])));
    });
}
