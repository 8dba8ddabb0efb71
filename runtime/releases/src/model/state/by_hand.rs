//! The rollback that a user asks for. Pure.

use jiff::Timestamp;
use sampan_api::phases::ReleaseReason;

use super::{PendingEvent, Revision, Stage, Status, Step};

const CAUSE: &str = "it was rolled back by hand";

impl Status {
    /// The revision on trial or on probation, and the one that its rollback would bring back.
    pub(crate) fn revocable(&self) -> Option<(&Revision, &Revision)> {
        match self.next.as_ref().filter(|next| next.has_switched()) {
            Some(next) if next.step() <= Step::Pruning => Some((&next.revision, self.fallback()?)),
            Some(_) => None,
            None => Some((self.current.as_ref()?, &self.probation.as_ref()?.fallback)),
        }
    }

    /// Begins the rollback that [`Status::rollback_request`] asks for, or refuses it.
    pub(super) fn follow_rollback_request(&mut self, now: Timestamp) -> Vec<PendingEvent> {
        let switched = self.next.clone().filter(|next| next.has_switched());
        // These stages have no way back, and end by themselves.
        if switched.as_ref().is_some_and(|next| matches!(next.stage, Stage::Copying(_) | Stage::Pruning)) {
            return Vec::new();
        }
        let Some(digest) = self.rollback_request.take() else { return Vec::new() };
        if self.revocable().is_none_or(|(revision, _)| revision.bundle.digest != digest) {
            let message =
                format!("Refused to roll back the bundle {digest}: it is neither on trial nor on probation");
            return PendingEvent::warning(ReleaseReason::Refused, message);
        }
        match switched {
            Some(next) => self.fail(&next, CAUSE, now),
            None => self.break_probation(CAUSE, now),
        }
    }
}
