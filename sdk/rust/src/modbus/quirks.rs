//! The ways in which devices and lines depart from the protocol, and the settings that tolerate them.

use std::{fmt, io};

/// Whether the sender on an RTU line receives its own bytes, as with some RS-485 adapters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Echo {
    /// The responses tell. The confirmation of function 5 or 6 is a copy of the request, so while nothing is known, such
    /// a write is preceded by a read of its address.
    #[default]
    Detect,
    /// Each request comes back before its response.
    Present,
    /// No request comes back.
    Absent,
}

/// What a client tolerates. The default is nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Workarounds {
    /// For RTU frames.
    pub echo: Echo,
    /// Against [`Quirk::ExtraBytes`].
    pub ignores_extra_bytes: bool,
    /// Against [`Quirk::WrongLength`].
    pub ignores_length: bool,
    /// Against [`Quirk::OtherTransaction`]. A late response can then pass for that of the next request, as with RTU.
    pub ignores_transaction: bool,
    /// Against [`Quirk::OtherUnit`].
    pub ignores_unit: bool,
}

/// Why a response was not accepted, although the device has sent one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quirk {
    /// It has one or two bytes after its data, or counts one byte too many.
    ExtraBytes,
    /// The length in its TCP header is not that of its content.
    WrongLength,
    /// Its TCP header has another transaction ID than the request.
    OtherTransaction,
    /// Its TCP header has another unit than the request.
    OtherUnit,
    /// It follows a copy of the request, in spite of [`Echo::Absent`].
    Echo,
    /// Noise hides whether the line echoes, so a write was not sent.
    Noise,
}

impl Quirk {
    /// The quirk that has caused a request's error, if one has.
    pub fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().copied()
    }
}

impl fmt::Display for Quirk {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::ExtraBytes => "the response has extra bytes: it is longer than the request asks for",
            Self::WrongLength => "the response has a wrong length in its header",
            Self::OtherTransaction => "the response has another transaction ID than the request",
            Self::OtherUnit => "the response has another unit ID than the request",
            Self::Echo => "the line echoes each request",
            Self::Noise => "noise on the line hides whether it echoes requests",
        })
    }
}

impl std::error::Error for Quirk {}

impl From<Quirk> for io::Error {
    fn from(quirk: Quirk) -> Self {
        // The request's own transaction is awaited to the end.
        let is_timeout = quirk == Quirk::OtherTransaction;
        Self::new(if is_timeout { io::ErrorKind::TimedOut } else { io::ErrorKind::InvalidData }, quirk)
    }
}
