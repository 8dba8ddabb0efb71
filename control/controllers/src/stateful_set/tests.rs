//! Stateful sets from beginning to end: pods start in every order, and each step keeps to the set's rules.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetStatus};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use sampan_client::CachedPod;
use serde_json::{Value, json};

use super::identity::{NAME_LABEL, ordinal};
use super::plan::{Observed, Plan, Revision, plan};
use crate::history::HASH_LABEL;

struct World {
    set: StatefulSet,
    current: Revision,
    update: Revision,
    pods: Vec<CachedPod>,
    claims: Vec<PersistentVolumeClaim>,
    now: Timestamp,
    made: usize,
}

fn revision(name: &str) -> Revision {
    let template: PodTemplateSpec =
        serde_json::from_value(json!({"metadata": {"labels": {"app": "db"}}, "spec": {"containers": [{"name": "c", "image": name}]}}))
            .unwrap();
    Revision { name: name.to_owned(), template }
}

impl World {
    fn new(change: Value) -> Self {
        let mut spec = json!({"replicas": 3, "serviceName": "db", "selector": {"matchLabels": {"app": "db"}}, "template": {},
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
        spec.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        let set = json!({"metadata": {"name": "db", "uid": "db"}, "spec": spec});
        let now = "2026-01-01T00:00:00Z".parse().unwrap();
        Self {
            set: serde_json::from_value(set).unwrap(),
            current: revision("v1"),
            update: revision("v1"),
            pods: Vec::new(),
            claims: Vec::new(),
            now,
            made: 0,
        }
    }

    /// Decides, and does what was decided; deleted pods disappear at once, and so do claims that they own.
    fn step(&mut self) -> Plan {
        self.now += SignedDuration::from_secs(1);
        let held =
            self.claims.iter().map(|claim| (claim.metadata.name.clone().unwrap(), Arc::new(claim.clone())));
        let plan = plan(Observed {
            set: &self.set,
            current: &self.current,
            update: &self.update,
            pods: self.pods.iter().cloned().map(Arc::new).collect(),
            share: None,
            waiting: &Default::default(),
            claims: held.collect(),
            now: self.now,
        });
        for change in &plan.own {
            let claim = self
                .claims
                .iter_mut()
                .find(|claim| claim.metadata.name == change.claim.metadata.name)
                .unwrap();
            let owners = claim.metadata.owner_references.get_or_insert_default();
            owners.retain(|owner| !change.remove.contains(&owner.uid));
            owners.extend(change.add.clone());
        }
        self.claims.extend(plan.claims.iter().cloned());
        for pod in &plan.create {
            let mut pod = pod.clone();
            self.made += 1;
            pod.metadata.uid = Some(format!("pod-{}", self.made));
            pod.metadata.creation_timestamp = Some(Time(self.now));
            self.pods.push(pod.into());
        }
        for pod in &plan.delete {
            self.end(pod);
        }
        if plan.status.current_revision.as_deref() == Some(&self.update.name) {
            self.current = self.update.clone();
        }
        plan
    }

    fn end(&mut self, pod: &CachedPod) {
        self.pods.retain(|held| held.metadata.uid != pod.metadata.uid);
        let owned = |claim: &PersistentVolumeClaim| {
            claim
                .metadata
                .owner_references
                .iter()
                .flatten()
                .any(|owner| Some(&owner.uid) == pod.metadata.uid.as_ref())
        };
        self.claims.retain(|claim| !owned(claim));
    }

    fn start_one(&mut self, broken: &str) -> bool {
        let works = |pod: &CachedPod| pod.metadata.labels.as_ref().unwrap()[HASH_LABEL] != broken;
        let Some(pod) = self.pods.iter_mut().find(|pod| pod.status.is_none() && works(pod)) else {
            return false;
        };
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": self.now.to_string()});
        pod.status =
            Some(serde_json::from_value(json!({"phase": "Running", "conditions": [ready]})).unwrap());
        true
    }

    fn settle(&mut self, broken: &str, check: impl Fn(&Self)) -> StatefulSetStatus {
        for _ in 0..200 {
            let plan = self.step();
            check(self);
            if !self.start_one(broken) && plan.create.is_empty() && plan.delete.is_empty() {
                return plan.status;
            }
            check(self);
        }
        panic!("no end: {:?}", self.ordinals());
    }

    fn ordinals(&self) -> Vec<u32> {
        let mut all: Vec<_> = self.pods.iter().filter_map(|pod| ordinal(&self.set, pod)).collect();
        all.sort_unstable();
        all
    }

    fn ready(&self) -> usize {
        self.pods.iter().filter(|pod| pod.status.is_some()).count()
    }

    /// Which revision each pod has, by number.
    fn revisions(&self) -> Vec<String> {
        let mut pods: Vec<_> = self.pods.iter().collect();
        pods.sort_by_key(|pod| ordinal(&self.set, pod));
        pods.iter().map(|pod| pod.metadata.labels.as_ref().unwrap()[HASH_LABEL].clone()).collect()
    }

    fn claims(&self) -> Vec<&str> {
        self.claims.iter().filter_map(|claim| claim.metadata.name.as_deref()).collect()
    }

    fn spec(&mut self) -> &mut k8s_openapi::api::apps::v1::StatefulSetSpec {
        self.set.spec.as_mut().unwrap()
    }
}

#[test]
fn pods_come_one_after_another_with_names_and_volumes_of_their_own() {
    let mut world = World::new(json!({}));
    let status = world.settle("", |world| assert!(world.pods.len() - world.ready() <= 1));
    assert_eq!(
        (world.ordinals(), world.claims()),
        (vec![0, 1, 2], vec!["data-db-0", "data-db-1", "data-db-2"])
    );
    assert_eq!(
        (status.ready_replicas, status.current_replicas, status.updated_replicas),
        (Some(3), Some(3), Some(3))
    );
    let pod = &world.pods[1];
    let spec = pod.spec.as_ref().unwrap();
    assert_eq!((spec.hostname.as_deref(), spec.subdomain.as_deref()), (Some("db-1"), Some("db")));
    let claim = spec.volumes.as_ref().unwrap()[0].persistent_volume_claim.as_ref().unwrap();
    assert_eq!(claim.claim_name, "data-db-1");
    assert_eq!(pod.metadata.labels.as_ref().unwrap()[NAME_LABEL], "db-1");
}

#[test]
fn pods_go_from_the_highest_number_on_and_leave_their_volumes() {
    let mut world = World::new(json!({}));
    world.settle("", |_| {});
    world.spec().replicas = Some(1);
    world.step();
    assert_eq!(world.ordinals(), [0, 1]);
    world.settle("", |_| {});
    assert_eq!((world.ordinals(), world.claims().len()), (vec![0], 3));
    world.spec().ordinals = Some(serde_json::from_value(json!({"start": 5})).unwrap());
    world.settle("", |_| {});
    assert_eq!(world.ordinals(), [5]);
}

#[test]
fn volumes_go_with_pods_or_with_the_set_where_that_is_asked_for() {
    let policy =
        json!({"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete", "whenDeleted": "Delete"}});
    let mut world = World::new(policy);
    world.settle("", |_| {});
    let owner = |world: &World| world.claims[0].metadata.owner_references.as_ref().unwrap()[0].uid.clone();
    assert_eq!(owner(&world), "db");
    world.spec().replicas = Some(1);
    world.settle("", |_| {});
    assert_eq!((world.claims(), owner(&world)), (vec!["data-db-0"], "db".to_owned()));
}

#[test]
fn a_claim_that_another_object_controls_gets_no_further_owner() {
    let mut world = World::new(json!({"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}}));
    let owners =
        json!([{"apiVersion": "a.example/v1", "kind": "Boat", "name": "b", "uid": "b", "controller": true}]);
    let claim = json!({"metadata": {"name": "data-db-0", "ownerReferences": owners}});
    world.claims.push(serde_json::from_value(claim).unwrap());
    world.settle("", |_| {});
    assert_eq!(json!(world.claims[0].metadata.owner_references), owners);
}

#[test]
fn parallel_sets_do_not_wait() {
    let mut world = World::new(json!({"podManagementPolicy": "Parallel"}));
    world.step();
    assert_eq!(world.ordinals(), [0, 1, 2]);
    world.settle("", |_| {});
    world.spec().replicas = Some(0);
    world.step();
    assert!(world.pods.is_empty());
}

#[test]
fn a_new_template_takes_over_from_the_highest_number_on() {
    for (most, least) in [(json!(1), 2), (json!(2), 1), (json!("50%"), 1), (Value::Null, 2)] {
        let strategy =
            json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 0, "maxUnavailable": most}});
        let mut world = World::new(json!({"updateStrategy": strategy, "podManagementPolicy": "Parallel"}));
        world.settle("", |_| {});
        world.update = revision("v2");
        world.step();
        assert_eq!(world.revisions()[0], "v1");
        let status =
            world.settle("", |world| assert!(world.ready() >= least, "{most}: {:?}", world.revisions()));
        assert_eq!(world.revisions(), ["v2"; 3]);
        assert_eq!((status.current_revision.as_deref(), status.updated_replicas), (Some("v2"), Some(3)));
    }
}

#[test]
fn a_partition_keeps_the_old_template_below_it() {
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 2}});
    let mut world = World::new(json!({"updateStrategy": strategy}));
    world.settle("", |_| {});
    world.update = revision("v2");
    let status = world.settle("", |_| {});
    assert_eq!(world.revisions(), ["v1", "v1", "v2"]);
    assert_eq!((status.current_revision.as_deref(), status.current_replicas), (Some("v1"), Some(2)));
    // One below it that is lost comes back as it was.
    let lost = world.pods.iter().find(|pod| ordinal(&world.set, pod) == Some(0)).unwrap().clone();
    world.end(&lost);
    world.settle("", |_| {});
    assert_eq!(world.revisions(), ["v1", "v1", "v2"]);
}

#[test]
fn on_delete_leaves_pods_until_they_are_deleted() {
    let mut world = World::new(json!({"updateStrategy": {"type": "OnDelete"}}));
    world.settle("", |_| {});
    world.update = revision("v2");
    world.settle("", |_| {});
    assert_eq!(world.revisions(), ["v1"; 3]);
    let deleted = world.pods[1].clone();
    world.end(&deleted);
    world.settle("", |_| {});
    assert_eq!(world.revisions(), ["v1", "v2", "v1"]);
    assert_eq!(world.step().status.current_revision.unwrap(), "v1");
    world.pods.clear();
    world.settle("", |_| {});
    assert_eq!(world.step().status.current_revision.unwrap(), "v2");
}

#[test]
fn a_template_that_does_not_work_stops_at_the_first_pod() {
    let mut world = World::new(json!({}));
    world.settle("", |_| {});
    world.update = revision("bad");
    world.settle("bad", |world| assert!(world.ready() >= 2));
    assert_eq!(world.revisions(), ["v1", "v1", "bad"]);
}

#[test]
fn a_pod_counts_once_it_was_ready_long_enough() {
    let mut world = World::new(json!({"minReadySeconds": 10}));
    world.step();
    world.start_one("");
    let plan = world.step();
    assert_eq!((world.ordinals(), plan.again.unwrap().as_secs()), (vec![0], 9));
    world.now += SignedDuration::from_secs(9);
    world.step();
    assert_eq!(world.ordinals(), [0, 1]);
}

#[test]
fn a_pod_that_ended_is_made_anew() {
    let mut world = World::new(json!({}));
    world.settle("", |_| {});
    world.pods[1].status = Some(serde_json::from_value(json!({"phase": "Succeeded"})).unwrap());
    assert_eq!(world.step().delete.len(), 1);
    world.settle("", |_| {});
    assert_eq!(world.ordinals(), [0, 1, 2]);
}

#[test]
fn any_number_of_replicas_is_made_in_small_steps() {
    for (policy, made) in [("OrderedReady", 1), ("Parallel", 16)] {
        let mut world = World::new(json!({"replicas": i32::MAX, "podManagementPolicy": policy}));
        let plan = world.step();
        assert_eq!((plan.create.len(), plan.claims.len()), (made, made), "{policy}");
    }
    let mut world = World::new(json!({"replicas": 40, "podManagementPolicy": "Parallel"}));
    assert_eq!([(); 4].map(|()| world.step().create.len()), [16, 16, 8, 0]);
}
