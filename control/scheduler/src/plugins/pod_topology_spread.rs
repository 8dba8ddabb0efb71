//! PodTopologySpread: pods of one kind are spread over zones, nodes or whatever a label names.
//! Pods that say nothing about it are spread over nodes and zones as far as it costs nothing.

use std::sync::Arc;

use k8s_openapi::api::core::v1::TopologySpreadConstraint;

use super::node_affinity::{required_matches, selects_nodes};
use super::site::SiteRule;
use super::taint_toleration::untolerated;
use crate::cache::{Cache, NodeInfo};
use crate::framework::{ClusterEvent, FilterPlugin, MAX_SCORE, NodeFilter, Refusal, ScorePlugin};
use crate::matcher::PodMatcher;
use crate::pod::PodInfo;
use crate::topology::{PodsByNode, Topology};

/// The label that every node has for itself.
const HOSTNAME: &str = "kubernetes.io/hostname";

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct PodTopologySpread {
    /// For pods without constraints of their own, as a profile gives them; `None`: those of one
    /// controller are spread over nodes and, a little less, over zones.
    pub defaults: Option<Vec<TopologySpreadConstraint>>,
}

/// A constraint and the pods that it counts.
struct Constraint {
    max_skew: i64,
    topology: Arc<Topology>,
    min_domains: i64,
    /// Whether nodes count regardless of the pod's node affinity.
    everywhere: bool,
    /// Whether nodes count whose taints the pod does not tolerate.
    tainted: bool,
    /// 1 if the pod is one of those that are counted.
    own: i64,
    pods: Arc<PodsByNode>,
}

impl Constraint {
    fn new(constraint: &TopologySpreadConstraint, pod: &PodInfo, cluster: &Cache) -> Self {
        let keys = constraint.match_label_keys.as_deref().unwrap_or_default();
        let matcher = PodMatcher::of_spread(&pod.pod, constraint.label_selector.as_ref(), keys);
        Self {
            max_skew: constraint.max_skew.into(),
            topology: cluster.topology(&constraint.topology_key),
            min_domains: constraint.min_domains.unwrap_or(1).into(),
            everywhere: !selects_nodes(pod) || constraint.node_affinity_policy.as_deref() == Some("Ignore"),
            tainted: constraint.node_taints_policy.as_deref() != Some("Honor"),
            own: matcher.matches(&pod.pod, cluster.namespaces()).into(),
            pods: cluster.matched(&matcher),
        }
    }

    /// Whether the node at `position` belongs to those over which pods are spread.
    #[inline]
    fn counts(&self, pod: &PodInfo, cluster: &Cache, position: usize) -> bool {
        (self.everywhere && self.tainted)
            || cluster.nodes().get(position).is_some_and(|node| {
                (self.everywhere || required_matches(&pod.pod, node))
                    && (self.tainted || untolerated(&pod.pod, node).is_none())
            })
    }
}

fn with_action(constraints: &[TopologySpreadConstraint], action: &str) -> Vec<TopologySpreadConstraint> {
    constraints.iter().filter(|one| one.when_unsatisfiable == action).cloned().collect()
}

impl PodTopologySpread {
    fn constraints(&self, pod: &PodInfo, cluster: &Cache, action: &str) -> Vec<Constraint> {
        let own = pod.spec().and_then(|spec| spec.topology_spread_constraints.as_deref()).unwrap_or_default();
        let new = |one: &TopologySpreadConstraint| Constraint::new(one, pod, cluster);
        if !own.is_empty() {
            return with_action(own, action).iter().map(new).collect();
        }
        let Some(siblings) = PodMatcher::of_siblings(&pod.pod) else { return Vec::new() };
        let spread = |key: &str, max_skew| Constraint {
            max_skew,
            topology: cluster.topology(key),
            min_domains: 1,
            everywhere: !selects_nodes(pod),
            tainted: true,
            own: 1,
            pods: cluster.matched(&siblings),
        };
        match &self.defaults {
            Some(defaults) => {
                let given = with_action(defaults, action);
                given.iter().map(|one| spread(&one.topology_key, one.max_skew.into())).collect()
            }
            None if action == "ScheduleAnyway" => {
                vec![spread(HOSTNAME, 3), spread("topology.kubernetes.io/zone", 5)]
            }
            None => Vec::new(),
        }
    }
}

impl FilterPlugin for PodTopologySpread {
    fn name(&self) -> &'static str {
        "PodTopologySpread"
    }

    fn prepare<'a>(
        &'a self,
        pod: &'a PodInfo,
        cluster: &'a Cache,
    ) -> Result<Option<NodeFilter<'a>>, Refusal> {
        let constraints = self.constraints(pod, cluster, "DoNotSchedule");
        if constraints.is_empty() {
            return Ok(None);
        }
        let sites = SiteRule::of(pod, cluster);
        // The pods of each domain, and those of the emptiest one.
        let count = |constraint: &Constraint| {
            let counts = |position: usize| {
                constraints.iter().all(|each| each.topology.domain(position).is_some())
                    && constraint.counts(pod, cluster, position)
                    && cluster
                        .nodes()
                        .get(position)
                        .is_some_and(|node| sites.check(node.site.as_deref()).is_ok())
            };
            let pods = constraint.topology.count(constraint.pods.iter().filter(|(node, _)| counts(*node)));
            let domains = pods.of_domains((0..cluster.nodes().len()).filter(|node| counts(*node)));
            let enough = i64::try_from(domains.len()).unwrap_or(i64::MAX) >= constraint.min_domains;
            (pods, domains.into_iter().min().filter(|_| enough).map_or(0, i64::from))
        };
        let counted: Vec<_> = constraints.iter().map(count).collect();
        Ok(Some(Box::new(move |node| {
            for (constraint, (pods, fewest)) in constraints.iter().zip(&counted) {
                let Some(there) = pods.in_domain_of(node) else {
                    let reason =
                        "node(s) didn't match pod topology spread constraints (missing required label)";
                    return Err(Refusal::unresolvable(reason));
                };
                if there + constraint.own - fewest > constraint.max_skew {
                    let reason = "node(s) didn't match pod topology spread constraints";
                    return Err(Refusal::resolvable(reason));
                }
            }
            Ok(())
        })))
    }

    fn may_help(&self, event: ClusterEvent) -> bool {
        !matches!(event, ClusterEvent::NodeAllocatableChanged | ClusterEvent::VolumesChanged)
    }
}

impl ScorePlugin for PodTopologySpread {
    fn name(&self) -> &'static str {
        "PodTopologySpread"
    }

    fn weight(&self) -> i64 {
        2
    }

    fn score(&self, pod: &PodInfo, cluster: &Cache, nodes: &[&NodeInfo]) -> Option<Vec<i64>> {
        let constraints = self.constraints(pod, cluster, "ScheduleAnyway");
        // Where no such pods are, every place is as good as the other.
        if constraints.iter().all(|constraint| constraint.pods.is_empty()) {
            return None;
        }
        let raw = raw_scores(&constraints, pod, cluster, nodes);
        let known = || raw.iter().flatten().copied();
        let (least, most) = (known().min()?, known().max()?);
        let normalised = |score: Option<i64>| match score {
            // Nodes without the label come last.
            None => 0,
            Some(_) if most == 0 => MAX_SCORE,
            Some(score) => MAX_SCORE * (most + least - score) / most,
        };
        Some(raw.into_iter().map(normalised).collect())
    }
}

/// The smaller the better; `None` for nodes that lack a label that the pod's own constraints name.
#[expect(clippy::cast_possible_truncation, clippy::cast_precision_loss, reason = "counts of pods and nodes")]
fn raw_scores(
    constraints: &[Constraint],
    pod: &PodInfo,
    cluster: &Cache,
    nodes: &[&NodeInfo],
) -> Vec<Option<i64>> {
    let own =
        pod.spec().is_some_and(|spec| spec.topology_spread_constraints.iter().flatten().next().is_some());
    let mut scores: Vec<Option<f64>> = vec![Some(0.0); nodes.len()];
    for constraint in constraints {
        let counted = constraint.pods.iter().filter(|(node, _)| constraint.counts(pod, cluster, *node));
        let pods = constraint.topology.count(counted);
        let size = pods.of_domains(nodes.iter().map(|node| node.position)).len();
        // Among many places the same difference matters more.
        let weight = (size as f64 + 2.0).ln();
        for (score, node) in scores.iter_mut().zip(nodes) {
            let Some(count) = pods.in_domain_of(node) else {
                if own {
                    *score = None;
                }
                continue;
            };
            if let Some(score) = score {
                *score += count as f64 * weight + (constraint.max_skew - 1) as f64;
            }
        }
    }
    scores.into_iter().map(|score| score.map(|score| score.round() as i64)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugins::testing::{cluster, pod_with, reasons};
    use serde_json::{Value, json};

    fn node(name: &str, zone: &str) -> Value {
        json!({"metadata": {"name": name, "labels": {HOSTNAME: name, "zone": zone}}})
    }

    /// Pods of `app: web` on nodes, and one more that wants to be spread.
    fn spread(on: &[(&str, usize)], constraint: Value) -> (Cache, PodInfo) {
        let mut cluster = cluster(&[node("a1", "a"), node("a2", "a"), node("b1", "b")]);
        let labels = json!({"app": "web"});
        for (node, count) in on {
            for n in 0..*count {
                let pod = pod_with(json!({"uid": format!("{node}{n}"), "labels": labels}), json!({}));
                cluster.set_pod(&pod.pod, node);
            }
        }
        let mut whole = json!({"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": labels}});
        for (key, value) in constraint.as_object().unwrap() {
            whole[key] = value.clone();
        }
        let spec = json!({"topologySpreadConstraints": [whole]});
        (cluster, pod_with(json!({"uid": "new", "labels": labels}), spec))
    }

    #[test]
    fn a_place_may_be_ahead_by_the_skew_and_no_more() {
        const FULL: &str = "node(s) didn't match pod topology spread constraints";
        for (on, constraint, expected) in [
            (&[("a1", 1)][..], json!({}), [Some(FULL), Some(FULL), None]),
            (&[("a1", 1)], json!({"maxSkew": 2}), [None, None, None]),
            (&[("a1", 1), ("b1", 1)], json!({}), [None, None, None]),
            (&[("a1", 1), ("b1", 1)], json!({"minDomains": 3}), [Some(FULL), Some(FULL), Some(FULL)]),
            (&[("a1", 1)], json!({"labelSelector": {"matchLabels": {"app": "other"}}}), [None, None, None]),
            (&[("a1", 1)], json!({"topologyKey": HOSTNAME}), [Some(FULL), None, None]),
        ] {
            let (cluster, pod) = spread(on, constraint.clone());
            let found = reasons(&PodTopologySpread::default(), &pod, &cluster);
            assert_eq!(found, expected.map(|reason| reason.map(str::to_owned)), "{on:?} {constraint}");
        }
    }

    #[test]
    fn a_node_without_the_label_takes_none() {
        let (cluster, pod) = spread(&[], json!({"topologyKey": "rack"}));
        let expected = "node(s) didn't match pod topology spread constraints (missing required label)";
        assert_eq!(
            reasons(&PodTopologySpread::default(), &pod, &cluster),
            vec![Some(expected.to_owned()); 3]
        );
    }

    #[test]
    fn places_with_fewer_pods_score_higher() {
        let (cluster, pod) = spread(&[("a1", 2), ("b1", 1)], json!({"whenUnsatisfiable": "ScheduleAnyway"}));
        let nodes: Vec<_> = cluster.nodes().iter().collect();
        let scores = PodTopologySpread::default().score(&pod, &cluster, &nodes).unwrap();
        assert!(scores[2] > scores[0] && scores[0] == scores[1], "{scores:?}");
    }

    #[test]
    fn replicas_are_spread_by_default() {
        let mut cluster = cluster(&[node("a1", "a"), node("a2", "a")]);
        let replica = |uid: &str| {
            let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "r",
                "controller": true});
            pod_with(json!({"uid": uid, "ownerReferences": [owner]}), json!({}))
        };
        cluster.set_pod(&replica("one").pod, "a1");
        let nodes: Vec<_> = cluster.nodes().iter().collect();
        let scores = PodTopologySpread::default().score(&replica("two"), &cluster, &nodes).unwrap();
        assert!(scores[1] > scores[0], "{scores:?}");
    }
}
