//! Reports a node that a server has marked as cloned, and removes the mark when it has expired.

use std::future::Future;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, Patch, PatchParams};
use kube::{Resource as _, ResourceExt as _};
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{Change, EventType, ObjectKey, Recorder, SharedInformers, WorkQueue};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::ControllerError;

const CLONED: &str = "sampan.dev/cloned";
const CLONED_UNTIL: &str = "sampan.dev/cloned-until";
/// The longest wait for an expiry: the wall clock may jump meanwhile.
const RECHECK: Duration = Duration::from_secs(600);

/// What is wrong with a node that is marked as cloned.
pub(crate) fn clone_warning(node: &Node) -> Option<String> {
    let addresses = node.annotations().get(CLONED)?.replace(',', " and ");
    Some(format!("two machines, at {addresses}, have the identity of node {}", node.name_any()))
}

/// How long a node's mark still holds; `None` if it has expired.
fn time_left(node: &Node, now: Timestamp) -> Option<Duration> {
    let until = sampan_api::time::parse(node.annotations().get(CLONED_UNTIL)?)?;
    Duration::try_from(until.duration_since(now)).ok().filter(|left| !left.is_zero())
}

/// Adds the handler; the future removes marks until `shutdown`.
pub(super) fn run(
    client: kube::Client,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static + use<> {
    let queue = WorkQueue::<String>::new();
    let recorder = Recorder::new(client.clone(), "node-controller", "");
    let sender = queue.clone();
    informers.on_change(move |change: &Change<Node>| {
        let (before, node) = match change {
            Change::Added(node) => (None, node),
            Change::Updated { old, new } => (old.annotations().get(CLONED_UNTIL), new),
            Change::Deleted(_) => return,
        };
        let about = || node.object_ref(&());
        match clone_warning(node) {
            // Events expire, so each renewal of the mark has one.
            Some(warning) if before.is_none() || before != node.annotations().get(CLONED_UNTIL) => {
                let cure = "start one of them with an empty --data-dir and a new token";
                recorder.event(&about(), EventType::Warning, "NodeCloned", format!("{warning}: {cure}"));
                sender.add(node.name_any());
            }
            None if before.is_some() && !node.annotations().contains_key(CLONED_UNTIL) => {
                let message = "no second machine has connected with this node's identity for a while";
                recorder.event(&about(), EventType::Normal, "NodeCloneGone", message);
            }
            _ => {}
        }
    });
    let nodes = informers.reader::<Node>();
    run_workers("node-clones", queue, 1, shutdown, move |name: String| {
        let (api, node) = (Api::<Node>::all(client.clone()), nodes.get(&ObjectKey::new("", &name)));
        async move {
            let Some(node) = node.filter(|node| node.annotations().contains_key(CLONED)) else {
                return Ok(Next::Wait);
            };
            if let Some(left) = time_left(&node, Timestamp::now()) {
                return Ok(Next::After(left.min(RECHECK)));
            }
            // The version makes this fail if the mark has just been renewed.
            let patch = json!({"metadata": {
                "resourceVersion": node.metadata.resource_version,
                "annotations": {CLONED: null, CLONED_UNTIL: null},
            }});
            let patched = api.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await;
            patched.map(|_| Next::Wait).map_err(ControllerError::api(format!("unmarking node {name}")))
        }
    })
}
