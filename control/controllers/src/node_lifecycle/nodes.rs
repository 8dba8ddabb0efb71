//! The thin shell around a node's plan: takes in reports, writes conditions and taints, and marks the
//! pods of a node that is not ready as not ready.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, NodeCondition, ObjectReference, Taint};
use kube::api::{Api, Patch, PatchParams};
use parking_lot::Mutex;
use sampan_api::sites::site_of;
use sampan_api::time::format_seconds;
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{CachedPod, Change, EventType, ObjectKey, Reader, Recorder, SharedInformers, WorkQueue};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::LAST_CONTACT;
use super::heartbeats::Heartbeats;
use super::plan::{plan, readiness, unready};
use crate::ControllerError;

/// The leases of nodes, as a field selector.
const LEASES: &str = "metadata.namespace=kube-node-lease";
/// So many pods of a node are written at once.
const WRITES: usize = 32;

/// Adds the handlers; the future checks nodes until `shutdown`.
pub(super) fn run(
    client: kube::Client,
    grace: Duration,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static + use<> {
    let queue = WorkQueue::<String>::new();
    let heartbeats = Arc::new(Mutex::new(Heartbeats::default()));
    let (sender, shared) = (queue.clone(), heartbeats.clone());
    informers.on_change(move |change: &Change<Node>| {
        let name = change.key().name;
        match change {
            Change::Deleted(_) => shared.lock().forget(&name),
            Change::Added(node) | Change::Updated { new: node, .. } => {
                shared.lock().status(node, Instant::now());
                sender.add(name);
            }
        }
    });
    let (shared, nodes) = (heartbeats.clone(), informers.reader::<Node>());
    let leases = informers.informer::<Lease>(LEASES);
    leases.on_change(move |change| {
        // Leases outlive their nodes.
        if !matches!(change, Change::Deleted(_))
            && nodes.get(&ObjectKey::new("", change.key().name)).is_some()
        {
            shared.lock().lease(change.object(), Instant::now());
        }
    });
    let leases = leases.reader();
    let monitor = Arc::new(NodeMonitor {
        recorder: Recorder::new(client.clone(), "node-controller", ""),
        client,
        grace,
        heartbeats,
        nodes: informers.reader(),
        pods: informers.reader(),
    });
    async move {
        if !(monitor.nodes.synced().await && monitor.pods.synced().await && leases.synced().await) {
            return;
        }
        run_workers("node-lifecycle", queue, 4, shutdown, move |name: String| {
            let monitor = monitor.clone();
            async move { monitor.reconcile(&name).await }
        })
        .await;
    }
}

struct NodeMonitor {
    client: kube::Client,
    recorder: Recorder,
    grace: Duration,
    heartbeats: Arc<Mutex<Heartbeats>>,
    nodes: Reader<Node>,
    pods: Reader<CachedPod>,
}

impl NodeMonitor {
    async fn reconcile(&self, name: &str) -> Result<Next, ControllerError> {
        let Some(node) = self.nodes.get(&ObjectKey::new("", name)) else { return Ok(Next::Wait) };
        let left = self.heartbeats.lock().time_left(name, self.grace, Instant::now());
        let changes = plan(&node, left.is_none(), Timestamp::now());
        if let Some(conditions) = &changes.conditions {
            tracing::warn!(node = name, "a node has stopped sending heartbeats");
            self.write_conditions(name, &node, conditions).await?;
        }
        if let Some(taints) = &changes.taints {
            self.write_taints(name, &node, taints).await?;
        }
        let lost = changes.conditions.is_some() || !matches!(readiness(&node), None | Some("True"));
        if lost {
            self.pods_are_not_ready(name, &node).await?;
        }
        Ok(left.map_or(Next::Wait, Next::After))
    }

    /// The patch of a node's annotations at the beginning of an outage. It also removes the contact of an earlier one.
    fn contact_annotations(&self, name: &str, node: &Node) -> Option<Value> {
        let contact = self.heartbeats.lock().last_contact(name, Instant::now(), Timestamp::now());
        let contact = site_of(node.metadata.labels.as_ref()).and(contact).map(format_seconds);
        let has_earlier = node.metadata.annotations.iter().any(|held| held.contains_key(LAST_CONTACT));
        let begins = readiness(node) != Some("Unknown");
        (begins && (contact.is_some() || has_earlier)).then(|| json!({LAST_CONTACT: contact}))
    }

    async fn write_conditions(
        &self,
        name: &str,
        node: &Node,
        conditions: &[NodeCondition],
    ) -> Result<(), ControllerError> {
        // The version makes this fail where the node has written since: then it is alive.
        let mut patch = json!({
            "metadata": {"uid": node.metadata.uid, "resourceVersion": node.metadata.resource_version},
            "status": {"conditions": conditions},
        });
        if let Some(annotations) = self.contact_annotations(name, node)
            && let Some(metadata) = patch.get_mut("metadata").and_then(Value::as_object_mut)
        {
            metadata.insert("annotations".to_owned(), annotations);
        }
        let api = Api::<Node>::all(self.client.clone());
        let written = api.patch_status(name, &PatchParams::default(), &Patch::Merge(patch)).await;
        ignore_stale(written).map_err(ControllerError::api(format!("writing the conditions of node {name}")))
    }

    async fn write_taints(&self, name: &str, node: &Node, taints: &[Taint]) -> Result<(), ControllerError> {
        let patch = |version: Option<&String>| {
            Patch::Merge(json!({
                "metadata": {"uid": node.metadata.uid, "resourceVersion": version},
                "spec": {"taints": taints},
            }))
        };
        let api = Api::<Node>::all(self.client.clone());
        let version = node.metadata.resource_version.as_ref();
        let written = api.patch(name, &PatchParams::default(), &patch(version)).await;
        ignore_stale(written).map_err(ControllerError::api(format!("writing the taints of node {name}")))
    }

    async fn pods_are_not_ready(&self, name: &str, node: &Node) -> Result<(), ControllerError> {
        let now = Timestamp::now();
        let pods = self.pods.on_node(name).into_iter().filter_map(|pod| Some((unready(&pod, now)?, pod)));
        let pods: Vec<_> = pods.collect();
        if pods.is_empty() {
            return Ok(());
        }
        let about = ObjectReference {
            kind: Some("Node".to_owned()),
            name: Some(name.to_owned()),
            uid: node.metadata.uid.clone(),
            ..ObjectReference::default()
        };
        self.recorder.event(
            &about,
            EventType::Normal,
            "NodeNotReady",
            format!("Node {name} status is now: NodeNotReady"),
        );
        stream::iter(pods)
            .map(|(ready, pod)| async move {
                let key = ObjectKey::of(&*pod);
                let patch = json!({"metadata": {"uid": pod.metadata.uid}, "status": {"conditions": [ready]}});
                let api = Api::<CachedPod>::namespaced(self.client.clone(), &key.namespace);
                let written =
                    api.patch_status(&key.name, &PatchParams::default(), &Patch::Strategic(patch)).await;
                ignore_stale(written)
                    .map_err(ControllerError::api(format!("writing the status of pod {key}")))
            })
            .buffer_unordered(WRITES)
            .try_collect()
            .await
    }
}

/// An object that was deleted or changed meanwhile is queued again by its informer.
fn ignore_stale<K>(result: Result<K, kube::Error>) -> Result<(), kube::Error> {
    match result {
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
        result => result.map(drop),
    }
}
