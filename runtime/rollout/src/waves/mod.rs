//! Decides who is updated next in a rollout, and whether it stops. Pure. The members are the sites of a Release, or the
//! agents of a Plan.
//!
//! The verdict is derived anew each time, so a rollout that has stopped goes on when its failed members succeed or are
//! excluded, or when the threshold is lowered.
//!
//! The caller stores a decision before it tells any member.

mod budget;
mod policy;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use self::budget::Usage;
use self::policy::{Budget, Limit};
pub use self::policy::{Policy, Tally};

/// Maximum number of failures whose causes are stored. The status is one object, however many members fail.
const MAX_CAUSES: usize = 16;
/// Maximum length of a stored cause, in characters.
const MAX_CAUSE_LENGTH: usize = 400;

/// A site or a machine.
#[derive(Clone, Debug)]
pub struct Member<'a> {
    /// Its name.
    pub name: &'a str,
    /// What the selectors of waves match.
    pub labels: &'a BTreeMap<String, String>,
    /// How far it is with the version of the rollout.
    pub progress: Progress,
    /// Whether it is online.
    pub is_online: bool,
    /// Whether its maintenance window is open.
    pub is_window_open: bool,
}

/// How far a member is with the version of a rollout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It has not begun, or waits for its window, or is offline and still runs its old version.
    Pending,
    /// It is being updated. If it is offline too, it is *silent*: the new version may be the cause.
    Working,
    /// It runs the version.
    Succeeded,
    /// It has refused the version or has gone back, for this reason.
    Failed(String),
    /// It takes no part.
    Excluded,
}

/// The state of a rollout, as a status stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Waves {
    /// The number of waves.
    total: usize,
    /// The last one is the current wave.
    begun: Vec<Wave>,
    /// The members of the current wave that wait for the disruption budget.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    queued: BTreeSet<String>,
    /// Since when members work.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    working: BTreeMap<String, Timestamp>,
    /// Why members have failed. One that tries again stays here until it succeeds.
    failed: BTreeMap<String, String>,
    /// Those of them that have only missed the time limit.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    late: BTreeSet<String>,
    /// Whether all waves have passed.
    complete: bool,
    stopped: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Wave {
    members: BTreeSet<String>,
    succeeded: usize,
    failed: usize,
}

/// The state of a rollout as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// With what it waits for.
    Running(String),
    /// With the reason.
    Stopped(String),
    /// All waves have passed. Members that come later get the version at once, and do not count.
    Complete,
}

type Members<'a> = BTreeMap<&'a str, &'a Member<'a>>;

impl Member<'_> {
    fn is_silent(&self) -> bool {
        !self.is_online && self.progress == Progress::Working
    }

    fn is_unfinished(&self) -> bool {
        matches!(self.progress, Progress::Pending | Progress::Working)
    }

    /// Whether a wave can take it.
    fn is_eligible(&self) -> bool {
        self.is_online && !matches!(self.progress, Progress::Succeeded | Progress::Excluded)
    }
}

impl Waves {
    /// Whether a member may begin its update. In a rollout that has stopped, only those that have refused the version or
    /// have gone back may try again.
    #[must_use]
    pub fn admits(&self, name: &str) -> bool {
        if self.stopped {
            return self.failed.contains_key(name) && !self.late.contains(name);
        }
        self.complete || self.has_turn(name)
    }

    /// Whether a member counts as failed.
    #[must_use]
    pub fn has_failed(&self, name: &str) -> bool {
        self.failed.contains_key(name)
    }

    /// The members that count as failed only because they have missed the time limit.
    #[must_use]
    pub fn late(&self) -> &BTreeSet<String> {
        &self.late
    }

    /// Whether all waves have passed.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.complete
    }

    /// The number of the current wave, from 1.
    #[must_use]
    pub fn current(&self) -> usize {
        self.begun.len()
    }

    /// Whether a wave has taken a member.
    fn has(&self, name: &str) -> bool {
        self.begun.iter().any(|wave| wave.members.contains(name))
    }

    /// Whether a wave has taken a member, and the disruption budget has let it begin.
    fn has_turn(&self, name: &str) -> bool {
        self.has(name) && !self.queued.contains(name)
    }

    /// Takes in the members' progress, and begins the next waves as far as the policy allows.
    pub fn advance(&mut self, policy: &Policy, members: &[Member<'_>], now: Timestamp) -> Verdict {
        let members: Members<'_> = members.iter().map(|member| (member.name, member)).collect();
        self.drop_absent(&members);
        if self.begun.is_empty() {
            self.begun.push(Wave::default());
        }
        let verdict = loop {
            if let Some(verdict) = self.advance_wave(policy, &members, now) {
                break verdict;
            }
            if self.begun.len() < self.total {
                self.begun.push(Wave::default());
            } else {
                self.complete = true;
            }
        };
        self.stopped = matches!(verdict, Verdict::Stopped(_));
        verdict
    }

    /// Advances the current wave. `None` if it has passed, which a complete rollout never returns.
    fn advance_wave(&mut self, policy: &Policy, members: &Members<'_>, now: Timestamp) -> Option<Verdict> {
        let mut is_short = false;
        if self.complete {
            self.total = self.begun.len();
        } else {
            // The policy may have been shortened since the waves began.
            self.total = policy.waves().max(self.begun.len());
            is_short = self.fill(policy, members);
        }
        self.observe(policy, members, now);
        // This comes before completion, because a member may go back after the last wave has passed.
        if let Some(why) = self.missed_threshold(policy, members) {
            return Some(Verdict::Stopped(why));
        }
        if self.complete {
            if self.has_lost_all_successes(members) {
                return Some(self.without_success());
            }
            return Some(Verdict::Complete);
        }
        if let Some(verdict) = self.run_wave(policy, members) {
            return Some(verdict);
        }
        self.lacks_evidence(members, is_short)
    }

    /// Removes members that take no part any more. A wave that has passed keeps its successes.
    fn drop_absent(&mut self, members: &Members<'_>) {
        let last = self.begun.len();
        for (wave, number) in self.begun.iter_mut().zip(1..) {
            let has_passed = self.complete || number != last;
            wave.members.retain(|name| {
                let has_failed = self.failed.contains_key(name);
                match participant(members, name) {
                    // It leaves its place to one that is online. Going offline does not undo a failure, though.
                    Some(member) if member.progress == Progress::Pending && !member.is_online => {
                        has_failed || has_passed
                    }
                    Some(_) => true,
                    // Excluding or deleting a failed member is how a user lets a stopped rollout go on.
                    None => !has_failed && has_passed,
                }
            });
        }
        let has = |name: &String| self.begun.iter().any(|wave| wave.members.contains(name));
        self.queued.retain(has);
        self.late.retain(has);
        self.failed.retain(|name, _| has(name));
        self.working.retain(|name, _| has(name));
    }

    /// Fills the current wave up to its limit. Returns whether it has room for members that are offline.
    fn fill(&mut self, policy: &Policy, members: &Members<'_>) -> bool {
        let batch = policy.batch(self.begun.len().saturating_sub(1));
        let mut taken = Vec::new();
        let mut free = Vec::new();
        for &member in members.values() {
            if member.progress == Progress::Excluded || !batch.selector.0.matches(member.labels) {
                continue;
            }
            if member.progress == Progress::Succeeded || self.has(member.name) {
                taken.push(member);
            } else {
                free.push(member);
            }
        }
        let Some(wave) = self.begun.last_mut() else { return false };
        // A silent member shows nothing about the version, so it takes up no room. `run_wave` limits their number.
        let room = match batch.limit {
            None => usize::MAX,
            Some(Limit::Count(count)) => {
                let own = wave.members.iter().filter_map(|name| members.get(name.as_str()));
                let used = own.filter(|member| !member.is_silent()).count();
                count.saturating_sub(used)
            }
            Some(Limit::Share(share)) => {
                let selected = taken.len() + free.len();
                // Rounded up, so that a small share of a small fleet is not an empty wave.
                let wanted = (selected * share.0).div_ceil(100);
                let used = taken.iter().filter(|member| !member.is_silent()).count();
                wanted.saturating_sub(used)
            }
        };
        let (eligible, offline): (Vec<_>, Vec<_>) = free.into_iter().partition(|member| member.is_eligible());
        for member in eligible.iter().take(room) {
            wave.members.insert(member.name.to_owned());
            self.queued.insert(member.name.to_owned());
        }
        eligible.len() < room && !offline.is_empty()
    }

    /// Records the successes and failures of the waves' members.
    fn observe(&mut self, policy: &Policy, members: &Members<'_>, now: Timestamp) {
        let timeout = policy.timeout();
        for wave in &mut self.begun {
            wave.succeeded = 0;
            for name in &wave.members {
                let Some(member) = members.get(name.as_str()) else { continue };
                // The entry is put back only while the member works online, so its time limit restarts after an outage.
                let since = self.working.remove(name).unwrap_or(now);
                let mut cause = None;
                match &member.progress {
                    Progress::Succeeded => {
                        wave.succeeded += 1;
                        self.failed.remove(name);
                    }
                    Progress::Failed(why) => cause = Some(why.chars().take(MAX_CAUSE_LENGTH).collect()),
                    Progress::Working if member.is_online => {
                        self.working.insert(name.clone(), since);
                        if sampan_clock::elapsed(since, now) > timeout {
                            cause = Some(format!("its update has not ended within {}s", timeout.as_secs()));
                        }
                    }
                    Progress::Working | Progress::Pending | Progress::Excluded => {}
                }
                if !member.is_unfinished() {
                    self.late.remove(name);
                }
                let Some(mut cause) = cause else { continue };
                // The first cause stays, and a member that has failed before does not become merely late.
                if self.failed.contains_key(name) {
                    continue;
                }
                if member.is_unfinished() {
                    self.late.insert(name.clone());
                }
                if self.failed.len() >= MAX_CAUSES {
                    cause = String::new();
                }
                self.failed.insert(name.clone(), cause);
            }
            wave.failed = wave.members.iter().filter(|name| self.failed.contains_key(*name)).count();
        }
    }

    /// Names the first wave that cannot reach its threshold any more. One that has passed may still lose successes.
    fn missed_threshold(&self, policy: &Policy, members: &Members<'_>) -> Option<String> {
        // A member that is offline without a result counts neither for the version nor against it.
        let is_away = |name: &&String| {
            let Some(member) = members.get(name.as_str()) else { return false };
            !member.is_online && member.is_unfinished() && !self.has_failed(name)
        };
        for (index, wave) in self.begun.iter().enumerate() {
            let away = wave.members.iter().filter(is_away).count();
            let counted = wave.members.len() - away;
            let may_succeed = counted.saturating_sub(wave.failed);
            let threshold = policy.threshold(index);
            if may_succeed * 100 < threshold * counted {
                let place = self.place(index + 1);
                let cause = self.cause(|name| wave.members.contains(name));
                let failed = wave.failed;
                return Some(format!(
                    "{place}: {failed} of {counted} failed, and {threshold}% must succeed{cause}"
                ));
            }
        }
        None
    }

    /// Whether all that had succeeded have gone back. One that has left a wave after its success still counts.
    fn has_lost_all_successes(&self, members: &Members<'_>) -> bool {
        if self.failed.is_empty() || count_successes(members) > 0 {
            return false;
        }
        let mut names = self.begun.iter().flat_map(|wave| &wave.members);
        names.all(|name| participant(members, name).is_some())
    }

    fn without_success(&self) -> Verdict {
        let place = self.place(self.begun.len());
        let cause = self.cause(|_| true);
        Verdict::Stopped(format!("{place}: no update has succeeded{cause}"))
    }

    fn place(&self, number: usize) -> String {
        format!("wave {number} of {}", self.total)
    }

    /// One of the recorded causes, as the end of a message.
    fn cause(&self, is_wanted: impl Fn(&String) -> bool) -> String {
        let wanted = self.failed.iter().filter(|(name, _)| is_wanted(name));
        // Failures beyond `MAX_CAUSES` have no cause, and are named only if no other has one.
        let Some((name, why)) = wanted.min_by_key(|(_, why)| why.is_empty()) else { return String::new() };
        let cause = format!("{name}: {why}");
        format!(" ({})", cause.trim_end_matches([':', ' ']))
    }

    /// Gives members of the current wave their turn. `None` if the wave has ended.
    fn run_wave(&mut self, policy: &Policy, members: &Members<'_>) -> Option<Verdict> {
        let place = self.place(self.begun.len());
        let successes = count_successes(members);
        let silent = members.values().filter(|member| member.is_silent() && self.has(member.name)).count();
        // A version that cuts links must not reach the whole fleet. One silent member may be a coincidence.
        if silent > successes + 1 {
            return Some(Verdict::Running(format!(
                "{place}: {silent} have gone offline during their update"
            )));
        }

        let canary = Budget { max_unavailable: Some(1), ..Budget::default() };
        let mut budgets: Vec<&Budget> = policy.disruption_budget.iter().collect();
        if successes == 0 && self.begun.len() > 1 {
            // No canary has succeeded, because all are offline. One member of this wave takes their place.
            budgets.push(&canary);
        }
        self.admit(&budgets, members);

        let wave = self.begun.last()?;
        let own = wave.members.iter().filter_map(|name| members.get(name.as_str()));
        let open: Vec<_> = own.filter(|member| self.is_open(member)).collect();
        if open.is_empty() {
            return None;
        }
        let obstacle =
            if open.iter().all(|member| !member.is_window_open && member.progress == Progress::Pending) {
                ", and the others wait for their windows"
            } else if open.iter().all(|member| self.queued.contains(member.name)) {
                ", and the others wait for the disruption budget"
            } else {
                ""
            };
        let message = format!("{place}: {} of {} updated{obstacle}", wave.succeeded, wave.members.len());
        Some(Verdict::Running(message))
    }

    /// Whether a member's wave waits for it.
    fn is_open(&self, member: &Member<'_>) -> bool {
        member.is_online && member.is_unfinished() && !self.has_failed(member.name)
    }

    /// Lets queued members begin.
    fn admit(&mut self, budgets: &[&Budget], members: &Members<'_>) {
        let mut usage = Usage::new(budgets);
        for member in members.values().filter(|member| member.is_online) {
            usage.count_online(member);
            if self.is_open(member) && self.has_turn(member.name) {
                usage.count_busy(member);
            }
        }
        for name in std::mem::take(&mut self.queued) {
            let Some(member) = members.get(name.as_str()) else { continue };
            if !self.is_open(member) {
                continue;
            }
            if usage.allows(member) {
                usage.count_busy(member);
            } else {
                self.queued.insert(name);
            }
        }
    }

    /// Why a wave that has ended does not pass: it has shown nothing, and nobody who is online waits for the next one.
    /// Otherwise an outage would use up all waves, and everybody would get an untested version at once.
    fn lacks_evidence(&self, members: &Members<'_>, is_short: bool) -> Option<Verdict> {
        let is_last = self.begun.len() >= self.total;
        if !is_last && members.values().any(|member| member.is_eligible() && !self.has(member.name)) {
            return None;
        }
        let place = self.place(self.begun.len());
        if count_successes(members) == 0 {
            if !self.failed.is_empty() {
                return Some(self.without_success());
            }
            return Some(Verdict::Running(format!("{place}: none that may be updated is online")));
        }
        // A few members are always offline, and must not hold up the rest. A majority is an outage.
        let offline = members.values().filter(|member| !member.is_online).count();
        if is_short && !is_last && offline * 2 > members.len() {
            return Some(Verdict::Running(format!("{place}: most are offline")));
        }
        None
    }
}

/// The member with this name, unless it is gone or excluded.
fn participant<'a>(members: &Members<'a>, name: &str) -> Option<&'a Member<'a>> {
    members.get(name).copied().filter(|member| member.progress != Progress::Excluded)
}

/// The number of members that run the version, whether a wave has taken them or not.
fn count_successes(members: &Members<'_>) -> usize {
    members.values().filter(|member| member.progress == Progress::Succeeded).count()
}
