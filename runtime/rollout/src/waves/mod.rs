//! Decides who is updated next in a rollout, and whether it stops. Pure. The members are the sites of a Release, or the
//! agents of a Plan.
//!
//! The verdict is derived anew each time, so a rollout that has stopped goes on when its failed members succeed or are
//! excluded, or when the threshold is lowered.

mod policy;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use self::policy::{Budget, Limit};
pub use self::policy::{Policy, Tally};

/// The causes of so many failures are stored, each with at most so many characters.
const MAX_CAUSES: usize = 16;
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
            self.failed.contains_key(name) && !self.late.contains(name)
        } else {
            self.complete || (self.has(name) && !self.queued.contains(name))
        }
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

    fn has(&self, name: &str) -> bool {
        self.begun.iter().any(|wave| wave.members.contains(name))
    }

    /// Takes in the members' progress, and begins the next waves as far as the policy allows.
    pub fn advance(&mut self, policy: &Policy, members: &[Member<'_>], now: Timestamp) -> Verdict {
        let members: Members<'_> = members.iter().map(|member| (member.name, member)).collect();
        self.drop_absent(&members);
        if self.begun.is_empty() {
            self.begun.push(Wave::default());
        }
        let verdict = loop {
            self.total = if self.complete { self.begun.len() } else { policy.waves().max(self.begun.len()) };
            let is_short = !self.complete && self.fill(policy, &members);
            self.observe(policy, &members, now);
            if let Some(why) = self.missed_threshold(policy, &members) {
                break Verdict::Stopped(why);
            }
            if self.complete {
                break if self.has_lost_all_successes(&members) {
                    self.without_success()
                } else {
                    Verdict::Complete
                };
            }
            if let Some(verdict) =
                self.run_wave(policy, &members).or_else(|| self.lacks_evidence(&members, is_short))
            {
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

    /// Removes members that take no part any more. A wave that has passed keeps its successes.
    fn drop_absent(&mut self, members: &Members<'_>) {
        let current = if self.complete { 0 } else { self.begun.len() };
        for (wave, number) in self.begun.iter_mut().zip(1..) {
            wave.members.retain(|name| {
                let has_failed = self.failed.contains_key(name);
                match members.get(name.as_str()).filter(|member| member.progress != Progress::Excluded) {
                    Some(member) if member.progress == Progress::Pending && !member.is_online => {
                        has_failed || number != current
                    }
                    Some(_) => true,
                    None => !has_failed && number != current,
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
        let is_selected = |member: &&Member<'_>| {
            member.progress != Progress::Excluded && batch.selector.0.matches(member.labels)
        };
        let (taken, free): (Vec<&Member<'_>>, Vec<_>) = (members.values().copied().filter(is_selected))
            .partition(|member| member.progress == Progress::Succeeded || self.has(member.name));
        let Some(wave) = self.begun.last_mut() else { return false };
        let room = match batch.limit {
            None => usize::MAX,
            Some(Limit::Count(count)) => {
                let own = wave.members.iter().filter_map(|name| members.get(name.as_str()));
                count.saturating_sub(own.filter(|member| !member.is_silent()).count())
            }
            Some(Limit::Share(share)) => {
                let wanted = ((taken.len() + free.len()) * share.0).div_ceil(100);
                wanted.saturating_sub(taken.iter().filter(|member| !member.is_silent()).count())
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
        for wave in &mut self.begun {
            wave.succeeded = 0;
            for (name, member) in
                wave.members.iter().filter_map(|name| Some((name, members.get(name.as_str())?)))
            {
                let since = self.working.remove(name).unwrap_or(now);
                let cause = match &member.progress {
                    Progress::Succeeded => {
                        wave.succeeded += 1;
                        self.failed.remove(name);
                        None
                    }
                    Progress::Failed(why) => Some(why.chars().take(MAX_CAUSE_LENGTH).collect()),
                    Progress::Working if member.is_online => {
                        self.working.insert(name.clone(), since);
                        let is_late = sampan_clock::elapsed(since, now) > policy.timeout();
                        is_late.then(|| {
                            format!("its update has not ended within {}s", policy.timeout().as_secs())
                        })
                    }
                    _ => None,
                };
                if !member.is_unfinished() {
                    self.late.remove(name);
                } else if cause.is_some() && !self.failed.contains_key(name) {
                    self.late.insert(name.clone());
                }
                if let Some(cause) = cause {
                    let has_room = self.failed.len() < MAX_CAUSES;
                    self.failed.entry(name.clone()).or_insert(if has_room { cause } else { String::new() });
                }
            }
            wave.failed = wave.members.iter().filter(|name| self.failed.contains_key(*name)).count();
        }
    }

    /// Names the first wave that cannot reach its threshold any more. One that has passed may still lose successes.
    fn missed_threshold(&self, policy: &Policy, members: &Members<'_>) -> Option<String> {
        self.begun.iter().enumerate().find_map(|(index, wave)| {
            let is_away = |name: &&String| {
                let member = members.get(name.as_str());
                !self.has_failed(name)
                    && member.is_some_and(|member| !member.is_online && member.is_unfinished())
            };
            let counted = wave.members.len() - wave.members.iter().filter(is_away).count();
            let threshold = policy.threshold(index);
            (counted.saturating_sub(wave.failed) * 100 < threshold * counted).then(|| {
                let (place, cause) = (self.place(index + 1), self.cause(|name| wave.members.contains(name)));
                format!("{place}: {} of {counted} failed, and {threshold}% must succeed{cause}", wave.failed)
            })
        })
    }

    /// Whether all that had succeeded have gone back. One that has left a wave after its success still counts.
    fn has_lost_all_successes(&self, members: &Members<'_>) -> bool {
        let has_left = |name: &String| {
            members.get(name.as_str()).is_none_or(|member| member.progress == Progress::Excluded)
        };
        !self.failed.is_empty()
            && members.values().all(|member| member.progress != Progress::Succeeded)
            && !self.begun.iter().flat_map(|wave| &wave.members).any(has_left)
    }

    fn without_success(&self) -> Verdict {
        let place = self.place(self.begun.len());
        Verdict::Stopped(format!("{place}: no update has succeeded{}", self.cause(|_| true)))
    }

    fn place(&self, number: usize) -> String {
        format!("wave {number} of {}", self.total)
    }

    /// One of the recorded causes, as the end of a message.
    fn cause(&self, is_wanted: impl Fn(&String) -> bool) -> String {
        let found =
            self.failed.iter().filter(|(name, _)| is_wanted(name)).min_by_key(|(_, why)| why.is_empty());
        found
            .map(|(name, why)| format!(" ({})", format!("{name}: {why}").trim_end_matches([':', ' '])))
            .unwrap_or_default()
    }

    /// Gives members of the current wave their turn. `None` if the wave has ended.
    fn run_wave(&mut self, policy: &Policy, members: &Members<'_>) -> Option<Verdict> {
        let place = self.place(self.begun.len());
        let successes = members.values().filter(|member| member.progress == Progress::Succeeded).count();
        let silent = members.values().filter(|member| member.is_silent() && self.has(member.name)).count();
        // A version that cuts links must not reach the whole fleet.
        if silent > successes + 1 {
            return Some(Verdict::Running(format!(
                "{place}: {silent} have gone offline during their update"
            )));
        }
        // If no canary has succeeded, because all are offline, one member of this wave takes their place.
        let canary = Budget { max_unavailable: Some(1), ..Budget::default() };
        let needs_canary = successes == 0 && self.begun.len() > 1;
        let budgets: Vec<&Budget> =
            policy.disruption_budget.iter().chain(needs_canary.then_some(&canary)).collect();
        self.admit(&budgets, members);
        let wave = self.begun.last()?;
        let own = wave.members.iter().filter_map(|name| members.get(name.as_str()));
        let open: Vec<_> = own.filter(|member| self.is_open(member)).collect();
        let obstacle =
            if open.iter().all(|member| !member.is_window_open && member.progress == Progress::Pending) {
                ", and the others wait for their windows"
            } else if open.iter().all(|member| self.queued.contains(member.name)) {
                ", and the others wait for the disruption budget"
            } else {
                ""
            };
        let message = format!("{place}: {} of {} updated{obstacle}", wave.succeeded, wave.members.len());
        (!open.is_empty()).then_some(Verdict::Running(message))
    }

    /// Whether a member's wave waits for it.
    fn is_open(&self, member: &Member<'_>) -> bool {
        member.is_online && member.is_unfinished() && !self.has_failed(member.name)
    }

    /// Lets queued members begin. A limited turn goes only to one whose window is open, and which can therefore use it.
    fn admit(&mut self, budgets: &[&Budget], members: &Members<'_>) {
        let mut usages: Vec<Usage<'_>> =
            budgets.iter().map(|budget| Usage { budget, groups: BTreeMap::new() }).collect();
        for member in members.values().filter(|member| member.is_online) {
            let is_busy = self.is_open(member) && self.has(member.name) && !self.queued.contains(member.name);
            for usage in &mut usages {
                let group = usage.group(member);
                group.online += 1;
                group.busy += usize::from(is_busy);
            }
        }
        for name in std::mem::take(&mut self.queued) {
            let Some(member) = members.get(name.as_str()).filter(|member| self.is_open(member)) else {
                continue;
            };
            if usages.iter_mut().all(|usage| member.is_window_open && usage.allows(member)) {
                usages.iter_mut().for_each(|usage| usage.group(member).busy += 1);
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
        let has_success = members.values().any(|member| member.progress == Progress::Succeeded);
        let offline = members.values().filter(|member| !member.is_online).count();
        if !has_success && !self.failed.is_empty() {
            Some(self.without_success())
        } else if !has_success {
            Some(Verdict::Running(format!("{place}: none that may be updated is online")))
        } else {
            let is_outage = is_short && !is_last && offline * 2 > members.len();
            is_outage.then(|| Verdict::Running(format!("{place}: most are offline")))
        }
    }
}

/// How much of a disruption budget is used.
struct Usage<'a> {
    budget: &'a Budget,
    /// By the values of the budget's labels.
    groups: BTreeMap<Vec<Option<String>>, Group>,
}

#[derive(Default)]
struct Group {
    online: usize,
    /// How many of those have their turn.
    busy: usize,
}

impl Usage<'_> {
    fn group(&mut self, member: &Member<'_>) -> &mut Group {
        let values = self.budget.group_by.iter().map(|key| member.labels.get(key).cloned());
        self.groups.entry(values.collect()).or_default()
    }

    fn allows(&mut self, member: &Member<'_>) -> bool {
        let (budget, group) = (self.budget, self.group(member));
        budget.max_unavailable.is_none_or(|most| group.busy < most)
            && group.online.saturating_sub(group.busy) > budget.min_available
    }
}
