//! How many writes a large deployment takes, by the API server's own count of requests.

use k8s_openapi::api::apps::v1::Deployment;
use kube::Client;
use kube::api::{Api, PostParams};
use serde_json::json;

use super::{PLACED, Rule, object, pod, watch_bindings};
use crate::node::BenchError;
use crate::report::{millis, row};

/// Creates a deployment, and prints the writes until all its pods have a node.
pub(super) async fn count_writes(client: &Client) -> Result<(), BenchError> {
    let labels = json!({"app": "rollout"});
    let deployment: Deployment = object(json!({"metadata": {"name": "rollout"}, "spec": {
        "replicas": PLACED, "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod("rollout", 0, Rule::None).get("spec")},
    }}))?;
    let bindings = watch_bindings(client, "rollout").await?;
    let (before, begin) = (writes(client).await?, std::time::Instant::now());
    Api::default_namespaced(client.clone()).create(&PostParams::default(), &deployment).await?;
    let bound = bindings.await?.end;
    let written = writes(client).await?.saturating_sub(before);
    row("a deployment of 5,000 replicas, all bound after", millis(bound - begin), "—");
    row("… writes of its controllers, besides a binding for each pod", written, "10,000");
    Ok(())
}

/// The writes of deployments, replica sets and pods so far, without bindings.
async fn writes(client: &Client) -> Result<u64, BenchError> {
    let request = http::Request::get("/metrics").body(Vec::new()).map_err(kube::Error::HttpError)?;
    let metrics = client.request_text(request).await?.to_lowercase();
    let has =
        |line: &str, values: &[&str]| values.iter().any(|value| line.contains(&format!("=\"{value}\"")));
    let counted = metrics.lines().filter(|line| {
        line.starts_with("apiserver_request_total{")
            && has(line, &["deployments", "replicasets", "pods"])
            && !has(line, &["get", "list", "watch", "binding"])
    });
    Ok(counted.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum())
}
