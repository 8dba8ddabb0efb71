//! Packets, and their bytes.

use std::io::{self, ErrorKind};

use crate::field::{Reader, is_text, property::*, qos, with_length};
use crate::{Message, Properties, Qos, Version, topic::is_filter};

/// The types of packets.
#[allow(missing_docs, reason = "the protocol's names")]
pub mod kind {
    pub const CONNECT: u8 = 1;
    pub const CONNACK: u8 = 2;
    pub const PUBLISH: u8 = 3;
    pub const PUBACK: u8 = 4;
    pub const PUBREC: u8 = 5;
    pub const PUBREL: u8 = 6;
    pub const PUBCOMP: u8 = 7;
    pub const SUBSCRIBE: u8 = 8;
    pub const SUBACK: u8 = 9;
    pub const UNSUBSCRIBE: u8 = 10;
    pub const UNSUBACK: u8 = 11;
    pub const PINGREQ: u8 = 12;
    pub const PINGRESP: u8 = 13;
    pub const DISCONNECT: u8 = 14;
}

/// The flag of a PUBLISH that may have been sent before.
pub const DUPLICATE: u8 = 8;
/// The name of a user property. In a CONNECT, it asks the broker `sampan/mqtt` to add it to each message, with the time at which the
/// broker has received that message, in nanoseconds since 1970. Other brokers ignore it.
pub const ARRIVAL_TIME: &str = "sampan-arrival-time";
/// The protocol's limit.
pub const MAX_PACKET_BYTES: u32 = (1 << 28) - 1;

/// A packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    /// One of [`kind`].
    pub kind: u8,
    /// The low four bits of its first byte.
    pub flags: u8,
    pub(crate) body: Vec<u8>,
}

/// What a broker allows on a connection.
#[derive(Clone, Copy)]
pub struct Limits {
    /// The most messages without an acknowledgement.
    pub in_flight: u16,
    /// The largest packet.
    pub packet_bytes: u32,
    /// The highest quality of service.
    pub qos: Qos,
    /// Whether it retains messages.
    pub retain: bool,
    /// The keep-alive interval in seconds that replaces the client's.
    pub keep_alive: Option<u16>,
}

/// What a CONNACK announces beyond [`Limits`]. The default is what applies when the broker announces nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Capabilities {
    /// The seconds for which the broker keeps the session, if they replace the client's.
    pub session_expiry: Option<u32>,
    /// Whether filters may contain wildcards.
    pub wildcards: bool,
    /// Whether it has shared subscriptions.
    pub shared_subscriptions: bool,
    /// Whether it has subscription identifiers.
    pub subscription_ids: bool,
    /// The highest topic alias that it accepts.
    pub topic_aliases: u16,
    /// The identifier that it assigned to a client without one.
    pub assigned_client_id: Option<String>,
    /// Its explanation of the reason code.
    pub reason: Option<String>,
    /// Another server that the client should use.
    pub server_reference: Option<String>,
}

impl Default for Capabilities {
    fn default() -> Self {
        Self {
            session_expiry: None,
            wildcards: true,
            shared_subscriptions: true,
            subscription_ids: true,
            topic_aliases: 0,
            assigned_client_id: None,
            reason: None,
            server_reference: None,
        }
    }
}

/// The content of a CONNECT.
#[derive(Clone, Copy)]
pub struct Connect<'a> {
    /// The version of the protocol.
    pub version: Version,
    /// The name of the session.
    pub client_id: &'a str,
    /// User name and password.
    pub login: Option<&'a (String, String)>,
    /// The message that the broker publishes if the connection breaks.
    pub will: Option<&'a Message>,
    /// The most seconds between two packets of the client.
    pub keep_alive: u16,
    /// The seconds for which a broker of MQTT 5 keeps the session; `None` asks for a clean session in any version.
    pub session_expiry: Option<u32>,
    /// The largest packet that a broker of MQTT 5 may send.
    pub max_packet_bytes: Option<u32>,
    /// The most unacknowledged messages that a broker of MQTT 5 may send.
    pub max_in_flight: Option<u16>,
}

/// The error for bytes that are not MQTT.
pub fn malformed() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the other side does not follow MQTT")
}

/// The error for an argument that MQTT does not allow.
pub fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, why.into())
}

impl Packet {
    /// A packet with the fixed flags of its kind.
    pub fn new(kind: u8, body: &[u8]) -> Self {
        let flags = if matches!(kind, kind::PUBREL | kind::SUBSCRIBE | kind::UNSUBSCRIBE) { 2 } else { 0 };
        Self { kind, flags, body: body.to_vec() }
    }

    /// The bytes to send.
    pub fn encode(&self) -> Vec<u8> {
        [vec![self.kind << 4 | self.flags], with_length(&self.body)].concat()
    }

    /// The number of bytes to send.
    pub fn size(&self) -> usize {
        2 + self.body.len().max(1).ilog(0x80) as usize + self.body.len()
    }

    /// Takes the first packet out of received bytes, if it is complete.
    ///
    /// # Errors
    /// When it is malformed, or larger than `max_bytes` (`FileTooLarge`).
    pub fn take(input: &mut Vec<u8>, max_bytes: u32) -> io::Result<Option<Self>> {
        let mut reader = Reader(input);
        let Some(([head], length)) = reader.array().zip(reader.length()) else {
            return if input.len() < 5 { Ok(None) } else { Err(malformed()) };
        };
        let end = input.len() - reader.0.len() + length;
        if end > max_bytes as usize {
            return Err(io::Error::new(
                ErrorKind::FileTooLarge,
                format!("a packet of {end} bytes exceeds the limit of {max_bytes}"),
            ));
        }
        let Some(body) = reader.bytes(length).map(<[u8]>::to_vec) else { return Ok(None) };
        input.drain(..end);
        Ok(Some(Self { kind: head >> 4, flags: head & 15, body }))
    }

    /// Of a PUBLISH that is too large to keep: its beginning up to the identifier, once that is received, and its size.
    pub fn beginning(input: &[u8]) -> Option<(Self, usize)> {
        let mut reader = Reader(input);
        let ([head], length) = (reader.array()?, reader.length()?);
        let size = input.len() - reader.0.len() + length;
        let kept = length.min(usize::from(Reader(reader.0).word()?) + 4);
        Some((Self { kind: head >> 4, flags: head & 15, body: reader.bytes(kept)?.to_vec() }, size))
    }

    /// The message of a PUBLISH and its identifier, which is 0 if it needs no acknowledgement; `None` if malformed.
    pub fn message(&self, version: Version) -> Option<(Message, u16)> {
        let mut reader = Reader(&self.body);
        let (topic, qos) = (reader.text()?, qos(self.flags >> 1 & 3)?);
        let id = if qos == Qos::AtMostOnce { 0 } else { reader.word()? };
        let (properties, ..) = reader.properties(version)?;
        Some((
            Message { topic, payload: reader.0.to_vec(), qos, retain: self.flags & 1 == 1, properties },
            id,
        ))
    }

    /// Of a CONNACK: whether the broker had the session, and its limits.
    pub fn acceptance(&self, version: Version) -> io::Result<(bool, Limits)> {
        let mut reader = Reader(&self.body);
        match reader.array().ok_or_else(malformed)? {
            [flags, 0] => Ok((flags & 1 == 1, reader.properties(version).ok_or_else(malformed)?.1)),
            [_, code] => {
                Err(io::Error::other(format!("the broker refuses the connection: {}", reason(code))))
            }
        }
    }

    /// Of a CONNACK, also of one that refuses: what it announces beyond the limits; `None` if malformed.
    pub fn capabilities(&self, version: Version) -> Option<Capabilities> {
        Some(Reader(self.body.get(2..)?).properties(version)?.2)
    }

    /// Of a CONNACK, a DISCONNECT or an acknowledgement of MQTT 5: the broker's explanation of the reason code.
    pub fn reason_string(&self) -> Option<String> {
        let start = match self.kind {
            kind::DISCONNECT => 1,
            kind::CONNACK | kind::SUBACK | kind::UNSUBACK => 2,
            kind::PUBACK..=kind::PUBCOMP => 3,
            _ => return None,
        };
        Reader(self.body.get(start..)?).properties(Version::V5)?.2.reason
    }

    /// Of a CONNACK: its reason code, which is 0 if the broker accepts the connection.
    pub fn connection_code(&self) -> Option<u8> {
        self.body.get(1).copied()
    }

    /// Of a CONNECT: its version, if that is a known one.
    pub fn version(&self) -> Option<Version> {
        let mut reader = Reader(&self.body);
        let (_, [number]) = (reader.text()?, reader.array()?);
        [Version::V311, Version::V5].into_iter().find(|version| *version as u8 == number)
    }

    /// Of a SUBSCRIBE: its identifier and its filters.
    pub fn filters(&self, version: Version) -> Option<(u16, Vec<String>)> {
        let mut reader = Reader(&self.body);
        let (id, _, mut filters) = (reader.word()?, reader.properties(version)?, Vec::new());
        while !reader.0.is_empty() {
            filters.push(reader.text()?);
            reader.bytes(1)?;
        }
        Some((id, filters))
    }

    /// Of any other acknowledgement: the identifier and the reason code.
    pub fn acknowledgement(&self, version: Version) -> Option<(u16, u8)> {
        let mut reader = Reader(&self.body);
        let id = reader.word()?;
        if matches!(self.kind, kind::SUBACK | kind::UNSUBACK) {
            reader.properties(version)?;
        }
        Some((id, reader.0.first().copied().unwrap_or(0)))
    }

    /// Of a DISCONNECT.
    /// The reason code of a DISCONNECT, and the error for it.
    pub fn disconnection(&self) -> (u8, io::Error) {
        let code = self.body.first().copied().unwrap_or(0);
        (code, io::Error::other(format!("the broker closed the connection: {}", reason(code))))
    }

    /// A CONNECT.
    pub fn connect(options: &Connect<'_>) -> io::Result<Self> {
        Self::connect_with(options, &[])
    }

    /// A CONNECT with user properties, which only MQTT 5 has.
    pub fn connect_with(options: &Connect<'_>, user: &[(String, String)]) -> io::Result<Self> {
        let mut flags = if options.session_expiry.is_none() { 0x02 } else { 0 };
        let mut payload = text(options.client_id)?;
        if let Some(will) = options.will {
            flags |= 0x04 | (will.qos as u8) << 3 | u8::from(will.retain) << 5;
            payload.extend(section(options.version, &properties(&will.properties)?));
            payload.extend([topic(&will.topic)?, binary(&will.payload)?].concat());
        }
        if let Some((user, password)) = options.login {
            flags |= 0xc0;
            payload.extend([text(user)?, binary(password.as_bytes())?].concat());
        }
        let own = [
            options.session_expiry.map(|seconds| [&[SESSION_EXPIRY][..], &seconds.to_be_bytes()].concat()),
            options.max_packet_bytes.map(|bytes| [&[MAXIMUM_PACKET_SIZE][..], &bytes.to_be_bytes()].concat()),
            options.max_in_flight.map(|count| [&[RECEIVE_MAXIMUM][..], &count.to_be_bytes()].concat()),
        ];
        let user = properties(&Properties { user: user.to_vec(), ..Properties::default() })?;
        let own = section(options.version, &[own.map(Option::unwrap_or_default).concat(), user].concat());
        let head = [options.version as u8, flags];
        let body = [&text("MQTT")?[..], &head, &options.keep_alive.to_be_bytes(), &own, &payload].concat();
        Ok(Self::new(kind::CONNECT, &body))
    }

    /// A PUBLISH; a message that is sent at most once has no identifier.
    pub fn publish(version: Version, message: &Message, id: u16) -> io::Result<Self> {
        let mut body = topic(&message.topic)?;
        if message.qos != Qos::AtMostOnce {
            body.extend(id.to_be_bytes());
        }
        body.extend(section(version, &properties(&message.properties)?));
        body.extend(&message.payload);
        Ok(Self { kind: kind::PUBLISH, flags: (message.qos as u8) << 1 | u8::from(message.retain), body })
    }

    /// A SUBSCRIBE, or without a quality of service an UNSUBSCRIBE.
    pub fn subscription(version: Version, filter: &str, qos: Option<Qos>, id: u16) -> io::Result<Self> {
        if !is_filter(filter) {
            return Err(invalid(format!("{filter:?} is not a topic filter")));
        }
        let mut body = [id.to_be_bytes().to_vec(), section(version, &[]), text(filter)?].concat();
        body.extend(qos.map(|qos| qos as u8));
        Ok(Self::new(if qos.is_some() { kind::SUBSCRIBE } else { kind::UNSUBSCRIBE }, &body))
    }
}

/// The meaning of a reason code, or of a return code of MQTT 3.1.1.
pub fn reason(code: u8) -> String {
    let meaning = match code {
        1 | 0x84 => "unsupported protocol version",
        2 | 0x85 => "client identifier not valid",
        3 | 0x88 | 0x89 | 0x8b => "server unavailable",
        4 | 0x86 => "bad user name or password",
        5 | 0x87 => "not authorized",
        0x8d => "keep-alive timeout",
        0x8e => "another client has the same identifier",
        0x8f | 0x90 => "invalid topic",
        0x95 => "packet too large",
        0x96 | 0x97 => "quota exceeded",
        _ => return format!("reason code {code:#04x}"),
    };
    meaning.to_owned()
}

fn section(version: Version, properties: &[u8]) -> Vec<u8> {
    if version == Version::V5 { with_length(properties) } else { Vec::new() }
}

fn binary(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let length = u16::try_from(bytes.len()).map_err(|_| invalid("a field is longer than 65,535 bytes"))?;
    Ok([&length.to_be_bytes(), bytes].concat())
}

/// Brokers close the connection on control characters and on Unicode's noncharacters.
fn text(text: &str) -> io::Result<Vec<u8>> {
    if !is_text(text) {
        return Err(invalid(format!("{text:?} contains a character that MQTT does not allow")));
    }
    binary(text.as_bytes())
}

fn topic(name: &str) -> io::Result<Vec<u8>> {
    if name.is_empty() || name.contains(['+', '#']) {
        return Err(invalid(format!("the topic {name:?} is empty or contains a wildcard")));
    }
    text(name)
}

fn properties(all: &Properties) -> io::Result<Vec<u8>> {
    let single = [
        (MESSAGE_EXPIRY, all.expiry.map(|seconds| Ok(seconds.to_be_bytes().to_vec()))),
        (CONTENT_TYPE, all.content_type.as_deref().map(text)),
        (RESPONSE_TOPIC, all.response_topic.as_deref().map(topic)),
        (CORRELATION_DATA, all.correlation_data.as_deref().map(binary)),
    ];
    let mut bytes = Vec::new();
    for (id, value) in single.into_iter().filter_map(|(id, value)| Some((id, value?))) {
        bytes.extend([vec![id], value?].concat());
    }
    for (name, value) in &all.user {
        bytes.extend([vec![USER_PROPERTY], text(name)?, text(value)?].concat());
    }
    Ok(bytes)
}

impl Reader<'_> {
    fn properties(&mut self, version: Version) -> Option<(Properties, Limits, Capabilities)> {
        let length = if version == Version::V5 { self.length()? } else { 0 };
        let (mut reader, mut message) = (Reader(self.bytes(length)?), Properties::default());
        let mut limits = Limits {
            in_flight: u16::MAX,
            packet_bytes: u32::MAX,
            qos: Qos::ExactlyOnce,
            retain: true,
            keep_alive: None,
        };
        let mut more = Capabilities::default();
        while let Some([id]) = reader.array() {
            match id {
                MESSAGE_EXPIRY => message.expiry = Some(u32::from_be_bytes(reader.array()?)),
                CONTENT_TYPE => message.content_type = Some(reader.text()?),
                RESPONSE_TOPIC => message.response_topic = Some(reader.text()?),
                CORRELATION_DATA => message.correlation_data = Some(reader.binary()?),
                USER_PROPERTY => message.user.push((reader.text()?, reader.text()?)),
                SERVER_KEEP_ALIVE => limits.keep_alive = Some(reader.word()?),
                RECEIVE_MAXIMUM => limits.in_flight = reader.word().filter(|count| *count > 0)?,
                MAXIMUM_QOS => limits.qos = qos(u8::from_be_bytes(reader.array()?))?,
                RETAIN_AVAILABLE => limits.retain = reader.array()? == [1],
                MAXIMUM_PACKET_SIZE => limits.packet_bytes = u32::from_be_bytes(reader.array()?),
                SESSION_EXPIRY => more.session_expiry = Some(u32::from_be_bytes(reader.array()?)),
                WILDCARDS_AVAILABLE => more.wildcards = reader.array()? == [1],
                SHARED_AVAILABLE => more.shared_subscriptions = reader.array()? == [1],
                SUBSCRIPTION_IDS_AVAILABLE => more.subscription_ids = reader.array()? == [1],
                TOPIC_ALIAS_MAXIMUM => more.topic_aliases = reader.word()?,
                ASSIGNED_CLIENT_ID => more.assigned_client_id = String::from_utf8(reader.binary()?).ok(),
                REASON_STRING => more.reason = String::from_utf8(reader.binary()?).ok(),
                SERVER_REFERENCE => more.server_reference = String::from_utf8(reader.binary()?).ok(),
                _ => _ = reader.value(id)?,
            }
        }
        Some((message, limits, more))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packet_is_taken_once_it_is_complete() {
        for length in [0, 119, 120, 16_375, 16_376] {
            let message = Message::new("a/b", vec![7; length]);
            let mut bytes = Packet::publish(Version::V5, &message, 9).unwrap().encode();
            let size = bytes.len() as u32;
            assert_eq!(Packet::publish(Version::V5, &message, 9).unwrap().size(), bytes.len());
            for cut in [0, 1, 2, 3, bytes.len() - 1] {
                assert_eq!(Packet::take(&mut bytes[..cut].to_vec(), size).unwrap(), None);
            }
            assert!(Packet::take(&mut bytes, size - 1).is_err());
            bytes.push(0xc0);
            let packet = Packet::take(&mut bytes, size).unwrap().unwrap();
            assert_eq!((packet.message(Version::V5), bytes), (Some((message, 9)), vec![0xc0]));
        }
        assert!(Packet::take(&mut vec![0x30, 0xff, 0xff, 0xff, 0xff], u32::MAX).is_err());
    }

    #[test]
    fn a_connack_tells_what_the_broker_lacks_and_how_long_it_keeps_the_session() {
        let properties = [0x11, 0, 0, 14, 16, 0x24, 1, 0x28, 0, 0x2a, 0, 0x22, 0, 8, 0x1f, 0, 2, b'o', b'k'];
        let packet = Packet::new(kind::CONNACK, &[&[0, 0][..], &with_length(&properties)].concat());
        let expected = Capabilities {
            session_expiry: Some(3600),
            wildcards: false,
            shared_subscriptions: false,
            topic_aliases: 8,
            reason: Some("ok".to_owned()),
            ..Capabilities::default()
        };
        assert_eq!(packet.capabilities(Version::V5), Some(expected));
        assert_eq!(packet.reason_string().as_deref(), Some("ok"));
        assert_eq!(packet.acceptance(Version::V5).unwrap().1.qos, Qos::AtLeastOnce);
        let old = Packet::new(kind::CONNACK, &[0, 0]);
        assert_eq!(old.capabilities(Version::V311), Some(Capabilities::default()));
    }

    #[test]
    fn names_on_which_a_broker_would_disconnect_are_refused() {
        for topic in ["", "a/+", "#", "a\n", "\u{ffff}", &"x".repeat(65_536)] {
            assert!(Packet::publish(Version::V311, &Message::new(topic, ""), 1).is_err(), "{topic:?}");
        }
        for (filter, valid) in [("#", true), ("+/a/#", true), ("", false), ("#/a", false), ("a+", false)] {
            assert_eq!(Packet::subscription(Version::V5, filter, None, 1).is_ok(), valid, "{filter}");
        }
    }
}
