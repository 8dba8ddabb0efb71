//! The packets and topics of MQTT 3.1.1 and 5, without I/O. The SDK's client and the node's both use them, and they are
//! enough to stand in for a broker in tests.

mod cloud;
mod message;
mod packet;
pub mod topic;

pub use cloud::default_alpn;
pub use message::{Message, Properties, Qos, Version};
pub use packet::{
    Capabilities, Connect, DUPLICATE, Limits, MAX_PACKET_BYTES, Packet, invalid, kind, malformed, reason,
};
