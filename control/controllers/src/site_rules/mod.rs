//! What follows from the labels of sites: each site has its namespace, and no pod stays where it may not run.

pub(crate) mod evictions;
pub(crate) mod namespaces;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Node, PodSpec};
use sampan_api::sites;
use sampan_client::{Change, ObjectKey, Reader};
use sampan_scheduler::plugins::SiteRule;

/// The site of a Node or a Namespace.
fn site_of<K: kube::Resource>(object: &K) -> Option<&str> {
    sites::site_of(object.meta().labels.as_ref())
}

/// Whether a Node or a Namespace has got a site, another one, or none.
pub(crate) fn has_moved<K: kube::Resource>(change: &Change<K>) -> bool {
    match change {
        Change::Added(object) => site_of(&**object).is_some(),
        Change::Updated { old, new } => site_of(&**old) != site_of(&**new),
        Change::Deleted(_) => false,
    }
}

/// The nodes on which sites let a pod of this namespace run. Without a spec, the pod asks for no site.
pub(crate) fn allowed_nodes(
    nodes: &Reader<Node>,
    namespaces: &Reader<Namespace>,
    namespace: &str,
    spec: Option<&PodSpec>,
) -> Vec<Arc<Node>> {
    let namespace = namespaces.get(&ObjectKey::new("", namespace));
    let rule = SiteRule::new(namespace.as_deref().and_then(site_of), spec);
    nodes.list_where(|node| rule.check(site_of(node)).is_ok())
}
