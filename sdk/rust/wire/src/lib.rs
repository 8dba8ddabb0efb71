//! The packets and topics of MQTT 3.1.1 and 5, without I/O. The SDK's client and the node's both use them, and
//! [`server`] has what a broker needs beyond that.

mod cloud;
mod field;
mod message;
mod packet;
pub mod server;
pub mod topic;

pub use cloud::default_alpn;
pub use message::{Message, Properties, Qos, Version};
pub use packet::{
    ARRIVAL_TIME, Capabilities, Connect, DUPLICATE, Limits, MAX_PACKET_BYTES, Packet, invalid, kind,
    malformed, reason,
};
