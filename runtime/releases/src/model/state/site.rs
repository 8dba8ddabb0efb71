//! The status of a SiteRelease: how it follows what its Release assigns, and what the Release reads of it. Pure.

use std::collections::BTreeSet;

use jiff::Timestamp;
use sampan_bundle::Variables;
use serde::{Deserialize, Serialize};

use super::{Bundle, Desired, Failure, PendingEvent, Revision, Round, Stage, Status, Step, Update};

/// Separates the two keys in a site's [`Revision::variables`].
const SEPARATOR: char = '+';

/// The keys of the Release's variables and of the site's own. Either may be empty.
pub(crate) fn split_variables(keys: &str) -> (&str, &str) {
    keys.split_once(SEPARATOR).unwrap_or((keys, ""))
}

/// Identifies a revision at all sites: a bundle with the Release's variables.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct RevisionKey {
    pub(crate) digest: String,
    pub(crate) variables: String,
}

/// What a Release tells one site.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Assignment {
    pub(crate) is_selected: bool,
    /// The revision in the waves, if the site is to try it.
    pub(crate) candidate: Option<Revision>,
    /// The revision in the waves, unless the site is pinned or held. A stopped rollout has one, but no candidate.
    pub(crate) target: Option<Revision>,
    /// Whether the site may only prepare its candidate.
    pub(crate) awaits_wave: bool,
    /// The revision that the site is to run without a candidate, or if it refuses that; `None`: the one that it has.
    pub(crate) wanted: Option<Revision>,
    /// Later revisions than that, which a site keeps once it runs them.
    pub(crate) ahead: Vec<RevisionKey>,
    /// The version that the site's nodes have reported, if it is higher than a restored database knew.
    pub(crate) reported: Option<String>,
    /// Whether a change of the variables begins no update either.
    pub(crate) is_suspended: bool,
    pub(crate) restriction: Option<String>,
    /// See [`super::Rollout::repairs`].
    pub(crate) repairs: u64,
    /// The site's own variables.
    pub(crate) variables: Variables,
    pub(crate) time_zone: Option<String>,
    /// The names of the site's nodes.
    pub(crate) nodes: Vec<String>,
}

/// What a Release needs of a site's status. It changes only a few times in an update.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SiteSummary {
    /// The revision that runs, unless it has failed or was never ready, and has stayed because there was no other.
    pub(crate) running: Option<RevisionKey>,
    /// The version of that or of the failed one.
    pub(crate) version: Option<String>,
    pub(crate) is_ready: bool,
    /// The version below which the site accepts none after a restore.
    pub(crate) lowest_version: Option<String>,
    /// The update in progress. The steps from the switch on are all [`Step::Applying`], and a repeated preparation is
    /// [`Step::Checking`].
    pub(crate) next: Option<(RevisionKey, Step)>,
    pub(crate) awaits_wave: bool,
    pub(crate) has_rollback_request: bool,
    /// How many repairs it has completed.
    pub(crate) repairs: u64,
    /// The revisions that were rejected or have failed, with the causes.
    pub(crate) failures: Vec<(RevisionKey, String)>,
    /// The bundles and the Release's variables that the site may still read.
    pub(crate) bundles: Vec<Bundle>,
    pub(crate) variables: BTreeSet<String>,
}

impl RevisionKey {
    fn new(digest: &str, variables: &str) -> Self {
        Self { digest: digest.to_owned(), variables: split_variables(variables).0.to_owned() }
    }
}

impl Revision {
    pub(crate) fn key(&self) -> RevisionKey {
        RevisionKey::new(&self.bundle.digest, &self.variables)
    }
}

impl Failure {
    fn key(&self) -> RevisionKey {
        RevisionKey::new(&self.digest, self.variables.as_deref().unwrap_or_default())
    }
}

impl Status {
    pub(super) fn running(&self) -> Option<RevisionKey> {
        let has_failed = |current: &&Revision| self.failed.iter().any(|failure| failure.concerns(current));
        let is_in_doubt = self.is_unproven && (self.next.is_some() || self.unready.is_some());
        self.current.as_ref().filter(|current| !is_in_doubt && !has_failed(current)).map(Revision::key)
    }

    /// Whether the site runs one of these revisions, or has one on trial.
    fn has_any(&self, keys: &[RevisionKey]) -> bool {
        let switched = self.next.iter().filter(|next| next.has_switched()).map(|next| &next.revision);
        let installed = self.current.iter().chain(switched).map(Revision::key);
        let intact = installed.filter(|key| self.failed.iter().all(|failure| failure.key() != *key));
        intact.chain(self.running()).any(|key| keys.contains(&key))
    }

    /// Forgets the rejections with other variables of the site, and those of revisions that it is no longer to run.
    fn drop_outdated_rejections(&mut self, assignment: &Assignment, own: &str) {
        let Assignment { candidate, wanted, ahead, .. } = assignment;
        let revisions = self.current.iter().chain(wanted).chain(candidate);
        let ahead = ahead.iter().filter(|_| candidate.is_none()).cloned();
        let keys: Vec<_> = revisions.map(Revision::key).chain(ahead).collect();
        let (before, is_resting) = (self.rejected.len(), wanted.is_none() && candidate.is_none());
        self.rejected.retain(|rejected| {
            let variables = rejected.variables.as_deref().unwrap_or_default();
            split_variables(variables).1 == own && (is_resting || keys.contains(&rejected.key()))
        });
        if self.rejected.len() < before {
            self.rechecks = None;
        }
    }

    /// Notes that the Release's bundle was applied again since the site last heard.
    fn follow_repairs(&mut self, assignment: &Assignment) {
        if assignment.repairs <= self.repairs.unwrap_or_default() {
            return;
        }
        self.repairs = Some(assignment.repairs);
        let Some(current) = self.current.clone() else { return };
        if assignment.wanted.as_ref().is_none_or(|wanted| wanted.bundle.digest != current.bundle.digest) {
            return;
        }
        self.owes_repair = true;
        self.failed.retain(|failure| !failure.concerns(&current));
        self.rejected.retain(|rejected| !rejected.concerns(&current));
        if self.is_repeat() {
            self.next.take_if(|next| matches!(next.stage, Stage::Trial(_)));
        }
    }

    /// [`Self::plan`] for a site. `own` is the key of its own variables.
    pub(crate) fn follow(
        &mut self,
        assignment: &Assignment,
        own: &str,
        generation: i64,
        now: Timestamp,
    ) -> Vec<PendingEvent> {
        let mut events = self.follow_restore(assignment.reported.as_ref());
        events.extend(self.follow_rollback_request(now));
        self.follow_repairs(assignment);
        self.expire_rejections(generation, now);
        self.drop_outdated_rejections(assignment, own);
        self.restriction.clone_from(&assignment.restriction);
        let with_own =
            |revision: &Revision| format!("{}{SEPARATOR}{own}", split_variables(&revision.variables).0);
        let at_site = |revision: &Revision| Revision { variables: with_own(revision), ..revision.clone() };
        let is_allowed = |revision: &&Revision| !self.is_downgrade_after_restore(revision);
        let in_rollout = assignment.target.as_ref().map(at_site);
        let candidate = assignment.candidate.as_ref().filter(is_allowed).map(at_site);
        let otherwise = assignment.wanted.as_ref().filter(is_allowed);
        let otherwise = if self.has_any(&assignment.ahead) { None } else { otherwise.map(at_site) };
        let is_rejected =
            |revision: &&Revision| self.rejected.iter().any(|rejected| rejected.concerns(revision));
        self.rejected_bundles =
            candidate.iter().chain(&otherwise).filter(is_rejected).map(|one| one.bundle.clone()).collect();
        // A change of the site's own variables must not wait for a wave.
        let is_changed =
            |current: &Revision| !at_site(current).is_same(current) && !self.is_refused(&at_site(current));
        let is_deferred = assignment.awaits_wave && self.current.as_ref().is_some_and(is_changed);
        let candidate = candidate.filter(|candidate| !is_deferred && !self.is_refused(candidate));
        self.awaits_wave = assignment.awaits_wave && candidate.is_some();
        let wanted = candidate.or(otherwise.filter(|wanted| !self.is_refused(wanted)));
        let variables = wanted.as_ref().or(self.current.as_ref()).map(with_own).unwrap_or_default();
        // A first release whose trial was cut short is tried again, also if the variables are changed back.
        let needs_trial = self.owes_repair || (self.is_unproven && !assignment.is_suspended);
        let is_new = |bundle: &Bundle| {
            needs_trial || self.current.as_ref().is_none_or(|current| current.bundle.digest != bundle.digest)
        };
        self.available = wanted.map(|wanted| wanted.bundle).filter(is_new);
        let desired =
            Desired { generation, suspended: assignment.is_suspended, variables: Ok(variables), in_rollout };
        let is_first = self.current.is_none();
        events.extend(self.plan_update(&desired, now));
        self.owes_repair &= self.next.is_some();
        self.is_unproven |= is_first && self.current.is_some();
        events
    }

    pub(crate) fn site_summary(&self) -> SiteSummary {
        let cause = |failure: &Failure| (failure.key(), failure.message.clone());
        let step = |next: &Update| match next.step() {
            Step::Preparing if next.round == Round::Repeated => Step::Checking,
            step => step.min(Step::Applying),
        };
        let is_on_trial =
            self.is_repeat() && !self.is_overdue() && !self.next.as_ref().is_some_and(Update::is_late);
        let is_repairing = self.owes_repair || is_on_trial;
        SiteSummary {
            repairs: self.repairs.unwrap_or_default().saturating_sub(u64::from(is_repairing)),
            running: self.running(),
            version: self.current.as_ref().map(|current| current.bundle.version.clone()),
            is_ready: self.unready.is_none(),
            lowest_version: self.ahead.as_ref().map(|ahead| ahead.version.clone()),
            next: self.next.as_ref().map(|next| (next.revision.key(), step(next))),
            awaits_wave: self.awaits_wave,
            has_rollback_request: self.rollback_request.is_some(),
            failures: self.rejected.iter().chain(&self.failed).map(cause).collect(),
            bundles: self.bundles().chain(&self.previous).cloned().collect(),
            variables: self.revisions().map(|revision| revision.key().variables).collect(),
        }
    }
}
