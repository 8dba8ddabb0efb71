//! The node's MQTT connections on behalf of containers: from the pod's network, and in the container's account.
//!
//! - [`broker`] reads a broker's address and login;
//! - [`dial`] opens a stream to it, and [`link`] carries packets on that stream;
//! - [`publisher`] sends messages and requests, and [`outbound`] follows them on a connection; those who receive messages are in [`crate::messages`];
//! - [`subject`] names topics as `wasmcloud:messaging` does.

mod broker;
mod dial;
mod error;
mod link;
mod outbound;
mod publisher;
pub(crate) mod subject;

pub(crate) use self::broker::{Broker, SettingError, Variables};
pub(crate) use self::error::{Error, Refusal, Unsupported};
pub(crate) use self::link::{Event, FAILED, Link, ReadMode, Session};
pub(crate) use self::outbound::{Command, FIRST_PUBLISH_ID, Outbound};
pub(crate) use self::publisher::{Publisher, Publishers};
use crate::container::Container;

/// The variable that names a directory with `ca.crt`, `tls.crt` and `tls.key`.
const TLS_DIRECTORY: &str = "SAMPAN_MQTT_TLS_DIR";
/// The bounds of a container's largest message.
const MIN_MESSAGE_BYTES: usize = 64 << 10;
pub(crate) const MAX_MESSAGE_BYTES: usize = 16 << 20;

/// The most bytes of a message to or from a container: the node holds a few copies, which count as its memory.
pub(crate) fn max_message_bytes(container: &Container) -> usize {
    usize::try_from(container.account.limit() / 16)
        .unwrap_or(usize::MAX)
        .clamp(MIN_MESSAGE_BYTES, MAX_MESSAGE_BYTES)
}
