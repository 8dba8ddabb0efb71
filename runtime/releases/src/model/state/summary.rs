//! What a status tells its readers: the phase, a message, the condition `Ready`, and the fate of one bundle.

use jiff::Timestamp;
use sampan_api::phases::ReleasePhase;
use serde_json::{Value, json};

use super::{Failure, Progress, Rollout, SourceErrorCause, Status, Step, Undo, Update};

impl Status {
    /// Derives the phase, the message and the conditions.
    pub(crate) fn summarize(&mut self, now: Timestamp) {
        (self.phase, self.message) = self.phase_and_message();
        if let Some(ahead) = self.rollout.as_ref().and_then(|rollout| rollout.ahead_message.as_ref()) {
            self.message = format!("{}; {ahead}", self.message);
            if self.phase == ReleasePhase::Ready {
                self.phase = ReleasePhase::Ahead;
            }
        }
        let status = if self.phase == ReleasePhase::Ready { "True" } else { "False" };
        let before = self.conditions.first().filter(|before| before.get("status") == Some(&json!(status)));
        let since = before.and_then(|before| before.get("lastTransitionTime")).cloned();
        self.conditions = vec![json!({
            "type": "Ready",
            "status": status,
            "reason": self.phase,
            "message": self.message,
            "observedGeneration": self.observed_generation,
            "lastTransitionTime": since.unwrap_or_else(|| Value::from(sampan_api::time::format_seconds(now))),
        })];
    }

    fn phase_and_message(&self) -> (ReleasePhase, String) {
        if let Some((phase, message)) = self.rollout_in_progress() {
            let source = self.source_error.as_ref().map(|error| format!("; {error}"));
            return (phase, format!("{message}{}", source.unwrap_or_default()));
        }
        let failure = self.failed.first().filter(|_| self.last_update_failed);
        let failed =
            failure.map(|failure| format!("version {} failed: {}", failure.version, failure.message));
        if let Some(next) = &self.next {
            return match failed {
                Some(failed) if self.is_overdue() => (ReleasePhase::Failed, failed),
                Some(failed) if next.step() >= Step::RollingBack && next.undo == Undo::Failed => {
                    (ReleasePhase::RollingBack, failed)
                }
                _ => {
                    // An update may wait for days, and must not hide what happens to the running release meanwhile.
                    let unready =
                        self.unready.as_ref().map(|why| format!("the running version is not ready: {why}"));
                    let news = failed.into_iter().chain(unready).filter(|_| next.step() == Step::Waiting);
                    let parts =
                        [next.message.clone()].into_iter().chain(news).filter(|part| !part.is_empty());
                    (next.step().phase(), Vec::from_iter(parts).join("; "))
                }
            };
        }
        let is_newest =
            |rejected: &&Failure| self.available.as_ref().is_some_and(|one| one.digest == rejected.digest);
        let rejected = self.rejected.iter().find(is_newest).or(self.rejected.first());
        let rejected = rejected
            .map(|rejected| format!("version {} was rejected: {}", rejected.version, rejected.message));
        // The URL usually still has the bundle that failed.
        let source = self.source_error.clone().filter(|_| failed.is_none() || !self.is_source_failed());
        let has_stayed = |current| failure.is_some_and(|failure| failure.concerns(current));
        let rolled_back = if self.current.as_ref().is_none_or(has_stayed) {
            ReleasePhase::Failed
        } else {
            ReleasePhase::RolledBack
        };
        let troubles = [
            (
                ReleasePhase::Fetching,
                self.fetching.as_ref().map(|version| format!("downloading version {version}")),
            ),
            (ReleasePhase::VariablesError, self.variables_error.clone()),
            (ReleasePhase::Rejected, rejected),
            (ReleasePhase::SourceError, source),
            (rolled_back, failed),
        ];
        let trouble = troubles.into_iter().find_map(|(phase, message)| Some((phase, message?)));
        let available =
            self.available.as_ref().map(|available| format!("version {} is available", available.version));
        let trouble = trouble.or(available.map(|message| (ReleasePhase::Pending, message)));
        let running = self.current.as_ref().map(|current| match &self.unready {
            Some(why) => {
                (ReleasePhase::NotReady, format!("version {} is not ready: {why}", current.bundle.version))
            }
            None => (ReleasePhase::Ready, format!("version {} is ready", current.bundle.version)),
        });
        let running = running.map(|own| self.rollout.as_ref().map_or(own, Rollout::phase_at_rest));
        let ahead = self.ahead.as_ref().map(|ahead| {
            (
                ReleasePhase::Ahead,
                format!("the site has had version {} since the backup, and gets no older one", ahead.version),
            )
        });
        let (phase, message) = match (trouble, running.or(ahead)) {
            (Some((phase, trouble)), Some((ReleasePhase::NotReady, unready))) => {
                (phase, format!("{trouble}; {unready}"))
            }
            (Some(state), _) | (None, Some(state)) => state,
            (None, None) if self.site.is_some() => {
                (ReleasePhase::Pending, "nothing is installed yet".to_owned())
            }
            (None, None) => (ReleasePhase::Pending, "there is no bundle yet".to_owned()),
        };
        let note = self.source_change.as_ref().or(self.restriction.as_ref()).map(|note| format!("; {note}"));
        (phase, message + &note.unwrap_or_default())
    }

    /// Whether the URL's error is only that it has the release that failed last.
    fn is_source_failed(&self) -> bool {
        let Some(failure) = self.failed.first() else { return false };
        match &self.source_error_cause {
            Some(SourceErrorCause::FailedBefore { digest }) => *digest == failure.digest,
            Some(SourceErrorCause::Other) | None => false,
        }
    }

    /// Whether a release without a previous one has missed its time limit, and is still being watched.
    pub(crate) fn is_overdue(&self) -> bool {
        let (Some(next), Some(failure)) = (&self.next, self.failed.first()) else { return false };
        next.step() <= Step::Verifying
            && next.has_switched()
            && self.is_repeat()
            && failure.concerns(&next.revision)
    }

    /// What has become of the bundle with this digest, which was the available one.
    pub(crate) fn progress(&self, digest: &str) -> Progress {
        let is_next = self.next.as_ref().is_some_and(|next| next.revision.bundle.digest == digest);
        let is_available = self.available.as_ref().is_some_and(|available| available.digest == digest);
        // After another bundle's switch, the current one is only what a rollback would restore.
        let is_current = self.current.as_ref().is_some_and(|current| current.bundle.digest == digest);
        let is_running = is_current && (is_next || !self.has_switched());
        let failed = self.failed.iter().filter(|failure| failure.variables.is_none());
        let under_way = || Progress::Pending(format!("{}: {}", self.phase, self.message));
        if let Some((ReleasePhase::Stopped, why)) = self.rollout_in_progress().filter(|_| is_next) {
            Progress::Failed(why.to_owned())
        } else if is_next && self.next.as_ref().is_some_and(Update::is_late) {
            Progress::Unready(self.next.as_ref().map(|next| next.message.clone()).unwrap_or_default())
        } else if is_next && !self.is_overdue() {
            under_way()
        } else if let Some(failure) =
            self.rejected.iter().chain(failed).find(|failure| failure.digest == digest)
        {
            Progress::Failed(failure.message.clone())
        } else if is_available {
            self.variables_error.clone().map_or_else(under_way, Progress::Failed)
        } else if is_running {
            match &self.rollout {
                Some(rollout) => rollout.progress(),
                None => self.unready.clone().map_or(Progress::Ready, Progress::Unready),
            }
        } else {
            Progress::Failed("it was refused or replaced; see the events of the Release".to_owned())
        }
    }

    /// Whether a bundle is the running one, or on its way to the sites.
    pub(crate) fn is_installed(&self, digest: &str) -> bool {
        let rolling_out = self.next.iter().filter(|_| self.rollout.is_some()).map(|next| &next.revision);
        self.current.iter().chain(rolling_out).any(|revision| revision.bundle.digest == digest)
    }

    /// Whether a bundle has failed after its switch.
    pub(crate) fn has_failed_after_switch(&self, digest: &str) -> bool {
        self.failed.iter().any(|failure| failure.digest == digest)
    }
}
