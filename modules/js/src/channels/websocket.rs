//! Either side of a WebSocket after its handshake. A read ends with a message, or with the code and the reason of the closure.

use std::io::ErrorKind;

use sampan_guest::net::Pollable;
use sampan_http::Exchange;
use tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tungstenite::{Error, Message};

use super::tcp::Tcp;
use super::{Io, PEER_TIMEOUT, Progress, Slot, Transport, unsupported};
use crate::deadline::Deadline;
use crate::engine::Plain;

const READ_BUFFER_BYTES: usize = 2 << 10;
/// The code of a closure that has named none.
const NO_STATUS: u16 = 1005;
/// The most control frames that one turn reads, so that a flood of them does not hold up the loop.
const MAX_CONTROL_FRAMES: usize = 64;

pub struct WebSocket {
    socket: tungstenite::WebSocket<Tcp>,
    max_bytes: usize,
}

impl WebSocket {
    pub fn server(exchange: Exchange, max_bytes: usize) -> Self {
        let (socket, input, unsent) = exchange.into_socket();
        Self::new(Tcp::new(socket, unsent), input, Role::Server, max_bytes)
    }

    pub fn client(tcp: Tcp, input: Vec<u8>, max_bytes: usize) -> Self {
        Self::new(tcp, input, Role::Client, max_bytes)
    }

    fn new(tcp: Tcp, input: Vec<u8>, role: Role, max_bytes: usize) -> Self {
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .write_buffer_size(0)
            .max_message_size(Some(max_bytes))
            .max_frame_size(Some(max_bytes));
        Self {
            socket: tungstenite::WebSocket::from_partially_read(tcp, input, role, Some(config)),
            max_bytes,
        }
    }

    fn read(&mut self) -> Progress {
        // A peer that sends pings, and reads nothing, must not fill the memory.
        if self.unsent() > 2 * self.max_bytes {
            return Err("the peer reads nothing".into());
        }
        for _ in 0..MAX_CONTROL_FRAMES {
            return Ok(Some(match self.socket.read() {
                Ok(Message::Text(text)) => vec![Plain::Text(text.as_str().to_owned())],
                Ok(Message::Binary(bytes)) => vec![Plain::Bytes(bytes.into())],
                Ok(Message::Close(frame)) => {
                    // This sends the reply. The peer need not wait for it.
                    let _ = self.socket.flush();
                    let code = frame.as_ref().map_or(NO_STATUS, |frame| frame.code.into());
                    let reason = frame.map(|frame| frame.reason.as_str().to_owned()).unwrap_or_default();
                    vec![Plain::Number(code.into()), Plain::Text(reason)]
                }
                Ok(_) => continue,
                Err(Error::Io(error)) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error.to_string()),
            }));
        }
        // Further frames may wait in the buffer, for which no event would come. So the script reads again.
        Ok(Some(Vec::new()))
    }
}

impl Transport for WebSocket {
    fn start(&mut self, io: Io) -> Result<Option<Deadline>, String> {
        let started = match io {
            Io::Frame(_) | Io::Read { .. } => return Ok(None),
            Io::Write(Plain::Text(text)) => self.socket.write(Message::text(text)),
            Io::Write(Plain::Bytes(bytes)) => self.socket.write(Message::binary(bytes)),
            Io::End(frame) => self
                .socket
                .close(frame.map(|(code, reason)| CloseFrame { code: code.into(), reason: reason.into() })),
            _ => return unsupported(),
        };
        started.map_err(|error| error.to_string())?;
        Ok(Some(Deadline::after(PEER_TIMEOUT)))
    }

    fn advance(&mut self, slot: Slot) -> Progress {
        if slot == Slot::Read && self.unsent() == 0 {
            return self.read();
        }
        let is_sent = self.socket.get_mut().send().map_err(|error| error.to_string())?;
        if slot == Slot::Read { self.read() } else { Ok(is_sent.then(Vec::new)) }
    }

    fn add_events(&self, slot: Slot, events: &mut Vec<Pollable>) {
        self.socket.get_ref().add_events(if slot == Slot::Read { slot } else { Slot::Write }, events);
    }

    fn unsent(&self) -> usize {
        self.socket.get_ref().unsent()
    }
}
