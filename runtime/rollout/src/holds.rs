//! Finds the pods that hold updates: by their annotation, and by asking their node for calls of the SDK.
//!
//! Each holder is returned as a part of a message. A node that cannot be checked counts as a holder, because one of its
//! pods may be in the middle of work that an update must not interrupt.

use sampan_manifests::Applier;
use serde_json::Value;

use crate::node_call;
use crate::objects::{escape, items, text};

/// The name of the call to which a node responds with its pods that hold updates through the SDK. Released nodes serve
/// it under this name, for Plans too.
pub const CALL: &str = "releases/holds";
/// The annotation of a pod that holds updates.
const ANNOTATION: &str = "/metadata/annotations/sampan.dev~1hold-updates";

/// Who holds updates on one node, in either way.
pub async fn of_node(client: &kube::Client, applier: &Applier, node: &str) -> Vec<String> {
    let selector = format!("spec.nodeName={node},status.phase!=Succeeded,status.phase!=Failed");
    let path = format!("/api/v1/pods?fieldSelector={}", escape(&selector));
    let Ok(pods) = applier.request(http::Method::GET, &path, None).await else {
        return vec![format!("node {node}, whose pods cannot be read")];
    };
    let mut holders: Vec<String> = items(&pods, "/items").iter().filter_map(by_annotation).collect();
    holders.extend(by_sdk(client, node.to_owned()).await);
    holders
}

/// The pod, if its annotation holds updates.
#[must_use]
pub fn by_annotation(pod: &Value) -> Option<String> {
    if pod.pointer(ANNOTATION).is_none() || text(pod, ANNOTATION) == "false" {
        return None;
    }
    Some(format!("pod {}/{}", text(pod, "/metadata/namespace"), text(pod, "/metadata/name")))
}

/// The pods of a node that hold updates through the SDK.
pub async fn by_sdk(client: &kube::Client, node: String) -> Vec<String> {
    match node_call::call(client, &node, CALL, &Value::Null).await {
        Ok(pods) => items(&pods, "").iter().map(|pod| format!("pod {}", text(pod, ""))).collect(),
        Err(_) => vec![format!("node {node}, which does not respond")],
    }
}
