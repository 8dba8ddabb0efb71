//! Deletes the pods that may no longer run on their nodes, because the site of the node or of the namespace has changed.

use std::future::Future;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, Node, ObjectReference};
use kube::api::{Api, DeleteParams, Preconditions};
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{CachedPod, Change, EventType, ObjectKey, Recorder, SharedInformers, WorkQueue};
use sampan_scheduler::plugins::SiteRule;
use tokio_util::sync::CancellationToken;

use super::{has_moved, site_of};
use crate::{ControllerError, pods};

/// How long after a change the pods are checked: a node and a namespace are often labelled one after the other.
const DELAY: Duration = Duration::from_secs(10);
/// The annotation of a static pod's mirror, whose deletion would not stop the pod.
const MIRROR: &str = "kubernetes.io/config.mirror";

fn node_of(pod: &CachedPod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|node| !node.is_empty())
}

/// Why a pod has to leave its node; `None` if it may stay.
fn plan(pod: &CachedPod, namespace: &Namespace, node: &Node) -> Option<String> {
    let is_mirror = pod.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(MIRROR));
    if is_mirror || !pods::is_active(pod) {
        return None;
    }
    let rule = SiteRule::new(site_of(namespace), pod.spec.as_deref());
    rule.check(site_of(node)).err().map(|why| why.to_string())
}

/// Adds the controller's handlers; the future is the controller.
pub(crate) fn run(
    client: kube::Client,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    // The names of nodes.
    let queue = WorkQueue::<String>::new();
    let (nodes, namespaces, pods) =
        (informers.reader::<Node>(), informers.reader::<Namespace>(), informers.reader::<CachedPod>());
    let sender = queue.clone();
    informers.on_change(move |change: &Change<Node>| {
        // A pod may have named a node before it registered.
        if has_moved(change) || matches!(change, Change::Added(_)) {
            sender.add_after(change.key().name, DELAY);
        }
    });
    let (sender, known) = (queue.clone(), pods.clone());
    informers.on_change(move |change: &Change<Namespace>| {
        if has_moved(change) {
            for node in known.in_namespace(&change.key().name).iter().filter_map(|pod| node_of(pod)) {
                sender.add_after(node.to_owned(), DELAY);
            }
        }
    });
    let misplaced = {
        let (nodes, namespaces) = (nodes.clone(), namespaces.clone());
        move |pod: &CachedPod| {
            let namespace = namespaces.get(&ObjectKey::new("", pod.metadata.namespace.as_deref()?))?;
            plan(pod, &namespace, &*nodes.get(&ObjectKey::new("", node_of(pod)?))?)
        }
    };
    let (sender, check) = (queue.clone(), misplaced.clone());
    informers.on_change(move |change: &Change<CachedPod>| {
        let pod = change.object();
        let was_placed = matches!(change, Change::Updated { old, .. } if node_of(old).is_some());
        if let Some(node) = node_of(pod).filter(|_| !was_placed && check(pod).is_some()) {
            sender.add_after(node.to_owned(), DELAY);
        }
    });
    let recorder = Recorder::new(client.clone(), "site-controller", "");
    async move {
        if !(nodes.synced().await && namespaces.synced().await && pods.synced().await) {
            return;
        }
        run_workers("site-eviction", queue, 1, shutdown, move |node: String| {
            let found: Vec<_> =
                pods.on_node(&node).into_iter().filter_map(|pod| Some((misplaced(&pod)?, pod))).collect();
            let (client, recorder) = (client.clone(), recorder.clone());
            async move {
                let mut result = Ok(Next::Wait);
                for (why, pod) in found {
                    let message = format!("Deleting the pod from the node {node:?}: {why}");
                    result = evict(&client, &recorder, &pod, message).await.and(result);
                }
                result
            }
        })
        .await;
    }
}

async fn evict(
    client: &kube::Client,
    recorder: &Recorder,
    pod: &CachedPod,
    message: String,
) -> Result<(), ControllerError> {
    let key = ObjectKey::of(pod);
    let about = ObjectReference {
        kind: Some("Pod".to_owned()),
        api_version: Some("v1".to_owned()),
        namespace: Some(key.namespace.clone()),
        name: Some(key.name.clone()),
        uid: pod.metadata.uid.clone(),
        ..ObjectReference::default()
    };
    recorder.event(&about, EventType::Warning, "WrongSite", message);
    let preconditions = Preconditions { uid: pod.metadata.uid.clone(), resource_version: None };
    let api = Api::<CachedPod>::namespaced(client.clone(), &key.namespace);
    match api.delete(&key.name, &DeleteParams::default().preconditions(preconditions)).await {
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
        result => result.map(drop).map_err(ControllerError::api(format!("evicting pod {key}"))),
    }
}
