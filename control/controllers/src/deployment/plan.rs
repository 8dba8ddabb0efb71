//! What a deployment's ReplicaSets should be: the newest has the deployment's template and grows,
//! the others shrink, as fast as the strategy lets them.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::{Deployment, DeploymentStatus, ReplicaSet};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use sampan_clock::Reading;

use super::limits::Limits;
use super::scale;
use super::sets::{REVISION, Set};
use super::status::{Stage, status};
use super::template;

/// The state that a plan is based on.
#[derive(Clone, Debug)]
pub(super) struct Observed<'a> {
    pub(super) deployment: &'a Deployment,
    /// Its ReplicaSets.
    pub(super) sets: Vec<Arc<ReplicaSet>>,
    /// UIDs of those that have pods which have not ended.
    pub(super) running: HashSet<String>,
    pub(super) images: Images,
    pub(super) clock: Reading,
}

/// Whether a rollout that stops all old pods at once may begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Images {
    /// Nothing has to be pulled first.
    Present,
    /// The old pods keep running until their nodes have the new images.
    Awaited,
}

/// What to do, in this order.
#[derive(Clone, Debug, Default)]
pub(super) struct Plan {
    /// ReplicaSets to make or to change.
    pub(super) write: Vec<Set>,
    /// ReplicaSets beyond the history limit.
    pub(super) delete: Vec<Arc<ReplicaSet>>,
    /// The revision to write down in the deployment.
    pub(super) revision: Option<String>,
    /// The deployment's status, if it changes.
    pub(super) status: Option<DeploymentStatus>,
    /// When to run again although nothing changes.
    pub(super) again: Option<Duration>,
}

pub(super) fn plan(observed: Observed<'_>) -> Plan {
    let Observed { deployment, sets, running, images, clock } = observed;
    let Some(spec) = &deployment.spec else { return Plan::default() };
    let limits = Limits::of(deployment);
    let mut old: Vec<Set> = sets.into_iter().map(Set::of).collect();
    old.sort_by(|a, b| a.age().cmp(&b.age()));
    let has_template = |set: &Set| {
        let template = set.original.as_ref().and_then(|set| set.spec.as_ref()?.template.as_ref());
        template.is_some_and(|held| template::same(held, &spec.template))
    };
    // Earlier versions told templates apart by empty fields, so several sets can have this one. The set with the highest
    // revision has the pods; among equals the oldest counts.
    let matching = old.iter().enumerate().filter(|(_, set)| has_template(set));
    let at = matching.min_by_key(|(_, set)| std::cmp::Reverse(set.revision())).map(|(at, _)| at);
    let mut newest = at.map(|at| old.remove(at));
    let mut plan = Plan::default();
    let mut stage = Stage::Idle;
    if deployment.metadata.deletion_timestamp.is_none() {
        let revision = old.iter().map(Set::revision).max().unwrap_or_default() + 1;
        if let Some(newest) = &mut newest {
            newest.make_newest(deployment, revision);
        }
        let was_scaled =
            |set: &Set| set.replicas > 0 && set.desired().is_some_and(|count| count != limits.replicas);
        let resized = newest.iter().chain(&old).any(was_scaled);
        if spec.paused == Some(true) || resized {
            scale::proportionally(&mut newest, &mut old, &limits);
        } else {
            stage = Stage::RollingOut;
            let make = || {
                let hash = template::hash(
                    &spec.template,
                    deployment.status.as_ref().and_then(|s| s.collision_count),
                );
                let name = deployment.metadata.name.as_deref().unwrap_or_default();
                let mut set = Set::new(sampan_readiness::replica_set_name(name, &hash));
                set.make_newest(deployment, revision);
                set.resize(0, limits.replicas, limits.surge);
                set
            };
            if images == Images::Awaited {
                // The empty set starts the rollout's deadline, and gives `kubectl rollout undo` a revision to leave.
                newest.get_or_insert_with(make);
            } else if limits.rolling {
                let limits =
                    if needs_room(&spec.template, &old) { Limits::making_room(deployment) } else { limits };
                scale::roll(newest.get_or_insert_with(make), &mut old, &limits);
            } else if scale::stop(&mut old, &running, &limits) {
                let newest = newest.get_or_insert_with(make);
                if newest.replicas != limits.replicas {
                    newest.resize(limits.replicas, limits.replicas, limits.surge);
                }
            }
        }
        plan.delete = history_to_delete(deployment, &old);
    }
    let (new_status, again) = status(deployment, &limits, stage, newest.as_ref(), &old, &clock);
    plan.again = again;
    plan.status = (deployment.status.as_ref() != Some(&new_status)).then_some(new_status);
    let revision = newest.as_ref().and_then(|set| set.annotations.get(REVISION)).cloned();
    let held = deployment.metadata.annotations.as_ref().and_then(|all| all.get(REVISION));
    plan.revision = revision.filter(|revision| held != Some(revision));
    plan.write = newest.into_iter().chain(old).filter(Set::is_changed).collect();
    plan
}

/// Whether the update only brings edited settings to pods beside which a new one may not fit. Kubernetes starts no such
/// update, so nobody has had a reason to choose a strategy for it.
fn needs_room(wanted: &PodTemplateSpec, old: &[Set]) -> bool {
    let in_use = old.iter().filter(|set| set.replicas > 0);
    let mut templates = in_use.filter_map(|set| set.original.as_ref()?.spec.as_ref()?.template.as_ref());
    template::is_exclusive(wanted) && templates.all(|held| template::same_but_for_settings(held, wanted))
}

/// Old ReplicaSets beyond `revisionHistoryLimit`, once the deployment does not need them for a rollout.
fn history_to_delete(deployment: &Deployment, old: &[Set]) -> Vec<Arc<ReplicaSet>> {
    let Some(spec) = &deployment.spec else { return Vec::new() };
    let Some(limit) = spec.revision_history_limit.and_then(|limit| usize::try_from(limit).ok()) else {
        return Vec::new();
    };
    let replicas = spec.replicas.unwrap_or(1);
    let complete = deployment.status.as_ref().is_some_and(|status| {
        status.updated_replicas.unwrap_or_default() == replicas
            && status.replicas.unwrap_or_default() == replicas
            && status.available_replicas.unwrap_or_default() == replicas
            && status.observed_generation >= deployment.metadata.generation
    });
    if !complete && spec.paused != Some(true) {
        return Vec::new();
    }
    let mut old: Vec<&Set> = old.iter().collect();
    old.sort_by_key(|set| (set.revision(), set.age()));
    let too_many = old.len().saturating_sub(limit);
    old.into_iter()
        .take(too_many)
        .filter(|set| set.is_spent())
        .filter_map(|set| set.original.clone())
        .collect()
}
