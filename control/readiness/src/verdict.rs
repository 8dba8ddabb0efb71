//! The result of judging an object.

use std::time::Duration;

/// How long a container must have run before its start counts as a success.
pub const SETTLE: Duration = Duration::from_millis(1500);

/// Whether an object is ready. The strings are causes for people, such as `0 of 1 pods are available`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// It does what its spec asks for, or has completed.
    Ready,
    /// It is not ready, and may become so without help.
    InProgress(String),
    /// It needs a change, or a container crashes, or an image cannot be pulled. The node retries the last two, so this
    /// verdict is not final: a database or a registry may come back.
    Failed(String),
}

impl Readiness {
    /// Whether this is [`Readiness::Ready`].
    pub fn is_ready(&self) -> bool {
        *self == Self::Ready
    }

    /// Why the object is not ready; `None` if it is.
    pub fn cause(&self) -> Option<&str> {
        match self {
            Self::Ready => None,
            Self::InProgress(cause) | Self::Failed(cause) => Some(cause),
        }
    }
}
