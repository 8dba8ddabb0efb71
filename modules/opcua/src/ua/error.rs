//! Why a call has failed, by what the caller can do about it.

use std::fmt;

use opcua_types::StatusCode;

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Debug, PartialEq)]
pub enum Error {
    /// The connection cannot be used any more.
    Broken(String),
    /// The connection has failed or ended, which may leave its session intact.
    Disconnected(String),
    /// The server has ended the connection with this status and reason.
    Ended(StatusCode, String),
    /// A response exceeds the size that the server was told. The connection cannot be used any more.
    Oversized,
    /// No response came in time. A late one is discarded.
    Timeout,
    /// The server has rejected one request.
    Service(StatusCode),
    /// The server calls the user's login wrong, or the settings contradict each other. The message ends with the cure.
    Refused(String),
    /// The sides do not agree on their security. Either may be at fault, or somebody in between. The message ends with
    /// the cure.
    Mismatch(String),
    /// The server's certificate is not the pinned one. The message ends with the cure.
    CertificateChanged(String),
}

impl Error {
    pub(super) fn malformed(what: impl fmt::Display) -> Self {
        Self::Broken(format!("the response is malformed: {what}"))
    }

    /// Whether further requests may be sent on the connection.
    pub fn leaves_connection(&self) -> bool {
        matches!(self, Self::Timeout | Self::Service(_))
    }

    /// Whether the way to the server is at fault, and not the session or a message.
    pub fn is_outage(&self) -> bool {
        matches!(self, Self::Disconnected(_) | Self::Timeout)
    }

    /// Whether a request for fewer nodes may succeed.
    pub(super) fn is_about_size(&self) -> bool {
        const STATUSES: [StatusCode; 5] = [
            StatusCode::BadTooManyOperations,
            StatusCode::BadRequestTooLarge,
            StatusCode::BadResponseTooLarge,
            StatusCode::BadEncodingLimitsExceeded,
            StatusCode::BadTcpMessageTooLarge,
        ];
        match self {
            Self::Service(status) | Self::Ended(status, _) => STATUSES.contains(status),
            other => *other == Self::Oversized,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Broken(message)
            | Self::Disconnected(message)
            | Self::Refused(message)
            | Self::Mismatch(message)
            | Self::CertificateChanged(message) => formatter.write_str(message),
            Self::Ended(status, reason) => {
                write!(formatter, "the server has ended the connection with {}", status_name(*status))?;
                if reason.is_empty() { Ok(()) } else { write!(formatter, " ({reason:?})") }
            }
            Self::Oversized => formatter.write_str("the response is too large"),
            Self::Timeout => formatter.write_str("the server has not responded in time"),
            Self::Service(status) => write!(formatter, "the server responds with {}", status_name(*status)),
        }
    }
}

/// A status without the bits that tell of a limit, an overflow and the like.
pub fn without_flags(status: StatusCode) -> StatusCode {
    (status.bits() & 0xffff_0000).into()
}

/// The name of a status in the standard, or else its number.
pub fn status_name(status: StatusCode) -> String {
    match opcua_types::SubStatusCode::from_value(without_flags(status).bits()) {
        Some(known) => known.name().to_owned(),
        None => format!("0x{:X}", status.bits()),
    }
}
