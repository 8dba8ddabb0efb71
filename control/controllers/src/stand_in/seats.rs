//! Which nodes stand in for a workload, and for how many of its pods. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use sampan_api::autonomy::{self, Autonomy};
use sampan_api::sites::site_of;
use sampan_client::CachedPod;

use super::delegation::Delegation;
use crate::node_lifecycle::plan::{is_offline, lost_since};
use crate::ownership::controller_of;
use crate::pods;

/// The annotation by which a node says that it can stand in.
pub const ANNOTATION: &str = "sampan.dev/stand-in";

/// A Delegation has its node's name in a label.
const MAX_NODE_NAME: usize = 63;
/// More pods than this do not fit on a node.
const MAX_ORDINALS: usize = 256;
/// For so long after a node's return, or a pod's creation, the scheduler may not have caught up.
const SETTLING_TIME: Duration = Duration::from_secs(60);
/// A node that is not autonomous loses its seats when it has been lost, and another node ready, for so long. That is how
/// long pods tolerate a lost node by default.
const ABANDON_TIME: Duration = Duration::from_secs(300);

/// What a node gets of a workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Seat {
    /// It is offline, and acts on the Delegation that it has.
    Unchanged,
    /// This part.
    Given(Part),
}

/// A part of a workload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) replicas: u32,
    pub(super) ordinals: BTreeSet<u32>,
    pub(super) has_other_nodes: bool,
}

/// What a workload asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    /// So many equal pods.
    Replicas(u32),
    /// A pod for each of these numbers.
    Ordinals(std::ops::Range<u32>),
    /// A pod on each node that fits.
    EachNode,
    /// A Job with so many pods at a time.
    Run(u32),
    /// A CronJob.
    Schedule,
}

/// The state that the seats are based on.
pub(super) struct Observed<'a> {
    pub(super) demand: Demand,
    /// The nodes on which the site rule lets the workload's pods run, by name.
    pub(super) nodes: &'a BTreeMap<String, Arc<Node>>,
    /// The names of those that fit its newest template.
    pub(super) fitting: &'a BTreeSet<String>,
    /// Whether a node reaches the volumes of the pod with an ordinal.
    pub(super) reaches_volumes: &'a dyn Fn(&Node, u32) -> bool,
    pub(super) pods: &'a [Arc<CachedPod>],
    pub(super) previous: &'a [Arc<Delegation>],
    pub(super) now: Timestamp,
}

fn annotation<'a>(node: &'a Node, name: &str) -> Option<&'a str> {
    node.metadata.annotations.as_ref()?.get(name).map(String::as_str)
}

/// For how long a node keeps its pods while it is offline, if that is longer than for other nodes.
fn autonomy(node: &Node) -> Option<Autonomy> {
    let value = annotation(node, autonomy::ANNOTATION)?.parse().unwrap_or(Autonomy::Always);
    (value != Autonomy::For(Duration::ZERO)).then_some(value)
}

/// Whether a node stands in for the controllers.
pub(super) fn stands_in(node: &Node) -> bool {
    let is_remote = site_of(node.metadata.labels.as_ref()).is_some() || autonomy(node).is_some();
    let is_able = annotation(node, ANNOTATION).is_some();
    is_remote && is_able && node.metadata.name.as_ref().is_some_and(|name| name.len() <= MAX_NODE_NAME)
}

pub(super) fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
}

/// Whether a node has been ready for at least this time.
pub(super) fn has_been_ready(node: &Node, time: Duration, now: Timestamp) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let ready = conditions.find(|condition| condition.type_ == "Ready" && condition.status == "True");
    ready.is_some_and(|ready| {
        ready.last_transition_time.as_ref().is_none_or(|since| sampan_clock::elapsed(since.0, now) >= time)
    })
}

/// Whether the pods of a lost node stay because its whole site is cut off, or has only just returned. They could run nowhere
/// else, and their eviction would restart them when the link is back.
pub(crate) fn is_kept_by_its_site(node: &Node, nodes: &[Arc<Node>], now: Timestamp) -> bool {
    if !stands_in(node) {
        return false;
    }
    let Some(site) = site_of(node.metadata.labels.as_ref()) else { return false };
    let mut neighbours = nodes.iter().filter(|other| site_of(other.metadata.labels.as_ref()) == Some(site));
    !neighbours.any(|other| has_been_ready(other, ABANDON_TIME, now))
}

/// The node that a pod is bound to.
pub(super) fn node_of(pod: &CachedPod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|name| !name.is_empty())
}

/// Whether the scheduler has found no node for a pod, or may not look for one yet.
pub(super) fn is_unschedulable(pod: &CachedPod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    node_of(pod).is_none() && conditions.any(|one| one.type_ == "PodScheduled" && one.status == "False")
}

/// The number at the end of a pod's name.
pub(super) fn ordinal_of(pod: &CachedPod) -> Option<u32> {
    pod.metadata.name.as_deref()?.rsplit_once('-')?.1.parse().ok()
}

/// The seats by the names of their nodes. A node that is missing loses its Delegation.
pub(super) fn seats(observed: &Observed<'_>) -> BTreeMap<String, Seat> {
    if observed.demand == Demand::Schedule {
        return observed.runner().into_iter().collect();
    }
    let mut by_node: BTreeMap<&str, Vec<&CachedPod>> = BTreeMap::new();
    for pod in observed.pods.iter().filter(|pod| !pods::has_ended(pod)) {
        if let Some(node) = node_of(pod) {
            by_node.entry(node).or_default().push(pod);
        }
    }
    let places = match observed.demand {
        Demand::Replicas(wanted) => places(wanted, &by_node),
        _ => BTreeMap::new(),
    };
    let mut seats = BTreeMap::new();
    for (name, node) in observed.nodes.iter().filter(|(_, node)| stands_in(node)) {
        let seat = if !observed.is_away(name, node) {
            let here = by_node.get(name.as_str()).map(Vec::as_slice).unwrap_or_default();
            observed.part(name, node, here, (by_node.len(), &places)).map(Seat::Given)
        } else if observed.previous_of(name).is_some() && !observed.is_abandoned(node) {
            Some(Seat::Unchanged)
        } else {
            None
        };
        seats.extend(seat.map(|seat| (name.clone(), seat)));
    }
    seats
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// How many replicas each node has. During an update an old pod and its successor on the same node count as one, as far as
/// there are more pods than `wanted`.
fn places<'a>(wanted: u32, by_node: &BTreeMap<&'a str, Vec<&CachedPod>>) -> BTreeMap<&'a str, u32> {
    // For each node: its active pods, and those of its largest ReplicaSet.
    let mut counts = Vec::new();
    for (node, pods) in by_node {
        let mut by_owner: BTreeMap<Option<&String>, u32> = BTreeMap::new();
        for pod in pods.iter().filter(|pod| pods::is_active(pod)) {
            *by_owner.entry(controller_of(&pod.metadata).map(|owner| &owner.uid)).or_default() += 1;
        }
        let largest = by_owner.values().copied().max().unwrap_or_default();
        counts.push((*node, by_owner.values().sum::<u32>(), largest));
    }
    let mut open = wanted.saturating_sub(counts.iter().map(|(_, _, largest)| largest).sum());
    let mut places = BTreeMap::new();
    for (node, active, largest) in counts {
        let further = open.min(active - largest);
        open -= further;
        places.insert(node, largest + further);
    }
    places
}

impl Observed<'_> {
    fn previous_of(&self, node: &str) -> Option<&Delegation> {
        self.previous.iter().find(|delegation| delegation.spec.node_name == node).map(Arc::as_ref)
    }

    /// Whether a node is offline. One that has just sent a report may not be ready yet, and needs its present share.
    fn is_away(&self, name: &str, node: &Node) -> bool {
        is_offline(node) && !self.previous_of(name).is_some_and(Delegation::has_open_report)
    }

    /// The nodes that could get a new pod.
    fn candidates(&self) -> impl Iterator<Item = (&String, &Arc<Node>)> {
        let fitting = self.fitting.iter().filter_map(|name| self.nodes.get_key_value(name));
        fitting.filter(|(_, node)| !is_cordoned(node))
    }

    /// Whether a lost node's pods are given to another node that can take them.
    fn is_abandoned(&self, node: &Node) -> bool {
        let patience = match autonomy(node) {
            Some(Autonomy::Always) => return false,
            Some(Autonomy::For(time)) => time.max(ABANDON_TIME),
            None => ABANDON_TIME,
        };
        self.demand != Demand::EachNode
            && lost_since(node).is_some_and(|since| sampan_clock::elapsed(since, self.now) >= patience)
            && self.candidates().any(|(_, other)| has_been_ready(other, ABANDON_TIME, self.now))
    }

    /// The pods that the scheduler keeps from a node. The node would not know why, and must not start them either.
    fn kept_from(&self, node: &Node) -> impl Iterator<Item = &Arc<CachedPod>> {
        let is_settled = has_been_ready(node, SETTLING_TIME, self.now);
        self.pods.iter().filter(move |pod| is_settled && pods::is_active(pod) && is_unschedulable(pod))
    }

    /// Whether a pod that is meant for this node has waited in vain for it.
    fn is_blocked(&self, node: &Node) -> bool {
        self.kept_from(node).any(|pod| {
            let created = pod.metadata.creation_timestamp.as_ref();
            created.is_none_or(|created| sampan_clock::elapsed(created.0, self.now) >= SETTLING_TIME)
        })
    }

    /// The part of a node that is online. `here` are its pods that have not ended, `used_nodes` is the number of nodes
    /// that have such pods, and `places` is the result of [`places`].
    fn part(
        &self,
        name: &str,
        node: &Node,
        here: &[&CachedPod],
        (used_nodes, places): (usize, &BTreeMap<&str, u32>),
    ) -> Option<Part> {
        let is_alone = used_nodes == usize::from(!here.is_empty());
        let fits = self.fitting.contains(name);
        let is_sole = is_alone && fits && self.candidates().all(|(other, _)| other == name);
        let previous = self.previous_of(name).map(|delegation| &delegation.spec);
        if here.is_empty() && previous.is_none() && !is_sole && self.demand != Demand::EachNode {
            return None;
        }
        let active_here = count(here.iter().filter(|pod| pods::is_active(pod)).count());
        let mut part = Part { has_other_nodes: !is_alone, ..Part::default() };
        match &self.demand {
            Demand::Replicas(wanted) => {
                let own = places.get(name).copied().unwrap_or_default();
                let elsewhere = places.values().sum::<u32>() - own;
                let open = wanted.saturating_sub(elsewhere + count(self.kept_from(node).count()));
                // A node keeps the place of a pod until its replacement is bound to another node.
                let kept = if is_sole { open } else { open.min(previous.map_or(0, |spec| spec.replicas)) };
                part.replicas = kept.max(own.min(*wanted));
            }
            Demand::Ordinals(wanted) if fits => {
                let mut ordinals: BTreeSet<u32> = here.iter().filter_map(|pod| ordinal_of(pod)).collect();
                ordinals.extend(previous.iter().flat_map(|spec| &spec.ordinals));
                if is_sole {
                    ordinals.extend(wanted.clone().take(MAX_ORDINALS));
                }
                let is_blocked = self.is_blocked(node);
                for pod in self.pods {
                    let is_elsewhere = node_of(pod).is_some_and(|other| other != name);
                    if is_elsewhere || (is_blocked && is_unschedulable(pod)) {
                        ordinals.retain(|ordinal| Some(*ordinal) != ordinal_of(pod));
                    }
                }
                let of_others = self.previous.iter().filter(|other| other.spec.node_name != name);
                for ordinal in of_others.flat_map(|other| &other.spec.ordinals) {
                    // Two nodes never have the same ordinal: the other one gives it up first.
                    ordinals.remove(ordinal);
                }
                ordinals.retain(|ordinal| wanted.contains(ordinal) && (self.reaches_volumes)(node, *ordinal));
                part.replicas = count(ordinals.len());
                part.has_other_nodes = ordinals.len() < wanted.len();
                part.ordinals = ordinals;
            }
            Demand::EachNode if fits && (!here.is_empty() || previous.is_some() || is_sole) => {
                part.replicas = 1;
                part.has_other_nodes = self.fitting.len() > 1;
            }
            Demand::Run(parallelism) if fits && is_alone && !self.is_blocked(node) => {
                // A Job that may spread over several nodes cannot be counted on one of them.
                let is_own = is_sole || (*parallelism <= 1 && (active_here > 0 || previous.is_some()));
                let is_free = self.previous.iter().all(|other| other.spec.node_name == name);
                part.replicas = u32::from(is_own && is_free);
            }
            _ => {}
        }
        (part.replicas > 0).then_some(part)
    }

    /// The one node that runs a CronJob.
    fn runner(&self) -> Option<(String, Seat)> {
        let held = self.previous.iter().find_map(|held| self.nodes.get_key_value(&held.spec.node_name));
        let held = held.filter(|(_, node)| stands_in(node));
        let successor = self.choose_runner(held.map(|(name, _)| name));
        let given = |name: &String| (name.clone(), Seat::Given(Part { replicas: 1, ..Part::default() }));
        let Some((name, node)) = held else { return successor.map(given) };
        // It may be running the schedule, or may not have reported its runs yet. A cordon moves the CronJob all the same.
        let may_be_alone = !has_been_ready(node, SETTLING_TIME, self.now) && !self.is_abandoned(node);
        let is_moved = is_cordoned(node) && self.candidates().next().is_some();
        if !may_be_alone || is_moved {
            return successor.map(given);
        }
        let is_current = !self.is_away(name, node) && self.fitting.contains(name);
        Some(if is_current { given(name) } else { (name.clone(), Seat::Unchanged) })
    }

    /// The best runner among the nodes that are online. There is none unless all candidates are at one site, and the first
    /// one is chosen only if they all stand in.
    fn choose_runner(&self, present: Option<&String>) -> Option<&String> {
        let candidates: Vec<_> = self.candidates().collect();
        let site = |node: &Node| site_of(node.metadata.labels.as_ref()).map(str::to_owned);
        let (_, first) = candidates.first()?;
        let is_one_site =
            site(first).is_some() && candidates.iter().all(|(_, node)| site(node) == site(first));
        if candidates.len() > 1 && !is_one_site {
            return None;
        }
        let mut usable: Vec<_> = candidates.iter().copied().filter(|(_, node)| stands_in(node)).collect();
        let at = usable.iter().position(|(name, _)| Some(*name) == present);
        if at.is_none() && usable.len() < candidates.len() {
            return None;
        }
        usable.rotate_left(at.unwrap_or_default());
        if at.is_some() && usable.first().is_some_and(|(_, node)| self.is_blocked(node)) {
            // The next one gets its turn, and this one is the last resort.
            usable.rotate_left(1);
        }
        // A new runner would take a run on another node for one that lacks its pod.
        let busy = || self.pods.iter().filter(|pod| pods::is_active(pod)).filter_map(|pod| node_of(pod));
        usable.retain(|(name, node)| {
            !is_offline(node) && (Some(*name) == present || busy().all(|other| other == *name))
        });
        if at.is_none() {
            // A node on which a run has started is known to suit them.
            usable.sort_by_key(|(name, _)| !self.pods.iter().any(|pod| node_of(pod) == Some(name.as_str())));
        }
        usable.first().map(|(name, _)| *name)
    }
}
