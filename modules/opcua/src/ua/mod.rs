//! A client of OPC UA's binary protocol over TCP. It knows nothing of maps, readings or MQTT.
//!
//! `async-opcua-types` has the protocol's types, and encodes all requests. The library's client is not used: a response
//! can make it overflow the stack or allocate gigabytes, which in a guest ends every connection.

mod browse;
mod channel;
mod connection;
mod endpoint;
mod error;
mod login;
mod policy;
mod reader;
mod sequence;
mod session;
mod socket;
mod subscription;
mod value;

pub use self::browse::{Found, MAX_VISITED, Scope, Walk};
pub use self::endpoint::{Endpoint, Login, Mode, Server};
pub use self::error::{Error, Result, status_name, without_flags};
pub use self::login::Client;
pub use self::policy::{POLICIES, Policy};
pub use self::session::Session;
pub use self::socket::Socket;
pub use self::subscription::{Notification, Subscription, milliseconds};
pub use self::value::{Content, Sample, Scalar, Value, type_name};
