//! Finds the pods that hold updates: by their annotation, and by asking the nodes for calls of the SDK.

use std::collections::BTreeSet;

use futures::{FutureExt as _, StreamExt as _};
use serde_json::Value;

use super::nodes::CONCURRENT_CALLS;
use crate::api::{Release, escape};
use crate::installer::HOLDS;
use crate::node_call::{self, CallError};
use crate::workloads::{is, items, text};

/// The annotation of a pod that holds updates.
const ANNOTATION: &str = "/metadata/annotations/sampan.dev~1hold-updates";
/// How many holders a message names.
const NAMED: usize = 3;
/// The number of pods that are read at once.
const PAGE: usize = 100;

impl Release {
    /// Calls `visit` for each pod of the cluster that has not ended.
    pub(super) async fn visit_pods(&self, visit: &mut (dyn FnMut(&Value) + Send)) -> Result<(), String> {
        let mut from = String::new();
        loop {
            let path = format!("/api/v1/pods?limit={PAGE}{from}");
            let page = self
                .applier
                .request(http::Method::GET, &path, None)
                .await
                .map_err(|error| error.to_string())?;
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

    /// Who holds updates, for a message; `None` if nobody does.
    pub(super) async fn holders(&self) -> Result<Option<String>, String> {
        let mut holders = BTreeSet::<String>::new();
        self.visit_pods(&mut |pod| {
            if pod.pointer(ANNOTATION).is_some() && text(pod, ANNOTATION) != "false" {
                holders.insert(format!(
                    "pod {}/{}",
                    text(pod, "/metadata/namespace"),
                    text(pod, "/metadata/name")
                ));
            }
        })
        .await?;
        let mut calls = Vec::new();
        for node in self.nodes().await? {
            if is(&node, "Ready") {
                calls.push(self.holders_on(text(&node, "/metadata/name").to_owned()).boxed());
            }
        }
        let found =
            futures::stream::iter(calls).buffer_unordered(CONCURRENT_CALLS).collect::<Vec<_>>().boxed().await;
        holders.extend(found.into_iter().flatten());
        let more =
            holders.len().checked_sub(NAMED).filter(|more| *more > 0).map(|more| format!(" and {more} more"));
        let named: Vec<String> = holders.into_iter().take(NAMED).collect();
        Ok((!named.is_empty()).then(|| named.join(", ") + &more.unwrap_or_default()))
    }

    async fn holders_on(&self, node: String) -> Vec<String> {
        match node_call::call(&self.client, &node, HOLDS, &Value::Null).await {
            Ok(pods) => items(&pods, "").iter().map(|pod| format!("pod {}", text(pod, ""))).collect(),
            Err(CallError::Unsupported) => Vec::new(),
            Err(CallError::Failed(_)) => vec![format!("node {node}, which does not respond")],
        }
    }
}
