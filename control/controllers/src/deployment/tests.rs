//! Rollouts from beginning to end: plans are applied to ReplicaSets whose pods start and stop in every
//! order, and the strategy's promises are checked at each step.

use std::collections::HashSet;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use serde_json::{Value, json};

use super::plan::{Observed, Plan, plan};
use super::sets::Set;

/// A deployment, its ReplicaSets, and a clock.
struct World {
    deployment: Deployment,
    sets: Vec<ReplicaSet>,
    now: Timestamp,
    made: usize,
}

impl World {
    fn new(spec: Value) -> Self {
        let mut full = json!({
            "replicas": 3, "progressDeadlineSeconds": 600, "revisionHistoryLimit": 10,
            "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "v1"}]}},
        });
        full.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        let deployment = json!({"metadata": {"name": "web", "uid": "d", "generation": 1}, "spec": full});
        let now = "2026-01-01T00:00:00Z".parse().unwrap();
        Self { deployment: serde_json::from_value(deployment).unwrap(), sets: Vec::new(), now, made: 0 }
    }

    /// Decides, and does what was decided.
    fn step(&mut self) -> Plan {
        self.now += SignedDuration::from_secs(1);
        let running = |set: &&ReplicaSet| set.status.as_ref().is_some_and(|status| status.replicas > 0);
        let running: HashSet<String> =
            self.sets.iter().filter(running).filter_map(|set| set.metadata.uid.clone()).collect();
        let sets = self.sets.iter().cloned().map(Arc::new).collect();
        let plan = plan(Observed {
            deployment: &self.deployment,
            sets,
            running,
            images: super::plan::Images::Present,
            clock: self.now.into(),
        });
        for set in &plan.write {
            self.write(set);
        }
        let gone: Vec<_> = plan.delete.iter().map(|set| set.metadata.name.clone()).collect();
        self.sets.retain(|set| !gone.contains(&set.metadata.name));
        if let Some(revision) = &plan.revision {
            let annotations = self.deployment.metadata.annotations.get_or_insert_default();
            annotations.insert(super::sets::REVISION.to_owned(), revision.clone());
        }
        if let Some(status) = &plan.status {
            self.deployment.status = Some(status.clone());
        }
        plan
    }

    fn write(&mut self, set: &Set) {
        if set.original.is_none() {
            let mut made = super::act::new_set(&self.deployment, set).unwrap();
            self.made += 1;
            made.metadata.uid = Some(format!("set-{}", self.made));
            made.metadata.creation_timestamp = Some(self.now.into());
            self.sets.push(made);
            return;
        }
        let held =
            self.sets.iter_mut().find(|held| held.metadata.name.as_deref() == Some(&set.name)).unwrap();
        held.metadata.annotations = Some(set.annotations.clone());
        held.spec.as_mut().unwrap().replicas = Some(set.replicas);
    }

    /// One pod somewhere comes up (if its template works) or goes; returns false if none does.
    fn pods_move(&mut self, broken: &str) -> bool {
        for set in &mut self.sets {
            let spec = set.spec.as_ref().unwrap();
            let wanted = spec.replicas.unwrap();
            let image = spec.template.as_ref().unwrap().spec.as_ref().unwrap().containers[0].image.clone();
            let works = image.as_deref() != Some(broken);
            let status = set.status.get_or_insert_default();
            status.observed_generation = set.metadata.generation;
            let available = status.available_replicas.unwrap_or_default();
            if status.replicas > wanted {
                status.replicas -= 1;
                status.available_replicas = Some(available.min(status.replicas));
            } else if status.replicas < wanted {
                status.replicas += 1;
            } else if works && available < status.replicas {
                status.available_replicas = Some(available + 1);
            } else {
                continue;
            }
            status.ready_replicas = status.available_replicas;
            return true;
        }
        false
    }

    fn set_image(&mut self, image: &str) {
        let spec = self.deployment.spec.as_mut().unwrap();
        spec.template.spec.as_mut().unwrap().containers[0].image = Some(image.to_owned());
        *self.deployment.metadata.generation.as_mut().unwrap() += 1;
    }

    fn spec(&mut self) -> &mut k8s_openapi::api::apps::v1::DeploymentSpec {
        *self.deployment.metadata.generation.as_mut().unwrap() += 1;
        self.deployment.spec.as_mut().unwrap()
    }

    fn sizes(&self) -> Vec<i32> {
        self.sets.iter().map(|set| set.spec.as_ref().unwrap().replicas.unwrap()).collect()
    }

    fn available(&self) -> i32 {
        self.sets.iter().filter_map(|set| set.status.as_ref()?.available_replicas).sum()
    }

    /// Goes on until nothing changes; after each step `check` sees the world.
    fn settle(&mut self, broken: &str, check: impl Fn(&Self)) {
        for _ in 0..1000 {
            let plan = self.step();
            check(self);
            let moved = self.pods_move(broken);
            check(self);
            if !moved && plan.write.is_empty() && plan.status.is_none() && plan.delete.is_empty() {
                return;
            }
        }
        panic!("no end: {:?}", self.sizes());
    }

    fn condition(&self, kind: &str) -> (String, String) {
        let status = self.deployment.status.clone().unwrap_or_default();
        let held = status.conditions.into_iter().flatten().find(|condition| condition.type_ == kind);
        held.map(|held| (held.status, held.reason.unwrap_or_default())).unwrap_or_default()
    }
}

fn of(status: &str, reason: &str) -> (String, String) {
    (status.to_owned(), reason.to_owned())
}

#[test]
fn of_two_sets_with_the_same_template_the_one_in_use_stays() {
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}});
    let mut world = World::new(json!({"strategy": strategy}));
    world.settle("", |_| {});
    world.set_image("v2");
    world.settle("", |_| {});
    world.sets[0].spec.as_mut().unwrap().template = Some(world.deployment.spec.clone().unwrap().template);
    world.settle("", |world| assert_eq!(world.sizes(), [0, 3]));
}

#[test]
fn only_for_edited_settings_a_pod_with_a_host_port_or_a_device_makes_room() {
    let port = json!({"name": "c", "ports": [{"containerPort": 1883, "hostPort": 1883}]});
    let device = json!({"name": "c", "resources": {"limits": {"sampan.dev/serial": "1"}}});
    let plain =
        json!({"name": "c", "ports": [{"containerPort": 1883}], "resources": {"limits": {"cpu": "1"}}});
    for (container, replicas, unavailable, new_image, left) in [
        (&port, 1, json!("25%"), "v1", 0),
        (&device, 3, json!("25%"), "v1", 2),
        (&port, 5, json!("25%"), "v1", 4),
        (&port, 1, json!(0), "v1", 1),
        (&port, 1, json!("25%"), "v2", 1),
        (&plain, 1, json!("25%"), "v1", 1),
    ] {
        let mut world = World::new(json!({
            "replicas": replicas,
            "strategy": {"rollingUpdate": {"maxUnavailable": unavailable}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [container]}},
        }));
        world.set_image("v1");
        world.settle("", |_| {});
        world.set_image(new_image);
        let annotations = [(sampan_kinds::pod_settings::HASH.to_owned(), "sub-paths=1".to_owned())];
        world.spec().template.metadata.get_or_insert_default().annotations = Some(annotations.into());
        // No new pod becomes available.
        world.settle(new_image, |_| {});
        assert_eq!(world.sizes()[0], left, "{container} {replicas} {unavailable} {new_image}");
    }
}

#[test]
fn a_rolling_update_keeps_to_its_limits() {
    for (replicas, surge, unavailable, most, least) in [
        (3, json!("25%"), json!("25%"), 4, 3),
        (10, json!(3), json!(2), 13, 8),
        (10, json!("100%"), json!(0), 20, 10),
        (4, json!(0), json!(1), 4, 3),
        (1, json!(1), json!(0), 2, 1),
    ] {
        let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}});
        let mut world = World::new(json!({"replicas": replicas, "strategy": strategy}));
        world.settle("", |_| {});
        assert_eq!(world.sizes(), [replicas]);
        assert_eq!(world.condition("Progressing"), of("True", "NewReplicaSetAvailable"));
        world.set_image("v2");
        world.settle("", |world| {
            assert!(world.sizes().iter().sum::<i32>() <= most, "{surge} {unavailable}: {:?}", world.sizes());
            let pods = world.sets.iter().filter_map(|set| Some(set.status.as_ref()?.replicas));
            assert!(pods.sum::<i32>() <= most, "{surge} {unavailable}");
            assert!(world.available() >= least, "{surge} {unavailable}: {:?}", world.sizes());
        });
        assert_eq!(world.sizes(), [0, replicas]);
        assert_eq!(world.condition("Available"), of("True", "MinimumReplicasAvailable"));
        assert_eq!(world.condition("Progressing"), of("True", "NewReplicaSetAvailable"));
    }
}

#[test]
fn a_rollout_that_is_scaled_and_switched_to_recreate_at_once_goes_on() {
    let mut world = World::new(json!({"replicas": 10}));
    world.settle("", |_| {});
    world.set_image("slow");
    world.settle("slow", |_| {});
    world.spec().replicas = Some(4);
    world.spec().strategy = serde_json::from_value(json!({"type": "Recreate"})).unwrap();
    world.settle("", |_| {});
    assert_eq!(world.sizes(), [0, 4]);
}

#[test]
fn a_template_that_does_not_work_leaves_the_old_pods_and_times_out() {
    let mut world = World::new(json!({"replicas": 10}));
    world.settle("", |_| {});
    world.set_image("bad");
    world.settle("bad", |world| assert!(world.available() >= 8));
    assert_eq!(world.sizes(), [8, 5]);
    assert_eq!(world.condition("Progressing"), of("True", "ReplicaSetUpdated"));
    let wait = world.step().again.unwrap();
    assert!(wait.as_secs() > 500, "{wait:?}");
    world.now += SignedDuration::from_secs(600);
    world.step();
    assert_eq!(world.condition("Progressing"), of("False", "ProgressDeadlineExceeded"));
    // Undone, and whole again.
    world.set_image("v1");
    world.settle("bad", |world| assert!(world.available() >= 8));
    assert_eq!(world.sizes(), [10, 0]);
    assert_eq!(world.condition("Progressing"), of("True", "NewReplicaSetAvailable"));
    assert_eq!(world.deployment.metadata.annotations.as_ref().unwrap()[super::sets::REVISION], "3");
}

#[test]
fn recreate_ends_all_old_pods_before_it_makes_new_ones() {
    let mut world = World::new(json!({"strategy": {"type": "Recreate"}}));
    world.settle("", |_| {});
    world.set_image("v2");
    world.settle("", |world| {
        let there: Vec<_> =
            world.sets.iter().filter(|set| set.status.as_ref().is_some_and(|s| s.replicas > 0)).collect();
        assert!(there.len() <= 1);
    });
    assert_eq!(world.sizes(), [0, 3]);
}

#[test]
fn scaling_in_the_middle_of_a_rollout_keeps_the_proportions() {
    // From Kubernetes' own cases: sizes before (old, new), the deployment's before and after, expected.
    for (old, new, before, after, expected) in [
        (10, 0, 10, 12, vec![12, 0]),
        (5, 5, 10, 20, vec![10, 10]),
        (8, 5, 10, 5, vec![5, 3]),
        (2, 8, 10, 0, vec![0, 0]),
        (6, 4, 10, 15, vec![9, 6]),
    ] {
        let surge = if old + new > before { 3 } else { 0 };
        let strategy =
            json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": 2}});
        let mut world = World::new(json!({"replicas": before, "strategy": strategy}));
        world.settle("", |_| {});
        world.set_image("v2");
        world.step();
        for (set, size) in world.sets.iter_mut().zip([old, new]) {
            let mut changed = Set::of(Arc::new(set.clone()));
            changed.resize(size, before, surge);
            set.metadata.annotations = Some(changed.annotations);
            set.spec.as_mut().unwrap().replicas = Some(size);
        }
        world.spec().replicas = Some(after);
        world.step();
        assert_eq!(world.sizes(), expected, "{old} {new} {before} {after}");
    }
}

#[test]
fn a_paused_deployment_is_scaled_but_not_rolled_out() {
    let mut world = World::new(json!({}));
    world.settle("", |_| {});
    world.spec().paused = Some(true);
    world.set_image("v2");
    world.settle("", |_| {});
    assert_eq!(world.sizes(), [3]);
    assert_eq!(world.condition("Progressing"), of("Unknown", "DeploymentPaused"));
    world.spec().replicas = Some(5);
    world.settle("", |_| {});
    assert_eq!(world.sizes(), [5]);
    world.spec().paused = None;
    world.step();
    assert_eq!(world.condition("Progressing").0, "True");
    world.settle("", |_| {});
    assert_eq!(world.sizes(), [0, 5]);
}

#[test]
fn old_replica_sets_are_kept_up_to_the_limit() {
    let mut world = World::new(json!({"revisionHistoryLimit": 2}));
    for image in ["v1", "v2", "v3", "v4", "v5"] {
        world.set_image(image);
        world.settle("", |_| {});
    }
    let revisions: Vec<_> = world
        .sets
        .iter()
        .map(|set| set.metadata.annotations.as_ref().unwrap()[super::sets::REVISION].clone())
        .collect();
    assert_eq!(revisions, ["3", "4", "5"]);
}

#[test]
fn nothing_is_written_once_all_is_as_it_should_be() {
    let mut world = World::new(json!({}));
    world.settle("", |_| {});
    let plan = world.step();
    assert!(plan.write.is_empty() && plan.status.is_none() && plan.revision.is_none());
    assert_eq!(plan.again, None);
}

#[test]
fn a_pause_leaves_a_rollout_that_is_stuck_as_it_is() {
    let mut world = World::new(json!({"replicas": 1}));
    world.settle("", |_| {});
    world.set_image("bad");
    world.settle("bad", |_| {});
    assert_eq!(world.sizes(), [1, 1]);
    world.spec().paused = Some(true);
    world.settle("bad", |world| assert_eq!(world.available(), 1));
    assert_eq!(world.sizes(), [1, 1]);
}
