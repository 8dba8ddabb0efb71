//! Responds to the HTTP request that opens a WebSocket.

use base64ct::{Base64, Encoding as _};
use sha1::{Digest as _, Sha1};

/// Browsers send all cookies of the host.
const MAX_REQUEST_BYTES: usize = 16 << 10;
const MAX_HEADERS: usize = 64;
/// RFC 6455 appends it to the client's key.
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const SUBPROTOCOLS: [&str; 2] = ["mqtt", "mqttv3.1"];
const BAD_REQUEST: &str = "400 Bad Request";
const UPGRADE_REQUIRED: &str = "426 Upgrade Required";

pub enum Outcome {
    Incomplete,
    /// `length` is that of the request.
    Accepted {
        response: String,
        length: usize,
    },
    Refused {
        response: String,
        why: &'static str,
    },
}

/// Every path is accepted, as in Mosquitto.
pub fn respond(bytes: &[u8]) -> Outcome {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    let length = match request.parse(bytes) {
        Ok(httparse::Status::Complete(length)) if length <= MAX_REQUEST_BYTES => length,
        Ok(httparse::Status::Partial) if bytes.len() < MAX_REQUEST_BYTES => return Outcome::Incomplete,
        Ok(_) | Err(httparse::Error::TooManyHeaders) => {
            return refuse(
                "431 Request Header Fields Too Large",
                "the request has over 16 KiB or 64 headers",
            );
        }
        Err(_) => return refuse(BAD_REQUEST, "the listener has `protocol websockets`, and expects HTTP"),
    };
    let values = |name: &'static str| {
        let named = request.headers.iter().filter(move |header| header.name.eq_ignore_ascii_case(name));
        let lists = named.filter_map(|header| str::from_utf8(header.value).ok());
        lists.flat_map(|list| list.split(',')).map(str::trim).filter(|value| !value.is_empty())
    };
    let has = |name, wanted: &str| values(name).any(|value| value.eq_ignore_ascii_case(wanted));
    if request.method != Some("GET") || !has("Upgrade", "websocket") || !has("Connection", "upgrade") {
        return refuse(UPGRADE_REQUIRED, "the listener serves only MQTT over WebSocket");
    }
    if !has("Sec-WebSocket-Version", "13") {
        return refuse(UPGRADE_REQUIRED, "only version 13 of WebSocket is supported");
    }
    let Some(key) = values("Sec-WebSocket-Key").next() else {
        return refuse(BAD_REQUEST, "the header Sec-WebSocket-Key is missing");
    };
    let proof = Base64::encode_string(&Sha1::new().chain_update(key).chain_update(KEY_SUFFIX).finalize());
    let mut response = format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: {proof}\r\n"
    );
    let offered: Vec<_> = values("Sec-WebSocket-Protocol").collect();
    match offered.iter().find(|name| SUBPROTOCOLS.contains(name)) {
        Some(name) => response += &format!("Sec-WebSocket-Protocol: {name}\r\n"),
        None if offered.is_empty() => {}
        None => return refuse(BAD_REQUEST, "the WebSocket subprotocol must be mqtt or mqttv3.1"),
    }
    Outcome::Accepted { response: response + "\r\n", length }
}

fn refuse(status: &str, why: &'static str) -> Outcome {
    let headers =
        "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nConnection: close\r\nContent-Type: text/plain";
    let response =
        format!("HTTP/1.1 {status}\r\n{headers}\r\nContent-Length: {}\r\n\r\n{why}\n", why.len() + 1);
    Outcome::Refused { response, why }
}
