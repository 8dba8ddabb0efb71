//! Site: the pods of a site's namespace run only at that site, and other pods only at sites for which they ask.

use k8s_openapi::api::core::v1::PodSpec;
use sampan_api::sites::{Misplaced, Selection, check_placement};
use serde_json::json;

use crate::cache::Cache;
use crate::framework::{ClusterEvent, FilterPlugin, NodeFilter, Refusal};
use crate::pod::PodInfo;

/// See the module. No profile can disable it.
#[derive(Clone, Copy, Debug)]
pub struct Site;

/// The sites at which one pod may run.
#[derive(Debug)]
pub struct SiteRule<'a> {
    namespace_site: Option<&'a str>,
    spec: Option<&'a PodSpec>,
    /// Read at the first node that has a site.
    selection: std::cell::OnceCell<Selection>,
}

impl<'a> SiteRule<'a> {
    /// The rule for a pod whose namespace is bound to this site, or to none.
    pub fn new(namespace_site: Option<&'a str>, spec: Option<&'a PodSpec>) -> Self {
        Self { namespace_site, spec, selection: std::cell::OnceCell::new() }
    }

    pub(super) fn of(pod: &'a PodInfo, cluster: &'a Cache) -> Self {
        let namespace = pod.pod.metadata.namespace.as_deref().unwrap_or_default();
        Self::new(cluster.site_of_namespace(namespace), pod.pod.spec.as_deref())
    }

    /// Checks a node with this site.
    ///
    /// # Errors
    ///
    /// Why the pod may not run there.
    pub fn check<'b>(&'b self, node_site: Option<&'b str>) -> Result<(), Misplaced<'b>> {
        let Some(spec) = self.spec.filter(|_| node_site.is_some() && self.namespace_site.is_none()) else {
            return check_placement(self.namespace_site, node_site, &Selection::default());
        };
        let PodSpec { tolerations, node_selector, affinity, .. } = spec;
        let read = || {
            Selection::of(
                &json!({"tolerations": tolerations, "nodeSelector": node_selector, "affinity": affinity}),
            )
        };
        check_placement(None, node_site, self.selection.get_or_init(read))
    }
}

impl FilterPlugin for Site {
    fn name(&self) -> &'static str {
        "Site"
    }

    fn prepare<'a>(
        &'a self,
        pod: &'a PodInfo,
        cluster: &'a Cache,
    ) -> Result<Option<NodeFilter<'a>>, Refusal> {
        let rule = SiteRule::of(pod, cluster);
        Ok(Some(Box::new(move |node| {
            rule.check(node.site.as_deref()).map_err(|why| match why {
                Misplaced::OutsideSite(site) => Refusal::unresolvable(format!(
                    "node(s) were not at the site {site:?} of the pod's namespace"
                )),
                Misplaced::NotSelected(_) => Refusal::unresolvable(
                    "node(s) were at a site that the pod neither tolerates nor selects (sampan.dev/site)",
                ),
            })
        })))
    }

    fn may_help(&self, event: ClusterEvent) -> bool {
        use ClusterEvent::{NamespaceSiteChanged, NodeAdded, NodeLabelsChanged, PodUpdated};
        matches!(event, NodeAdded | NodeLabelsChanged | PodUpdated | NamespaceSiteChanged)
    }
}

#[cfg(test)]
mod tests {
    use sampan_api::sites;
    use serde_json::Value;

    use super::*;
    use crate::plugins::PodTopologySpread;
    use crate::plugins::testing::{cluster, pod_with, reasons};

    /// A central node, one at the site `a` with the namespace `site-a`, and one at the site `b`.
    fn fleet() -> Cache {
        let node = |name: &str, site: Option<&str>| {
            let mut node = json!({"metadata": {"name": name, "labels": {"host": name}}});
            site.into_iter().for_each(|site| node["metadata"]["labels"][sites::LABEL] = site.into());
            node
        };
        let mut fleet = cluster(&[node("central", None), node("a1", Some("a")), node("b1", Some("b"))]);
        let namespace = json!({"metadata": {"name": "site-a", "labels": {sites::LABEL: "a"}}});
        fleet.set_namespace(&serde_json::from_value(namespace).unwrap());
        fleet
    }

    #[test]
    fn a_node_at_the_wrong_site_says_why() {
        let refusals = |namespace: &str, spec: Value| {
            let all = reasons(&Site, &pod_with(json!({"namespace": namespace}), spec), &fleet());
            all.into_iter().map(Option::unwrap_or_default).collect::<Vec<_>>()
        };
        let outside = "node(s) were not at the site \"a\" of the pod's namespace";
        let unasked = "node(s) were at a site that the pod neither tolerates nor selects (sampan.dev/site)";
        assert_eq!(refusals("site-a", json!({})), [outside, "", outside]);
        assert_eq!(refusals("default", json!({})), ["", unasked, unasked]);
        assert_eq!(refusals("default", json!({"nodeSelector": {sites::LABEL: "b"}})), ["", unasked, ""]);
    }

    #[test]
    fn nodes_of_other_sites_are_no_empty_domains_of_a_spread() {
        let spread = json!({"maxSkew": 1, "topologyKey": "host", "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": {"app": "x"}}});
        let metadata = json!({"namespace": "site-a", "labels": {"app": "x"}});
        let pod = pod_with(metadata, json!({"topologySpreadConstraints": [spread]}));
        let mut fleet = fleet();
        fleet.set_pod(&pod.pod, "a1");
        assert_eq!(reasons(&PodTopologySpread::default(), &pod, &fleet)[1], None);
    }
}
