//! The framework: what a plugin is, and what it sees. Plugins are pure: they look at a pod and at
//! the cluster as of a moment, and neither read clocks nor make calls.

use std::borrow::Cow;
use std::sync::Arc;

use futures::future::BoxFuture;
use sampan_client::CachedPod;

use crate::cache::{Cache, NodeInfo};
use crate::pod::PodInfo;

/// Why a node does not take a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// In the words that `FailedScheduling` counts: `Insufficient cpu`.
    pub reasons: Vec<Cow<'static, str>>,
    /// Whether the node may do once some of its pods have left.
    pub preemption_helps: bool,
}

impl Refusal {
    /// A reason that no longer holds when pods leave the node.
    pub fn resolvable(reason: impl Into<Cow<'static, str>>) -> Self {
        Self { reasons: vec![reason.into()], preemption_helps: true }
    }

    /// A reason that stays whatever pods the node has.
    pub fn unresolvable(reason: impl Into<Cow<'static, str>>) -> Self {
        Self { reasons: vec![reason.into()], preemption_helps: false }
    }
}

/// What happened in the cluster that may let a waiting pod through.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ClusterEvent {
    /// A node came.
    NodeAdded,
    /// A node's allocatable resources changed.
    NodeAllocatableChanged,
    /// A node's labels changed.
    NodeLabelsChanged,
    /// A node's taints, or whether it is cordoned, changed.
    NodeTaintsChanged,
    /// A pod was placed, or a placed one changed its labels.
    PodPlaced,
    /// A pod left its node (deleted or ended): resources and ports are free again.
    PodRemoved,
    /// The waiting pod itself changed.
    PodUpdated,
    /// A volume, a claim or a storage class came or changed.
    VolumesChanged,
    /// A namespace was bound to a site, or unbound.
    NamespaceSiteChanged,
}

/// Decides about one node, for one pod.
pub type NodeFilter<'a> = Box<dyn Fn(&NodeInfo) -> Result<(), Refusal> + 'a>;

/// Decides whether a node can take a pod.
pub trait FilterPlugin: Send + Sync {
    /// The plugin's name in Kubernetes.
    fn name(&self) -> &'static str;

    /// Looks at a pod and the cluster once; what it returns is asked about each node. `None`: the
    /// pod does not concern this plugin.
    ///
    /// # Errors
    ///
    /// A [`Refusal`] holds for every node.
    fn prepare<'a>(&'a self, pod: &'a PodInfo, cluster: &'a Cache)
    -> Result<Option<NodeFilter<'a>>, Refusal>;

    /// Whether what happened may have removed a reason that this plugin gives.
    fn may_help(&self, event: ClusterEvent) -> bool;
}

/// Compares the nodes that can take a pod.
pub trait ScorePlugin: Send + Sync {
    /// The plugin's name in Kubernetes.
    fn name(&self) -> &'static str;

    /// How much this plugin counts beside the others unless a profile says otherwise.
    fn weight(&self) -> i64;

    /// A score for each of the nodes, from 0 to [`MAX_SCORE`]; larger is better. `None`: no opinion.
    fn score(&self, pod: &PodInfo, cluster: &Cache, nodes: &[&NodeInfo]) -> Option<Vec<i64>>;
}

/// The error of a [`PreBindPlugin`], which each plugin defines.
pub type PreBindError = Box<dyn std::error::Error + Send + Sync>;

/// Makes ready what a pod needs on its node, before it is bound to it.
pub trait PreBindPlugin: Send + Sync {
    /// The plugin's name in Kubernetes.
    fn name(&self) -> &'static str;

    /// Returns once the pod can go to the node.
    ///
    /// # Errors
    ///
    /// Why it cannot, for the user; the pod is tried again.
    fn pre_bind<'a>(&'a self, pod: &'a CachedPod, node: &'a str) -> BoxFuture<'a, Result<(), PreBindError>>;
}

/// The largest score.
pub const MAX_SCORE: i64 = 100;

/// Scales scores so that the largest becomes [`MAX_SCORE`]; `reverse` makes the smallest best.
pub fn scale_to_max(scores: &mut [i64], reverse: bool) {
    let max = scores.iter().copied().max().unwrap_or(0);
    for score in scores {
        let scaled = if max == 0 { 0 } else { *score * MAX_SCORE / max };
        *score = if reverse { MAX_SCORE - scaled } else { scaled };
    }
}

/// The plugins in force, in the order in which they are asked.
#[derive(Clone)]
pub struct Framework {
    /// Asked in this order; the first refusal of a node counts.
    pub filters: Vec<Arc<dyn FilterPlugin>>,
    /// All are asked; with their weights.
    pub scores: Vec<(Arc<dyn ScorePlugin>, i64)>,
    /// Run one after the other.
    pub pre_binds: Vec<Arc<dyn PreBindPlugin>>,
    /// Whether less important pods may be deleted to make room.
    pub preempts: bool,
    /// How many percent of the nodes are looked at until enough have been found that can take the
    /// pod; 0: fewer the more there are.
    pub percentage_of_nodes_to_score: u8,
}

impl std::fmt::Debug for Framework {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let filters: Vec<_> = self.filters.iter().map(|p| p.name()).collect();
        let scores: Vec<_> = self.scores.iter().map(|(p, weight)| (p.name(), weight)).collect();
        f.debug_struct("Framework")
            .field("filters", &filters)
            .field("scores", &scores)
            .finish_non_exhaustive()
    }
}

/// The filters that apply to one pod.
pub struct Prepared<'a>(Vec<(&'static str, NodeFilter<'a>)>);

impl std::fmt::Debug for Prepared<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(name, _)| name)).finish()
    }
}

impl Prepared<'_> {
    /// Whether a node takes the pod.
    ///
    /// # Errors
    ///
    /// The first refusal, with the name of its plugin.
    pub fn check(&self, node: &NodeInfo) -> Result<(), (&'static str, Refusal)> {
        self.0.iter().try_for_each(|(name, filter)| filter(node).map_err(|refusal| (*name, refusal)))
    }
}

impl Framework {
    /// Prepares all filters for a pod.
    ///
    /// # Errors
    ///
    /// The first refusal that holds for every node, with the name of its plugin.
    pub fn prepare<'a>(
        &'a self,
        pod: &'a PodInfo,
        cluster: &'a Cache,
    ) -> Result<Prepared<'a>, (&'static str, Refusal)> {
        let mut prepared = Vec::with_capacity(self.filters.len());
        for plugin in &self.filters {
            match plugin.prepare(pod, cluster) {
                Ok(Some(filter)) => prepared.push((plugin.name(), filter)),
                Ok(None) => {}
                Err(refusal) => return Err((plugin.name(), refusal)),
            }
        }
        Ok(Prepared(prepared))
    }

    /// The weighted sum of all scores for each node.
    pub fn scores(&self, pod: &PodInfo, cluster: &Cache, nodes: &[&NodeInfo]) -> Vec<i64> {
        let mut totals = vec![0; nodes.len()];
        // One node needs no comparison.
        if nodes.len() < 2 {
            return totals;
        }
        for (plugin, weight) in &self.scores {
            let scores = plugin.score(pod, cluster, nodes).unwrap_or_default();
            for (total, score) in totals.iter_mut().zip(scores) {
                *total += score * weight;
            }
        }
        totals
    }

    /// How many nodes that can take a pod are enough to choose among: all up to 100, and fewer of
    /// them the more there are, down to a twentieth.
    pub fn feasible_nodes_to_find(&self, nodes: usize) -> usize {
        const MIN_FEASIBLE_NODES: usize = 100;
        let percentage = match self.percentage_of_nodes_to_score {
            0 => 50_usize.saturating_sub(nodes / 125).max(5),
            given => given.into(),
        };
        (nodes * percentage / 100).max(MIN_FEASIBLE_NODES)
    }

    /// Whether an event may help a pod that these plugins refused.
    pub fn may_help(&self, refused_by: &[&'static str], event: ClusterEvent) -> bool {
        if refused_by.is_empty() || refused_by == [crate::queue::NO_NODES] {
            return event == ClusterEvent::NodeAdded || event == ClusterEvent::PodUpdated;
        }
        self.filters.iter().any(|plugin| refused_by.contains(&plugin.name()) && plugin.may_help(event))
    }
}
