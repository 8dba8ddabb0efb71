//! The server's side of a WebSocket (RFC 6455) that carries MQTT, without I/O.
//!
//! Payloads stream through in both directions, so a frame of any size needs no buffer, and the broker's limit on packets is
//! the only one. Clients may cut their frames anywhere; each of the broker's packets is one frame, as in Mosquitto.

#[cfg(test)]
mod fuzz;
mod handshake;
#[cfg(test)]
mod tests;

use self::handshake::Outcome;

/// The most bytes that one call of [`WebSocket::send`] frames.
pub const WRITE_BYTES: usize = 16 << 10;
/// Pings are not answered while so many bytes of pongs wait.
const MAX_CONTROL_BYTES: usize = 1 << 10;
const MAX_CONTROL_PAYLOAD: u64 = 125;

const FINAL: u8 = 0x80;
const MASKED: u8 = 0x80;
const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

const NORMAL_CLOSURE: u16 = 1000;
const PROTOCOL_ERROR: u16 = 1002;
const UNSUPPORTED_DATA: u16 = 1003;

#[derive(Default)]
pub struct WebSocket {
    is_open: bool,
    /// The beginning of the HTTP request, of a frame's header, or of a control frame's payload.
    partial: Vec<u8>,
    /// The frame whose payload is arriving.
    frame: Option<Frame>,
    /// Whether a message awaits its final frame.
    is_fragmented: bool,
    /// The response to the handshake and control frames, which wait for the end of the frame that is being sent.
    control: Vec<u8>,
    /// The bytes that the frame which is being sent still lacks.
    owed: usize,
    end: Option<End>,
}

/// Why nothing more is received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Closed,
    Failed(&'static str),
}

struct Frame {
    opcode: u8,
    left: u64,
    /// Its first byte is that for the next byte of the payload.
    mask: [u8; 4],
}

/// The status code of the closing frame, and the explanation.
struct Violation(u16, &'static str);

impl WebSocket {
    /// Takes bytes from the client, and returns the bytes of MQTT in them. [`WebSocket::end`] tells whether more can come.
    pub fn receive(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut payload = Vec::new();
        if self.end.is_some() {
            return payload;
        }
        if !self.is_open {
            let rest = self.shake_hands(bytes);
            return if self.is_open { self.receive(&rest) } else { payload };
        }
        if let Err(Violation(status, why)) = self.read_frames(bytes, &mut payload) {
            self.finish(status, End::Failed(why));
        }
        payload
    }

    pub fn end(&self) -> Option<End> {
        self.end
    }

    /// Appends the control frames that wait, and frames about `limit` bytes of whole MQTT packets, or of the rest of them.
    /// Returns how many bytes it has taken.
    pub fn send(&mut self, mut packets: &[u8], limit: usize, output: &mut Vec<u8>) -> usize {
        let length = packets.len();
        let full = output.len() + limit;
        loop {
            if self.owed == 0 {
                // Nothing may follow a closing frame, so it comes after all packets.
                if self.end.is_none() || packets.is_empty() {
                    output.append(&mut self.control);
                }
                if !self.is_open || output.len() >= full {
                    break;
                }
                let Some(size) = packet_size(packets) else {
                    break;
                };
                put_header(output, BINARY, size);
                self.owed = size;
            }
            let count = self.owed.min(packets.len()).min(full.saturating_sub(output.len()));
            output.extend_from_slice(packets.split_off(..count).unwrap_or_default());
            self.owed -= count;
            if self.owed > 0 {
                break;
            }
        }
        length - packets.len()
    }

    /// Makes the next [`WebSocket::send`] the last.
    pub fn close(&mut self) {
        if self.is_open && self.end.is_none() {
            self.finish(NORMAL_CLOSURE, End::Closed);
        }
    }

    fn finish(&mut self, status: u16, end: End) {
        put_header(&mut self.control, CLOSE, 2);
        self.control.extend(status.to_be_bytes());
        self.end = Some(end);
    }

    /// Returns the bytes behind the request.
    fn shake_hands(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut request = std::mem::take(&mut self.partial);
        request.extend_from_slice(bytes);
        match handshake::respond(&request) {
            Outcome::Incomplete => self.partial = request,
            Outcome::Accepted { response, length } => {
                self.control = response.into_bytes();
                self.is_open = true;
                return request.split_off(length);
            }
            Outcome::Refused { response, why } => {
                self.control = response.into_bytes();
                self.end = Some(End::Failed(why));
            }
        }
        Vec::new()
    }

    fn read_frames(&mut self, mut bytes: &[u8], payload: &mut Vec<u8>) -> Result<(), Violation> {
        while self.end.is_none() {
            let Some(frame) = &mut self.frame else {
                let Some(byte) = bytes.split_off_first() else { break };
                self.partial.push(*byte);
                self.frame = self.read_header()?;
                continue;
            };
            let count = usize::try_from(frame.left).unwrap_or(usize::MAX).min(bytes.len());
            let part = bytes.split_off(..count).unwrap_or_default();
            let target = if frame.opcode >= CLOSE { &mut self.partial } else { &mut *payload };
            target.extend(part.iter().zip(frame.mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
            frame.mask.rotate_left(count % 4);
            frame.left -= count as u64;
            if frame.left > 0 {
                break;
            }
            let opcode = frame.opcode;
            self.frame = None;
            self.end_frame(opcode)?;
        }
        Ok(())
    }

    /// The frame that `partial` begins, if its header is complete.
    fn read_header(&mut self) -> Result<Option<Frame>, Violation> {
        let broken = |why| Err(Violation(PROTOCOL_ERROR, why));
        let [first, second, rest @ ..] = self.partial.as_slice() else { return Ok(None) };
        if second & MASKED == 0 {
            return broken("a WebSocket frame is not masked");
        }
        let Some((extended, mask)) = rest.split_last_chunk() else { return Ok(None) };
        let left = match (second & !MASKED, extended.len()) {
            (126, 2) | (127, 8) => extended.iter().fold(0, |length, byte| length << 8 | u64::from(*byte)),
            (126 | 127, _) => return Ok(None),
            (short, _) => short.into(),
        };
        let is_final = first & FINAL != 0;
        // The reserved bits make the opcode unknown: no extension was agreed on.
        let opcode = first & !FINAL;
        match opcode {
            TEXT => return Err(Violation(UNSUPPORTED_DATA, "MQTT needs binary WebSocket frames, not text")),
            BINARY | CONTINUATION if self.is_fragmented == (opcode == CONTINUATION) => {
                self.is_fragmented = !is_final;
            }
            CLOSE | PING | PONG if is_final && left <= MAX_CONTROL_PAYLOAD => {}
            _ => return broken("a WebSocket frame breaks the protocol"),
        }
        let frame = Frame { opcode, left, mask: *mask };
        self.partial.clear();
        Ok(Some(frame))
    }

    fn end_frame(&mut self, opcode: u8) -> Result<(), Violation> {
        match opcode {
            PING if self.control.len() < MAX_CONTROL_BYTES => {
                put_header(&mut self.control, PONG, self.partial.len());
                self.control.extend(&self.partial);
            }
            CLOSE if self.partial.len() == 1 => {
                return Err(Violation(PROTOCOL_ERROR, "a WebSocket frame has half a status code"));
            }
            CLOSE => self.finish(NORMAL_CLOSURE, End::Closed),
            _ => {}
        }
        self.partial.clear();
        Ok(())
    }
}

fn put_header(output: &mut Vec<u8>, opcode: u8, length: usize) {
    output.push(FINAL | opcode);
    match u16::try_from(length) {
        Ok(short @ ..126) => output.push(short as u8),
        Ok(medium) => {
            output.push(126);
            output.extend(medium.to_be_bytes());
        }
        Err(_) => {
            output.push(127);
            output.extend((length as u64).to_be_bytes());
        }
    }
}

fn packet_size(packets: &[u8]) -> Option<usize> {
    Some(sampan_mqtt_wire::server::Frame::split(packets, usize::MAX).ok()??.size)
}
