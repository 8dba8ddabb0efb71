//! The parts that a build may leave out, and how a build refuses what needs them.
//!
//! ACME, the etcd API, Linux containers and S3 are optional crates. The code of the others is woven into the node's, and is compiled in every
//! build; behind a constant that is false the compiler and the linker drop it. A future behind such a constant must be boxed,
//! or the code that resumes it stays.

use crate::error::CommandError;

/// A Cargo feature.
#[derive(Clone, Copy)]
pub struct Feature {
    name: &'static str,
    /// Whether this build has the part.
    pub is_built: bool,
}

macro_rules! feature {
    ($name:literal) => {
        Feature { name: $name, is_built: cfg!(feature = $name) }
    };
}

/// The dashboard.
pub const DASHBOARD: Feature = feature!("dashboard");
/// The etcd API.
pub const ETCD: Feature = feature!("etcd");
/// Linux containers.
pub const LINUX_CONTAINERS: Feature = feature!("linux-containers");
/// Servers, and their snapshots.
pub const CONTROL_PLANE: Feature = feature!("server");
/// The commands of a developer's machine.
pub const DEVELOPMENT: Feature = feature!("development");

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
        CommandError::new(format!("{by}: {}", self.missing()))
    }

    /// The message for a build that lacks the part.
    pub fn missing(self) -> String {
        format!("this sampan was built without the Cargo feature `{}`", self.name)
    }
}
