//! A set of equal pods on a node that stands in for this controller.

use std::collections::HashMap;
use std::time::Duration;

use super::Replicated;
use super::act::new_pod;
use super::plan::{Observed, Plan, plan};
use super::status::{Outcome, Status, status};
use crate::stand_in::Scene;

fn plan_for<K: Replicated>(set: &K, scene: &Scene<'_>) -> Plan {
    plan(Observed {
        uid: set.meta().uid.as_deref().unwrap_or_default(),
        deleting: false,
        spec: &set.spec(),
        pods: scene.pods_of(set.meta()),
        current: true,
        on_node: HashMap::new(),
        now: scene.clock.now(),
    })
}

/// Carries out one plan.
pub(crate) fn step<K: Replicated>(set: &K, scene: &mut Scene<'_>) {
    let plan = plan_for(set, scene);
    if let Some(template) = set.spec().template {
        for _ in 0..plan.create {
            scene.create(set, new_pod(set, template));
        }
    }
    for pod in &plan.delete {
        scene.delete(set, pod);
    }
}

/// The status that the set has by its pods, and when that changes by time alone.
pub(crate) fn status_of<K: Replicated>(set: &K, scene: &Scene<'_>) -> (Status, Option<Duration>) {
    let replicas = plan_for(set, scene).replicas;
    status(&Status::default(), &set.spec(), &replicas, &Outcome::NotTried, scene.clock.now())
}
