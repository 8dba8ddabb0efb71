//! Decides the next steps of one Plan. Pure.
//!
//! [`observe`] records what machines have reported; this file gives machines their turns, and chooses the next polls.

mod observe;
#[cfg(test)]
mod tests;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use sampan_api::phases::PlanPhase;
use sampan_rollout::node_call::CallError;

use self::turns::{Obstacle, Obstacles};
use crate::machines::{Machine, Machines};
use crate::protocol::{Action, Fetch, Location, Progress, Report, Stage};
use crate::spec::Spec;
use crate::status::{Entry, Status, Step, Trial, shorten};

/// The time for a machine to stop, to be rolled back and to reconnect, in addition to its trial.
const RESTART_TIME: Duration = Duration::from_secs(90);

/// All that a decision depends on, besides the status.
pub(crate) struct Observed<'a> {
    pub(crate) spec: &'a Spec,
    pub(crate) generation: i64,
    pub(crate) machines: &'a Machines,
    pub(crate) responses: &'a Responses,
    pub(crate) others: &'a OtherPlans,
    /// Whether upgraded servers, and machines that could not be upgraded, are polled again.
    pub(crate) recheck: Recheck,
    pub(crate) now: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recheck {
    Now,
    Later,
}

/// The responses to the last decision's polls.
#[derive(Debug, Default)]
pub(crate) struct Responses {
    pub(crate) reports: BTreeMap<String, Result<Report, CallError>>,
    /// Servers' progress with the binary for an architecture.
    pub(crate) fetches: Vec<(String, Progress)>,
    /// Who holds the restart of a machine.
    pub(crate) holders: BTreeMap<String, Vec<String>>,
}

/// What the other Plans do.
#[derive(Debug, Default)]
pub(crate) struct OtherPlans {
    /// The machines on which they work.
    pub(crate) busy: BTreeSet<String>,
    /// The servers that they have yet to upgrade to the same version.
    pub(crate) pending_servers: BTreeSet<String>,
}

/// A question to the machine with that name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Poll {
    Call(String, Action),
    Holders(String),
}

/// An event for the Plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PendingEvent {
    pub(crate) is_warning: bool,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

/// What to do once the status is stored.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Decision {
    /// The machines that restart at once.
    pub(crate) begin: Vec<String>,
    /// The polls just before the next decision.
    pub(crate) polls: Vec<Poll>,
    pub(crate) notices: Vec<PendingEvent>,
    /// When the first window opens, if all are closed.
    pub(crate) opening: Option<Timestamp>,
}

/// Advances the status.
pub(crate) fn decide(status: &mut Status, observed: &Observed<'_>) -> Decision {
    let before: BTreeMap<String, Step> =
        status.machines.iter().map(|it| (it.name.clone(), it.step)).collect();
    let phase = (status.observed_generation, status.phase);
    observe::select(status, observed);
    let fetching = observe::binaries(status, observed);
    observe::machines(status, observed);
    let obstacles = turns::obstacles(status, observed);
    let wave = turns::advance_waves(status, observed, &obstacles);
    let mut decision =
        Decision { opening: turns::first_opening(status, observed, &obstacles), ..Decision::default() };
    let window = decision.opening.map(|time| Obstacle::Window(time).to_string());
    if status.failure.is_some() {
        for entry in status.machines.iter_mut().filter(|it| matches!(it.step, Step::Staging | Step::Staged)) {
            entry.set(Step::Pending, "");
        }
    } else {
        turns::withdraw(status, &obstacles, decision.opening);
        decision.begin = begin(status, observed, &obstacles);
        admit(status, observed, &obstacles);
    }
    decision.polls = polls(status, observed);
    let other = observed
        .others
        .pending_servers
        .first()
        .map(|name| format!("another Plan upgrades server {name} first"));
    status.summarize(fetching.or(window).or(other).or(wave), observed.now);
    let changed = status.machines.iter().filter(|entry| before.get(&entry.name) != Some(&entry.step));
    decision.notices = changed.filter_map(notice).collect();
    if phase != (status.observed_generation, status.phase) {
        decision.notices.extend(conclusion(status));
    }
    decision
}

fn notice(entry: &Entry) -> Option<PendingEvent> {
    let (is_warning, reason) = match entry.step {
        Step::Staging => (false, "Staging"),
        Step::Upgrading => (false, "Upgrading"),
        Step::Done => (false, "Upgraded"),
        Step::Unsupported => (true, "Unsupported"),
        Step::Pending | Step::Staged | Step::Failed => return None,
    };
    let message = match entry.message.as_str() {
        "" => format!("{} runs version {}", entry.name, entry.version),
        message => format!("{}: {message}", entry.name),
    };
    Some(PendingEvent { is_warning, reason, message })
}

/// The event for a Plan that has ended.
fn conclusion(status: &Status) -> Option<PendingEvent> {
    match &status.failure {
        Some(failure) => Some(PendingEvent { is_warning: true, reason: "Failed", message: failure.clone() }),
        None => (status.phase == PlanPhase::Complete).then(|| PendingEvent {
            is_warning: false,
            reason: "Complete",
            message: match status.message.as_str() {
                "" => format!("all selected machines are upgraded ({})", status.upgraded),
                failures => format!("{} machines are upgraded, and {failures}", status.upgraded),
            },
        }),
    }
}

impl Observed<'_> {
    fn report(&self, name: &str) -> Option<&Report> {
        self.responses.reports.get(name)?.as_ref().ok()
    }

    fn is_online(&self, name: &str) -> bool {
        self.machines.get(name).is_some_and(|machine| machine.is_online)
    }

    fn is_leader(&self, name: &str) -> bool {
        let member = self.machines.get(name).and_then(|machine| machine.member.as_ref());
        member.is_some_and(|member| member.is_leader)
    }

    fn servers(&self) -> impl Iterator<Item = (&String, &Machine)> {
        self.machines.iter().filter(|(_, machine)| machine.member.is_some())
    }

    /// Why a server must not restart now. A sole server, and one of two, cannot keep the quorum.
    fn quorum_obstacle(&self, server: &str) -> Option<String> {
        let (mut voters, mut up, mut down, mut has_vote) = (0_usize, 0_usize, None, false);
        for (name, machine) in self.servers() {
            let is_voter = machine.member.as_ref().is_some_and(|member| member.is_voter);
            voters += usize::from(is_voter);
            if name == server {
                has_vote = is_voter;
            } else if self.report(name).is_some_and(observe::is_on_trial) {
                return Some(format!("server {name} is being upgraded"));
            } else if is_voter {
                let responds = matches!(self.responses.reports.get(name), Some(Ok(_)));
                if machine.is_online && responds {
                    up += 1;
                } else {
                    down = Some(name);
                }
            }
        }
        let down = down.filter(|_| has_vote && up <= voters / 2)?;
        Some(format!("server {down} is down, so a restart would lose the quorum"))
    }

    /// Who holds a machine's restart, unless they have held it for too long. Records since when they do.
    fn hold(&self, entry: &mut Entry) -> Option<String> {
        if !self.machines.get(&entry.name)?.has_pods {
            return None;
        }
        let Some(holders) = self.responses.holders.get(&entry.name) else {
            return Some("the binary has passed all checks".to_owned());
        };
        let holder = holders.first()?;
        let since = *entry.held_since.get_or_insert(self.now);
        let is_held = self.now.duration_since(since).unsigned_abs() < self.spec.hold_timeout;
        is_held.then(|| format!("the restart is held by {holder}"))
    }
}

/// Lets staged machines restart. Each must have confirmed just now that it is staged.
fn begin(status: &mut Status, observed: &Observed<'_>, obstacles: &Obstacles) -> Vec<String> {
    let mut begun = Vec::new();
    for entry in status.machines.iter_mut().filter(|entry| entry.step == Step::Staged) {
        let Some(report) = observed.report(&entry.name) else { continue };
        let Some(binary) = status.binaries.get(&report.arch) else { continue };
        let window = obstacles.get(&entry.name);
        entry.held_since.take_if(|_| window.is_some());
        let obstacle = window
            .map(ToString::to_string)
            .or_else(|| observed.quorum_obstacle(&entry.name).filter(|_| entry.server))
            .or_else(|| observed.hold(entry));
        if let Some(obstacle) = obstacle {
            entry.set(Step::Staged, &obstacle);
            continue;
        }
        let time = observed.spec.ready_timeout + observed.spec.min_ready + RESTART_TIME;
        entry.set(Step::Upgrading, &format!("restarting with version {}", observed.spec.version));
        entry.trial = Some(Trial {
            generation: observed.generation,
            sha256: binary.sha256.clone(),
            before: report.last.as_ref().map(|last| last.id.clone()).unwrap_or_default(),
            deadline: observed.now.checked_add(time).unwrap_or(Timestamp::MAX),
            is_overdue: false,
        });
        begun.push(entry.name.clone());
    }
    begun
}

/// Gives pending machines their turn.
fn admit(status: &mut Status, observed: &Observed<'_>, obstacles: &Obstacles) {
    let all = &status.machines;
    let mut servers = all.iter().filter(|entry| entry.server);
    let has_servers = servers.any(|entry| entry.step != Step::Done);
    let free = if has_servers {
        let is_busy = all.iter().any(|entry| entry.server && entry.is_active())
            || observed.servers().any(|(name, _)| observed.others.busy.contains(name));
        usize::from(!is_busy)
    } else if observed.others.pending_servers.is_empty() {
        free_slots(all, observed.spec.concurrency)
    } else {
        0
    };
    let has_followers = all.iter().any(|entry| {
        entry.server
            && entry.step == Step::Pending
            && observed.is_online(&entry.name)
            && !observed.is_leader(&entry.name)
    });
    let candidates = status.machines.iter_mut().filter(|entry| {
        entry.step == Step::Pending
            && entry.server == has_servers
            && !(has_followers && observed.is_leader(&entry.name))
            && !observed.others.busy.contains(&entry.name)
            && !obstacles.contains_key(&entry.name)
            && (entry.server || status.waves.as_ref().is_none_or(|waves| waves.admits(&entry.name)))
            && entry.running.as_ref().is_some_and(|running| status.binaries.contains_key(&running.arch))
    });
    for entry in candidates.take(free) {
        entry.set(Step::Staging, "getting the binary");
    }
}

/// How many more agents may be upgraded now. Agents that have been silent since their restart give up their slots, but
/// only as many as successes justify: the new binary may be the cause.
fn free_slots(entries: &[Entry], concurrency: usize) -> usize {
    let count = |counts: fn(&Entry) -> bool| entries.iter().filter(|it| !it.server && counts(it)).count();
    let excused = count(Entry::is_overdue).min(concurrency.saturating_add(count(|it| it.step == Step::Done)));
    concurrency.saturating_add(excused).saturating_sub(count(Entry::is_active))
}

fn polls(status: &Status, observed: &Observed<'_>) -> Vec<Poll> {
    let (mut calls, mut polls) = (BTreeMap::new(), Vec::new());
    let (mut lacking, mut needs_servers) = (BTreeSet::<&str>::new(), false);
    for entry in status.machines.iter().filter(|entry| observed.is_online(&entry.name)) {
        if status.failure.is_some() && entry.step != Step::Upgrading {
            continue;
        }
        let arch = entry.running.as_ref().map(|running| running.arch.as_str());
        let binary = arch.and_then(|arch| status.binaries.get(arch));
        // The server that has the binary may be gone.
        let progress = observed.report(&entry.name).and_then(|report| report.progress.as_ref());
        lacking.extend(arch.filter(|_| binary.is_none() || matches!(progress, Some(Progress::Retrying(_)))));
        needs_servers |= entry.server && entry.is_active();
        let action = match (entry.step, binary) {
            (Step::Staging, Some(binary)) => Action::Stage(Stage {
                version: observed.spec.version.to_string(),
                signature: binary.signature.clone(),
                timeout: observed.spec.ready_timeout,
                settle: observed.spec.min_ready,
            }),
            (Step::Pending, _) if arch.is_none() => Action::Report,
            (Step::Unsupported, _) if entry.server || observed.recheck == Recheck::Now => Action::Report,
            // A server without a node shows in no other way that it has gone back to its previous binary.
            (Step::Done, _) if entry.server && entry.confirmed && observed.recheck == Recheck::Now => {
                Action::Report
            }
            (Step::Staged | Step::Upgrading, _) => Action::Report,
            _ => continue,
        };
        calls.insert(entry.name.clone(), action);
        if entry.step == Step::Staged && observed.machines.get(&entry.name).is_some_and(|it| it.has_pods) {
            polls.push(Poll::Holders(entry.name.clone()));
        }
    }
    if needs_servers || !lacking.is_empty() {
        for (name, _) in observed.servers().filter(|(_, machine)| machine.is_online) {
            calls.entry(name.clone()).or_insert(Action::Report);
        }
    }
    polls.extend(calls.into_iter().map(|(name, action)| Poll::Call(name, action)));
    polls.extend(lacking.into_iter().flat_map(|arch| fetches(status, observed, arch)));
    polls
}

/// One server downloads a URL, the leader if it can. A file may be on any server.
fn fetches(status: &Status, observed: &Observed<'_>, arch: &str) -> Vec<Poll> {
    let location = observed.spec.location(arch);
    let signature = status.binaries.get(arch).map(|binary| binary.signature.clone());
    let servers = observed.servers().map(|(name, _)| name);
    let mut able: Vec<_> =
        servers.filter(|name| observed.report(name).is_some_and(|it| it.has_key)).collect();
    if matches!(location, Location::Url(_)) {
        able.sort_by_key(|name| !observed.is_leader(name));
        able.truncate(1);
    }
    let fetch = Fetch { arch: arch.to_owned(), location, signature };
    able.into_iter().map(|name| Poll::Call(name.clone(), Action::Fetch(fetch.clone()))).collect()
}

/// Stops a Plan whose spec cannot be used. Machines that are restarting finish on their own.
pub(crate) fn refuse(status: &mut Status, generation: i64, why: &str, now: Timestamp) -> Decision {
    if status.observed_generation == generation {
        return Decision::default();
    }
    *status = Status { observed_generation: generation, failure: Some(shorten(why)), ..Status::default() };
    status.summarize(None, now);
    Decision { notices: conclusion(status).into_iter().collect(), ..Decision::default() }
}
