//! Daemon sets on nodes that come, change and go, and templates that take over.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetStatus};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use sampan_client::CachedPod;
use serde_json::{Value, json};

use super::placement::{for_node, target, template_pod};
use super::plan::{Failures, Observed, Plan, has_hash, plan};
use crate::history::HASH_LABEL;

struct World {
    set: DaemonSet,
    nodes: Vec<Node>,
    pods: Vec<CachedPod>,
    hash: &'static str,
    /// The nodes that lack the newest images.
    pulling: Vec<&'static str>,
    failures: Failures,
    now: Timestamp,
    made: usize,
}

fn node(name: &str, change: Value) -> Node {
    let mut node = json!({"metadata": {"name": name, "labels": {"disk": "ssd"}}, "spec": {}});
    node["spec"].as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
    serde_json::from_value(node).unwrap()
}

fn tainted(name: &str, key: &str, effect: &str) -> Node {
    node(name, json!({"taints": [{"key": key, "effect": effect}]}))
}

impl World {
    fn new(strategy: Value, nodes: Vec<Node>) -> Self {
        let set = json!({"metadata": {"name": "d", "uid": "d"}, "spec": {
            "selector": {"matchLabels": {"app": "d"}}, "updateStrategy": strategy,
            "template": {"metadata": {"labels": {"app": "d"}}, "spec": {"nodeSelector": {"disk": "ssd"}, "containers": []}},
        }});
        let now = "2026-01-01T00:00:00Z".parse().unwrap();
        let set = serde_json::from_value(set).unwrap();
        Self {
            set,
            nodes,
            pods: Vec::new(),
            hash: "v1",
            pulling: Vec::new(),
            failures: Failures::new(),
            now,
            made: 0,
        }
    }

    /// Decides, and does what was decided; deleted pods disappear at once.
    fn step(&mut self) -> Plan {
        self.now += SignedDuration::from_secs(1);
        let pod = template_pod(&self.set, self.hash).unwrap();
        let waits =
            |pod: &&CachedPod| !has_hash(pod, self.hash) && self.pulling.contains(&target(pod).unwrap());
        let plan = plan(Observed {
            waiting: &self.pods.iter().filter(waits).collect(),
            set: &self.set,
            hash: self.hash,
            pod: &pod,
            nodes: self.nodes.iter().cloned().map(Arc::new).collect(),
            pods: self.pods.iter().cloned().map(Arc::new).collect(),
            failures: &self.failures,
            now: self.now,
        });
        self.pods.retain(|pod| !plan.delete.iter().any(|deleted| deleted.metadata.uid == pod.metadata.uid));
        for node in &plan.create {
            let mut pod = for_node(&pod, node);
            self.made += 1;
            pod.metadata.uid = Some(format!("{}", self.made));
            pod.metadata.creation_timestamp = Some(Time(self.now));
            self.pods.push(pod.into());
        }
        plan
    }

    /// One pod becomes ready; returns false if all are.
    fn start_one(&mut self) -> bool {
        let Some(pod) = self.pods.iter_mut().find(|pod| pod.status.is_none()) else { return false };
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": self.now.to_string()});
        pod.status =
            Some(serde_json::from_value(json!({"phase": "Running", "conditions": [ready]})).unwrap());
        true
    }

    fn settle(&mut self, check: impl Fn(&Self)) -> DaemonSetStatus {
        for _ in 0..200 {
            let plan = self.step();
            check(self);
            if !self.start_one() && plan.create.is_empty() && plan.delete.is_empty() {
                return plan.status;
            }
            check(self);
        }
        panic!("no end: {:?}", self.nodes_with_pods());
    }

    fn nodes_with_pods(&self) -> Vec<&str> {
        let mut places: Vec<_> = self.pods.iter().filter_map(target).collect();
        places.sort_unstable();
        places
    }

    fn ready(&self) -> usize {
        self.pods.iter().filter(|pod| pod.status.is_some()).count()
    }

    fn nodes_with(&self, hash: &str) -> Vec<&str> {
        let mut nodes: Vec<_> =
            self.pods.iter().filter(|pod| has_hash(pod, hash)).filter_map(target).collect();
        nodes.sort_unstable();
        nodes
    }

    /// Changes a node and its pods as the node controller does for a silent node.
    fn cut_off(&mut self, name: &str) {
        let lost = self.nodes.iter_mut().find(|node| node.metadata.name.as_deref() == Some(name)).unwrap();
        *lost = tainted(name, "node.kubernetes.io/unreachable", "NoSchedule");
        let status = json!({"conditions": [{"type": "Ready", "status": "Unknown", "lastTransitionTime": self.now.to_string()}]});
        lost.status = Some(serde_json::from_value(status).unwrap());
        for pod in self.pods.iter_mut().filter(|pod| target(pod) == Some(name)) {
            if let Some(unready) = crate::node_lifecycle::plan::unready(pod, self.now) {
                pod.status.as_mut().unwrap().conditions = Some(vec![unready]);
            }
        }
    }

    fn has_only(&self, hash: &str) -> bool {
        self.pods.iter().all(|pod| pod.metadata.labels.as_ref().unwrap()[HASH_LABEL] == hash)
    }
}

fn rolling(unavailable: i32, surge: i32) -> Value {
    json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": unavailable, "maxSurge": surge}})
}

fn three() -> Vec<Node> {
    ["a", "b", "c"].into_iter().map(|name| node(name, json!({}))).collect()
}

#[test]
fn every_node_that_takes_one_has_a_pod() {
    let mut other = node("other", json!({}));
    other.metadata.labels = None;
    let nodes = vec![
        node("a", json!({})),
        other,
        tainted("busy", "app", "NoSchedule"),
        tainted("full", "node.kubernetes.io/disk-pressure", "NoSchedule"),
        tainted("lost", "node.kubernetes.io/unreachable", "NoExecute"),
    ];
    let mut world = World::new(rolling(1, 0), nodes);
    let status = world.settle(|_| {});
    assert_eq!(world.nodes_with_pods(), ["a", "full", "lost"]);
    assert_eq!(
        (status.desired_number_scheduled, status.number_ready, status.number_available),
        (3, 3, Some(3))
    );
    // A node that takes none any more keeps its own, unless the taint drives pods away.
    world.nodes[0] = tainted("a", "app", "NoSchedule");
    assert_eq!((world.settle(|_| {}).number_misscheduled, world.nodes_with_pods().len()), (1, 3));
    world.nodes[0] = tainted("a", "app", "NoExecute");
    world.settle(|_| {});
    assert_eq!(world.nodes_with_pods(), ["full", "lost"]);
    world.nodes.pop();
    world.settle(|_| {});
    assert_eq!(world.nodes_with_pods(), ["full"]);
}

#[test]
fn a_new_template_takes_over_within_its_limits() {
    for (unavailable, surge, most, least) in [(1, 0, 3, 2), (2, 0, 3, 1), (0, 1, 4, 3), (0, 3, 6, 3)] {
        let mut world = World::new(rolling(unavailable, surge), three());
        world.settle(|_| {});
        world.hash = "v2";
        let status = world.settle(|world| {
            assert!(world.pods.len() <= most, "{unavailable} {surge}: {:?}", world.nodes_with_pods());
            assert!(world.ready() >= least, "{unavailable} {surge}: {:?}", world.nodes_with_pods());
        });
        assert_eq!(
            (world.nodes_with_pods(), status.updated_number_scheduled),
            (vec!["a", "b", "c"], Some(3))
        );
        assert!(world.has_only("v2"));
    }
}

#[test]
fn on_delete_leaves_pods_until_they_are_deleted() {
    let mut world = World::new(json!({"type": "OnDelete"}), three());
    world.settle(|_| {});
    world.hash = "v2";
    world.settle(|_| {});
    assert!(world.has_only("v1"));
    world.pods.clear();
    world.settle(|_| {});
    assert!(world.has_only("v2"));
}

#[test]
fn a_pod_that_ends_is_replaced_after_a_pause_that_grows() {
    let mut world = World::new(rolling(1, 0), vec![node("a", json!({}))]);
    world.settle(|_| {});
    let end = |world: &mut World| {
        world.pods[0].status = Some(serde_json::from_value(json!({"phase": "Failed"})).unwrap());
    };
    end(&mut world);
    assert_eq!(world.step().ended.len(), 1);
    world.step();
    end(&mut world);
    world.failures.insert("a".to_owned(), (5, world.now));
    let plan = world.step();
    assert!(plan.delete.is_empty());
    assert_eq!(plan.again.unwrap().as_secs(), 15);
}

#[test]
fn an_update_passes_offline_nodes_and_reaches_them_when_they_are_back() {
    for (unavailable, surge) in [(1, 0), (0, 1)] {
        let mut world = World::new(rolling(unavailable, surge), three());
        world.settle(|_| {});
        world.nodes.push(tainted("reserved", "app", "NoSchedule"));
        world.cut_off("a");
        world.hash = "v2";
        let status = world.settle(|_| {});
        assert_eq!((world.nodes_with("v1"), world.nodes_with("v2")), (vec!["a"], vec!["b", "c"]));
        assert_eq!((status.desired_number_scheduled, status.updated_number_scheduled), (2, Some(2)));
        world.nodes[0] = node("a", json!({}));
        world.settle(|_| {});
        assert_eq!((world.nodes_with("v1"), world.nodes_with("v2")), (vec![], vec!["a", "b", "c"]));
    }
}

#[test]
fn a_node_that_returns_does_not_get_a_version_at_which_the_update_has_stopped() {
    let mut world = World::new(rolling(1, 0), three());
    world.settle(|_| {});
    world.cut_off("a");
    world.hash = "v2";
    (0..5).for_each(|_| drop(world.step()));
    world.nodes[0] = node("a", json!({}));
    (0..5).for_each(|_| drop(world.step()));
    assert_eq!(world.nodes_with("v1"), ["a", "c"]);
}

#[test]
fn an_update_stops_if_its_pods_take_their_nodes_offline() {
    let mut world = World::new(rolling(1, 0), three());
    world.settle(|_| {});
    world.hash = "v2";
    for name in ["a", "b"] {
        (0..3).for_each(|_| drop(world.step()));
        assert!(world.start_one());
        world.cut_off(name);
    }
    assert_eq!(world.step().suspects, ["a", "b"]);
    world.settle(|_| {});
    assert_eq!(world.nodes_with("v1"), ["c"]);
    // They came back, and went offline again on another day.
    world.now += SignedDuration::from_hours(24);
    ["a", "b"].into_iter().for_each(|name| world.cut_off(name));
    world.settle(|_| {});
    assert!(world.has_only("v2"));
}

#[test]
fn a_node_that_lacks_the_images_keeps_its_pod_and_holds_up_no_other() {
    let mut world = World::new(rolling(1, 0), three());
    world.settle(|_| {});
    (world.hash, world.pulling) = ("v2", vec!["a"]);
    world.settle(|_| {});
    assert_eq!(world.nodes_with("v1"), ["a"]);
    world.pulling.clear();
    world.settle(|_| {});
    assert!(world.has_only("v2"));
}

#[test]
fn broken_versions_in_a_row_stop_no_more_nodes_than_one() {
    for (unavailable, surge, pulling, ready) in
        [(1, 0, None, 2), (1, 0, Some("a"), 2), (2, 0, None, 1), (0, 1, None, 3)]
    {
        let mut world = World::new(rolling(unavailable, surge), three());
        world.settle(|_| {});
        for hash in ["v2", "v3", "v4"] {
            world.hash = hash;
            (0..5).for_each(|_| drop(world.step()));
            assert_eq!(world.ready(), ready, "{unavailable} {surge} {pulling:?} {hash}");
            world.pulling.extend(pulling);
        }
        world.pulling.clear();
        world.hash = "mended";
        world.settle(|_| {});
        assert_eq!(world.nodes_with("mended"), ["a", "b", "c"]);
    }
}

#[test]
fn a_surge_creates_no_pod_for_a_node_whose_taint_is_not_tolerated() {
    let mut world = World::new(rolling(0, 1), three());
    world.settle(|_| {});
    world.nodes[0] = tainted("a", "app", "NoSchedule");
    world.hash = "v2";
    world.settle(|_| {});
    assert_eq!((world.nodes_with("v1"), world.nodes_with("v2")), (vec![], vec!["b", "c"]));
}
