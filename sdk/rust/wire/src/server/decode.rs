//! Splits received bytes into packets, and checks each against the protocol.

use std::borrow::Cow;

use super::{Options, Publish, Violation, code};
use crate::field::{Reader, is_text, property::*, qos};
use crate::{DUPLICATE, Packet, Qos, Version, kind, topic};

const MALFORMED: Violation = Violation(code::MALFORMED_PACKET);
const FORBIDDEN: Violation = Violation(code::PROTOCOL_ERROR);
/// The bit of the protocol's version with which Mosquitto's bridges announce themselves.
pub(super) const BRIDGE_FLAG: u8 = 0x80;

/// A whole packet in the received bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// One of [`kind`].
    pub kind: u8,
    /// Its size in bytes, with the header.
    pub size: usize,
    flags: u8,
    body: &'a [u8],
}

/// The content of a CONNECT.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Login<'a> {
    /// The version of the protocol; MQTT 3.1 counts as 3.1.1.
    pub version: Version,
    /// Whether the client is a bridge, which wants the flag RETAIN, and none of its own messages.
    pub is_bridge: bool,
    /// Whether a former session is discarded.
    pub clean_start: bool,
    /// The most seconds between two of the client's packets; 0 means no limit.
    pub keep_alive: u16,
    /// The name of the session; it may be empty.
    pub client_id: &'a str,
    /// The user name.
    pub user: Option<&'a str>,
    /// The password.
    pub password: Option<&'a [u8]>,
    /// What the broker publishes if the connection breaks.
    pub will: Option<Will<'a>>,
    /// The seconds for which the session outlasts the connection; `u32::MAX` means for ever.
    pub session_expiry: u32,
    /// The most unacknowledged messages that the client accepts.
    pub receive_maximum: Option<u16>,
    /// The largest packet that the client accepts.
    pub max_packet_bytes: u32,
    /// The highest topic alias that the client accepts.
    pub topic_aliases: u16,
    /// Whether the client asks for enhanced authentication.
    pub has_authentication_method: bool,
}

/// A will.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Will<'a> {
    /// The message.
    pub message: Publish<'a>,
    /// The seconds between the connection's end and the message.
    pub delay: u32,
}

/// One filter of a SUBSCRIBE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subscription<'a> {
    /// The filter, which may be invalid.
    pub filter: &'a str,
    /// Its options.
    pub options: Options,
    /// The subscription identifier.
    pub id: Option<u32>,
}

/// A packet of an established connection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the protocol's names")]
pub enum Request<'a> {
    Publish(Publish<'a>),
    /// A PUBACK, PUBREC, PUBREL or PUBCOMP.
    Acknowledgement {
        kind: u8,
        id: u16,
        code: u8,
    },
    Subscribe {
        id: u16,
        subscriptions: Vec<Subscription<'a>>,
    },
    Unsubscribe {
        id: u16,
        filters: Vec<&'a str>,
    },
    Ping,
    Disconnect {
        code: u8,
        session_expiry: Option<u32>,
    },
}

impl<'a> Frame<'a> {
    /// The first packet of received bytes, if it is complete.
    ///
    /// # Errors
    /// When its header is malformed, or announces more than `max_bytes`.
    pub fn split(input: &'a [u8], max_bytes: usize) -> Result<Option<Self>, Violation> {
        let mut reader = Reader(input);
        let Some(([head], length)) = reader.array().zip(reader.length()) else {
            return if input.len() < 5 { Ok(None) } else { Err(MALFORMED) };
        };
        let size = input.len() - reader.0.len() + length;
        if size > max_bytes {
            return Err(Violation(code::PACKET_TOO_LARGE));
        }
        Ok(reader.bytes(length).map(|body| Self { kind: head >> 4, size, flags: head & 15, body }))
    }

    /// A copy, with the methods for what only clients receive.
    pub fn to_packet(self) -> Packet {
        Packet { kind: self.kind, flags: self.flags, body: self.body.to_vec() }
    }

    /// Whether it is a CONNECT of MQTT 3.1, whose CONNACK cannot say that a session is present.
    pub fn is_version_3_1(self) -> bool {
        self.kind == kind::CONNECT && self.body.starts_with(b"\0\x06MQIsdp")
    }

    /// Whether it is a CONNECT of MQTT 5 with a user property of this name.
    pub fn has_connect_property(self, name: &str) -> bool {
        let mut reader = Reader(self.body);
        let (Ok("MQTT"), Some([5, _, _, _])) = (reader.string(), reader.array()) else { return false };
        let is_wanted = |(id, value)| id == USER_PROPERTY && Reader(value).field() == Some(name.as_bytes());
        self.kind == kind::CONNECT
            && reader
                .section(Version::V5, CONNECT_PROPERTIES)
                .is_ok_and(|section| section.iter().any(is_wanted))
    }

    /// Decodes the first packet of a connection.
    ///
    /// # Errors
    /// When it is no valid CONNECT of a known version.
    pub fn login(self) -> Result<Login<'a>, Violation> {
        require(self.kind == kind::CONNECT && self.flags == 0, FORBIDDEN)?;
        let mut reader = Reader(self.body);
        let (name, [level, flags]) = (reader.string()?, reader.array().ok_or(MALFORMED)?);
        let version = match (name, level & !BRIDGE_FLAG) {
            ("MQTT", 4) | ("MQIsdp", 3) => Version::V311,
            ("MQTT", 5) => Version::V5,
            ("MQTT" | "MQIsdp", _) => return Err(Violation(code::UNSUPPORTED_VERSION)),
            _ => return Err(FORBIDDEN),
        };
        let has = |flag: u8| flags & flag != 0;
        require(!has(1) && (has(4) || !has(0x38)), MALFORMED)?;
        require(version == Version::V5 || has(0x80) || !has(0x40), MALFORMED)?;
        let keep_alive = reader.word().ok_or(MALFORMED)?;
        let properties = reader.section(version, CONNECT_PROPERTIES)?;
        let lasts = version == Version::V311 && !has(2);
        let login = Login {
            version,
            is_bridge: level & BRIDGE_FLAG != 0,
            clean_start: has(2),
            keep_alive,
            client_id: reader.string()?,
            will: has(4).then(|| reader.will(version, flags)).transpose()?,
            user: has(0x80).then(|| reader.string()).transpose()?,
            password: has(0x40).then(|| reader.field().ok_or(MALFORMED)).transpose()?,
            session_expiry: properties.number(SESSION_EXPIRY).unwrap_or(if lasts { u32::MAX } else { 0 }),
            receive_maximum: properties.number(RECEIVE_MAXIMUM).map(|count| count as u16),
            max_packet_bytes: properties.number(MAXIMUM_PACKET_SIZE).unwrap_or(u32::MAX),
            topic_aliases: properties.number(TOPIC_ALIAS_MAXIMUM).unwrap_or(0) as u16,
            has_authentication_method: properties.iter().any(|(id, _)| id == AUTHENTICATION_METHOD),
        };
        require(reader.0.is_empty(), MALFORMED)?;
        Ok(login)
    }

    /// Decodes a later packet.
    ///
    /// # Errors
    /// When it is invalid, or of a kind that a client must not send.
    pub fn request(self, version: Version) -> Result<Request<'a>, Violation> {
        let mut reader = Reader(self.body);
        if self.kind == kind::PUBLISH {
            return reader.publish(version, self.flags).map(Request::Publish);
        }
        require(self.flags == Packet::new(self.kind, &[]).flags, MALFORMED)?;
        let request = match self.kind {
            kind::PUBACK..=kind::PUBCOMP => {
                let (id, (code, _)) =
                    (reader.id()?, reader.outcome(version, &[REASON_STRING, USER_PROPERTY])?);
                Request::Acknowledgement { kind: self.kind, id, code }
            }
            kind::SUBSCRIBE => {
                Request::Subscribe { id: reader.id()?, subscriptions: reader.subscriptions(version)? }
            }
            kind::UNSUBSCRIBE => {
                let (id, _, mut filters) =
                    (reader.id()?, reader.section(version, &[USER_PROPERTY])?, Vec::new());
                while !reader.0.is_empty() {
                    require(filters.len() < MAX_FILTERS, Violation(code::QUOTA_EXCEEDED))?;
                    filters.push(reader.string()?);
                }
                require(!filters.is_empty(), FORBIDDEN)?;
                Request::Unsubscribe { id, filters }
            }
            kind::PINGREQ => Request::Ping,
            kind::DISCONNECT => {
                let allowed = [SESSION_EXPIRY, SERVER_REFERENCE, REASON_STRING, USER_PROPERTY];
                let (code, properties) = reader.outcome(version, &allowed)?;
                Request::Disconnect { code, session_expiry: properties.number(SESSION_EXPIRY) }
            }
            _ => return Err(FORBIDDEN),
        };
        require(reader.0.is_empty(), MALFORMED)?;
        Ok(request)
    }
}

/// The most filters or subscription identifiers in one packet, which bounds the memory of its decoded form.
const MAX_FILTERS: usize = 4096;
const CONNECT_PROPERTIES: &[u8] = &[
    SESSION_EXPIRY,
    AUTHENTICATION_METHOD,
    AUTHENTICATION_DATA,
    REQUEST_PROBLEM_INFORMATION,
    REQUEST_RESPONSE_INFORMATION,
    RECEIVE_MAXIMUM,
    TOPIC_ALIAS_MAXIMUM,
    USER_PROPERTY,
    MAXIMUM_PACKET_SIZE,
];
/// The properties that reach subscribers unchanged.
const FORWARDED: [u8; 5] = [PAYLOAD_FORMAT, CONTENT_TYPE, RESPONSE_TOPIC, CORRELATION_DATA, USER_PROPERTY];

fn require(condition: bool, violation: Violation) -> Result<(), Violation> {
    if condition { Ok(()) } else { Err(violation) }
}

/// Checked properties.
#[derive(Clone, Copy)]
struct Section<'a>(&'a [u8]);

impl<'a> Section<'a> {
    fn iter(self) -> impl Iterator<Item = (u8, &'a [u8])> {
        let mut reader = Reader(self.0);
        std::iter::from_fn(move || reader.array().and_then(|[id]| Some((id, reader.value(id)?))))
    }

    fn number(self, wanted: u8) -> Option<u32> {
        let (_, value) = self.iter().find(|(id, _)| *id == wanted)?;
        Some(value.iter().fold(0, |number, byte| number << 8 | u32::from(*byte)))
    }

    fn subscription_ids(self) -> Vec<u32> {
        let values = self.iter().filter(|(id, _)| *id == SUBSCRIPTION_ID).take(MAX_FILTERS);
        values.filter_map(|(_, value)| Some(Reader(value).length()? as u32)).collect()
    }

    fn message(self, topic: &'a str, qos: Qos, payload: &'a [u8]) -> Publish<'a> {
        let mut properties = Vec::new();
        for (id, value) in self.iter().filter(|(id, _)| FORWARDED.contains(id)) {
            properties.push(id);
            properties.extend(value);
        }
        Publish {
            topic,
            qos,
            retain: false,
            duplicate: false,
            id: 0,
            alias: self.number(TOPIC_ALIAS).map(|alias| alias as u16),
            expiry: self.number(MESSAGE_EXPIRY),
            subscription_ids: self.subscription_ids(),
            properties: Cow::Owned(properties),
            payload,
        }
    }
}

fn check_value(id: u8, value: &[u8]) -> Result<(), Violation> {
    let (mut reader, is_zero) = (Reader(value), value.iter().all(|byte| byte & 0x7f == 0));
    // Unlike topics and names, these strings never reach a log, so only NUL is forbidden in them.
    let mut string = || {
        let text = reader.field().and_then(|bytes| str::from_utf8(bytes).ok());
        require(text.is_some_and(|text| !text.contains('\0')), MALFORMED)
    };
    match id {
        PAYLOAD_FORMAT | REQUEST_PROBLEM_INFORMATION | REQUEST_RESPONSE_INFORMATION => {
            require(matches!(value, [0 | 1]), FORBIDDEN)
        }
        RECEIVE_MAXIMUM | MAXIMUM_PACKET_SIZE => require(value.iter().any(|byte| *byte != 0), FORBIDDEN),
        SUBSCRIPTION_ID => require(!is_zero, FORBIDDEN),
        TOPIC_ALIAS => require(value != [0, 0], Violation(code::TOPIC_ALIAS_INVALID)),
        RESPONSE_TOPIC => require(topic::is_name(Reader(value).string()?), FORBIDDEN),
        CONTENT_TYPE | AUTHENTICATION_METHOD | REASON_STRING | SERVER_REFERENCE => string(),
        USER_PROPERTY => string().and_then(|()| string()),
        _ => Ok(()),
    }
}

impl<'a> Reader<'a> {
    fn string(&mut self) -> Result<&'a str, Violation> {
        let text = self.field().and_then(|bytes| str::from_utf8(bytes).ok());
        text.filter(|text| is_text(text)).ok_or(MALFORMED)
    }

    fn id(&mut self) -> Result<u16, Violation> {
        Some(self.word().ok_or(MALFORMED)?).filter(|id| *id != 0).ok_or(FORBIDDEN)
    }

    fn section(&mut self, version: Version, allowed: &[u8]) -> Result<Section<'a>, Violation> {
        let length = if version == Version::V5 { self.length().ok_or(MALFORMED)? } else { 0 };
        let bytes = self.bytes(length).ok_or(MALFORMED)?;
        let (mut reader, mut seen) = (Reader(bytes), 0u64);
        while let Some([id]) = reader.array() {
            require(allowed.contains(&id), MALFORMED)?;
            require(seen & 1 << id == 0 || matches!(id, USER_PROPERTY | SUBSCRIPTION_ID), FORBIDDEN)?;
            seen |= 1 << id;
            check_value(id, reader.value(id).ok_or(MALFORMED)?)?;
        }
        Ok(Section(bytes))
    }

    /// A reason code and properties, both of which may be left out.
    fn outcome(&mut self, version: Version, allowed: &[u8]) -> Result<(u8, Section<'a>), Violation> {
        let [code] = (version == Version::V5).then(|| self.array()).flatten().unwrap_or([code::SUCCESS]);
        Ok((code, if self.0.is_empty() { Section(&[]) } else { self.section(version, allowed)? }))
    }

    fn publish(&mut self, version: Version, flags: u8) -> Result<Publish<'a>, Violation> {
        let (qos, duplicate) = (qos(flags >> 1 & 3).ok_or(MALFORMED)?, flags & DUPLICATE != 0);
        require(qos != Qos::AtMostOnce || !duplicate, MALFORMED)?;
        let topic = self.string()?;
        let id = if qos == Qos::AtMostOnce { 0 } else { self.id()? };
        let [a, b, c, d, e] = FORWARDED;
        let properties =
            self.section(version, &[a, b, c, d, e, MESSAGE_EXPIRY, TOPIC_ALIAS, SUBSCRIPTION_ID])?;
        let message = properties.message(topic, qos, self.0);
        require(!topic.is_empty() || message.alias.is_some(), FORBIDDEN)?;
        require(topic.is_empty() || topic::is_name(topic), Violation(code::TOPIC_NAME_INVALID))?;
        Ok(Publish { retain: flags & 1 == 1, duplicate, id, ..message })
    }

    fn will(&mut self, version: Version, flags: u8) -> Result<Will<'a>, Violation> {
        let [a, b, c, d, e] = FORWARDED;
        let properties = self.section(version, &[a, b, c, d, e, MESSAGE_EXPIRY, WILL_DELAY])?;
        let (topic, payload) = (self.string()?, self.field().ok_or(MALFORMED)?);
        require(topic::is_name(topic), Violation(code::TOPIC_NAME_INVALID))?;
        let message = properties.message(topic, qos(flags >> 3 & 3).ok_or(MALFORMED)?, payload);
        let delay = properties.number(WILL_DELAY).unwrap_or(0);
        Ok(Will { message: Publish { retain: flags & 0x20 != 0, ..message }, delay })
    }

    fn subscriptions(&mut self, version: Version) -> Result<Vec<Subscription<'a>>, Violation> {
        let ids = self.section(version, &[SUBSCRIPTION_ID, USER_PROPERTY])?.subscription_ids();
        require(ids.len() <= 1 && !self.0.is_empty(), FORBIDDEN)?;
        let mut all = Vec::new();
        while !self.0.is_empty() {
            require(all.len() < MAX_FILTERS, Violation(code::QUOTA_EXCEEDED))?;
            let (filter, [byte]) = (self.string()?, self.array().ok_or(MALFORMED)?);
            let options = Options::from_byte(byte).filter(|_| version == Version::V5 || byte < 3);
            all.push(Subscription { filter, options: options.ok_or(MALFORMED)?, id: ids.first().copied() });
        }
        Ok(all)
    }
}
