//! Why a broker was not reached, or did not take a message.
//!
//! Each message is a whole sentence for the user, often with a cure after the cause. So these errors print their causes
//! themselves and have no `source`. They are cloned, because a lost connection fails all messages in flight.

use std::io;
use std::sync::Arc;

use sampan_mqtt_wire::reason;

use super::{Broker, SettingError, TLS_DIRECTORY};

/// A failure, by the error code that a guest gets for it.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Error {
    /// MQTT does not allow the topic.
    #[error("{0}")]
    InvalidTopic(Arc<io::Error>),
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    #[error(transparent)]
    Unreachable(#[from] ConnectionError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The container has no descriptor for the connection.
    #[error("the container has as many open files and sockets as it may have on this node")]
    TooManyConnections,
    /// The message exceeds this number of bytes.
    #[error("the message is larger than {0} bytes")]
    TooLarge(usize),
    /// A request got no reply.
    #[error("no reply to the request came in time")]
    NoReply,
}

/// The container's settings or the broker's version do not allow the call.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Unsupported {
    #[error("the container names no MQTT broker; set its variable SAMPAN_MQTT_BROKER")]
    NoBroker,
    #[error(transparent)]
    Setting(#[from] SettingError),
    #[error("invalid MQTT client ID or user name: {0}")]
    InvalidLogin(Arc<io::Error>),
    #[error("failed to read random bytes: {0}")]
    Random(getrandom::Error),
    #[error("a request needs MQTT 5, and the broker has only 3.1.1")]
    RequestNeedsV5,
    #[error("the reply of {0} bytes is too large for the container's memory limit")]
    ReplyTooLarge(usize),
}

/// The connection could not be made, or has ended. `broker` is the broker's URL without its login.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    #[error(
        "failed to connect to the MQTT broker {broker}: {cause}; check the address, and that the broker is running"
    )]
    Dial { broker: String, cause: DialError },
    #[error(
        "TLS with the MQTT broker {broker} failed: {cause}; check that the broker's certificate names this host, and \
         that {TLS_DIRECTORY} names a directory with its CA in ca.crt"
    )]
    Tls { broker: String, cause: Arc<io::Error> },
    /// No version of MQTT got a `CONNACK` that accepts it; the cause is that of the last one.
    #[error(
        "the MQTT broker {broker} does not accept the connection: {cause}; check that it is running, and whether the \
         port needs mqtts:// or a client certificate"
    )]
    Handshake { broker: String, cause: Arc<io::Error> },
    #[error("the MQTT broker {broker} does not respond")]
    TimedOut { broker: String },
    #[error("the connection to the MQTT broker ended: {0}")]
    Lost(Arc<io::Error>),
}

/// Why there is no TCP connection to a broker.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("its name does not resolve")]
    Unresolvable,
    #[error("the pod may not connect to this address")]
    Prohibited,
    #[error("the connection was refused")]
    Refused,
    #[error("it does not respond")]
    TimedOut,
    #[error("{0}")]
    Io(Arc<io::Error>),
}

/// The broker or the component's manifest refuses. A `code` is a reason code of MQTT.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(transparent)]
    NotGranted(Arc<io::Error>),
    #[error(
        "the MQTT broker {broker} refuses the connection: {}; check the user name, the password and the broker's \
         access rules",
        reason(*code)
    )]
    Connection { broker: String, code: u8 },
    #[error("the MQTT broker refuses a subscription below _INBOX/ for replies: {}", reason(*code))]
    Replies { code: u8 },
    #[error("the MQTT broker refuses the message: {}", reason(*code))]
    Message { code: u8 },
    #[error("{0}, so it is not sent; check the broker's access rules")]
    Barred(Arc<io::Error>),
}

impl Error {
    /// Whether the broker is away, rather than the container's settings being wrong.
    pub(crate) fn is_outage(&self) -> bool {
        match self {
            // An unavailable, busy or stopping server, in both versions of MQTT.
            Self::Refused(Refusal::Connection { code, .. }) => {
                matches!(code, 3 | 0x88 | 0x89 | 0x8b | 0x97 | 0x9c | 0x9f)
            }
            // A load balancer without a backend ends the connection during the handshake.
            Self::Unreachable(ConnectionError::Tls { cause, .. }) => matches!(
                cause.kind(),
                io::ErrorKind::UnexpectedEof
                    | io::ErrorKind::ConnectionReset
                    | io::ErrorKind::BrokenPipe
                    | io::ErrorKind::TimedOut
            ),
            Self::Unreachable(ConnectionError::Dial { cause: DialError::Prohibited, .. }) => false,
            Self::Unreachable(_) => true,
            _ => false,
        }
    }

    /// The error for a broker to which no connection could be made.
    pub(super) fn dial(broker: &Broker, cause: DialError) -> Self {
        ConnectionError::Dial { broker: broker.to_string(), cause }.into()
    }
}
