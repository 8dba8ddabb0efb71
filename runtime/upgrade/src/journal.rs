//! The journal: the durable state of upgrades, and what a start of the service does about it. Pure.

use std::collections::BTreeMap;
use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::fallback::Fallback;
use crate::trial::Criteria;

/// How often the new binary is started if power cuts or kills interrupt its trial.
pub(crate) const MAX_ATTEMPTS: u32 = 3;

/// The content of the journal's file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Journal {
    /// The newest upgrade.
    pub(crate) upgrade: Option<Upgrade>,
    pub(crate) redirect: Option<Redirect>,
    /// The digests that were computed for an upgrade, by the stamps of their files. Its first start need not read these
    /// files again, which would prolong the pods' absence.
    pub(crate) digests: BTreeMap<String, String>,
}

/// A confirmed binary that is not at the installed path, and runs instead of the one there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Redirect {
    /// The confirmed binary's digest.
    pub(crate) sha256: String,
    /// The installed binary's digest. If that file is replaced, the redirect ends.
    pub(crate) installed: String,
    /// The installed file's size and time, where the service could replace it. Then the redirect also ends if that file
    /// is replaced by an equal one, which is the way back by hand.
    #[serde(default)]
    pub(crate) stamp: Option<String>,
    #[serde(default)]
    pub(crate) fallback: Option<Fallback>,
}

impl Redirect {
    pub(crate) fn new(sha256: String, installed: String) -> Self {
        Self { sha256, installed, stamp: None, fallback: None }
    }
}

/// One upgrade of a machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The old version.
    pub from: String,
    /// The new version.
    pub to: String,
    /// The new binary's SHA-256.
    pub sha256: String,
    /// How far it has come.
    #[serde(flatten)]
    pub state: State,
    /// When it reached that state.
    pub time: Timestamp,
    /// The installed binary's SHA-256 when the upgrade began.
    pub(crate) installed: String,
    /// The newest level that the old version supports.
    pub(crate) level: u16,
    pub(crate) criteria: Criteria,
}

/// The state of an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state")]
pub enum State {
    /// The new version is on trial, or will be at the service's next start.
    Pending {
        /// How often it was started.
        attempts: u32,
    },
    /// The new version stays.
    Confirmed,
    /// The old version stays.
    RolledBack {
        /// What went wrong, for people.
        reason: String,
        /// The same for programs; read it with [`State::rollback_cause`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cause: Option<RollbackCause>,
    },
}

/// Why an upgrade was rolled back, as far as a program decides by that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RollbackCause {
    /// An agent did not connect to a server, which may be its link's fault.
    NotConnected,
    /// Any other cause, also one that only a later version knows.
    #[serde(other)]
    Other,
}

impl State {
    /// Why the upgrade was rolled back; `None` if it was not.
    #[must_use]
    pub fn rollback_cause(&self) -> Option<RollbackCause> {
        match self {
            Self::RolledBack { cause, .. } => Some(cause.unwrap_or(RollbackCause::Other)),
            Self::Pending { .. } | Self::Confirmed => None,
        }
    }

    pub(crate) fn rolled_back(reason: String) -> Self {
        Self::RolledBack { reason, cause: Some(RollbackCause::Other) }
    }
}

impl Upgrade {
    /// Whether it is neither confirmed nor rolled back.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        matches!(self.state, State::Pending { .. })
    }
}

impl fmt::Display for Upgrade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the upgrade from {} to {} ", self.from, self.to)?;
        let time = self.time.strftime("%Y-%m-%dT%H:%M:%SZ");
        match &self.state {
            State::Pending { attempts: 0 } => write!(f, "is pending: it begins at the service's next start"),
            State::Pending { attempts } => {
                write!(f, "is pending: attempt {attempts} of {MAX_ATTEMPTS} began at {time}")
            }
            State::Confirmed => write!(f, "was confirmed at {time}"),
            State::RolledBack { reason, .. } => write!(f, "was rolled back at {time}: {reason}"),
        }
    }
}

/// The binaries on the disk when the service starts.
#[derive(Clone, Debug)]
pub(crate) struct DiskState {
    /// The installed binary's digest.
    pub(crate) installed: String,
    /// Its size and time.
    pub(crate) stamp: Option<String>,
    /// The digests of the staged binaries that are intact.
    pub(crate) staged: Vec<String>,
}

impl Journal {
    /// The upgrade that is neither confirmed nor rolled back.
    pub(crate) fn pending(&self) -> Option<&Upgrade> {
        self.upgrade.as_ref().filter(|upgrade| upgrade.is_pending())
    }

    /// The digests of the staged binaries that a start may run.
    pub(crate) fn needed(&self) -> Vec<String> {
        let pending = self.pending().map(|upgrade| upgrade.sha256.clone());
        let redirected = self.redirect.iter().flat_map(|redirect| {
            let previous = redirect.fallback.as_ref().map(|fallback| &fallback.sha256);
            [&redirect.sha256].into_iter().chain(previous.filter(|previous| **previous != redirect.installed))
        });
        pending.into_iter().chain(redirected.cloned()).collect()
    }

    /// The service starts. Afterwards a pending upgrade is to be tried; without one the redirect's binary is to run, and
    /// without that the installed one.
    pub(crate) fn start(&mut self, found: &DiskState, now: Timestamp) {
        // A later start may follow a power cut.
        self.digests.clear();
        self.check_redirect(found, now);
        let Some(upgrade) = &self.upgrade else { return };
        let State::Pending { attempts } = upgrade.state else { return };
        if upgrade.installed != found.installed {
            self.roll_back("the installed binary was replaced meanwhile", now);
        } else if !found.staged.contains(&upgrade.sha256) {
            self.roll_back("the staged binary is missing or damaged", now);
        } else if attempts >= MAX_ATTEMPTS {
            self.roll_back(&format!("the trial was interrupted {attempts} times"), now);
        } else {
            self.advance(State::Pending { attempts: attempts + 1 }, now);
        }
    }

    /// Ends the redirect or its way back, if their binaries are gone.
    fn check_redirect(&mut self, found: &DiskState, now: Timestamp) {
        let Some(redirect) = &mut self.redirect else { return };
        let is_installed = |fallback: &Fallback| fallback.sha256 == found.installed;
        // The guard may have been killed after it had put the previous binary there.
        if redirect.stamp.is_none() && redirect.fallback.as_ref().is_some_and(is_installed) {
            redirect.installed.clone_from(&found.installed);
        }
        if redirect.installed != found.installed || redirect.stamp.is_some() && redirect.stamp != found.stamp
        {
            self.redirect = None;
            return;
        }
        redirect
            .fallback
            .take_if(|fallback| !is_installed(fallback) && !found.staged.contains(&fallback.sha256));
        if !found.staged.contains(&redirect.sha256) {
            let reason = "the new version passed its trial, but its binary is missing or damaged".to_owned();
            if let Some(Fallback { upgrade, .. }) = self.fallback().filter(|_| self.pending().is_none()) {
                self.upgrade =
                    Some(Upgrade { state: State::rolled_back(reason), time: now, ..upgrade.clone() });
            }
            self.abandon();
        } else if self.pending().is_some() && self.fallback().is_some_and(|fallback| fallback.is_active) {
            self.abandon();
        }
    }

    /// The new version has passed its trial. It is redirected to, and the one that ran before is its way back.
    pub(crate) fn confirm(&mut self, now: Timestamp) {
        let Some(pending) = self.pending() else { return };
        let upgrade = Upgrade { state: State::Confirmed, time: now, ..pending.clone() };
        let previous = self.redirect.take().map_or_else(|| upgrade.installed.clone(), |it| it.sha256);
        self.redirect = (upgrade.sha256 != upgrade.installed).then(|| Redirect {
            fallback: (previous != upgrade.sha256).then(|| Fallback::new(previous, upgrade.clone())),
            ..Redirect::new(upgrade.sha256.clone(), upgrade.installed.clone())
        });
        self.upgrade = Some(upgrade);
    }

    /// The new version has failed. The redirect of an earlier upgrade stays.
    pub(crate) fn roll_back(&mut self, reason: &str, now: Timestamp) {
        self.roll_back_with(reason, RollbackCause::Other, now);
    }

    pub(crate) fn roll_back_with(&mut self, reason: &str, cause: RollbackCause, now: Timestamp) {
        self.advance(State::RolledBack { reason: reason.to_owned(), cause: Some(cause) }, now);
    }

    fn advance(&mut self, state: State, now: Timestamp) {
        if let Some(upgrade) = self.upgrade.as_mut().filter(|upgrade| upgrade.is_pending()) {
            (upgrade.state, upgrade.time) = (state, now);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    /// A journal as it is stored: other versions must be able to read it.
    pub(crate) fn begun() -> Journal {
        let text = r#"{"upgrade": {"from": "1.0.0", "to": "2.0.0", "sha256": "new", "state": "Pending", "attempts": 0,
            "time": "1970-01-01T00:00:00Z", "installed": "old", "level": 3, "of_a_later_version": true,
            "criteria": {"timeout": {"secs": 300, "nanos": 0}, "settle": {"secs": 30, "nanos": 0},
                         "connected": true, "pods": []}}}"#;
        serde_json::from_str(text).unwrap()
    }

    /// Starts the service from the stored form of the journal; returns the binary that runs.
    pub(crate) fn start(journal: &mut Journal, installed: &str, staged: &[&str]) -> String {
        *journal = serde_json::from_str(&serde_json::to_string(journal).unwrap()).unwrap();
        let staged = staged.iter().map(ToString::to_string).collect();
        journal.start(&DiskState { installed: installed.to_owned(), stamp: None, staged }, NOW);
        journal.needed().first().map_or(installed, String::as_str).to_owned()
    }

    pub(crate) fn outcome(journal: &Journal) -> String {
        journal.upgrade.as_ref().unwrap().to_string()
    }

    #[test]
    fn an_interrupted_trial_is_repeated_a_bounded_number_of_times() {
        let mut journal = begun();
        let runs: Vec<_> = (0..5).map(|_| start(&mut journal, "old", &["new"])).collect();
        assert_eq!(runs, ["new", "new", "new", "old", "old"]);
        assert!(
            outcome(&journal)
                .ends_with("rolled back at 1970-01-01T00:00:00Z: the trial was interrupted 3 times")
        );
    }

    #[test]
    fn a_trial_needs_the_binaries_with_which_the_upgrade_began() {
        for (installed, staged, reason) in
            [("old", &[][..], "missing or damaged"), ("other", &["new"], "was replaced")]
        {
            let mut journal = begun();
            assert_eq!(start(&mut journal, installed, staged), installed);
            assert!(outcome(&journal).contains(reason), "{journal:?}");
        }
    }

    #[test]
    fn a_confirmed_binary_runs_until_the_installed_one_is_replaced() {
        // installed, staged, what runs, whether the redirect stays
        for (installed, staged, runs, stays) in [
            ("old", &["new"][..], "new", true),
            ("new", &["new"], "new", false),
            ("new", &[], "new", false),
            ("other", &["new"], "other", false),
            ("old", &[], "old", false),
        ] {
            let mut journal = begun();
            journal.confirm(NOW);
            assert_eq!(start(&mut journal, installed, staged), runs);
            assert_eq!(journal.redirect.is_some(), stays);
            let is_lost = installed == "old" && staged.is_empty();
            assert!(outcome(&journal).contains(if is_lost { "missing or damaged" } else { "was confirmed" }));
        }
    }

    #[test]
    fn the_old_binary_runs_again_if_it_is_installed_by_hand() {
        for (stamp, stays) in [("then", true), ("now", false)] {
            let mut journal = begun();
            journal.confirm(NOW);
            journal.redirect.as_mut().unwrap().stamp = Some("then".to_owned());
            let (installed, staged) = ("old".to_owned(), vec!["new".to_owned()]);
            journal.start(&DiskState { installed, stamp: Some(stamp.to_owned()), staged }, NOW);
            assert_eq!(journal.redirect.is_some(), stays);
        }
    }

    #[test]
    fn a_rollback_is_final_and_leads_to_the_last_confirmed_binary() {
        let mut journal = begun();
        journal.redirect = Some(Redirect::new("confirmed".to_owned(), "old".to_owned()));
        assert_eq!(start(&mut journal, "old", &["new", "confirmed"]), "new");
        journal.roll_back("it crashed", NOW);
        journal.confirm(NOW);
        assert_eq!(start(&mut journal, "old", &["new", "confirmed"]), "confirmed");
        assert!(outcome(&journal).ends_with("it crashed"));
    }
}
