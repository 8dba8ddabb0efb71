//! Fuzz tests of the handshake and the frames.

use super::tests::{REQUEST, frame, open, output};
use super::*;

/// The payload, the response, and how the connection has ended.
fn receive(mut socket: WebSocket, pieces: &[&[u8]]) -> (Vec<u8>, Vec<u8>, Option<End>) {
    let mut payload = Vec::new();
    for piece in pieces {
        payload.extend(socket.receive(piece));
        let most = if socket.is_open { MAX_CONTROL_PAYLOAD as usize } else { 16 << 10 };
        assert!(socket.partial.len() <= most && socket.control.len() < 2 * MAX_CONTROL_BYTES);
    }
    (payload, output(&mut socket), socket.end())
}

#[test]
fn a_handshake_is_accepted_or_refused_wherever_the_stream_is_cut() {
    let seed = [REQUEST.as_bytes(), &frame(FINAL | BINARY, b"abc")].concat();
    sampan_fuzz::run(&[seed], 500, |input, random| {
        let [whole, cut] =
            [vec![input], random.cut(input)].map(|pieces| receive(WebSocket::default(), &pieces));
        if whole.1.starts_with(b"HTTP/1.1 101 ") {
            assert_eq!(cut, whole);
        } else {
            // A request that is both too long and malformed is refused for what shows first.
            assert!(whole.0.is_empty() && cut.0.is_empty());
            assert_eq!(cut.2.is_some(), whole.2.is_some());
        }
    });
}

#[test]
fn frames_give_the_same_wherever_the_stream_is_cut() {
    let seeds = [
        [frame(BINARY, b"abc"), frame(FINAL | PING, b"ping"), frame(FINAL | CONTINUATION, &[7; 126])]
            .concat(),
        [frame(FINAL | PONG, b""), frame(FINAL | BINARY, b"a"), frame(FINAL | CLOSE, b"\x03\xe8bye")]
            .concat(),
        b"\x82\xff\0\0\0\0\0\0\0\x02maskab\x89\x80mask".to_vec(),
    ];
    sampan_fuzz::run(&seeds, 1500, |input, random| {
        sampan_fuzz::within_memory((16 << 10) + 6 * input.len(), || {
            assert_eq!(receive(open(), &random.cut(input)), receive(open(), &[input]));
        });
    });
}
