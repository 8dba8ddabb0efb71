//! What sites and waves say about a machine's turn. Pure.

use std::collections::BTreeMap;

use jiff::Timestamp;
use sampan_kinds::window::WindowError;
use sampan_rollout::waves::{Member, Progress, Verdict};
use sampan_util::release::Release;
use semver::Version;

use super::Observed;
use crate::status::{Entry, Status, Step, shorten};

/// Why a machine must not begin now.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("the window opens at {}", .0.strftime("%Y-%m-%dT%H:%M:%SZ"))]
    Window(Timestamp),
    #[error("its site is held")]
    Held,
    #[error("it has reached its data cap")]
    DataCap,
    #[error("the variable TZ of its site: {0}")]
    TimeZone(WindowError),
    /// The new version would refuse that machine, and no Plan could reach it again.
    #[error(
        "{name} runs sampan {release}, which is too old for the new version: upgrade it first, or remove it"
    )]
    LeftBehind { name: String, release: Release },
}

/// Obstacles by the names of machines.
pub(super) type Obstacles = BTreeMap<String, Obstacle>;

fn is_unfinished(entry: &Entry) -> bool {
    entry.step == Step::Pending || entry.is_active()
}

/// Another machine that would not work with this server after its upgrade.
fn left_behind(server: &str, observed: &Observed<'_>) -> Option<Obstacle> {
    let version = observed.spec.version.to_string();
    observed.machines.iter().filter(|(name, _)| *name != server).find_map(|(name, machine)| {
        let release = machine.release.filter(|release| release.is_too_old_for(&version))?;
        Some(Obstacle::LeftBehind { name: name.clone(), release })
    })
}

pub(super) fn obstacles(status: &Status, observed: &Observed<'_>) -> Obstacles {
    // Reading a time zone takes longer than all else that is done for a machine.
    let mut openings = BTreeMap::new();
    let mut obstacle = |entry: &Entry| {
        let machine = observed.machines.get(&entry.name)?;
        if entry.server
            && let Some(obstacle) = left_behind(&entry.name, observed)
        {
            return Some(obstacle);
        }
        let site = machine.site.as_ref();
        let must_download = !entry.server && matches!(entry.step, Step::Pending | Step::Staging);
        let zone = site.and_then(|site| site.time_zone());
        match openings.entry(zone).or_insert_with(|| observed.spec.next_opening(zone, observed.now)) {
            _ if site.is_some_and(|site| site.is_held) => Some(Obstacle::Held),
            _ if must_download && machine.is_at_data_cap => Some(Obstacle::DataCap),
            Ok(opening) => opening.map(Obstacle::Window),
            Err(error) => Some(Obstacle::TimeZone(error.clone())),
        }
    };
    let unfinished = status.machines.iter().filter(|entry| is_unfinished(entry));
    unfinished.filter_map(|entry| Some((entry.name.clone(), obstacle(entry)?))).collect()
}

/// When the first window opens, unless that of a machine which is online and has its turn is open.
pub(super) fn first_opening(
    status: &Status,
    observed: &Observed<'_>,
    obstacles: &Obstacles,
) -> Option<Timestamp> {
    let has_servers = status.machines.iter().any(|entry| entry.server && is_unfinished(entry));
    let is_due = |entry: &&Entry| {
        is_unfinished(entry) && entry.server == has_servers && observed.is_online(&entry.name)
    };
    let openings =
        status.machines.iter().filter(is_due).filter_map(|entry| match obstacles.get(&entry.name) {
            Some(Obstacle::Window(opens)) => Some(Some(*opens)),
            Some(
                Obstacle::Held | Obstacle::DataCap | Obstacle::TimeZone(_) | Obstacle::LeftBehind { .. },
            ) => None,
            None => Some(None),
        });
    openings.min().flatten()
}

/// Takes their turns from machines that cannot use them while others could. `opening` is [`first_opening`].
pub(super) fn withdraw(status: &mut Status, obstacles: &Obstacles, opening: Option<Timestamp>) {
    for entry in status.machines.iter_mut().filter(|entry| entry.step != Step::Upgrading) {
        let obstacle = obstacles.get(&entry.name);
        let is_window = matches!(obstacle, Some(Obstacle::Window(_)));
        if obstacle.is_some() && entry.is_active() && !(is_window && opening.is_some()) {
            entry.set(Step::Pending, "");
        }
        // A pending machine that has reported has no other message, and is not polled again.
        if entry.step == Step::Pending && entry.running.is_some() {
            entry.message = obstacle.map(|obstacle| shorten(&obstacle.to_string())).unwrap_or_default();
        }
    }
}

/// Advances the waves of the agents once the servers are done, and stops the Plan if they say so. Returns what they wait for.
pub(super) fn advance_waves(
    status: &mut Status,
    observed: &Observed<'_>,
    obstacles: &Obstacles,
) -> Option<String> {
    let policy = observed.spec.policy.as_ref()?;
    let waves = status.waves.get_or_insert_default();
    if status.failure.is_some()
        || status.machines.iter().any(|entry| entry.server && entry.step != Step::Done)
    {
        return None;
    }
    let labelled = |entry: &Entry| {
        let machine = observed.machines.get(&entry.name).into_iter();
        let of_site = machine.clone().flat_map(|machine| &machine.site).flat_map(|site| &site.labels);
        of_site
            .chain(machine.flat_map(|machine| &machine.labels))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    };
    let agents = status.machines.iter().filter(|entry| !entry.server);
    let agents: Vec<(&Entry, BTreeMap<String, String>)> =
        agents.map(|entry| (entry, labelled(entry))).collect();
    let members = agents.iter().map(|(entry, labels)| {
        let obstacle = obstacles.get(&entry.name);
        // A machine is away while it restarts.
        let is_online =
            if entry.step == Step::Upgrading { !entry.is_overdue() } else { observed.is_online(&entry.name) };
        // One at its data cap still needs the version later, so its waves must not be used up.
        let is_online = is_online && !matches!(obstacle, Some(Obstacle::DataCap));
        let progress = progress(entry, obstacle, &observed.spec.version);
        Member { name: &entry.name, labels, progress, is_online, is_window_open: obstacle.is_none() }
    });
    match waves.advance(policy, &members.collect::<Vec<_>>(), observed.now) {
        Verdict::Running(state) => Some(state),
        Verdict::Stopped(why) => {
            status.failure = Some(why);
            None
        }
        Verdict::Complete => None,
    }
}

fn progress(entry: &Entry, obstacle: Option<&Obstacle>, version: &Version) -> Progress {
    let is_newer = || Version::parse(&entry.version).is_ok_and(|own| own.cmp_precedence(version).is_gt());
    match (entry.step, obstacle) {
        (Step::Failed, _) => Progress::Failed(entry.message.clone()),
        // It is pending again for a moment when its node reports the new version.
        _ if entry.confirmed => Progress::Succeeded,
        (Step::Done, _) if !is_newer() => Progress::Succeeded,
        (Step::Upgrading, _) | (Step::Staging | Step::Staged, None) => Progress::Working,
        (Step::Done | Step::Unsupported, _) | (_, Some(Obstacle::Held | Obstacle::TimeZone(_))) => {
            Progress::Excluded
        }
        _ => Progress::Pending,
    }
}
