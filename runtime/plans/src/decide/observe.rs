//! Records in the status which machines are selected, and what they have reported. Pure.

use std::collections::BTreeMap;

use sampan_upgrade::{RollbackCause, State};
use semver::Version;

use super::Observed;
use crate::protocol::{Binary, Progress, Report, is_arch};
use crate::status::{Entry, Running, Status, Step, shorten};

/// How many digits of a running binary's digest the status keeps.
const DIGITS: usize = 16;
/// How often a machine is tried again after its link was cut during a trial.
const MAX_INTERRUPTIONS: u32 = 3;

/// Whether a machine has an upgrade that is neither confirmed nor rolled back.
pub(super) fn is_on_trial(report: &Report) -> bool {
    report.last.as_ref().is_some_and(|last| matches!(last.state, State::Pending { .. }))
}

/// Gives each selected machine an entry. A changed Plan begins anew, but still follows the machines that are restarting.
pub(super) fn select(status: &mut Status, observed: &Observed<'_>) {
    if std::mem::replace(&mut status.observed_generation, observed.generation) != observed.generation {
        (status.failure, status.waves) = (None, None);
        status.binaries.clear();
        status.machines.retain(|entry| entry.step == Step::Upgrading);
    }
    let mut known: BTreeMap<String, Entry> =
        status.machines.drain(..).map(|it| (it.name.clone(), it)).collect();
    for (name, machine) in observed.machines {
        let mut entry = known.remove(name).unwrap_or_default();
        if !observed.spec.selector.matches(&machine.labels)
            && !matches!(entry.step, Step::Upgrading | Step::Failed)
        {
            continue;
        }
        if entry.identity != machine.identity && !entry.is_active() && entry.step != Step::Failed {
            entry.set(Step::Pending, "");
        }
        (entry.name, entry.server, entry.identity) =
            (name.clone(), machine.member.is_some(), machine.identity);
        status.machines.push(entry);
    }
    status.machines.sort_by_key(|entry| !entry.server);
}

/// Records the binaries that servers have fetched. Returns why one is still missing.
pub(super) fn binaries(status: &mut Status, observed: &Observed<'_>) -> Option<String> {
    for (arch, progress) in &observed.responses.fetches {
        if let Progress::Fetched(binary) = progress {
            status.binaries.entry(arch.clone()).or_insert_with(|| binary.clone());
        }
    }
    let mut waiting = None;
    for (arch, progress) in &observed.responses.fetches {
        let describe = |why: &str| shorten(&format!("the binary for {arch}: {why}"));
        let is_fetched =
            |(other, it): &(String, Progress)| other == arch && matches!(it, Progress::Fetched(_));
        match progress {
            _ if observed.responses.fetches.iter().any(is_fetched) => {}
            Progress::Failed(why) if status.failure.is_none() => status.failure = Some(describe(why)),
            Progress::Working(why) => waiting = Some(describe(why)),
            Progress::Retrying(why) if waiting.is_none() => waiting = Some(describe(why)),
            _ => {}
        }
    }
    let lacks = |running: &Running| !status.binaries.contains_key(&running.arch);
    let is_lacking = status.machines.iter().filter_map(|entry| entry.running.as_ref()).any(lacks);
    let is_keyless =
        observed.servers().all(|(name, _)| observed.report(name).is_some_and(|report| !report.has_key));
    waiting.or_else(|| {
        (is_lacking && is_keyless).then(|| "no server has a key to verify the binary with".to_owned())
    })
}

/// Records the reports, and stops the Plan at the first failure that no wave judges.
pub(super) fn machines(status: &mut Status, observed: &Observed<'_>) {
    for entry in status.machines.iter_mut().filter(|entry| entry.step != Step::Failed) {
        match observed.responses.reports.get(&entry.name) {
            Some(Ok(report))
                if entry.confirmed
                    && let Some(reason) = fallback_reason(report, &status.binaries) =>
            {
                entry.version = report.version.chars().take(64).collect();
                entry.set(Step::Failed, &format!("rolled back: {reason}"));
            }
            _ if entry.step == Step::Done => {}
            Some(Ok(report)) => {
                entry.version = report.version.chars().take(64).collect();
                if entry.step == Step::Upgrading {
                    observe_trial(entry, report, observed)
                } else {
                    observe_staging(entry, report, observed)
                }
            }
            None if observed.is_online(&entry.name) => {}
            _ => observe_unreachable(entry, observed),
        }
        let runs_it = |running: &Running| {
            status
                .binaries
                .get(&running.arch)
                .is_some_and(|binary| binary.sha256.starts_with(&running.sha256))
        };
        if entry.running.as_ref().is_some_and(runs_it) {
            entry.set(Step::Done, "");
        }
        if entry.step == Step::Failed
            && status.failure.is_none()
            && (entry.server || observed.spec.policy.is_none())
        {
            status.failure = Some(format!("{}: {}", entry.name, entry.message));
        }
    }
}

/// Why a machine that has confirmed the Plan's binary runs its previous one again.
fn fallback_reason<'a>(report: &'a Report, binaries: &BTreeMap<String, Binary>) -> Option<&'a str> {
    let (last, binary) = (report.last.as_ref()?, binaries.get(&report.arch)?);
    let State::RolledBack { reason, .. } = &last.state else { return None };
    (last.sha256 == binary.sha256 && report.sha256 != binary.sha256).then_some(reason.as_str())
}

/// A machine does not respond. Unless it is restarting, it gives up its turn.
fn observe_unreachable(entry: &mut Entry, observed: &Observed<'_>) {
    match &mut entry.trial {
        Some(trial) if observed.now > trial.deadline => {
            trial.is_overdue = true;
            entry.set(Step::Upgrading, "it has not responded since its restart");
        }
        Some(_) => {}
        None if entry.step == Step::Unsupported => {}
        None => entry.set(Step::Pending, "it is offline"),
    }
}

/// The report of a machine that was not told to restart.
fn observe_staging(entry: &mut Entry, report: &Report, observed: &Observed<'_>) {
    if is_on_trial(report) {
        return entry.set(Step::Pending, "another upgrade is in progress");
    }
    if Version::parse(&report.version).is_ok_and(|it| it.cmp_precedence(&observed.spec.version).is_gt()) {
        return entry.set(Step::Done, "it runs a newer version");
    }
    if let Some(obstacle) = &report.obstacle {
        return entry.set(Step::Unsupported, obstacle);
    }
    let Some(digest) = report.sha256.get(..DIGITS).filter(|_| is_arch(&report.arch)) else {
        return entry.set(Step::Unsupported, "it reports an invalid digest or architecture");
    };
    match (entry.is_active(), &report.progress) {
        (false, _) => entry.set(Step::Pending, ""),
        (true, Some(Progress::Failed(why))) => return entry.set(Step::Failed, why),
        (true, Some(Progress::Staged)) => entry.step = Step::Staged,
        (true, Some(Progress::Working(what) | Progress::Retrying(what))) => entry.set(Step::Staging, what),
        // It has restarted, or has dropped the job.
        (true, _) => entry.set(Step::Staging, "getting the binary"),
    }
    entry.running = Some(Running { arch: report.arch.clone(), sha256: digest.to_owned() });
}

/// The report of a machine that was told to restart.
fn observe_trial(entry: &mut Entry, report: &Report, observed: &Observed<'_>) {
    let trial = entry.trial.clone().unwrap_or_default();
    let last = report.last.as_ref().filter(|last| last.id != trial.before && last.sha256 == trial.sha256);
    let interruptions = entry.interruptions.unwrap_or_default();
    match (last.map(|last| &last.state), &report.progress) {
        (Some(State::Pending { attempts: 0 }), _) | (None, Some(Progress::Begun)) => {}
        (Some(State::Pending { .. }), _) => entry.set(Step::Upgrading, "the new version is on trial"),
        _ if trial.generation != observed.generation => entry.set(Step::Pending, ""),
        (Some(State::Confirmed), _) => {
            entry.confirmed = true;
            entry.set(Step::Done, "");
        }
        // The old version could not connect either.
        (Some(state), _)
            if trial.is_overdue
                && state.rollback_cause() == Some(RollbackCause::NotConnected)
                && interruptions < MAX_INTERRUPTIONS =>
        {
            entry.interruptions = Some(interruptions + 1);
            entry.set(Step::Pending, "its link was cut during the trial");
        }
        (Some(State::RolledBack { reason, .. }), _) => {
            entry.set(Step::Failed, &format!("rolled back: {reason}"))
        }
        (None, Some(Progress::Failed(why))) => entry.set(Step::Failed, why),
        // The order did not arrive, or the machine was killed before it wrote its journal.
        (None, _) => entry.set(Step::Pending, ""),
    }
}
