//! Nine probed pods, one that logs a line a second, and a CronJob that runs each minute.

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams, PostParams};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::node::BenchError;

/// Prints 80 bytes a second.
const LOGGER: &str = "while true; do echo 'sensor=boiler-1 temperature=61.25 pressure=1.82 flow=12.40 state=heating ok=yes'; sleep 1; done";

pub(super) async fn create(client: &kube::Client) -> Result<(), BenchError> {
    let probe = json!({"httpGet": {"path": "/", "port": 8080}});
    let web = json!({"metadata": {"name": "web"}, "spec": {
        "replicas": 9,
        "selector": {"matchLabels": {"app": "web"}},
        "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [
            {"name": "c", "image": "sampan/hello-http", "readinessProbe": probe, "livenessProbe": probe}]}},
    }});
    let logger = json!({"metadata": {"name": "logger"}, "spec": {"terminationGracePeriodSeconds": 1, "containers": [
        {"name": "c", "image": "sampan/toolbox", "command": ["sh", "-c", LOGGER]}]}});
    let report = json!({"metadata": {"name": "report"}, "spec": {
        "schedule": "* * * * *",
        "jobTemplate": {"spec": {"template": {"spec": {
            "restartPolicy": "Never", "containers": [{"name": "c", "image": "sampan/hello"}]}}}},
    }});
    let post = PostParams::default();
    Api::<Deployment>::default_namespaced(client.clone()).create(&post, &object(web)?).await?;
    Api::<Pod>::default_namespaced(client.clone()).create(&post, &object(logger)?).await?;
    Api::<CronJob>::default_namespaced(client.clone()).create(&post, &object(report)?).await?;
    Ok(())
}

/// Fails unless the workload has run: a node without it would write nothing.
pub(super) async fn check(client: &kube::Client) -> Result<(), BenchError> {
    let pods = Api::<Pod>::default_namespaced(client.clone()).list(&ListParams::default()).await?;
    let phases: Vec<String> = pods.into_iter().filter_map(|pod| pod.status?.phase).collect();
    let count = |wanted: &str| phases.iter().filter(|phase| *phase == wanted).count();
    if count("Running") >= 10 && count("Succeeded") >= 3 {
        return Ok(());
    }
    Err(BenchError::Failed(format!("the workload has not run; its pods are {phases:?}")))
}

pub(super) fn object<T: DeserializeOwned>(manifest: Value) -> Result<T, BenchError> {
    serde_json::from_value(manifest).map_err(|error| BenchError::Failed(error.to_string()))
}
