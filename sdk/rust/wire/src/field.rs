//! The fields of which packets consist, for both sides of a connection.

use crate::Qos;

/// The identifiers of properties.
pub(crate) mod property {
    pub const PAYLOAD_FORMAT: u8 = 0x01;
    pub const MESSAGE_EXPIRY: u8 = 0x02;
    pub const CONTENT_TYPE: u8 = 0x03;
    pub const RESPONSE_TOPIC: u8 = 0x08;
    pub const CORRELATION_DATA: u8 = 0x09;
    pub const SUBSCRIPTION_ID: u8 = 0x0b;
    pub const SESSION_EXPIRY: u8 = 0x11;
    pub const ASSIGNED_CLIENT_ID: u8 = 0x12;
    pub const SERVER_KEEP_ALIVE: u8 = 0x13;
    pub const AUTHENTICATION_METHOD: u8 = 0x15;
    pub const AUTHENTICATION_DATA: u8 = 0x16;
    pub const REQUEST_PROBLEM_INFORMATION: u8 = 0x17;
    pub const WILL_DELAY: u8 = 0x18;
    pub const REQUEST_RESPONSE_INFORMATION: u8 = 0x19;
    pub const RESPONSE_INFORMATION: u8 = 0x1a;
    pub const SERVER_REFERENCE: u8 = 0x1c;
    pub const REASON_STRING: u8 = 0x1f;
    pub const RECEIVE_MAXIMUM: u8 = 0x21;
    pub const TOPIC_ALIAS_MAXIMUM: u8 = 0x22;
    pub const TOPIC_ALIAS: u8 = 0x23;
    pub const MAXIMUM_QOS: u8 = 0x24;
    pub const RETAIN_AVAILABLE: u8 = 0x25;
    pub const USER_PROPERTY: u8 = 0x26;
    pub const MAXIMUM_PACKET_SIZE: u8 = 0x27;
    pub const WILDCARDS_AVAILABLE: u8 = 0x28;
    pub const SUBSCRIPTION_IDS_AVAILABLE: u8 = 0x29;
    pub const SHARED_AVAILABLE: u8 = 0x2a;
}

/// The unread rest of a packet. A method returns `None` if the bytes end too early or are invalid.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.bytes(N)?.try_into().ok()
    }

    pub(crate) fn word(&mut self) -> Option<u16> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn length(&mut self) -> Option<usize> {
        let count = self.0.iter().take(4).position(|byte| *byte < 0x80)? + 1;
        Some(self.bytes(count)?.iter().rfold(0, |length, byte| length << 7 | usize::from(byte & 0x7f)))
    }

    /// Bytes after their length of two bytes.
    pub(crate) fn field(&mut self) -> Option<&'a [u8]> {
        let length = self.word()?;
        self.bytes(length.into())
    }

    pub(crate) fn binary(&mut self) -> Option<Vec<u8>> {
        self.field().map(<[u8]>::to_vec)
    }

    pub(crate) fn text(&mut self) -> Option<String> {
        String::from_utf8(self.binary()?).ok()
    }

    /// The encoded value of a property, whose identifier has been read.
    pub(crate) fn value(&mut self, id: u8) -> Option<&'a [u8]> {
        use property::*;
        let start = self.0;
        match id {
            PAYLOAD_FORMAT | REQUEST_PROBLEM_INFORMATION | REQUEST_RESPONSE_INFORMATION => {
                _ = self.bytes(1)?
            }
            MAXIMUM_QOS | RETAIN_AVAILABLE | WILDCARDS_AVAILABLE..=SHARED_AVAILABLE => _ = self.bytes(1)?,
            SERVER_KEEP_ALIVE | RECEIVE_MAXIMUM | TOPIC_ALIAS_MAXIMUM | TOPIC_ALIAS => _ = self.bytes(2)?,
            MESSAGE_EXPIRY | SESSION_EXPIRY | WILL_DELAY | MAXIMUM_PACKET_SIZE => _ = self.bytes(4)?,
            SUBSCRIPTION_ID => _ = self.length()?,
            CONTENT_TYPE | RESPONSE_TOPIC | CORRELATION_DATA | ASSIGNED_CLIENT_ID => _ = self.field()?,
            AUTHENTICATION_METHOD | AUTHENTICATION_DATA => _ = self.field()?,
            RESPONSE_INFORMATION | SERVER_REFERENCE | REASON_STRING => _ = self.field()?,
            USER_PROPERTY => _ = (self.field()?, self.field()?),
            _ => return None,
        }
        start.get(..start.len() - self.0.len())
    }
}

pub(crate) fn qos(number: u8) -> Option<Qos> {
    [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce].get(usize::from(number)).copied()
}

/// Whether a string has neither control characters nor Unicode's noncharacters.
pub(crate) fn is_text(text: &str) -> bool {
    !text.contains(|c: char| c.is_control() || matches!(c, '\u{fdd0}'..='\u{fdef}') || c as u16 >= 0xfffe)
}

/// Appends a number with seven bits a byte.
pub(crate) fn put_length(output: &mut Vec<u8>, mut length: usize) {
    while length >= 0x80 {
        output.push(length as u8 | 0x80);
        length >>= 7;
    }
    output.push(length as u8);
}

/// Bytes after their length, which is written with seven bits a byte.
pub(crate) fn with_length(bytes: &[u8]) -> Vec<u8> {
    let mut all = Vec::new();
    put_length(&mut all, bytes.len());
    all.extend(bytes);
    all
}
