//! What a container's program says is wrong.

/// A problem that lasts until the program clears it, or the container ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// A word that identifies it within its container.
    pub reason: String,
    /// Where it comes from.
    pub cause: ProblemCause,
    /// One line for the user.
    pub message: String,
}

/// Where a problem comes from, the most severe last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemCause {
    /// A broker, device or database that is away.
    Peer,
    /// Anything else, such as a full volume.
    Other,
    /// The pod's own files, variables or Secrets.
    Settings,
}
