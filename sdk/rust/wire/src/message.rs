//! Messages and their properties.

/// A version of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// MQTT 3.1.1.
    V311 = 4,
    /// MQTT 5.
    V5 = 5,
}

/// A quality of service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Qos {
    /// Not acknowledged: lost if the connection breaks while it is sent.
    AtMostOnce = 0,
    /// Sent again until it is acknowledged.
    AtLeastOnce = 1,
    /// The broker accepts it once while it keeps the session, also if the program restarts. These are sent one at a
    /// time. A received one may be repeated after a restart.
    ExactlyOnce = 2,
}

/// A message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The topic, without wildcards.
    pub topic: String,
    /// The content.
    pub payload: Vec<u8>,
    /// The quality of service; a broker of MQTT 5 may announce a lower limit, which then applies.
    pub qos: Qos,
    /// Whether the broker keeps it for later subscribers.
    pub retain: bool,
    /// What only MQTT 5 transmits.
    pub properties: Properties,
}

impl Message {
    /// When the broker has received it, as the time since 1970, if the broker [says so](crate::ARRIVAL_TIME).
    pub fn arrival_time(&self) -> Option<std::time::Duration> {
        let (_, nanoseconds) = self.properties.user.iter().rfind(|(name, _)| name == crate::ARRIVAL_TIME)?;
        nanoseconds.parse().ok().map(std::time::Duration::from_nanos)
    }

    /// A message that is delivered at least once and not retained.
    pub fn new(topic: impl Into<String>, payload: impl Into<Vec<u8>>) -> Self {
        let (topic, payload) = (topic.into(), payload.into());
        Self { topic, payload, qos: Qos::AtLeastOnce, retain: false, properties: Properties::default() }
    }
}

/// The properties of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Properties {
    /// The seconds after which it is no longer delivered; the time in the outbox counts, by the node's clock.
    pub expiry: Option<u32>,
    /// The payload's media type.
    pub content_type: Option<String>,
    /// The topic for a response.
    pub response_topic: Option<String>,
    /// What a response repeats, to identify its request.
    pub correlation_data: Option<Vec<u8>>,
    /// Names and values of the application.
    pub user: Vec<(String, String)>,
}
