//! Finds the pods that hold the update of a Release, on all nodes that it concerns.

use std::collections::BTreeSet;

use futures::{FutureExt as _, StreamExt as _};
use sampan_rollout::holds;
use serde_json::Value;

use super::nodes::CONCURRENT_CALLS;
use crate::api::{Release, escape};
use crate::error::ReleaseError;
use crate::package::Rendering;
use crate::state::Revision;
use crate::workloads::{is, items, site_of, text};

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
                holders.extend(holds::by_annotation(pod));
            }
        })
        .await?;
        let mut calls = Vec::new();
        for node in nodes {
            if is(&node, "Ready") {
                calls.push(holds::by_sdk(&self.client, text(&node, "/metadata/name").to_owned()).boxed());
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
