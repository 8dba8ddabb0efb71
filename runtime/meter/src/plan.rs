//! The settings of a data plan, and how close a month is to its cap. Pure.

use serde::{Deserialize, Serialize};

/// The limit of a month.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Cap {
    /// There is none.
    Unlimited,
    /// So many bytes.
    Bytes(u64),
}

/// The settings from one source: flags, or the node's annotations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The limit, if the source states one.
    pub cap: Option<Cap>,
    /// The day from 1 to 31 on which a month begins, if the source states one.
    pub reset_day: Option<i8>,
}

impl Plan {
    /// These settings, and those of `other` where these state nothing.
    pub(crate) fn or(self, other: Self) -> Self {
        Self { cap: self.cap.or(other.cap), reset_day: self.reset_day.or(other.reset_day) }
    }

    pub(crate) fn limit(self) -> Option<u64> {
        match self.cap? {
            Cap::Unlimited => None,
            Cap::Bytes(bytes) => Some(bytes),
        }
    }

    pub(crate) fn day(self) -> i8 {
        self.reset_day.unwrap_or(1)
    }
}

/// How close a month is to its cap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Level {
    /// Less than four fifths are used, or there is no cap.
    #[default]
    Below,
    /// At least four fifths are used.
    Near,
    /// All is used.
    Reached,
}

impl Level {
    /// The level of a month that has used so many bytes.
    #[must_use]
    pub fn of(used: u64, cap: Option<u64>) -> Self {
        match cap {
            Some(cap) if used >= cap => Self::Reached,
            Some(cap) if used >= cap - cap / 5 => Self::Near,
            _ => Self::Below,
        }
    }
}
