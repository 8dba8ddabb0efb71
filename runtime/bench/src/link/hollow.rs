//! A kubelet that runs nothing: it reports its pods as ready, confirms their deletion, and accepts the orders of releases.

use axum::Router;
use axum::routing::post;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use sampan_client::{Change, Informer};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::agents::Agent;

/// Starts the kubelet of an agent.
pub(super) fn start(agent: &Agent, stop: &CancellationToken) {
    let calls = Router::new()
        .route("/sampan/v1/releases/install", post(async || r#"{"Done":[]}"#))
        .route("/sampan/v1/releases/holds", post(async || "[]"));
    agent.router.connect(calls);
    let client = kube::Client::new(agent.api.clone(), "default");
    let mut pods = Informer::new(Api::<Pod>::all(client.clone()), &format!("spec.nodeName={}", agent.name));
    let (token, started) = (stop.clone(), std::sync::atomic::AtomicU8::new(2));
    let [a, b, c, _] = agent.subnet.octets();
    pods.on_change(move |change| {
        let pod = change.object();
        let status = match change {
            Change::Added(_) => {
                let host = started.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                Some(running(pod, &format!("{a}.{b}.{c}.{host}")))
            }
            Change::Updated { new, .. } if new.metadata.deletion_timestamp.is_some() => None,
            Change::Updated { .. } | Change::Deleted(_) => return,
        };
        let api = Api::namespaced(client.clone(), &pod.namespace().unwrap_or_default());
        tokio::spawn(token.clone().run_until_cancelled_owned(Box::pin(write(api, pod.name_any(), status))));
    });
    tokio::spawn(pods.run(stop.clone()));
}

/// Writes a pod's status, or deletes the pod if there is none, until that succeeds or the pod is gone.
async fn write(pods: Api<Pod>, name: String, status: Option<Value>) {
    loop {
        let written = match &status {
            Some(status) => {
                let patch = Patch::Strategic(json!({"status": status}));
                pods.patch_status(&name, &PatchParams::default(), &patch).await.map(drop)
            }
            None => pods.delete(&name, &DeleteParams::default().grace_period(0)).await.map(drop),
        };
        match written {
            Ok(()) => return,
            Err(kube::Error::Api(status)) if status.code == 404 => return,
            Err(_) => tokio::time::sleep(std::time::Duration::from_secs(1)).await,
        }
    }
}

/// The status of a pod whose containers have just started.
fn running(pod: &Pod, address: &str) -> Value {
    let now = Timestamp::now().strftime("%FT%TZ").to_string();
    let conditions = ["PodReadyToStartContainers", "Initialized", "ContainersReady", "Ready"]
        .map(|kind| json!({"type": kind, "status": "True", "lastTransitionTime": now}));
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers).map(|container| {
        json!({"name": container.name, "image": container.image, "imageID": "", "ready": true, "started": true,
            "restartCount": 0, "state": {"running": {"startedAt": now}}})
    });
    json!({"phase": "Running", "startTime": now, "podIP": address, "podIPs": [{"ip": address}], "conditions": conditions,
        "containerStatuses": containers.collect::<Vec<_>>()})
}
