//! Levels: what a build understands, and what a group has agreed to use.
//!
//! A group of members is at one level. It never uses a command, or a form of what it stores, of a
//! newer level than its own, so that a member that is one level older can be part of it, and any
//! member can be started again with the older build. Once all members understand the next level,
//! the group may go there, for good.

use std::fmt;
use std::str::FromStr;

/// A level. Members that were made before there were levels are at [`Level::OLDEST`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Level(u16);

/// The versions that brought a new level, the oldest first: level 1, level 2, …
const VERSIONS: [&str; 3] = ["0.2", "0.3", "0.4"];
/// The versions that have the newest level.
const CURRENT_VERSIONS: [&str; 5] = ["0.4", "0.5", "0.6", "0.7", "0.8"];

impl Level {
    /// The level of a new group, and the oldest one whose directories open.
    pub const OLDEST: Self = Self(1);
    /// Batches of changes to what is kept in memory only; [`crate::Command::Level`] itself.
    pub const BATCHES: Self = Self(2);
    /// [`crate::Command::Lost`]; copies of keys in memory that have their revision.
    pub const LOSSES: Self = Self(3);
    /// The newest level that this build understands.
    pub const NEWEST: Self = Self::LOSSES;

    /// The level of this number, of this build or of a newer one; 0 (no level) counts as the oldest.
    pub fn of_number(number: u16) -> Self {
        Self(number).max(Self::OLDEST)
    }

    /// Its number.
    pub fn number(self) -> u16 {
        self.0
    }

    /// The first version that understands it, where this build knows that.
    pub fn version(self) -> Option<&'static str> {
        VERSIONS.get(usize::from(self.0).checked_sub(1)?).copied()
    }

    /// The format of a data directory that may hold what this level brought. Format 1 was before
    /// there were groups.
    pub(crate) fn format(self) -> u32 {
        u32::from(self.0) + 1
    }

    /// The newest level of which a directory of this format may hold something.
    pub fn of_format(format: u32) -> Self {
        Self::of_number(u16::try_from(format.saturating_sub(1)).unwrap_or(u16::MAX))
    }
}

impl Default for Level {
    /// The level of members that know no levels.
    fn default() -> Self {
        Self::OLDEST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.version() {
            Some(version) => write!(f, "{} ({version})", self.0),
            None => write!(f, "{}", self.0),
        }
    }
}

/// A version that this build cannot behave as.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid version {given:?}: this build can emulate {}", CURRENT_VERSIONS.join(", "))]
pub struct UnknownVersion {
    given: String,
}

impl FromStr for Level {
    type Err = UnknownVersion;

    /// The level of a version such as `0.7`. Directories of lower levels open, but no group stays there.
    fn from_str(text: &str) -> Result<Self, UnknownVersion> {
        let is_current = CURRENT_VERSIONS.contains(&text);
        is_current.then_some(Self::NEWEST).ok_or_else(|| UnknownVersion { given: text.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_level_has_the_version_that_brought_it() {
        assert_eq!(VERSIONS.len(), usize::from(Level::NEWEST.number()));
        for number in 1..=Level::NEWEST.number() {
            let level = Level::of_number(number);
            assert_eq!(Level::of_format(level.format()), level);
        }
        assert_eq!(Level::of_format(1), Level::OLDEST, "0.1.0 knew no groups");
        assert_eq!(Level::of_number(0), Level::OLDEST);
        assert_eq!(Level::of_number(9).version(), None);
        let error = "0.3".parse::<Level>().unwrap_err().to_string();
        assert_eq!(error, "invalid version \"0.3\": this build can emulate 0.4, 0.5, 0.6, 0.7, 0.8");
        let own = concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
        assert_eq!(own.parse(), Ok(Level::NEWEST));
    }
}
