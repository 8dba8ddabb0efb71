//! A Deployment on a node that stands in for this controller.

use std::collections::HashSet;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, ReplicaSetStatus};

use super::limits::Limits;
use super::plan::{Images, Observed, plan};
use super::sets::Set;
use super::template;
use crate::ownership::controller_of;
use crate::stand_in::{DeploymentShare, Scene};
use crate::{pods, replicas};

/// The set with the Deployment's template.
pub(crate) fn newest<'a>(
    deployment: &Deployment,
    sets: &'a [Arc<ReplicaSet>],
) -> Option<&'a Arc<ReplicaSet>> {
    let wanted = &deployment.spec.as_ref()?.template;
    let has_template = |set: &&Arc<ReplicaSet>| {
        let held = set.spec.as_ref().and_then(|spec| spec.template.as_ref());
        held.is_some_and(|held| template::same(held, wanted))
    };
    sets.iter().filter(has_template).max_by_key(|set| Set::of(Arc::clone(set)).revision())
}

/// Whether old and new pods may run side by side.
pub(crate) fn is_rolling(deployment: &Deployment) -> bool {
    Limits::of(deployment).rolling
}

/// Whether an update may run more pods than are wanted.
pub(crate) fn may_surge(deployment: &Deployment) -> bool {
    Limits::of(deployment).surge > 0
}

/// Carries out one plan of the Deployment, and then one of each ReplicaSet.
pub(crate) fn step(share: &mut DeploymentShare, scene: &mut Scene<'_>) {
    let Some((last, old)) = share.sets.split_last() else { return };
    let mut deployment = share.deployment.clone();
    let template = last.spec.as_ref().and_then(|spec| spec.template.clone());
    deployment.spec.get_or_insert_default().template = template.unwrap_or_default();
    // An update that the servers have begun has no old replicas left, and ends in any case.
    let has_old_replicas =
        old.iter().any(|set| set.spec.as_ref().is_some_and(|spec| spec.replicas != Some(0)));
    let may_go_on = if is_rolling(&deployment) { scene.is_supplied } else { scene.may_stop_old_pods };
    let images = if has_old_replicas && !may_go_on { Images::Awaited } else { Images::Present };

    let mut sets: Vec<Arc<ReplicaSet>> = share.sets.iter().map(|set| observed(set, scene)).collect();
    let mut running = HashSet::new();
    for pod in scene.all_pods().iter().filter(|pod| !pods::has_ended(pod)) {
        let owner = controller_of(&pod.metadata).map(|owner| owner.uid.clone());
        let is_known = share.sets.iter().any(|set| set.metadata.uid == owner);
        if !is_known && scene.is_restored {
            // It is a pod of the version from which the node has gone back.
            scene.end(pod);
            let mut abandoned = ReplicaSet::default();
            abandoned.metadata.uid.clone_from(&owner);
            abandoned.spec.get_or_insert_default().replicas = Some(0);
            sets.push(observed(&abandoned, scene));
        }
        running.extend(owner);
    }

    let plan = plan(Observed { deployment: &deployment, sets, running, images, clock: scene.clock.clone() });
    for planned in plan.write {
        let set = share.sets.iter_mut().find(|set| set.metadata.name.as_ref() == Some(&planned.name));
        if let Some(spec) = set.and_then(|set| set.spec.as_mut()) {
            spec.replicas = Some(planned.replicas);
        }
    }
    for set in &share.sets {
        replicas::alone::step(set, scene);
    }
}

/// A set with the status that its controller would write now.
fn observed(set: &ReplicaSet, scene: &mut Scene<'_>) -> Arc<ReplicaSet> {
    let (status, again) = replicas::alone::status_of(set, scene);
    scene.again(again);
    let status = ReplicaSetStatus {
        replicas: status.replicas,
        ready_replicas: Some(status.ready),
        available_replicas: Some(status.available),
        ..ReplicaSetStatus::default()
    };
    Arc::new(ReplicaSet { status: Some(status), ..set.clone() })
}
