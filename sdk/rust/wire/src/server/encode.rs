//! The packets that a broker sends, to its clients and on a bridge. Reason codes are those of MQTT 5, and are
//! translated for MQTT 3.1.1.

use super::decode::BRIDGE_FLAG;
use super::{Options, Publish, code};
use crate::field::{property::*, put_length, with_length};
use crate::{DUPLICATE, Packet, Qos, Version, kind};

/// The offsets of the version and of the flags in a CONNECT.
const CONNECT_VERSION: usize = 6;
const CONNECT_FLAGS: usize = 7;

/// A CONNACK that accepts a connection. MQTT 3.1.1 transmits only whether the session is present.
#[derive(Clone, Copy, Debug)]
pub struct Acceptance<'a> {
    /// Whether a former session goes on.
    pub session_present: bool,
    /// The most unacknowledged messages that the client may send.
    pub receive_maximum: u16,
    /// The largest packet that the client may send.
    pub max_packet_bytes: u32,
    /// The highest topic alias that the client may use.
    pub topic_aliases: u16,
    /// The highest quality of service.
    pub max_qos: Qos,
    /// Whether the broker retains messages.
    pub retain_available: bool,
    /// The keep-alive interval that replaces the client's.
    pub keep_alive: Option<u16>,
    /// The identifier for a client that has none.
    pub assigned_client_id: Option<&'a str>,
}

impl Acceptance<'_> {
    /// Appends the packet.
    pub fn encode(&self, version: Version, output: &mut Vec<u8>) {
        let mut properties = Vec::new();
        let mut put = |id: u8, value: &[u8]| properties.extend([&[id], value].concat());
        put(RECEIVE_MAXIMUM, &self.receive_maximum.to_be_bytes());
        put(MAXIMUM_PACKET_SIZE, &self.max_packet_bytes.to_be_bytes());
        put(TOPIC_ALIAS_MAXIMUM, &self.topic_aliases.to_be_bytes());
        if self.max_qos != Qos::ExactlyOnce {
            put(MAXIMUM_QOS, &[self.max_qos as u8]);
        }
        if !self.retain_available {
            put(RETAIN_AVAILABLE, &[0]);
        }
        if let Some(seconds) = self.keep_alive {
            put(SERVER_KEEP_ALIVE, &seconds.to_be_bytes());
        }
        if let Some(id) = self.assigned_client_id {
            put(ASSIGNED_CLIENT_ID, &[&(id.len() as u16).to_be_bytes(), id.as_bytes()].concat());
        }
        let mut body = vec![self.session_present.into(), code::SUCCESS];
        if version == Version::V5 {
            body.extend(with_length(&properties));
        }
        output.extend(Packet::new(kind::CONNACK, &body).encode());
    }
}

/// Appends a CONNACK that refuses a connection.
pub fn refusal(output: &mut Vec<u8>, version: Version, reason: u8) {
    let old = match reason {
        code::UNSUPPORTED_VERSION => 1,
        code::CLIENT_ID_NOT_VALID => 2,
        code::BAD_USER_NAME_OR_PASSWORD => 4,
        code::NOT_AUTHORIZED => 5,
        _ => 3,
    };
    match version {
        Version::V311 => output.extend([kind::CONNACK << 4, 2, 0, old]),
        Version::V5 => output.extend([kind::CONNACK << 4, 3, 0, reason, 0]),
    }
}

/// Appends a PUBACK, PUBREC, PUBREL or PUBCOMP.
pub fn acknowledgement(output: &mut Vec<u8>, version: Version, kind: u8, id: u16, reason: u8) {
    let (head, [high, low]) = (kind << 4 | Packet::new(kind, &[]).flags, id.to_be_bytes());
    if version == Version::V5 && reason != code::SUCCESS {
        output.extend([head, 3, high, low, reason]);
    } else {
        output.extend([head, 2, high, low]);
    }
}

/// Appends a SUBACK or an UNSUBACK, with a reason code for each filter.
pub fn subscription_results(output: &mut Vec<u8>, version: Version, kind: u8, id: u16, reasons: &[u8]) {
    let mut body = id.to_be_bytes().to_vec();
    match version {
        Version::V5 => body.extend([&[0], reasons].concat()),
        Version::V311 if kind == kind::SUBACK => {
            body.extend(reasons.iter().map(|reason| code::UNSPECIFIED_ERROR.min(*reason)));
        }
        Version::V311 => {}
    }
    output.extend(Packet::new(kind, &body).encode());
}

/// Appends a broker's DISCONNECT, which MQTT 3.1.1 does not have.
pub fn disconnect(output: &mut Vec<u8>, version: Version, reason: u8) {
    if version == Version::V5 {
        output.extend([kind::DISCONNECT << 4, 2, reason, 0]);
    }
}

impl Publish<'_> {
    /// The number of bytes that [`Publish::encode`] appends.
    pub fn size(&self, version: Version) -> usize {
        let body = self.body_size(version);
        1 + length_size(body) + body
    }

    /// Appends the packet. The topic must have at most 65,535 bytes.
    pub fn encode(&self, version: Version, output: &mut Vec<u8>) {
        let flags =
            if self.duplicate { DUPLICATE } else { 0 } | (self.qos as u8) << 1 | u8::from(self.retain);
        let body = self.body_size(version);
        output.reserve(5 + body);
        output.push(kind::PUBLISH << 4 | flags);
        put_length(output, body);
        output.extend_from_slice(&(self.topic.len() as u16).to_be_bytes());
        output.extend_from_slice(self.topic.as_bytes());
        if self.qos != Qos::AtMostOnce {
            output.extend_from_slice(&self.id.to_be_bytes());
        }
        if version == Version::V5 {
            put_length(output, self.properties_size());
            if let Some(seconds) = self.expiry {
                output.push(MESSAGE_EXPIRY);
                output.extend_from_slice(&seconds.to_be_bytes());
            }
            if let Some(alias) = self.alias {
                output.push(TOPIC_ALIAS);
                output.extend_from_slice(&alias.to_be_bytes());
            }
            for id in &self.subscription_ids {
                output.push(SUBSCRIPTION_ID);
                put_length(output, *id as usize);
            }
            output.extend_from_slice(&self.properties);
        }
        output.extend_from_slice(self.payload);
    }

    fn properties_size(&self) -> usize {
        let ids: usize = self.subscription_ids.iter().map(|id| 1 + length_size(*id as usize)).sum();
        self.expiry.map_or(0, |_| 5) + self.alias.map_or(0, |_| 3) + ids + self.properties.len()
    }

    fn body_size(&self, version: Version) -> usize {
        let properties = match version {
            Version::V311 => 0,
            Version::V5 => length_size(self.properties_size()) + self.properties_size(),
        };
        let id = if self.qos == Qos::AtMostOnce { 0 } else { 2 };
        2 + self.topic.len() + id + properties + self.payload.len()
    }
}

fn length_size(length: usize) -> usize {
    1 + length.max(1).ilog2() as usize / 7
}

impl Packet {
    /// Marks a CONNECT as a bridge's, in Mosquitto's way. Brokers that do not know the mark refuse the connection.
    pub fn with_bridge_flag(mut self) -> Self {
        if let Some(version) = self.body.get_mut(CONNECT_VERSION) {
            *version |= BRIDGE_FLAG;
        }
        self
    }

    /// Turns a CONNECT of MQTT 3.1.1 into one of MQTT 3.1. It must be the last change of the packet.
    pub fn with_version_3_1(mut self) -> Self {
        if let Some(version) = self.body.get(CONNECT_VERSION) {
            let version = version & BRIDGE_FLAG | 3;
            self.body.splice(..=CONNECT_VERSION, b"\0\x06MQIsdp".iter().copied().chain([version]));
        }
        self
    }

    /// Removes the password of a CONNECT if it is empty, and leaves the user name.
    pub fn without_empty_password(mut self) -> Self {
        let bytes = self.encode();
        let login =
            super::Frame::split(&bytes, usize::MAX).ok().flatten().and_then(|frame| frame.login().ok());
        if login.is_some_and(|login| login.password == Some(&[]))
            && let Some(flags) = self.body.get_mut(CONNECT_FLAGS)
        {
            *flags &= !0x40;
            self.body.truncate(self.body.len() - 2);
        }
        self
    }

    /// Replaces the options of a SUBSCRIBE of MQTT 5 with one filter.
    pub fn with_options(mut self, options: Options) -> Self {
        self.body.pop();
        self.body.push(options.to_byte());
        self
    }
}
