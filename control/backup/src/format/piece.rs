//! The frames of a backup with parts.

use bytes::Bytes;

/// The tag of a frame with bytes of the snapshot.
pub(super) const SNAPSHOT: u8 = 0;

/// A piece of a part: something that a backup carries after its snapshot, and that this crate does not interpret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// A part begins, with this description. Its first line is a name that stays the same from one backup to the next.
    Begin(Bytes),
    /// Its next bytes.
    Data(Bytes),
    /// It is complete.
    End,
    /// It is incomplete, for this reason. The rest of the backup is valid.
    Failure(String),
    /// It is complete, but may not work after a restore, for this reason.
    Doubt(String),
}

impl Piece {
    /// Its tag and its payload.
    pub(super) fn to_frame(&self) -> (u8, &[u8]) {
        match self {
            Self::Begin(description) => (1, description),
            Self::Data(bytes) => (2, bytes),
            Self::End => (3, &[]),
            Self::Failure(reason) => (4, reason.as_bytes()),
            Self::Doubt(reason) => (5, reason.as_bytes()),
        }
    }

    pub(super) fn from_frame(tag: u8, payload: Vec<u8>) -> Option<Self> {
        match tag {
            1 => Some(Self::Begin(payload.into())),
            2 => Some(Self::Data(payload.into())),
            3 => Some(Self::End),
            4 => Some(Self::Failure(String::from_utf8_lossy(&payload).into_owned())),
            5 => Some(Self::Doubt(String::from_utf8_lossy(&payload).into_owned())),
            _ => None,
        }
    }
}
