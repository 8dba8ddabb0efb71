//! Finds the pods that hold updates: by their annotation, and by asking the nodes for calls of the SDK.

use std::collections::BTreeSet;

use futures::{FutureExt as _, StreamExt as _};
use serde_json::Value;

use super::nodes::CONCURRENT_CALLS;
use crate::api::{Release, escape};
use crate::error::ReleaseError;
use crate::installer::HOLDS;
use crate::node_call::{self, CallError};
use crate::package::Rendering;
use crate::state::Revision;
use crate::workloads::{is, items, site_of, text};

/// The annotation of a pod that holds updates.
const ANNOTATION: &str = "/metadata/annotations/sampan.dev~1hold-updates";
/// How many holders a message names.
const MAX_NAMED_HOLDERS: usize = 3;
/// The number of pods that are read at once.
const PAGE: usize = 100;

impl Release {
    /// Calls `visit` for each pod of the cluster, or of a SiteRelease's nodes, that has not ended.
    pub(super) async fn visit_pods(
        &self,
        visit: &mut (dyn FnMut(&Value) + Send),
    ) -> Result<(), ReleaseError> {
        let Some(site) = &self.site else { return self.visit_selected_pods("", visit).await };
        for node in &site.assignment().nodes {
            self.visit_selected_pods(&format!("&fieldSelector=spec.nodeName%3D{}", escape(node)), visit)
                .await?;
        }
        Ok(())
    }

    async fn visit_selected_pods(
        &self,
        query: &str,
        visit: &mut (dyn FnMut(&Value) + Send),
    ) -> Result<(), ReleaseError> {
        let mut from = String::new();
        loop {
            let path = format!("/api/v1/pods?limit={PAGE}{query}{from}");
            let page = self.applier.request(http::Method::GET, &path, None).await?;
            for pod in items(&page, "/items") {
                if !["Succeeded", "Failed"].contains(&text(pod, "/status/phase")) {
                    visit(pod);
                }
            }
            from = match text(&page, "/metadata/continue") {
                "" => return Ok(()),
                token => format!("&continue={}", escape(token)),
            };
        }
    }

    /// Who holds the update to a revision, for a message; `None` if nobody does. Sites that neither it nor the running
    /// one reaches have no say.
    pub(super) async fn holders(
        &self,
        revision: &Revision,
        running: Option<&Revision>,
    ) -> Result<Option<String>, ReleaseError> {
        let (mut nodes, mut foreign) = (self.nodes().await?, BTreeSet::<String>::new());
        if self.site.is_none() && nodes.iter().any(|node| site_of(node).is_some()) {
            let mut renderings = vec![Box::pin(self.render(revision)).await?];
            if let Some(running) = running {
                renderings.push(Box::pin(self.render(running)).await?);
            }
            foreign = unreached(&nodes, &renderings);
            nodes.retain(|node| !foreign.contains(text(node, "/metadata/name")));
        }
        let mut holders = BTreeSet::<String>::new();
        self.visit_pods(&mut |pod| {
            if !foreign.contains(text(pod, "/spec/nodeName")) {
                holders.extend(annotated(pod));
            }
        })
        .await?;
        let mut calls = Vec::new();
        for node in nodes {
            if is(&node, "Ready") {
                calls
                    .push(query_node_holders(&self.client, text(&node, "/metadata/name").to_owned()).boxed());
            }
        }
        let found =
            futures::stream::iter(calls).buffer_unordered(CONCURRENT_CALLS).collect::<Vec<_>>().boxed().await;
        holders.extend(found.into_iter().flatten());
        let more = holders
            .len()
            .checked_sub(MAX_NAMED_HOLDERS)
            .filter(|more| *more > 0)
            .map(|more| format!(" and {more} more"));
        let named: Vec<String> = holders.into_iter().take(MAX_NAMED_HOLDERS).collect();
        Ok((!named.is_empty()).then(|| named.join(", ") + &more.unwrap_or_default()))
    }
}

/// The names of the nodes that none of the renderings reaches.
fn unreached(nodes: &[Value], renderings: &[Rendering]) -> BTreeSet<String> {
    let unreached = nodes.iter().filter(|node| !renderings.iter().any(|rendering| rendering.reaches(node)));
    unreached.map(|node| text(node, "/metadata/name").to_owned()).collect()
}

/// Who holds updates on one node, each as a part of a message.
pub async fn holders_of_node(client: &kube::Client, node: &str) -> Vec<String> {
    let selector = format!("spec.nodeName={node},status.phase!=Succeeded,status.phase!=Failed");
    let path = format!("/api/v1/pods?fieldSelector={}", escape(&selector));
    let applier = sampan_manifests::Applier::new(client.clone(), crate::api::COMPONENT);
    let Ok(pods) = applier.request(http::Method::GET, &path, None).await else {
        return vec![format!("node {node}, whose pods cannot be read")];
    };
    let mut holders: Vec<String> = items(&pods, "/items").iter().filter_map(annotated).collect();
    holders.extend(query_node_holders(client, node.to_owned()).await);
    holders
}

/// The pod's name for a message, if its annotation holds updates.
fn annotated(pod: &Value) -> Option<String> {
    (pod.pointer(ANNOTATION).is_some() && text(pod, ANNOTATION) != "false")
        .then(|| format!("pod {}/{}", text(pod, "/metadata/namespace"), text(pod, "/metadata/name")))
}

async fn query_node_holders(client: &kube::Client, node: String) -> Vec<String> {
    match node_call::call(client, &node, HOLDS, &Value::Null).await {
        Ok(pods) => items(&pods, "").iter().map(|pod| format!("pod {}", text(pod, ""))).collect(),
        Err(CallError::Unsupported) => Vec::new(),
        Err(_) => vec![format!("node {node}, which does not respond")],
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_site_that_an_update_leaves_can_hold_it() {
        let node =
            |site: &str| json!({"metadata": {"name": site, "labels": {sampan_api::sites::LABEL: site}}});
        let renderings = ["new", "old"].map(|site| {
            let mut rendering = Rendering::default();
            rendering.bindings.insert("till".into(), site.into());
            rendering
        });
        assert_eq!(Vec::from_iter(unreached(&["new", "old", "other"].map(node), &renderings)), ["other"]);
    }
}
