//! An entry of the list of problems, as the library promises it.

use std::fmt;

use jiff::Timestamp;
use sampan_problems::Severity;

/// Something that is wrong, as `sampan health` lists it. It is displayed as its object and its message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem(pub(super) sampan_problems::Problem);

impl Problem {
    /// How serious it is.
    #[must_use]
    pub fn severity(&self) -> Severity {
        self.0.severity
    }

    /// Its kind, as one word for programs, such as `PodNotReady`.
    #[must_use]
    pub fn reason(&self) -> &str {
        &self.0.reason
    }

    /// The kind of the object that has it.
    #[must_use]
    pub fn kind(&self) -> &str {
        &self.0.object.kind
    }

    /// That object's `NAMESPACE/NAME`, or its name alone.
    #[must_use]
    pub fn name(&self) -> String {
        self.0.object.path()
    }

    /// When it began, if that is recorded.
    #[must_use]
    pub fn since(&self) -> Option<Timestamp> {
        self.0.since
    }

    /// What is wrong. It may have a guest's text.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// What to do about it.
    #[must_use]
    pub fn cure(&self) -> &str {
        &self.0.cure
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
