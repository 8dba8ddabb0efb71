//! What a node's conditions and taints should be, from its reports; and what that means for
//! the readiness of its pods. Pure.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, NodeCondition, PodCondition, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use sampan_client::CachedPod;

pub(crate) const NOT_READY: &str = "node.kubernetes.io/not-ready";
pub(crate) const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
/// The reason of a pod that is not ready because its node is not.
const NODE_NOT_READY: &str = "NodeNotReady";

/// Conditions that mean a taint when they hold.
const PRESSURES: [(&str, &str); 4] = [
    ("MemoryPressure", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "node.kubernetes.io/network-unavailable"),
];

/// Conditions of which nothing is known when a node is silent.
const REPORTED_CONDITIONS: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

/// What to change about a node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Changes {
    /// All its conditions, where some change.
    pub conditions: Option<Vec<NodeCondition>>,
    /// All its taints, where some change.
    pub taints: Option<Vec<Taint>>,
}

/// What to change about a node; `silent`: it has not reported for too long.
pub fn plan(node: &Node, silent: bool, now: Timestamp) -> Changes {
    let held = node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let unknown = silent.then(|| unknown_conditions(held, now)).filter(|conditions| conditions != held);
    let conditions = unknown.as_deref().unwrap_or(held);
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    let unschedulable = node.spec.as_ref().and_then(|spec| spec.unschedulable).unwrap_or_default();
    let mut wanted = desired_taints(conditions, unschedulable);
    // The taint that a node got at its creation stays until its first report.
    let is_initial = |taint: &Taint| taint.key == NOT_READY && taint.effect == "NoSchedule";
    if conditions.iter().all(|condition| condition.type_ != "Ready") && taints.iter().any(is_initial) {
        wanted.push((NOT_READY, "NoSchedule"));
    }
    let wanted = with_taints(taints, &wanted, now);
    Changes { taints: (wanted != taints).then_some(wanted), conditions: unknown }
}

/// The conditions of a silent node.
fn unknown_conditions(held: &[NodeCondition], now: Timestamp) -> Vec<NodeCondition> {
    let mut conditions = held.to_vec();
    for type_ in REPORTED_CONDITIONS {
        let known = conditions.iter_mut().find(|condition| condition.type_ == type_);
        let (reason, message) = match &known {
            Some(_) => ("NodeStatusUnknown", "Kubelet stopped posting node status."),
            None => ("NodeStatusNeverUpdated", "Kubelet never posted node status."),
        };
        let unknown = NodeCondition {
            type_: type_.to_owned(),
            status: "Unknown".to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_heartbeat_time: known.as_ref().and_then(|known| known.last_heartbeat_time.clone()),
            last_transition_time: Some(Time(now)),
        };
        match known {
            Some(known) if known.status == "Unknown" => {}
            Some(known) => *known = unknown,
            None => conditions.push(unknown),
        }
    }
    conditions
}

/// Whether a node reports that it can run pods: `True`, `False` or `Unknown`; `None` before its first
/// report.
pub(crate) fn readiness(node: &Node) -> Option<&str> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == "Ready").map(|condition| condition.status.as_str())
}

/// Whether a node is silent, or has reported that it cannot run pods, as it does when it shuts down.
pub(crate) fn is_offline(node: &Node) -> bool {
    readiness(node).is_some_and(|status| status != "True")
}

/// The taints that follow from a node's state: key and effect.
fn desired_taints(conditions: &[NodeCondition], unschedulable: bool) -> Vec<(&'static str, &'static str)> {
    let status = |type_: &str| {
        conditions
            .iter()
            .find(|condition| condition.type_ == type_)
            .map(|condition| condition.status.as_str())
    };
    let mut wanted = Vec::new();
    let readiness = match status("Ready") {
        Some("False") => Some(NOT_READY),
        Some("Unknown") => Some(UNREACHABLE),
        _ => None,
    };
    if let Some(key) = readiness {
        wanted.extend([(key, "NoSchedule"), (key, "NoExecute")]);
    }
    let pressures = PRESSURES.iter().filter(|(type_, _)| status(type_) == Some("True"));
    wanted.extend(pressures.map(|(_, key)| (*key, "NoSchedule")));
    if unschedulable {
        wanted.push((UNSCHEDULABLE, "NoSchedule"));
    }
    wanted
}

/// The taints, with those updated that follow from the node's state; all others stay. Taints that evict
/// pods get the time since when they hold, which people do not write.
fn with_taints(held: &[Taint], wanted: &[(&str, &str)], now: Timestamp) -> Vec<Taint> {
    let is = |taint: &Taint, (key, effect): &(&str, &str)| taint.key == *key && taint.effect == *effect;
    let mut taints: Vec<Taint> = held
        .iter()
        .filter(|taint| !is_ours(taint) || wanted.iter().any(|wanted| is(taint, wanted)))
        .cloned()
        .map(|mut taint| {
            if taint.effect == "NoExecute" {
                taint.time_added.get_or_insert(Time(now));
            }
            taint
        })
        .collect();
    for new in wanted.iter().filter(|wanted| !held.iter().any(|taint| is(taint, wanted))) {
        taints.push(Taint {
            key: new.0.to_owned(),
            effect: new.1.to_owned(),
            time_added: Some(Time(now)),
            value: None,
        });
    }
    taints
}

/// Whether a taint follows from a node's state.
fn is_ours(taint: &Taint) -> bool {
    let executes = is_lost(taint);
    let schedules = taint.effect == "NoSchedule"
        && (taint.key == UNSCHEDULABLE
            || taint.key == NOT_READY
            || taint.key == UNREACHABLE
            || PRESSURES.iter().any(|(_, key)| taint.key == *key));
    executes || schedules
}

/// Whether a taint makes pods leave because their node is not ready or does not report.
pub(crate) fn is_lost(taint: &Taint) -> bool {
    taint.effect == "NoExecute" && (taint.key == NOT_READY || taint.key == UNREACHABLE)
}

/// The condition that marks a pod as not ready because its node is not; `None` where it is set already.
pub fn unready(pod: &CachedPod, now: Timestamp) -> Option<PodCondition> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    let ready =
        conditions.iter().find(|condition| condition.type_ == "Ready" && condition.status == "True")?;
    Some(PodCondition {
        status: "False".to_owned(),
        reason: Some(NODE_NOT_READY.to_owned()),
        message: Some("the node is not ready".to_owned()),
        last_transition_time: Some(Time(now)),
        ..ready.clone()
    })
}

/// Whether a pod was ready when its node was last heard, and the node has not reported it since.
pub(crate) fn is_unready_for_its_node(pod: &CachedPod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|one| {
        one.type_ == "Ready" && one.status != "True" && one.reason.as_deref() == Some(NODE_NOT_READY)
    })
}

/// The part of a node's state that shows outages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutageState {
    /// Since when the node has not reported.
    pub lost: Option<Timestamp>,
    /// Whether it is reached over a network.
    pub remote: bool,
}

/// Since when a node has not reported.
pub(crate) fn lost_since(node: &Node) -> Option<Timestamp> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    let ready =
        conditions.iter().find(|condition| condition.type_ == "Ready" && condition.status == "Unknown")?;
    ready.last_transition_time.as_ref().map(|time| time.0)
}

/// Whether so many nodes were lost together with one that was lost at `since` that the cause is more
/// likely near this server than at the nodes. Nodes that were lost long before do not count.
pub fn is_outage(since: Timestamp, nodes: &[OutageState], window: SignedDuration) -> bool {
    let before = |node: &&OutageState| node.lost.is_some_and(|lost| since.duration_since(lost) > window);
    let left: Vec<&OutageState> = nodes.iter().filter(|node| !before(node)).collect();
    let together = |lost: Timestamp| lost.duration_since(since).abs() <= window;
    let lost = left.iter().filter(|node| node.lost.is_some_and(together)).count();
    let remote = left.iter().filter(|node| node.remote).count();
    (lost > 2 && lost * 100 >= left.len() * 55) || (remote > 1 && lost >= remote)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn node(conditions: &[(&str, &str)], taints: &Value, unschedulable: bool) -> Node {
        let conditions: Vec<Value> =
            conditions.iter().map(|(type_, status)| json!({"type": type_, "status": status})).collect();
        serde_json::from_value(json!({"metadata": {"name": "n1"},
            "spec": {"taints": taints, "unschedulable": unschedulable}, "status": {"conditions": conditions}}))
        .unwrap()
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn taints(changes: &Changes) -> Vec<String> {
        let taints = changes.taints.iter().flatten();
        taints
            .map(|taint| format!("{}:{}", taint.key.trim_start_matches("node.kubernetes.io/"), taint.effect))
            .collect()
    }

    #[test]
    fn taints_follow_from_conditions() {
        for (conditions, unschedulable, expected) in [
            (&[("Ready", "True"), ("MemoryPressure", "False")][..], false, &[][..]),
            (&[], false, &[]),
            (&[("Ready", "False")], false, &["not-ready:NoSchedule", "not-ready:NoExecute"]),
            (&[("Ready", "Unknown")], false, &["unreachable:NoSchedule", "unreachable:NoExecute"]),
            (&[("Ready", "True"), ("DiskPressure", "True")], false, &["disk-pressure:NoSchedule"]),
            (&[("Ready", "True")], true, &["unschedulable:NoSchedule"]),
        ] {
            let changes = plan(&node(conditions, &json!([]), unschedulable), false, at(1));
            assert_eq!(taints(&changes), expected, "{conditions:?}");
            assert_eq!(changes.conditions, None);
        }
    }

    #[test]
    fn what_no_longer_holds_goes_and_other_taints_stay() {
        let held = json!([
            {"key": "dedicated", "value": "db", "effect": "NoExecute"},
            {"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"},
            {"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"},
        ]);
        let changes = plan(&node(&[("Ready", "True")], &held, false), false, at(1));
        assert_eq!(taints(&changes), ["dedicated:NoExecute"]);
        let since = changes.taints.unwrap()[0].time_added.clone();
        assert_eq!(since, Some(Time(at(1))), "tolerations begin when the taint does");
    }

    #[test]
    fn a_new_node_keeps_its_taint_until_it_is_ready() {
        let held = json!([{"key": NOT_READY, "effect": "NoSchedule"}]);
        assert_eq!(plan(&node(&[], &held, false), false, at(1)), Changes::default());
        assert_eq!(plan(&node(&[("Ready", "True")], &held, false), false, at(1)).taints, Some(Vec::new()));
    }

    #[test]
    fn nothing_is_known_of_a_silent_node() {
        let ready = node(&[("Ready", "True"), ("ClockSkew", "False")], &json!([]), false);
        let changes = plan(&ready, true, at(50));
        let found: Vec<_> = changes.conditions.iter().flatten().map(|c| (&*c.type_, &*c.status)).collect();
        assert_eq!(
            found,
            [
                ("Ready", "Unknown"),
                ("ClockSkew", "False"),
                ("MemoryPressure", "Unknown"),
                ("DiskPressure", "Unknown"),
                ("PIDPressure", "Unknown")
            ]
        );
        assert_eq!(taints(&changes), ["unreachable:NoSchedule", "unreachable:NoExecute"]);

        let mut after = ready;
        after.status.as_mut().unwrap().conditions = changes.conditions;
        after.spec.as_mut().unwrap().taints = changes.taints;
        assert_eq!(plan(&after, true, at(60)), Changes::default(), "once is enough");
    }

    #[test]
    fn pods_of_a_node_that_is_not_ready_are_not_ready() {
        let pod = |ready: &str| -> CachedPod {
            let conditions =
                json!([{"type": "PodScheduled", "status": "True"}, {"type": "Ready", "status": ready}]);
            serde_json::from_value(json!({"metadata": {}, "status": {"conditions": conditions}})).unwrap()
        };
        let ready = unready(&pod("True"), at(5)).unwrap();
        assert_eq!((&*ready.type_, &*ready.status), ("Ready", "False"));
        assert_eq!(unready(&pod("False"), at(5)), None);
    }

    #[test]
    fn an_outage_is_more_than_a_few_nodes_at_once() {
        let window = SignedDuration::from_secs(40);
        // Lost now, lost long ago, there.
        for (now, earlier, there, outage) in [
            (1, 0, 0, false),
            (1, 0, 1, false),
            (2, 0, 0, true),
            (1, 1, 0, false),
            (1, 5, 0, false),
            (2, 0, 2, false),
            (3, 0, 1, true),
            (3, 0, 6, false),
            (6, 0, 3, true),
        ] {
            let node = |second: Option<i64>| OutageState { lost: second.map(at), remote: true };
            let mut nodes = vec![OutageState { lost: None, remote: false }];
            nodes.extend((0..now).map(|n| node(Some(1000 + n))));
            nodes.extend((0..earlier).map(|_| node(Some(500))));
            nodes.extend((0..there).map(|_| node(None)));
            assert_eq!(is_outage(at(1000), &nodes, window), outage, "{now} {earlier} {there}");
        }
    }
}
