//! The parts that a build may leave out. Their code is compiled in every build; behind a constant that is false the
//! compiler and the linker drop it. A future behind such a constant must be boxed, or the code that resumes it stays.
//! So no combination of Cargo features has code that the others do not check.

use crate::error::CommandError;

/// A Cargo feature.
#[derive(Clone, Copy)]
pub struct Feature {
    /// How a build lacks the part: with or without which feature.
    lack: &'static str,
    /// Whether this build has the part.
    pub is_built: bool,
}

macro_rules! feature {
    ($name:literal) => {
        Feature {
            lack: concat!("without the Cargo feature `", $name, "`"),
            is_built: cfg!(any(feature = $name, not(feature = "minimal"))),
        }
    };
}

/// A part that a feature takes away. A released build with `minimal` has it, and must keep it.
macro_rules! part_unless {
    ($name:literal) => {
        Feature {
            lack: concat!("with the Cargo feature `", $name, "`"),
            is_built: cfg!(any(feature = "whole", not(feature = $name))),
        }
    };
}

/// The dashboard.
pub const DASHBOARD: Feature = feature!("dashboard");
/// The etcd API.
pub const ETCD: Feature = feature!("etcd");
/// Linux containers.
pub const LINUX_CONTAINERS: Feature = feature!("linux-containers");
/// Servers, and their snapshots.
pub const CONTROL_PLANE: Feature = part_unless!("without-control-plane");
/// The commands of a developer's machine.
pub const DEVELOPMENT: Feature = part_unless!("without-development");

impl Feature {
    /// Refuses an option or a command that needs the part, if this build lacks it.
    ///
    /// The code after `require(…)?` stays in the binary, because the optimiser does not see that the result is an error.
    /// To drop it, test `const { FEATURE.is_built }`, and return the [refusal](Self::refusal) otherwise.
    pub fn require(self, by: &str) -> Result<(), CommandError> {
        if self.is_built { Ok(()) } else { Err(self.refusal(by)) }
    }

    /// The error for an option or a command that needs the part, in a build that lacks it.
    pub fn refusal(self, by: &str) -> CommandError {
        CommandError::new(format!("{by}: {}; use a released binary", self.missing()))
    }

    /// The message for a build that lacks the part.
    pub fn missing(self) -> String {
        format!("this sampan was built {}", self.lack)
    }
}
