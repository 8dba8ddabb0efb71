//! The sizes of a deployment's ReplicaSets: when it is scaled, and step by step in a rollout.

use std::collections::HashSet;

use super::limits::Limits;
use super::sets::Set;

/// One step of a rolling update: the newest set grows as far as the surge allows, the others shrink
/// as far as enough pods stay available.
pub(super) fn roll(newest: &mut Set, old: &mut [Set], limits: &Limits) {
    // A set that was scaled down has made room only when it has deleted its pods.
    let old_pods = sum(old, |set| set.replicas.max(set.actual()));
    let room = match old.iter().all(Set::is_observed) {
        true => {
            (i64::from(limits.replicas) + i64::from(limits.surge) - i64::from(newest.replicas) - old_pods)
                .max(0)
        }
        false => 0,
    };
    let grown = limits.replicas.min(clamped(i64::from(newest.replicas) + room));
    if grown != newest.replicas {
        newest.resize(grown, limits.replicas, limits.surge);
    }
    // New pods that are not available yet are missing as long as old ones cover for them.
    let covering = sum(old, |set| set.replicas) + i64::from(newest.remaining_available());
    let mut spare = clamped(covering - i64::from(limits.min_available()));
    // First pods that take no requests, or they would hold up the rollout.
    for set in old.iter_mut() {
        let broken = (set.replicas - set.remaining_available()).min(spare);
        spare -= shrink(set, broken, limits);
    }
    let available = i64::from(newest.remaining_available()) + sum(old, Set::remaining_available);
    let mut spare = spare.min(clamped(available - i64::from(limits.min_available())));
    for set in old {
        let working = set.replicas.min(spare);
        spare -= shrink(set, working, limits);
    }
}

/// Each set may have the largest number that an `i32` holds.
fn sum(sets: &[Set], count: fn(&Set) -> i32) -> i64 {
    sets.iter().map(|set| i64::from(count(set))).sum()
}

fn clamped(count: i64) -> i32 {
    i32::try_from(count).unwrap_or(if count < 0 { i32::MIN } else { i32::MAX })
}

/// Takes pods from a set; returns how many.
fn shrink(set: &mut Set, by: i32, limits: &Limits) -> i32 {
    if by <= 0 {
        return 0;
    }
    set.resize(set.replicas - by, limits.replicas, limits.surge);
    by
}

/// Stops all old pods; returns whether none runs any more.
pub(super) fn stop(old: &mut [Set], running: &HashSet<String>, limits: &Limits) -> bool {
    for set in old.iter_mut().filter(|set| set.replicas > 0) {
        set.resize(0, limits.replicas, limits.surge);
    }
    old.iter().all(|set| {
        let uid = set.original.as_ref().and_then(|set| set.metadata.uid.as_deref()).unwrap_or_default();
        set.actual() == 0 && set.is_observed() && !running.contains(uid)
    })
}

/// Brings the sets to the deployment's size without furthering a rollout: each keeps its share.
pub(super) fn proportionally(newest: &mut Option<Set>, old: &mut [Set], limits: &Limits) {
    let saturated = newest.as_ref().is_some_and(|set| {
        set.replicas == limits.replicas
            && set.desired() == Some(limits.replicas)
            && set.available() == limits.replicas
    });
    let mut active: Vec<&mut Set> =
        newest.iter_mut().chain(old.iter_mut()).filter(|set| set.replicas > 0).collect();
    match active.as_mut_slice() {
        // None has pods: the newest gets them.
        [] => {
            let latest = newest.as_mut().or_else(|| old.iter_mut().max_by(|a, b| a.age().cmp(&b.age())));
            if let Some(set) = latest.filter(|set| set.replicas != limits.replicas) {
                set.resize(limits.replicas, limits.replicas, limits.surge);
            }
        }
        [only] => only.resize(limits.replicas, limits.replicas, limits.surge),
        // The newest has all that are wanted: others were adopted.
        _ if saturated => {
            for set in old.iter_mut().filter(|set| set.replicas > 0) {
                set.resize(0, limits.replicas, limits.surge);
            }
        }
        several if limits.rolling => spread(several, limits),
        // `Recreate` is about to stop the old ones: they only note the new size, so that the rollout goes on.
        several => several.iter_mut().for_each(|set| set.resize(set.replicas, limits.replicas, limits.surge)),
    }
}

/// Gives each set its share of what is added or taken away; the largest gets the rest.
fn spread(sets: &mut [&mut Set], limits: &Limits) {
    let allowed = if limits.replicas > 0 { limits.replicas.saturating_add(limits.surge) } else { 0 };
    let to_add = i64::from(allowed) - sets.iter().map(|set| i64::from(set.replicas)).sum::<i64>();
    let by_size = Set::by_size(to_add > 0);
    sets.sort_by(|a, b| by_size(a, b));
    let mut added = 0;
    let mut sizes: Vec<i32> = Vec::with_capacity(sets.len());
    for set in sets.iter() {
        let rest = to_add - added;
        let share = i64::from(share(set, limits, allowed));
        let share = if to_add > 0 { share.min(rest) } else { share.max(rest) };
        let share = if to_add == 0 || rest == 0 { 0 } else { share };
        added += share;
        sizes.push(clamped(i64::from(set.replicas) + share));
    }
    if let Some(largest) = sizes.first_mut() {
        *largest = clamped(i64::from(*largest) + to_add - added).max(0);
    }
    for (set, size) in sets.iter_mut().zip(sizes) {
        set.resize(size, limits.replicas, limits.surge);
    }
}

/// How much a set would grow (or shrink) if it kept its part of the whole.
fn share(set: &Set, limits: &Limits, allowed: i32) -> i32 {
    if limits.replicas == 0 {
        return -set.replicas;
    }
    let whole = set.max().filter(|max| *max > 0).unwrap_or(allowed);
    let size = f64::from(set.replicas) * f64::from(allowed) / f64::from(whole);
    // Pods are counted in i32, and the share of a whole is not larger.
    #[allow(clippy::cast_possible_truncation)]
    let size = size.round() as i32;
    size - set.replicas
}
