//! On which nodes a daemon set lacks a pod or has one too many, and how a new template takes over.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetStatus};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use sampan_client::CachedPod;

use super::placement::{Eligibility, eligibility_by_node, target};
use crate::history::HASH_LABEL;
use crate::image_gate::Waiting;
use crate::node_lifecycle::plan::{is_offline, is_unready_for_its_node, lost_since};
use crate::pods::{self, Availability};
use crate::replicas::seconds;
use crate::share::share;

/// At most so many pods are made or deleted in one go.
const BURST: usize = 250;
/// The first pause before a failed pod is replaced; it doubles with each one on the same node.
const PAUSE: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(900);
/// A node that is lost so soon after it has got a new pod may be lost because of it. Noticing the loss takes minutes.
const SUSPICION_PERIOD: SignedDuration = SignedDuration::from_mins(10);

/// How often pods failed on a node one after another, and when the last one was replaced.
pub(super) type Failures = HashMap<String, (u32, Timestamp)>;

/// The state that a plan is based on.
#[derive(Clone, Debug)]
pub(super) struct Observed<'a> {
    pub(super) set: &'a DaemonSet,
    /// The hash of the newest template.
    pub(super) hash: &'a str,
    /// A pod of the set, for no node yet.
    pub(super) pod: &'a Pod,
    pub(super) nodes: Vec<Arc<Node>>,
    /// The pods that it controls.
    pub(super) pods: Vec<Arc<CachedPod>>,
    /// The old pods whose nodes lack the new images.
    pub(super) waiting: &'a Waiting,
    pub(super) failures: &'a Failures,
    pub(super) now: Timestamp,
}

/// A pod that ended though it should run.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct TerminatedPod {
    pub(super) node: String,
    pub(super) pod: Arc<CachedPod>,
}

/// What to do.
#[derive(Clone, Debug, Default)]
pub(super) struct Plan {
    /// Pods to delete.
    pub(super) delete: Vec<Arc<CachedPod>>,
    /// Those among them that have ended.
    pub(super) ended: Vec<TerminatedPod>,
    /// Nodes that are to get a pod.
    pub(super) create: Vec<String>,
    /// Nodes whose pod works, so that their earlier failures are forgotten.
    pub(super) healthy_nodes: Vec<String>,
    /// Offline nodes that count as unavailable, because the new pod may have cut them off.
    pub(super) suspects: Vec<String>,
    pub(super) status: DaemonSetStatus,
    /// When to run again although nothing changes.
    pub(super) again: Option<Duration>,
}

pub(super) fn plan(observed: Observed<'_>) -> Plan {
    let view = View::new(&observed);
    let mut plan = Plan { status: view.status(), ..Plan::default() };
    if observed.set.metadata.deletion_timestamp.is_none() {
        for (node, pods) in &view.nodes {
            view.keep(node, pods, &mut plan);
        }
        let is_rolling = view.strategy() != Some("OnDelete");
        if is_rolling && plan.create.is_empty() && plan.delete.is_empty() {
            view.roll(&mut plan);
        }
    }
    plan.create.truncate(BURST);
    plan.delete.truncate(BURST);
    let waiting = observed.pods.iter().filter_map(|pod| match view.availability(pod) {
        Availability::In(rest) => Some(rest),
        _ => None,
    });
    plan.again = plan.again.into_iter().chain(waiting).min();
    plan
}

/// Whether a pod was made from the template with this hash.
pub(super) fn has_hash(pod: &CachedPod, hash: &str) -> bool {
    pod.metadata.labels.as_ref().and_then(|labels| labels.get(HASH_LABEL)).is_some_and(|held| held == hash)
}

/// Whether an update deletes a node's old pod before it creates the new one.
pub(super) fn stops_pods_first(set: &DaemonSet) -> bool {
    let strategy = set.spec.as_ref().and_then(|spec| spec.update_strategy.as_ref());
    let surge = strategy.and_then(|strategy| strategy.rolling_update.as_ref()?.max_surge.as_ref());
    strategy.and_then(|strategy| strategy.type_.as_deref()) != Some("OnDelete")
        && surge.is_none_or(|surge| share(surge, 1, 99) == 0)
}

/// What is on a node, and what should be.
struct NodePods {
    eligibility: Eligibility,
    is_offline: bool,
    lost_since: Option<Timestamp>,
    /// The oldest first.
    pods: Vec<Arc<CachedPod>>,
}

impl NodePods {
    /// Whether a rollout has anything to do or to wait for on this node.
    fn takes_part(&self) -> bool {
        let is_used = match self.eligibility {
            Eligibility::Runs => true,
            Eligibility::Keeps => !self.pods.is_empty(),
            Eligibility::Avoids => false,
        };
        is_used && !self.is_offline
    }

    fn active(&self) -> impl Iterator<Item = &Arc<CachedPod>> {
        self.pods.iter().filter(|pod| pods::is_active(pod))
    }
}

struct View<'a> {
    observed: &'a Observed<'a>,
    /// By name; also nodes that do not exist any more, where they have left pods.
    nodes: BTreeMap<String, NodePods>,
    min_ready: Duration,
}

impl<'a> View<'a> {
    fn new(observed: &'a Observed<'a>) -> Self {
        let mut nodes = BTreeMap::new();
        for (node, eligibility) in
            observed.nodes.iter().zip(eligibility_by_node(observed.pod, &observed.nodes))
        {
            nodes.insert(
                node.metadata.name.clone().unwrap_or_default(),
                NodePods {
                    eligibility,
                    is_offline: is_offline(node),
                    lost_since: lost_since(node),
                    pods: Vec::new(),
                },
            );
        }
        for pod in &observed.pods {
            let Some(node) = target(pod) else { continue };
            let on_node = nodes.entry(node.to_owned()).or_insert_with(|| NodePods {
                eligibility: Eligibility::Avoids,
                is_offline: false,
                lost_since: None,
                pods: Vec::new(),
            });
            on_node.pods.push(pod.clone());
        }
        for on_node in nodes.values_mut() {
            let begun = |pod: &CachedPod| pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
            on_node.pods.sort_by_key(|pod| (begun(pod), pod.metadata.name.clone()));
        }
        let spec = observed.set.spec.as_ref();
        Self { observed, nodes, min_ready: seconds(spec.and_then(|spec| spec.min_ready_seconds)) }
    }

    fn strategy(&self) -> Option<&str> {
        self.observed.set.spec.as_ref()?.update_strategy.as_ref()?.type_.as_deref()
    }

    fn availability(&self, pod: &CachedPod) -> Availability {
        pods::availability(pod, self.min_ready, self.observed.now)
    }

    fn is_available(&self, pod: &CachedPod) -> bool {
        self.availability(pod) == Availability::Available
    }

    fn is_new(&self, pod: &CachedPod) -> bool {
        has_hash(pod, self.observed.hash)
    }

    /// How many nodes may have two pods during a rollout, and how many none.
    fn limits(&self) -> (usize, usize) {
        let all = self.nodes.values().filter(|on_node| on_node.eligibility == Eligibility::Runs).count();
        let strategy = self.observed.set.spec.as_ref().and_then(|spec| spec.update_strategy.as_ref());
        let rolling = strategy.and_then(|strategy| strategy.rolling_update.as_ref());
        let number = |value: Option<&IntOrString>, otherwise: i32| {
            let value = value.cloned().unwrap_or(IntOrString::Int(otherwise));
            usize::try_from(share(&value, i32::try_from(all).unwrap_or(i32::MAX), 99)).unwrap_or_default()
        };
        let surge = number(rolling.and_then(|rolling| rolling.max_surge.as_ref()), 0);
        let unavailable = number(rolling.and_then(|rolling| rolling.max_unavailable.as_ref()), 1);
        // A rollout must be able to go on.
        (surge, if surge == 0 { unavailable.max(1) } else { unavailable })
    }

    fn status(&self) -> DaemonSetStatus {
        let mut status = DaemonSetStatus {
            observed_generation: self.observed.set.metadata.generation,
            collision_count: self.observed.set.status.as_ref().and_then(|status| status.collision_count),
            ..Default::default()
        };
        let (mut updated, mut available) = (0, 0);
        for on_node in self.nodes.values() {
            let first = on_node.pods.first();
            if on_node.eligibility != Eligibility::Runs {
                status.number_misscheduled += i32::from(first.is_some());
                continue;
            }
            status.desired_number_scheduled += 1;
            let Some(pod) = first else { continue };
            status.current_number_scheduled += 1;
            status.number_ready += i32::from(self.availability(pod) != Availability::NotReady);
            available += i32::from(self.is_available(pod));
            updated += i32::from(self.is_new(pod));
        }
        let some = |count: i32| Some(count).filter(|count| *count != 0);
        status.updated_number_scheduled = some(updated);
        status.number_available = some(available);
        status.number_unavailable = some(status.desired_number_scheduled - available);
        status
    }

    /// Makes sure that a node has one pod, or none where none belongs.
    fn keep(&self, node: &str, on_node: &NodePods, plan: &mut Plan) {
        match on_node.eligibility {
            Eligibility::Avoids => {
                plan.delete.extend(on_node.active().cloned().chain(self.ended(on_node).cloned()))
            }
            Eligibility::Runs if on_node.pods.is_empty() => plan.create.push(node.to_owned()),
            Eligibility::Runs | Eligibility::Keeps => {
                for pod in self.ended(on_node) {
                    self.replace(node, pod, plan);
                }
                self.delete_duplicates(on_node, plan);
                if on_node.active().any(|pod| self.is_available(pod)) {
                    plan.healthy_nodes.push(node.to_owned());
                }
            }
        }
    }

    /// Pods that have ended by themselves.
    fn ended<'b>(&self, on_node: &'b NodePods) -> impl Iterator<Item = &'b Arc<CachedPod>> {
        on_node.pods.iter().filter(|pod| pods::has_ended(pod) && pod.metadata.deletion_timestamp.is_none())
    }

    /// Deletes a pod that has ended, so that another one can come; after a pause where that happens often.
    fn replace(&self, node: &str, pod: &Arc<CachedPod>, plan: &mut Plan) {
        if let Some((failures, last)) = self.observed.failures.get(node) {
            let pause = sampan_util::backoff::exponential(PAUSE, MAX_BACKOFF, failures.saturating_sub(1));
            let waited = sampan_clock::elapsed(*last, self.observed.now);
            if let Some(rest) = pause.checked_sub(waited).filter(|rest| !rest.is_zero()) {
                plan.again = plan.again.into_iter().chain([rest]).min();
                return;
            }
        }
        plan.delete.push(pod.clone());
        plan.ended.push(TerminatedPod { node: node.to_owned(), pod: pod.clone() });
    }

    /// Deletes all but one pod. During a rollout with surge there may be an old and a new one until the new one
    /// can be relied on.
    fn delete_duplicates(&self, on_node: &NodePods, plan: &mut Plan) {
        let mut pods = on_node.active();
        if self.limits().0 == 0 {
            plan.delete.extend(pods.skip(1).cloned());
            return;
        }
        let new = on_node.active().find(|pod| self.is_new(pod));
        let old = on_node.active().find(|pod| !self.is_new(pod));
        let kept =
            |pod: &&Arc<CachedPod>| [new, old].into_iter().flatten().any(|kept| Arc::ptr_eq(kept, pod));
        plan.delete.extend(pods.by_ref().filter(|pod| !kept(pod)).cloned());
        if let (Some(new), Some(old)) = (new, old) {
            let is_ready = self.availability(old) != Availability::NotReady || is_unready_for_its_node(old);
            if !is_ready || self.is_available(new) {
                plan.delete.push(old.clone());
            }
        }
    }

    /// The offline nodes that hold up the rollout. Normally there are none. But if most nodes that have got the new pod fell
    /// silent right afterwards, that pod may be the cause.
    fn suspects(&self) -> Vec<String> {
        let (mut suspects, mut updated) = (Vec::new(), 0);
        for (node, on_node) in &self.nodes {
            let new = on_node.active().find(|pod| self.is_new(pod));
            let Some(created) = new.and_then(|pod| pod.metadata.creation_timestamp.as_ref()) else {
                continue;
            };
            updated += 1;
            let lasted = on_node.lost_since.map(|lost| lost.duration_since(created.0));
            if lasted.is_some_and(|lasted| lasted.is_positive() && lasted < SUSPICION_PERIOD) {
                suspects.push(node.clone());
            }
        }
        if suspects.len() > 1 && suspects.len() * 2 > updated { suspects } else { Vec::new() }
    }

    /// Lets the newest template take over, node by node. An offline node keeps its pod until it is back.
    fn roll(&self, plan: &mut Plan) {
        let (surge, unavailable) = self.limits();
        let (mut busy, mut urgent, mut others) = (0, Vec::new(), Vec::new());
        for (node, on_node) in self.nodes.iter().filter(|(_, on_node)| on_node.takes_part()) {
            let mut active = on_node.active();
            let (first, second) = (active.next(), active.next());
            match first {
                Some(old) if second.is_none() && !self.is_new(old) => {
                    let works = self.is_available(old) || is_unready_for_its_node(old);
                    // Without this, each broken version would stop one more node.
                    if !works && surge == 0 {
                        busy += 1;
                    }
                    if self.observed.waiting.contains(old) {
                        continue;
                    }
                    // One that is not available can be replaced without making fewer available.
                    let list = if works { &mut others } else { &mut urgent };
                    list.push((node, on_node.eligibility, old));
                }
                Some(new) if second.is_none() && self.is_available(new) => {}
                _ => busy += 1,
            }
        }
        if !(urgent.is_empty() && others.is_empty()) {
            plan.suspects = self.suspects();
        }
        let limit = if surge > 0 { surge } else { unavailable };
        others.truncate(limit.saturating_sub(busy + plan.suspects.len()));
        for (node, eligibility, old) in urgent.into_iter().chain(others) {
            // A pod for a node that takes no new one would stay pending, and hold up the rollout for ever.
            if surge > 0 && eligibility == Eligibility::Runs {
                plan.create.push(node.clone());
            } else {
                plan.delete.push(old.clone());
            }
        }
    }
}
