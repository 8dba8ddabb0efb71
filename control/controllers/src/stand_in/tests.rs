//! The three pure steps together: who gets a seat, what a node decides alone, and what the servers adopt of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::{Node, Pod};
use sampan_client::CachedPod;
use sampan_clock::Clock;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::adoption::{self, Plan, Refusal};
use super::controller::fill;
use super::seats::{self, Demand, Part, Seat};
use super::share::{Live, Recipient};
use super::{ANNOTATION, Decision, Delegation, Report, Share, Situation, Workload, decide, identity};

const DELEGATION: &str = "workload.a";

fn typed<T: DeserializeOwned>(object: Value) -> T {
    serde_json::from_value(object).unwrap()
}

fn minutes_ago(minutes: i64) -> String {
    sampan_api::time::format_seconds(Timestamp::now() - SignedDuration::from_mins(minutes))
}

/// A node of a site whose condition `Ready` has had this status for so many minutes.
fn node(name: &str, site: &str, ready: &str, minutes: i64) -> Node {
    typed(json!({
        "metadata": {"name": name, "labels": {"sampan.dev/site": site}, "annotations": {ANNOTATION: "true"}},
        "status": {
            "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": minutes_ago(minutes)}],
            "nodeInfo": {"kubeletVersion": "v1.37.0+sampan.0.6.0"},
        },
    }))
}

fn online(name: &str) -> Node {
    node(name, "shop", "True", 60)
}

fn bound(name: &str, node: &str) -> Arc<CachedPod> {
    let pod: Pod = typed(json!({"metadata": {"name": name, "uid": name}, "spec": {"nodeName": node}}));
    Arc::new(pod.into())
}

fn held_by(node: &str, replicas: u32, ordinals: &[u32]) -> Arc<Delegation> {
    Arc::new(typed(json!({"spec": {"nodeName": node, "replicas": replicas, "ordinals": ordinals}})))
}

/// The seats as text: `NODE=REPLICAS[ORDINALS]`, or `NODE` for one that stays as it is.
fn seats(demand: Demand, nodes: &[Node], pods: &[Arc<CachedPod>], previous: &[Arc<Delegation>]) -> String {
    let named = |node: &Node| (node.metadata.name.clone().unwrap(), Arc::new(node.clone()));
    let nodes: BTreeMap<_, _> = nodes.iter().map(named).collect();
    let fitting: BTreeSet<_> = nodes.keys().cloned().collect();
    let now = Timestamp::now();
    let seats = seats::seats(&seats::Observed {
        demand,
        nodes: &nodes,
        fitting: &fitting,
        reaches_volumes: &|_, ordinal| ordinal != 3,
        pods,
        previous,
        now,
    });
    let text = |(name, seat): (String, Seat)| match seat {
        Seat::Unchanged => name,
        Seat::Given(part) if part.ordinals.is_empty() => format!("{name}={}", part.replicas),
        Seat::Given(part) => format!("{name}={:?}", part.ordinals),
    };
    seats.into_iter().map(text).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_node_stands_in_for_its_own_pods_or_for_all_if_no_other_node_fits() {
    let both = [online("a"), online("b")];
    assert_eq!(seats(Demand::Replicas(3), &both[..1], &[], &[]), "a=3");
    assert_eq!(seats(Demand::Replicas(3), &both, &[], &[]), "");
    let pods = [bound("p-0", "a"), bound("p-1", "a"), bound("p-2", "b")];
    assert_eq!(seats(Demand::Replicas(3), &both, &pods, &[]), "a=2 b=1");
    assert_eq!(seats(Demand::Ordinals(0..3), &both, &pods, &[]), "a={0, 1} b={2}");
    // The place of a pod that has ended stays its node's, until its successor is bound elsewhere.
    assert_eq!(seats(Demand::Replicas(3), &both, &pods[1..], &[held_by("a", 2, &[])]), "a=2 b=1");
    assert_eq!(seats(Demand::Run(2), &both, &pods[1..], &[]), "");
}

#[test]
fn the_surge_of_an_update_adds_no_replica() {
    let of_set = |(set, node): (&str, &str)| {
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": set, "uid": set, "controller": true});
        let pod: Pod = typed(json!({"metadata": {"ownerReferences": [owner]}, "spec": {"nodeName": node}}));
        Arc::new(CachedPod::from(pod))
    };
    let both = [online("a"), online("b")];
    let pods = [("old", "a"), ("old", "b"), ("new", "b"), ("new", "a"), ("old", "b")].map(of_set);
    assert_eq!(seats(Demand::Replicas(2), &both, &pods[..3], &[]), "a=1 b=1");
    assert_eq!(seats(Demand::Replicas(4), &both, &pods, &[]), "a=2 b=2");
}

#[test]
fn a_node_that_cannot_stand_in_or_has_no_site_gets_no_seat() {
    let (mut unable, mut central) = (online("a"), online("a"));
    unable.metadata.annotations = None;
    central.metadata.labels = None;
    for node in [unable, central] {
        assert_eq!(seats(Demand::Replicas(1), &[node], &[bound("p", "a")], &[]), "");
    }
}

#[test]
fn two_nodes_never_have_the_same_ordinal() {
    let (both, moved) = ([online("a"), online("b")], [bound("db-0", "b")]);
    assert_eq!(seats(Demand::Ordinals(0..1), &both, &moved, &[held_by("a", 1, &[0])]), "");
    assert_eq!(seats(Demand::Ordinals(0..1), &both, &moved, &[]), "b={0}");
    // The volume of the ordinal 3 is elsewhere.
    assert_eq!(seats(Demand::Ordinals(2..4), &both[..1], &[], &[]), "a={2}");
}

#[test]
fn a_schedule_has_one_runner_and_keeps_it_while_the_site_is_cut_off() {
    let previous = [held_by("b", 1, &[])];
    let with = |a: Node, b: Node| seats(Demand::Schedule, &[a, b], &[], &previous);
    let lost = |name: &str, minutes: i64| node(name, "shop", "Unknown", minutes);
    assert_eq!(seats(Demand::Schedule, &[online("a"), online("b")], &[], &[]), "a=1");
    assert_eq!(with(online("a"), online("b")), "b=1");
    assert_eq!(with(lost("a", 600), lost("b", 600)), "b");
    // The neighbour has only just returned, or the runner has only just left.
    assert_eq!(with(node("a", "shop", "True", 1), lost("b", 600)), "b");
    assert_eq!(with(online("a"), lost("b", 1)), "b");
    assert_eq!(with(online("a"), lost("b", 600)), "a=1");
    assert_eq!(with(node("a", "other", "True", 60), online("b")), "");
    // No other node takes the runs while it may be running them, or while a run goes on elsewhere.
    assert_eq!(with(node("a", "other", "True", 60), lost("b", 1)), "b");
    let cordoned = |node: Node| Node { spec: typed(json!({"unschedulable": true})), ..node };
    assert_eq!(seats(Demand::Schedule, &[cordoned(lost("b", 600))], &[], &previous), "b");
    assert_eq!(with(online("a"), cordoned(online("b"))), "a=1");
    let nodes = [online("a"), cordoned(online("b"))];
    assert_eq!(seats(Demand::Schedule, &nodes, &[bound("run", "b")], &previous), "");
}

/// A workload with its Delegation to the node `a`.
struct Given {
    live: Live,
    share: Share,
    delegation: Delegation,
    node: Node,
}

fn template(restart_policy: &str) -> Value {
    let spec = json!({"restartPolicy": restart_policy, "containers": [{"name": "c", "image": "till"}]});
    json!({"metadata": {"labels": {"app": "till"}}, "spec": spec})
}

fn metadata() -> Value {
    json!({"name": "till", "namespace": "shop", "uid": "workload", "creationTimestamp": minutes_ago(90)})
}

impl Given {
    fn new(live: Live, replicas: u32) -> Self {
        let part = &Part { replicas, ..Part::default() };
        let share = live.share(&Recipient { part, fits: true, is_sole: true, pods: &[] }).unwrap();
        let mut delegation = Delegation::clone(&held_by("a", replicas, &[]));
        delegation.metadata.name = Some(DELEGATION.to_owned());
        fill(&mut delegation.spec, &share, None);
        Self { live, share, delegation, node: online("a") }
    }

    fn replica_set(replicas: u32) -> Self {
        let selector = json!({"matchLabels": {"app": "till"}});
        let spec = json!({"replicas": replicas, "selector": selector, "template": template("Always")});
        let set: ReplicaSet = typed(json!({"metadata": metadata(), "spec": spec}));
        Self::new(Live::ReplicaSet(Arc::new(set)), replicas)
    }

    fn cron_job() -> Self {
        let spec = json!({"schedule": "0 * * * *", "jobTemplate": {"spec": {"template": template("Never")}}});
        let cron_job: CronJob = typed(json!({"metadata": metadata(), "spec": spec}));
        Self::new(Live::CronJob(Arc::new(cron_job), Vec::new()), 1)
    }

    fn decide(&self, pods: Vec<Pod>, last_started: Option<Timestamp>) -> Decision {
        let (node, clock) = (&self.node, Clock::default().read());
        let situation =
            Situation { delegation: DELEGATION, node, pods, is_supplied: true, last_started, clock };
        decide(&self.share, None, situation)
    }

    fn adopt(&self, decision: &Decision, pods: &[Arc<CachedPod>]) -> Plan {
        let report = &Report::new(decision.divergence.share.clone(), &decision.pods);
        let (delegation, live, now) = (&self.delegation, &self.live, Timestamp::now());
        adoption::plan(&adoption::Observed { delegation, report, live, pods, now })
    }
}

fn refusals(plan: &Plan) -> Vec<Refusal> {
    plan.refusals.iter().map(|(_, refusal)| *refusal).collect()
}

#[test]
fn a_replacement_is_adopted_as_it_is_and_the_servers_own_is_removed() {
    let given = Given::replica_set(1);
    let decision = given.decide(Vec::new(), None);
    assert!(!given.decide(decision.pods.clone(), None).has_acted);

    let plan = given.adopt(&decision, &[bound("never-started", "a"), bound("of-a-neighbour", "b")]);
    let identity = |pod: &Pod| (pod.metadata.name.clone(), pod.metadata.uid.clone(), pod.spec.clone());
    assert_eq!(plan.create.iter().map(identity).collect::<Vec<_>>(), [identity(&decision.pods[0])]);
    assert_eq!(plan.remove, [bound("never-started", "a")]);

    let again = given.adopt(&decision, &[Arc::new(plan.create[0].clone().into())]);
    assert!(again.create.is_empty() && again.remove.is_empty(), "{again:?}");
}

#[test]
fn a_stolen_node_gains_nothing_by_its_report() {
    let given = Given::replica_set(1);
    let honest = given.decide(Vec::new(), None);
    let forged = |forge: &dyn Fn(&mut Decision)| {
        let mut decision = honest.clone();
        forge(&mut decision);
        given.adopt(&decision, &[])
    };

    let with_secret = forged(&|decision| {
        let Workload::ReplicaSet(set) = &mut decision.divergence.share.workload else { unreachable!() };
        let spec = set.spec.as_mut().unwrap().template.as_mut().unwrap().spec.as_mut().unwrap();
        spec.volumes = typed(json!([{"name": "v", "secret": {"secretName": "head-office"}}]));
    });
    assert_eq!((with_secret.create.len(), refusals(&with_secret)), (0, vec![Refusal::Template]));

    let renamed = forged(&|decision| decision.pods[0].metadata.name = Some("bank-0".to_owned()));
    assert_eq!((renamed.create.len(), refusals(&renamed)), (0, vec![Refusal::Name]));

    let foreign_uid =
        forged(&|decision| decision.pods[0].metadata.uid = Some(identity::new_uid("workload.b")));
    assert!(foreign_uid.create.is_empty());

    let relabelled = forged(&|decision| decision.pods[0].metadata.labels = typed(json!({"app": "bank"})));
    assert_eq!(json!(relabelled.create[0].metadata.labels), json!({"app": "till"}));

    let many =
        forged(&|decision| decision.pods.extend((0..3).flat_map(|_| given.decide(Vec::new(), None).pods)));
    assert_eq!((many.create.len(), refusals(&many)), (2, vec![Refusal::Surplus; 2]));
}

#[test]
fn a_run_is_adopted_with_its_time_and_never_repeated() {
    let given = Given::cron_job();
    let decision = given.decide(Vec::new(), None);
    let due = given.share.workload.scheduled_time(&decision.pods[0].metadata);
    let plan = given.adopt(&decision, &[]);
    assert_eq!((plan.create_jobs.len(), plan.create.len()), (1, 1));
    assert!(due.is_some() && plan.last_schedule == due);

    // The node has seen the pod of a run that the servers have started, and their status has not reached it.
    let later = given.decide(Vec::new(), due);
    let repeats = |pod: &Pod| given.share.workload.scheduled_time(&pod.metadata) == due;
    assert!(!later.pods.iter().any(repeats));
}

#[test]
fn a_time_from_a_clock_that_was_ahead_stops_no_schedule() {
    let given = Given::cron_job();
    let decision = given.decide(Vec::new(), Some(Timestamp::now() + SignedDuration::from_hours(2)));
    let due = given.share.workload.scheduled_time(&decision.pods[0].metadata).unwrap();

    let report = &Report::new(decision.divergence.share.clone(), &decision.pods);
    let (delegation, live, now) = (&given.delegation, &given.live, due - SignedDuration::from_mins(10));
    let plan = adoption::plan(&adoption::Observed { delegation, report, live, pods: &[], now });
    assert_eq!((plan.create_jobs.len(), plan.last_schedule), (1, None));
}

#[test]
fn a_run_waits_while_its_node_is_under_pressure() {
    let mut given = Given::cron_job();
    given.node.status = typed(json!({"conditions": [{"type": "DiskPressure", "status": "True"}]}));
    let decision = given.decide(Vec::new(), None);
    assert!(decision.divergence.share.workload.has_open_jobs() && decision.pods.is_empty());
}

#[test]
fn a_node_keeps_its_working_daemon_while_other_nodes_may_have_a_broken_version() {
    let version = |hash: &str| {
        let spec = json!({"selector": {"matchLabels": {"app": "till"}}, "template": template("Always")});
        let set = typed(json!({"metadata": metadata(), "spec": spec, "status": {}}));
        let revision =
            typed(json!({"metadata": {"labels": {"controller-revision-hash": hash}}, "revision": 1}));
        Given::new(Live::DaemonSet(Arc::new(set), vec![Arc::new(revision)]), 1)
    };
    let mut pods = version("v1").decide(Vec::new(), None).pods;
    pods[0].status = typed(json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}));
    let mut next = version("v2");
    assert!(next.decide(pods.clone(), None).has_acted);
    next.share.has_other_nodes = true;
    assert!(!next.decide(pods, None).has_acted);
}
