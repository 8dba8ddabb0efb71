//! A broker's side of the protocol: it decodes packets strictly and without copying payloads, and appends its own to a buffer.
//!
//! The properties of a message that a broker only forwards stay encoded, so their order is kept.

mod decode;
mod encode;

pub use decode::{Frame, Login, Request, Subscription, Will};
pub use encode::{Acceptance, acknowledgement, disconnect, refusal, subscription_results};

use crate::Qos;

/// The reason codes of MQTT 5.
#[allow(missing_docs, reason = "the protocol's names")]
pub mod code {
    pub const SUCCESS: u8 = 0;
    pub const DISCONNECT_WITH_WILL: u8 = 0x04;
    pub const NO_MATCHING_SUBSCRIBERS: u8 = 0x10;
    pub const NO_SUBSCRIPTION_EXISTED: u8 = 0x11;
    /// This code and all above it are failures.
    pub const UNSPECIFIED_ERROR: u8 = 0x80;
    pub const MALFORMED_PACKET: u8 = 0x81;
    pub const PROTOCOL_ERROR: u8 = 0x82;
    pub const UNSUPPORTED_VERSION: u8 = 0x84;
    pub const CLIENT_ID_NOT_VALID: u8 = 0x85;
    pub const BAD_USER_NAME_OR_PASSWORD: u8 = 0x86;
    pub const NOT_AUTHORIZED: u8 = 0x87;
    pub const SERVER_UNAVAILABLE: u8 = 0x88;
    pub const SERVER_SHUTTING_DOWN: u8 = 0x8b;
    pub const BAD_AUTHENTICATION_METHOD: u8 = 0x8c;
    pub const KEEP_ALIVE_TIMEOUT: u8 = 0x8d;
    pub const SESSION_TAKEN_OVER: u8 = 0x8e;
    pub const TOPIC_FILTER_INVALID: u8 = 0x8f;
    pub const TOPIC_NAME_INVALID: u8 = 0x90;
    pub const PACKET_ID_NOT_FOUND: u8 = 0x92;
    pub const RECEIVE_MAXIMUM_EXCEEDED: u8 = 0x93;
    pub const TOPIC_ALIAS_INVALID: u8 = 0x94;
    pub const PACKET_TOO_LARGE: u8 = 0x95;
    pub const QUOTA_EXCEEDED: u8 = 0x97;
    pub const PAYLOAD_FORMAT_INVALID: u8 = 0x99;
    pub const RETAIN_NOT_SUPPORTED: u8 = 0x9a;
    pub const QOS_NOT_SUPPORTED: u8 = 0x9b;
}

/// A packet breaks the protocol; the value is the reason [`code`] with which the connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Violation(pub u8);

/// A PUBLISH, in either direction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish<'a> {
    /// The topic; empty if the alias stands for it.
    pub topic: &'a str,
    /// The quality of service.
    pub qos: Qos,
    /// The flag RETAIN.
    pub retain: bool,
    /// The flag DUP.
    pub duplicate: bool,
    /// The packet identifier; 0 with QoS 0.
    pub id: u16,
    /// The topic alias.
    pub alias: Option<u16>,
    /// The seconds until the message expires.
    pub expiry: Option<u32>,
    /// The subscription identifiers.
    pub subscription_ids: Vec<u32>,
    /// All other properties, encoded.
    pub properties: std::borrow::Cow<'a, [u8]>,
    /// The content.
    pub payload: &'a [u8],
}

/// When a subscription receives retained messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetainHandling {
    /// At each SUBSCRIBE.
    Always = 0,
    /// Only if it is new.
    IfNew = 1,
    /// Never.
    Never = 2,
}

/// The options of a subscription. MQTT 3.1.1 transmits only the quality of service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The highest quality of service.
    pub qos: Qos,
    /// Whether the subscriber's own messages are left out.
    pub no_local: bool,
    /// Whether forwarded messages keep their flag RETAIN.
    pub retain_as_published: bool,
    /// When it receives retained messages.
    pub retain_handling: RetainHandling,
}

impl Options {
    /// Decodes the byte that follows a filter; `None` if it is invalid.
    pub fn from_byte(byte: u8) -> Option<Self> {
        let handlings = [RetainHandling::Always, RetainHandling::IfNew, RetainHandling::Never];
        Some(Self {
            qos: crate::field::qos(byte & 3)?,
            no_local: byte & 4 != 0,
            retain_as_published: byte & 8 != 0,
            retain_handling: *handlings.get(usize::from(byte >> 4))?,
        })
    }

    /// The byte that follows a filter.
    pub fn to_byte(self) -> u8 {
        let flags = u8::from(self.no_local) << 2 | u8::from(self.retain_as_published) << 3;
        self.qos as u8 | flags | (self.retain_handling as u8) << 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Connect, Message, Packet, Version, kind};

    fn decode(bytes: &[u8], version: Version) -> Result<Request<'_>, Violation> {
        Frame::split(bytes, 1 << 20)?.unwrap().request(version)
    }

    #[test]
    fn a_forwarded_message_keeps_its_properties() {
        let mut message = Message::new("a/b", vec![7; 200]);
        message.properties.expiry = Some(9);
        message.properties.response_topic = Some("r".to_owned());
        message.properties.user = vec![("b".to_owned(), "1".to_owned()), ("a".to_owned(), "2".to_owned())];
        let bytes = Packet::publish(Version::V5, &message, 3).unwrap().encode();
        let Ok(Request::Publish(publish)) = decode(&bytes, Version::V5) else { panic!() };
        let mut output = Vec::new();
        publish.encode(Version::V5, &mut output);
        assert_eq!((&output, publish.size(Version::V5)), (&bytes, bytes.len()));
        output.clear();
        publish.encode(Version::V311, &mut output);
        assert_eq!(output, Packet::publish(Version::V311, &message, 3).unwrap().encode());
        assert_eq!(publish.size(Version::V311), output.len());
    }

    #[test]
    fn the_connect_of_a_bridge_is_recognised() {
        let (login, will) = (("user".to_owned(), String::new()), Message::new("state", "0"));
        let options = Connect {
            version: Version::V311,
            client_id: "site",
            login: Some(&login),
            will: Some(&will),
            keep_alive: 60,
            session_expiry: Some(1),
            max_packet_bytes: None,
            max_in_flight: None,
        };
        let bytes = Packet::connect(&options).unwrap().with_bridge_flag().without_empty_password().encode();
        let login = Frame::split(&bytes, 99).unwrap().unwrap().login().unwrap();
        assert_eq!((login.client_id, login.user, login.password), ("site", Some("user"), None));
        assert!(login.is_bridge && !login.clean_start);
        assert_eq!(login.will.unwrap().message.payload, b"0");
    }

    #[test]
    fn a_packet_that_breaks_the_protocol_gets_its_reason_code() {
        for (bytes, reason) in [
            (&b"\x36\x06\x00\x01t\x00\x01\x00"[..], code::MALFORMED_PACKET),
            (b"\x32\x06\x00\x01t\x00\x00\x00", code::PROTOCOL_ERROR),
            (b"\x30\x04\x00\x01#\x00", code::TOPIC_NAME_INVALID),
            (b"\x30\x04\x00\x01\x00\x00", code::MALFORMED_PACKET),
            (b"\x30\x03\x00\x00\x00", code::PROTOCOL_ERROR),
            (b"\x30\x07\x00\x01t\x03\x23\x00\x00", code::TOPIC_ALIAS_INVALID),
            (b"\x30\x08\x00\x01t\x04\x01\x00\x01\x00", code::PROTOCOL_ERROR),
            (b"\x30\x08\x00\x01t\x04\x08\x00\x01#", code::PROTOCOL_ERROR),
            (b"\x30\x07\x00\x01t\x03\x21\x00\x01", code::MALFORMED_PACKET),
            (b"\x80\x07\x00\x01\x00\x00\x01t\x00", code::MALFORMED_PACKET),
            (b"\x82\x03\x00\x01\x00", code::PROTOCOL_ERROR),
            (b"\x82\x07\x00\x01\x00\x00\x01t\x30", code::MALFORMED_PACKET),
            (b"\xc0\x01\x00", code::MALFORMED_PACKET),
            (b"\x30\xff\xff\xff\x7f", code::PACKET_TOO_LARGE),
            (b"\x30\xff\xff\xff\xff", code::MALFORMED_PACKET),
        ] {
            assert_eq!(decode(bytes, Version::V5), Err(Violation(reason)), "{bytes:x?}");
        }
    }

    #[test]
    fn a_client_understands_the_brokers_responses() {
        let acceptance = Acceptance {
            session_present: true,
            receive_maximum: 5,
            max_packet_bytes: 900,
            topic_aliases: 2,
            max_qos: Qos::AtLeastOnce,
            retain_available: false,
            keep_alive: Some(30),
            assigned_client_id: Some("auto"),
        };
        let mut output = Vec::new();
        acceptance.encode(Version::V5, &mut output);
        subscription_results(&mut output, Version::V311, kind::SUBACK, 4, &[code::NOT_AUTHORIZED]);
        refusal(&mut output, Version::V311, code::BAD_USER_NAME_OR_PASSWORD);
        let mut next = || Packet::take(&mut output, 99).unwrap().unwrap();
        let (is_present, limits) = next().acceptance(Version::V5).unwrap();
        assert!(is_present && !limits.retain);
        assert_eq!((limits.in_flight, limits.packet_bytes, limits.keep_alive), (5, 900, Some(30)));
        assert_eq!(next().acknowledgement(Version::V311), Some((4, 0x80)));
        assert_eq!(next().connection_code(), Some(4));
    }
}
