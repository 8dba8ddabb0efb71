//! Finds a claim that keeps a site's pods from running, because its volume is on a machine that is gone.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt as _;
use sampan_client::{ObjectKey, Reader};
use sampan_volumes::{Binding, names, volume};

use super::summary::is_online;

/// The caches of claims and volumes.
pub(super) struct Storage {
    pub(super) claims: Reader<PersistentVolumeClaim>,
    pub(super) volumes: Reader<PersistentVolume>,
}

impl Storage {
    pub(super) async fn synced(&self) -> bool {
        self.claims.synced().await && self.volumes.synced().await
    }

    /// The message about the first such claim of a site.
    pub(super) fn stranded(&self, nodes: &[Arc<Node>], namespaces: &[Arc<Namespace>]) -> Option<String> {
        let claims = namespaces.iter().flat_map(|namespace| self.claims.in_namespace(&namespace.name_any()));
        let messages = claims.filter_map(|claim| {
            let Binding::Complete(name) = Binding::of(&claim) else { return None };
            let held = self.volumes.get(&ObjectKey::new("", name))?;
            let claim = format!("{}/{}", claim.namespace().unwrap_or_default(), claim.name_any());
            describe(&claim, volume::annotation(&held, names::VOLUME_NODE)?, nodes)
        });
        messages.min()
    }
}

/// What to tell about a claim whose volume is on the node `holder`. An outage of the whole site is no fault of a claim.
fn describe(claim: &str, holder: &str, nodes: &[Arc<Node>]) -> Option<String> {
    let state = match nodes.iter().find(|node| node.name_any() == holder) {
        None => "is not at the site any more",
        Some(node) if !is_online(node) && nodes.iter().any(|node| is_online(node)) => "is offline",
        Some(_) => return None,
    };
    Some(format!(
        "claim {claim} has its volume on node {holder}, which {state}; \
         if that machine is gone for good, run 'sampan node replace {holder} NEW-NODE'"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_claim_is_named_if_its_node_is_gone_or_another_one_could_take_its_place() {
        let node = |name: &str, ready: &str| {
            let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
            Arc::new(serde_json::from_value(json!({"metadata": {"name": name}, "status": status})).unwrap())
        };
        for (nodes, is_named) in [
            (vec![node("old", "True")], false),
            (vec![node("old", "Unknown")], false),
            (vec![node("old", "Unknown"), node("new", "True")], true),
            (vec![node("new", "True")], true),
            (vec![], true),
        ] {
            assert_eq!(describe("site-a/sales", "old", &nodes).is_some(), is_named, "{nodes:?}");
        }
    }
}
