//! Decides which revision each site of a Release is to run. Pure.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use sampan_api::phases::ReleaseReason;
use sampan_api::selector::{LabelSelector, SelectorError};
use sampan_rollout::sites::Site;
use sampan_rollout::waves::{Member, Policy, Progress, Tally, Verdict};

use crate::model::calls::stamps::DOWNGRADE_PREFIX;
use crate::model::hashes;
use crate::model::spec::Spec;
use crate::model::state::{
    Assignment, PendingEvent, Revision, RevisionKey, Rollout, SiteCounts, SiteSummary, Status, Step,
    compare_versions,
};

/// The variable with a site's name, unless the site sets it.
const NAME_VARIABLE: &str = "SITE";
/// How many of the sites that are ahead the message names. The status has all.
const MAX_NAMED: usize = 3;

/// The fields of a spec that choose sites.
pub(super) struct Selection {
    selector: LabelSelector,
    policy: Policy,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum SelectionError {
    #[error("invalid siteSelector")]
    Selector(#[source] SelectorError),
    #[error("invalid rolloutPolicy")]
    Policy(#[source] serde_json::Error),
}

/// A site with its nodes and its SiteRelease.
#[derive(Clone, Debug, Default)]
pub(super) struct SiteState {
    pub(super) site: Site,
    pub(super) nodes: Vec<SiteNode>,
    /// `None` without a SiteRelease.
    pub(super) summary: Option<SiteSummary>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SiteNode {
    pub(super) name: String,
    pub(super) site: String,
    pub(super) is_ready: bool,
    pub(super) is_cordoned: bool,
    pub(super) is_at_data_cap: bool,
    /// See [`crate::model::hashes::node_state`].
    pub(super) state: u64,
}

/// All that a decision depends on, besides the status.
pub(super) struct Observed<'a> {
    pub(super) release: &'a str,
    pub(super) spec: &'a Spec,
    pub(super) selection: &'a Selection,
    pub(super) sites: &'a BTreeMap<String, SiteState>,
}

impl Selection {
    pub(super) fn of(spec: &Spec) -> Result<Self, SelectionError> {
        let selector =
            LabelSelector::from_json(spec.site_selector.as_ref()).map_err(SelectionError::Selector)?;
        let policy =
            spec.rollout_policy.as_ref().map_or_else(|| Ok(Policy::all_at_once()), sampan_client::from_json);
        Ok(Self { selector, policy: policy.map_err(SelectionError::Policy)? })
    }

    /// Selects no site, so that only the updates that have switched go on.
    pub(super) fn nothing() -> Self {
        Self { selector: LabelSelector::nothing(), policy: Policy::all_at_once() }
    }
}

impl SiteState {
    /// Whether any of its nodes is ready.
    fn is_reachable(&self) -> bool {
        self.nodes.iter().any(|node| node.is_ready)
    }

    fn is_capped(&self) -> bool {
        self.nodes.iter().any(|node| node.is_at_data_cap && !node.is_cordoned)
    }

    fn running(&self) -> Option<&RevisionKey> {
        self.summary.as_ref()?.running.as_ref()
    }

    fn variables_key(&self) -> String {
        hashes::key(&serde_json::json!(self.site.variables))
    }

    /// Whether a wave can count on it: its update would wait for no node.
    fn is_online(&self) -> bool {
        self.is_reachable() && self.nodes.iter().all(|node| node.is_ready || node.is_cordoned)
    }
}

impl<'a> Observed<'a> {
    fn selected(&self) -> impl Iterator<Item = (&'a String, &'a SiteState)> {
        self.sites.iter().filter(|(_, state)| self.selection.selector.matches(&state.site.labels))
    }

    /// The version by which a site is ahead of a restored database.
    fn reported(&self, state: &'a SiteState) -> Option<&'a String> {
        state.site.ahead.get(self.release)
    }

    /// Whether a site's update can advance. One that is ahead catches up without its nodes, which are refused.
    pub(super) fn can_work_on(&self, state: &SiteState) -> bool {
        state.is_reachable() || state.site.ahead.contains_key(self.release)
    }

    fn is_held_or_pinned(&self, state: &SiteState) -> bool {
        state.site.is_held || state.site.pins.contains_key(self.release)
    }

    /// Whether the revision in the waves would be a downgrade for a site, and the spec allows none.
    fn forbids_target(&self, status: &Status, state: &SiteState) -> bool {
        !self.spec.allow_downgrade
            && state.running().is_some_and(|running| status.ahead_of_target().contains(running))
    }

    /// A site as the waves of a revision see it.
    fn member(
        &self,
        status: &Status,
        name: &'a str,
        state: &'a SiteState,
        newest: &Revision,
        now: Timestamp,
    ) -> Member<'a> {
        let target = &newest.key();
        let opening = self.spec.window.in_zone(state.site.time_zone()).next_opening(now);
        let is_window_open = opening == Ok(None);
        let none = SiteSummary::default();
        let reported = self.reported(state);
        // Until a SiteRelease has taken in its nodes' report, it tells only what the backup had.
        let summary = state.summary.as_ref();
        let summary =
            summary.filter(|summary| reported.is_none() || summary.lowest_version.as_ref() == reported);
        let summary = summary.unwrap_or(&none);
        let lowest = reported.or(summary.lowest_version.as_ref());
        let is_beyond = lowest.is_some_and(|lowest| compare_versions(lowest, &newest.bundle.version).is_gt());
        let failure = summary.failures.iter().find(|(key, _)| key == target).map(|(_, why)| why.clone());
        let step = summary.next.as_ref().filter(|(key, _)| key == target).map(|(_, step)| *step);
        // A site whose downloads wait for the next month must neither hold up its wave nor miss its time limit.
        let has_images =
            summary.running.as_ref() == Some(target) || step.is_some_and(|step| step > Step::Preparing);
        let can_update = state.is_online() && (has_images || failure.is_some() || !state.is_capped());
        let is_online = can_update || reported.is_some();
        let progress =
            match (failure.or(opening.err().filter(|_| is_online).map(|error| error.to_string())), step) {
                _ if summary.running.as_ref() == Some(target) => Progress::Succeeded,
                _ if is_beyond || self.is_held_or_pinned(state) => Progress::Excluded,
                _ if self.forbids_target(status, state) => Progress::Excluded,
                (Some(why), _) => Progress::Failed(why),
                (None, Some(Step::Applying)) => Progress::Working,
                (None, Some(_)) if summary.awaits_wave => Progress::Pending,
                (None, Some(Step::Waiting)) if !is_window_open => Progress::Pending,
                (None, Some(_)) if is_online => Progress::Working,
                (None, _) => Progress::Pending,
            };
        Member { name, labels: &state.site.labels, progress, is_online, is_window_open }
    }
}

/// Advances the waves, and records what the sites have.
pub(super) fn decide(status: &mut Status, observed: &Observed<'_>, now: Timestamp) -> Vec<PendingEvent> {
    status.begin_waves();
    let mut events = accept_replaced(status, observed);
    let newest = status.newest().cloned();
    if let Some(newest) = &newest {
        let version = &newest.bundle.version;
        let members: Vec<_> = observed
            .selected()
            .map(|(name, state)| observed.member(status, name, state, newest, now))
            .collect();
        let rollout = status.rollout.get_or_insert_default();
        let wave = rollout.waves.current();
        // Otherwise the waves rest: their revision was withdrawn, or the Release is suspended.
        let is_active = rollout.is_for(newest) && rollout.invalid.is_none();
        let verdict = is_active.then(|| rollout.waves.advance(&observed.selection.policy, &members, now));
        record_late(rollout, observed);
        rollout.sites = count(rollout, &members, observed);
        rollout.repairing = count_repairing(rollout, &members, observed);
        let sites = describe(rollout.sites, &members, observed);
        rollout.message = match &verdict {
            Some(Verdict::Running(state)) => format!("version {version} is in {state}; it runs at {sites}"),
            Some(Verdict::Stopped(why)) => {
                format!("version {version} has stopped in {why}; it runs at {sites}")
            }
            Some(Verdict::Complete) | None => format!("version {version} runs at {sites}"),
        };
        if matches!(verdict, Some(Verdict::Running(_))) && rollout.waves.current() != wave {
            let message = format!("version {version} begins wave {}", rollout.waves.current());
            events.push(PendingEvent { is_warning: false, reason: ReleaseReason::Wave, message });
        }
        events.extend(verdict.into_iter().flat_map(|verdict| status.conclude_waves(&verdict, now)));
    }
    record_needs(status.rollout.get_or_insert_default(), observed);
    record_ahead(status.rollout.get_or_insert_default(), observed);
    events
}

/// Makes the latest replaced revision good that the sites have proven.
fn accept_replaced(status: &mut Status, observed: &Observed<'_>) -> Vec<PendingEvent> {
    let mut replaced = status.rollout.iter().flat_map(|rollout| &rollout.replaced);
    let proven =
        replaced.find(|revision| observed.selection.policy.accepts_replaced(tally(revision, observed)));
    match proven.cloned() {
        Some(proven) => status.accept_replaced(&proven),
        None => Vec::new(),
    }
}

/// How the sites that follow the Release stand to a revision. Those that have gone on to a later one do not count.
fn tally(revision: &Revision, observed: &Observed<'_>) -> Tally {
    let (key, none) = (revision.key(), SiteSummary::default());
    let mut tally = Tally::default();
    for (_, state) in observed.selected() {
        if state.nodes.is_empty() || observed.is_held_or_pinned(state) {
            continue;
        }
        let summary = state.summary.as_ref().unwrap_or(&none);
        let is_later = |version: &String| compare_versions(version, &revision.bundle.version).is_gt();
        if summary.running.as_ref() == Some(&key) {
            tally.succeeded += 1;
        } else if summary.failures.iter().any(|(failed, _)| *failed == key) {
            tally.failed += 1;
        } else if !summary.version.as_ref().is_some_and(is_later) {
            tally.behind += 1;
            tally.behind_and_online += usize::from(state.is_online());
        }
    }
    tally
}

/// Names the sites that are ahead, and the way on. A restore may have lost the labels that selected one.
fn record_ahead(rollout: &mut Rollout, observed: &Observed<'_>) {
    let ahead = observed
        .sites
        .iter()
        .filter_map(|(name, state)| Some((name.clone(), observed.reported(state)?.clone())));
    rollout.ahead = ahead.collect();
    let is_selected = |name: &String| observed.selected().any(|(selected, _)| selected == name);
    let named = rollout.ahead.iter().take(MAX_NAMED).map(|(name, version)| {
        let is_held = observed.sites.get(name).is_some_and(|state| state.site.is_held);
        let remark = match (is_selected(name), is_held) {
            (false, _) => " and is not selected",
            (true, true) => " and is held: check its variables, and then remove the hold",
            (true, false) => "",
        };
        format!("{name} runs version {version}{remark}")
    });
    let mut named = Vec::from_iter(named).join(", ");
    if rollout.ahead.len() > MAX_NAMED {
        named = format!("{named}, and {} more", rollout.ahead.len() - MAX_NAMED);
    }
    rollout.ahead_message = rollout.ahead.first_key_value().map(|(site, version)| {
        let (namespace, release) = (sampan_api::sites::namespace(site), observed.release);
        format!(
            "sites are ahead of the restored database, and stay as they are ({named}): apply that bundle or a newer one, \
             or let a site go back with 'kubectl annotate namespace {namespace} {DOWNGRADE_PREFIX}{release}={version}'"
        )
    });
}

/// Records the variables of the sites that have missed the time limit. A change of them allows another attempt.
fn record_late(rollout: &mut Rollout, observed: &Observed<'_>) {
    let late = rollout.waves.late();
    rollout.late.retain(|name, _| late.contains(name));
    for (name, state) in late.iter().filter_map(|name| observed.sites.get_key_value(name)) {
        rollout.late.entry(name.clone()).or_insert_with(|| state.variables_key());
    }
}

/// Whether a site that runs the newest revision is online and not ready.
fn is_unready(member: &Member<'_>, observed: &Observed<'_>) -> bool {
    let summary = observed.sites.get(member.name).and_then(|state| state.summary.as_ref());
    member.progress == Progress::Succeeded
        && member.is_online
        && summary.is_some_and(|summary| !summary.is_ready)
}

fn count(rollout: &Rollout, members: &[Member<'_>], observed: &Observed<'_>) -> SiteCounts {
    let mut counts = SiteCounts { total: members.len(), ..SiteCounts::default() };
    let has_no_node =
        |member: &Member<'_>| observed.sites.get(member.name).is_none_or(|state| state.nodes.is_empty());
    for member in members {
        counts.not_ready += usize::from(is_unready(member, observed));
        match member.progress {
            // Its objects are those of the revision, but nothing runs them.
            Progress::Succeeded if has_no_node(member) => counts.offline += 1,
            Progress::Succeeded => counts.updated += 1,
            Progress::Excluded => counts.held += 1,
            Progress::Failed(_) => counts.failed += 1,
            _ if rollout.waves.has_failed(member.name) => counts.failed += 1,
            _ if !member.is_online => counts.offline += 1,
            Progress::Working => counts.updating += 1,
            Progress::Pending => {}
        }
    }
    counts
}

/// How many sites that are online have not applied the bundle since it was last offered again.
fn count_repairing(rollout: &Rollout, members: &[Member<'_>], observed: &Observed<'_>) -> usize {
    let is_behind = |state: &SiteState| {
        !observed.is_held_or_pinned(state)
            && state.summary.as_ref().is_some_and(|it| it.repairs < rollout.repairs)
    };
    let online = members.iter().filter(|member| member.is_online);
    online.filter(|member| observed.sites.get(member.name).is_some_and(is_behind)).count()
}

/// Such as `16 of 20 sites, 3 offline, 1 failed (shop-7)`.
fn describe(counts: SiteCounts, members: &[Member<'_>], observed: &Observed<'_>) -> String {
    let failed = members.iter().find(|member| matches!(member.progress, Progress::Failed(_)));
    let unready = members.iter().find(|member| is_unready(member, observed));
    let is_ahead = |member: &&Member<'_>| {
        let state = observed.sites.get(member.name);
        member.progress == Progress::Excluded && state.is_some_and(|state| observed.reported(state).is_some())
    };
    let ahead = members.iter().filter(is_ahead).count();
    let parts = [
        (counts.not_ready, "not ready", unready),
        (counts.updating, "updating", None),
        (counts.offline, "offline", None),
        (counts.held - ahead, "held or pinned", None),
        (ahead, "ahead", None),
        (counts.failed, "failed", failed),
    ];
    let parts =
        parts.into_iter().filter(|(count, ..)| *count > 0).map(|(count, state, example)| match example {
            Some(member) => {
                format!(", {count} {state} ({}{})", member.name, if count > 1 { ", …" } else { "" })
            }
            None => format!(", {count} {state}"),
        });
    format!("{} of {} sites{}", counts.updated, counts.total, String::from_iter(parts))
}

/// Records the bundles and variables that any site may need, so that no server deletes them.
fn record_needs(rollout: &mut Rollout, observed: &Observed<'_>) {
    let summaries = || observed.sites.values().filter_map(|state| state.summary.as_ref());
    let own = || rollout.before.iter().chain(&rollout.target);
    let pins: BTreeSet<&String> =
        observed.sites.values().filter_map(|state| state.site.pins.get(observed.release)).collect();
    let pinned = rollout.bundles.iter().filter(|bundle| pins.contains(&bundle.version));
    let bundles =
        summaries().flat_map(|summary| &summary.bundles).chain(own().map(|one| &one.bundle)).chain(pinned);
    let bundles: BTreeMap<_, _> = bundles.map(|bundle| ((&bundle.digest, &bundle.record), bundle)).collect();
    let variables = summaries().flat_map(|summary| &summary.variables).chain(own().map(|one| &one.variables));
    (rollout.bundles, rollout.variables) =
        (bundles.into_values().cloned().collect(), variables.cloned().collect());
}

/// What a site is told, by a status that [`decide`] has advanced.
pub(super) fn assign(status: &Status, observed: &Observed<'_>, name: &str, state: &SiteState) -> Assignment {
    let mut variables = state.site.variables.clone();
    variables.entry(NAME_VARIABLE.to_owned()).or_insert_with(|| name.to_owned());
    let resting = Assignment {
        is_selected: observed.selection.selector.matches(&state.site.labels),
        reported: observed.reported(state).cloned(),
        is_suspended: true,
        variables,
        time_zone: state.site.time_zone().map(str::to_owned),
        nodes: state.nodes.iter().map(|node| node.name.clone()).collect(),
        ..Assignment::default()
    };
    let Some(rollout) = status.rollout.as_ref().filter(|_| resting.is_selected) else {
        return Assignment {
            restriction: Some("the Release does not select the site".to_owned()),
            ..resting
        };
    };
    if state.site.is_held {
        return Assignment { restriction: Some("the site is held".to_owned()), ..resting };
    }
    let following = Assignment { is_suspended: observed.spec.suspend, ..resting };
    if let Some(version) = state.site.pins.get(observed.release) {
        let is_there =
            state.summary.as_ref().is_some_and(|summary| summary.version.as_ref() == Some(version));
        let wanted = find_version(status, rollout, version).filter(|_| !is_there);
        let lack = if is_there || wanted.is_some() { "" } else { ", which the servers do not have" };
        let restriction = Some(format!("the site is pinned to version {version}{lack}"));
        return Assignment { wanted, restriction, ..following };
    }
    let next = status.next.as_ref().map(|next| &next.revision);
    let target = next.filter(|next| rollout.is_for(next) && !observed.forbids_target(status, state));
    // Without a policy, nobody has chosen the time limit, and no later wave needs protection.
    let may_be_late = observed.spec.rollout_policy.is_none() && !rollout.waves.is_complete();
    let is_admitted = rollout.waves.admits(name)
        || rollout.late.get(name).is_some_and(|then| may_be_late || *then != state.variables_key());
    // Only its preparation shows whether a site at its data cap needs downloads, and so whether a wave can take it.
    let is_behind = target.zip(state.running()).is_some_and(|(target, running)| target.key() != *running);
    let awaits_wave = !is_admitted && !rollout.is_stopped && is_behind && state.is_capped();
    let candidate = target.filter(|_| is_admitted || awaits_wave).cloned();
    // A site goes back from a revision that the source has withdrawn only if downgrades are allowed.
    let is_withdrawn = next.is_none() && status.available.is_none() && status.variables_error.is_none();
    let ahead =
        if is_withdrawn && observed.spec.allow_downgrade { Vec::new() } else { status.ahead_of_good() };
    let has_nothing = status.current.is_none() && next.is_some() && candidate.is_none();
    let restriction = has_nothing.then(|| "the site waits for its wave".to_owned());
    Assignment {
        candidate,
        target: target.cloned(),
        awaits_wave,
        wanted: status.current.clone(),
        ahead,
        restriction,
        repairs: rollout.repairs,
        ..following
    }
}

/// The revision for a site that is pinned to a version. An old bundle gets the Release's present variables.
fn find_version(status: &Status, rollout: &Rollout, version: &str) -> Option<Revision> {
    let mut revisions = status.current.iter().chain(&rollout.target).chain(&rollout.before);
    revisions.find(|revision| revision.bundle.version == version).cloned().or_else(|| {
        let bundle = rollout.bundles.iter().find(|bundle| bundle.version == version)?.clone();
        Some(Revision { bundle, ..status.current.as_ref().or(status.newest())?.clone() })
    })
}
