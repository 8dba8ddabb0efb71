//! The causes of a server's refusal by which a joining machine decides what to do next.

use sampan_api::status::Status;

/// Why a server has refused a machine, where the HTTP status does not tell. It travels in the `Status`' causes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalCause {
    /// An administrator has denied the request to join.
    Denied,
    /// The name belongs to another machine's key.
    NameTaken,
}

impl RefusalCause {
    fn reason(self) -> &'static str {
        match self {
            Self::Denied => "JoinDenied",
            Self::NameTaken => "NameTaken",
        }
    }

    /// The response with this cause.
    pub(crate) fn status(self, message: String) -> Status {
        let (code, reason) = match self {
            Self::Denied => (403, "Forbidden"),
            Self::NameTaken => (409, "Conflict"),
        };
        Status::failure(code, reason, message).with_cause(self.reason(), "")
    }

    /// The cause in a response.
    pub(crate) fn of(status: &Status) -> Option<Self> {
        let cause = status.details.as_ref()?.causes.first()?;
        [Self::Denied, Self::NameTaken].into_iter().find(|known| known.reason() == cause.reason)
    }
}

#[cfg(test)]
mod tests {
    use super::RefusalCause::{Denied, NameTaken};
    use super::*;

    #[test]
    fn the_cause_decides_and_not_the_message() {
        let taken = "the node name \"n1\" belongs to another machine's key";
        for (status, expected) in [
            (Denied.status("no".to_owned()), Some(Denied)),
            (NameTaken.status("no".to_owned()), Some(NameTaken)),
            (Status::failure(409, "Conflict", taken).with_cause("Later", ""), None),
            (Status::failure(403, "Forbidden", taken), None),
        ] {
            assert_eq!(RefusalCause::of(&status), expected, "{status:?}");
        }
    }
}
