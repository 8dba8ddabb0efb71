//! Tests of the handshake and the frames.

use super::*;

/// The example of RFC 6455.
pub const REQUEST: &str = "GET /mqtt HTTP/1.1\r\nHost: a\r\nupgrade: WebSocket\r\nConnection: keep-alive, Upgrade\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: chat, mqtt\r\nSec-WebSocket-Version: 13\r\n\r\n";

pub fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let mask = [1, 2, 3, 4];
    let mut bytes = Vec::new();
    put_header(&mut bytes, 0, payload.len());
    bytes[0] = first;
    bytes[1] |= MASKED;
    bytes.extend(mask);
    bytes.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
    bytes
}

pub fn output(socket: &mut WebSocket) -> Vec<u8> {
    let mut bytes = Vec::new();
    socket.send(&[], WRITE_BYTES, &mut bytes);
    bytes
}

pub fn open() -> WebSocket {
    let mut socket = WebSocket::default();
    socket.receive(REQUEST.as_bytes());
    output(&mut socket);
    socket
}

#[test]
fn a_request_gets_its_response() {
    let long = format!("Host: {}", "a".repeat(20_000));
    for (from, to, expected) in [
        ("", "", "Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n"),
        ("chat, mqtt", "mqttv3.1", "Protocol: mqttv3.1\r\n"),
        ("Sec-WebSocket-Protocol", "Other", "xOo=\r\n\r\n"),
        (", mqtt", "", " 400 "),
        ("Sec-WebSocket-Key", "Other", " 400 "),
        ("GET", "\x10\x0c\0", " 400 "),
        ("GET", "POST", " 426 "),
        ("upgrade: WebSocket", "Accept: text/html", " 426 "),
        ("13", "8", " 426 "),
        ("Host: a", &long, " 431 "),
    ] {
        let mut socket = WebSocket::default();
        socket.receive(REQUEST.replacen(from, to, 1).as_bytes());
        let response = String::from_utf8(output(&mut socket)).unwrap();
        assert!(response.contains(expected), "{to}: {response}");
        assert_eq!(socket.end().is_none(), response.contains(" 101 "));
    }
}

#[test]
fn payloads_arrive_whole_wherever_the_stream_is_cut() {
    let large: Vec<_> = (0..70_000_u32).map(|number| number as u8).collect();
    let stream = [
        REQUEST.as_bytes().to_vec(),
        frame(BINARY, b"abc"),
        frame(FINAL | PING, b"ping"),
        frame(CONTINUATION, &large[..300]),
        frame(FINAL | CONTINUATION, b""),
        frame(FINAL | BINARY, &large),
        frame(FINAL | CLOSE, b"\x03\xe8"),
        frame(FINAL | BINARY, b"late"),
    ];
    for size in [1, 7, 16 << 10] {
        let mut socket = WebSocket::default();
        let received: Vec<_> = stream.concat().chunks(size).flat_map(|part| socket.receive(part)).collect();
        assert!(received == [b"abc", &large[..300], &large].concat());
        assert!(output(&mut socket).ends_with(b"\r\n\r\n\x8a\x04ping\x88\x02\x03\xe8"));
        assert_eq!(socket.end(), Some(End::Closed));
    }
}

#[test]
fn a_broken_frame_ends_the_connection_with_its_status() {
    for (bytes, status) in [
        (b"\x82\x01a".to_vec(), PROTOCOL_ERROR),
        (frame(FINAL | TEXT, b"a"), UNSUPPORTED_DATA),
        (frame(FINAL | 0x40 | BINARY, b"a"), PROTOCOL_ERROR),
        (frame(FINAL | CONTINUATION, b"a"), PROTOCOL_ERROR),
        ([frame(BINARY, b""), frame(BINARY, b"")].concat(), PROTOCOL_ERROR),
        (frame(PING, b""), PROTOCOL_ERROR),
        (frame(FINAL | PING, &[0; 126]), PROTOCOL_ERROR),
    ] {
        let mut socket = open();
        assert_eq!(socket.receive(&bytes), b"");
        assert_eq!(output(&mut socket), [[0x88, 2], status.to_be_bytes()].concat());
    }
}

#[test]
fn each_packet_is_a_frame_which_no_pong_interrupts() {
    let mut socket = open();
    let packets = b"\x30\x06\0\x01tabc\xd0\0";
    let mut sent = Vec::new();
    let taken = socket.send(packets, 5, &mut sent);
    socket.receive(&frame(FINAL | PING, b""));
    assert_eq!(taken + socket.send(&packets[taken..], 100, &mut sent), packets.len());
    assert_eq!(sent, b"\x82\x08\x30\x06\0\x01tabc\x8a\0\x82\x02\xd0\0");
}

#[test]
fn pings_of_a_client_that_reads_nothing_take_bounded_memory() {
    let mut socket = open();
    socket.receive(&frame(FINAL | PING, &[0; 125]).repeat(1000));
    assert!(output(&mut socket).len() < 2 * MAX_CONTROL_BYTES);
}
