//! Which releases of sampan may be in one cluster: each works with the one before.

use std::fmt;

/// The major and minor version of sampan. They say what a machine can do: a patch changes nothing between machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    major: u64,
    minor: u64,
}

impl Release {
    /// The release of a version such as `0.7.1`.
    pub fn of_version(version: &str) -> Option<Self> {
        let mut numbers = version.split('.').map(str::parse);
        Some(Self { major: numbers.next()?.ok()?, minor: numbers.next()?.ok()? })
    }

    /// The release of a node whose kubelet reports a version such as `v1.35.0+sampan.0.7.1`.
    pub fn of_kubelet(version: &str) -> Option<Self> {
        Self::of_version(version.split_once("+sampan.")?.1)
    }

    /// Whether a machine with this release is known not to work with one that has the version `other`. Only a build of a
    /// new major version knows which release was the one before it.
    pub fn is_too_old_for(self, other: &str) -> bool {
        Self::of_version(other)
            .is_some_and(|other| self.major == other.major && self.minor.saturating_add(1) < other.minor)
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_works_with_the_next_one_and_with_no_later_one() {
        let release = Release::of_kubelet("v1.35.0+sampan.0.7.3").unwrap();
        for (other, is_too_old) in
            [("0.5.0", false), ("0.8.9", false), ("0.9.0-rc.1", true), ("0.10.0", true)]
        {
            assert_eq!(release.is_too_old_for(other), is_too_old, "{other}");
        }
        assert_eq!(Release::of_kubelet("v1.35.0"), None);
        assert_eq!(env!("CARGO_PKG_VERSION_MAJOR"), "0", "a new major version must name its predecessor");
    }
}
