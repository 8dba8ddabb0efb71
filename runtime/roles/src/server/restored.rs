//! What the first start after a restore has to do: the restore itself runs without an API.

use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use kube::ResourceExt as _;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams};
use sampan_apiserver::{ApiServer, UserInfo};
use sampan_rollout::node_call::BoxError;
use sampan_util::backoff::Backoff;
use sampan_util::error::chain;
use sampan_util::{file, kept};
use sampan_volumes::relocation::move_patch;
use sampan_volumes::volume;
use serde::{Deserialize, Serialize};

use super::STOP_TIMEOUT;
use sampan_config::settings::Settings;
use sampan_process::components::Components;

/// The record that a restore leaves for the next start.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Restored {
    /// The node whose claims were restored here. If the server starts under another name, it takes that node's place.
    former_node: Option<String>,
    /// The node whose place it has taken. That node's snapshots still count as this machine's.
    predecessor: Option<String>,
    /// Whether a start has done the work.
    is_done: bool,
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("runtime/restored.json")
}

impl Restored {
    /// Records a restore. What an earlier one has left for the next start still holds.
    pub fn record(data_dir: &Path, former_node: Option<String>) -> std::io::Result<()> {
        let mut record = kept::read_json::<Self>(&path(data_dir)).unwrap_or_default();
        record.former_node = former_node.or(record.former_node);
        record.is_done = false;
        file::make_private_dir(file::parent(&path(data_dir)))?;
        kept::write_json(&path(data_dir), &record)
    }

    /// Whether a start has yet to complete a restore.
    pub(super) fn is_pending(data_dir: &Path) -> bool {
        kept::read_json::<Self>(&path(data_dir)).is_some_and(|record| !record.is_done)
    }

    /// Whether the machine has taken the place of this node, or is about to.
    #[must_use]
    pub fn succeeds(data_dir: &Path, node: &str) -> bool {
        let record = kept::read_json::<Self>(&path(data_dir)).unwrap_or_default();
        [record.former_node, record.predecessor].iter().flatten().any(|name| name == node)
    }
}

/// Does what a record asks for, if there is one.
pub(super) fn start(components: &mut Components, settings: &Settings, api: &ApiServer) {
    let path = path(&settings.node.data_dir);
    let Some(restored) = kept::read_json::<Restored>(&path).filter(|record| !record.is_done) else { return };
    let client = kube::Client::new(api.service(UserInfo::admin("sampan:restore")), "default");
    let own = settings.node.name.clone();
    let has_copies = restored.former_node.is_none();
    let former = restored.former_node.filter(|former| settings.agent && *former != own);
    let work = async move {
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
        while let Err(error) = Box::pin(complete(&client, former.as_deref(), &own, has_copies)).await {
            tracing::warn!(error = chain(&*error), "failed to complete the restore; retrying");
            tokio::time::sleep(backoff.next_delay()).await;
        }
        let done =
            Restored { former_node: None, predecessor: former.or(restored.predecessor), is_done: true };
        if let Err(error) = kept::write_json(&path, &done) {
            tracing::warn!(%error, "failed to record the end of the restore");
        }
        // A component that ends stops the server.
        std::future::pending::<()>().await;
    };
    components.start("the end of the restore", STOP_TIMEOUT, |shutdown| async move {
        shutdown.run_until_cancelled(work).await;
    });
}

async fn complete(
    client: &kube::Client,
    former: Option<&str>,
    own: &str,
    has_copies: bool,
) -> Result<(), BoxError> {
    sampan_releases::restart::suspend_probations(client.clone(), has_copies).await?;
    let Some(former) = former else { return Ok(()) };
    let nodes = Api::<Node>::all(client.clone());
    let node = loop {
        match nodes.get_opt(own).await? {
            Some(node) => break node,
            None => tokio::time::sleep(Duration::from_millis(200)).await,
        }
    };
    let volumes = Api::<PersistentVolume>::all(client.clone());
    for held in volumes.list(&ListParams::default()).await? {
        if volume::provisioned_on(&held) == Some(former) {
            let patch = Patch::Merge(move_patch(&held, own, Some(&node)));
            volumes.patch(&held.name_any(), &PatchParams::default(), &patch).await?;
        }
    }
    // Its pods go with it, and are created again here. Pods that select it by its labels follow as well.
    if let Some(old) = nodes.get_opt(former).await? {
        let is_own_label = |key: &&String| !key.contains("kubernetes.io/") && !key.contains("sampan.dev/");
        let lacking =
            old.labels().iter().filter(|(key, _)| is_own_label(key) && !node.labels().contains_key(*key));
        let labels: std::collections::BTreeMap<_, _> = lacking.collect();
        let patch = Patch::Merge(serde_json::json!({"metadata": {"labels": labels}}));
        nodes.patch(own, &PatchParams::default(), &patch).await?;
        nodes.delete(former, &DeleteParams::default()).await?;
    }
    Box::pin(replace_pods(client, former, own)).await?;
    tracing::info!(former, "this node has taken the place of the one whose snapshot was restored");
    Ok(())
}

/// Deletes the former node's pods, which would pass for running until the garbage collector does. Then it gives their controllers
/// a moment to replace them, so that the machine is not healthy without its pods.
async fn replace_pods(client: &kube::Client, former: &str, own: &str) -> Result<(), BoxError> {
    const PATIENCE: Duration = Duration::from_secs(10);
    let pods = Api::<Pod>::all(client.clone());
    let on = |node: &str| ListParams::default().fields(&format!("spec.nodeName={node}"));
    let mut expected = 0;
    for pod in pods.list(&on(former)).await? {
        let is_running = pod.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Running");
        expected += usize::from(is_running && !pod.owner_references().is_empty());
        let api = Api::<Pod>::namespaced(client.clone(), &pod.namespace().unwrap_or_default());
        api.delete(&pod.name_any(), &DeleteParams::default().grace_period(0)).await?;
    }
    let deadline = tokio::time::Instant::now() + PATIENCE;
    while pods.list_metadata(&on(own)).await?.items.len() < expected && tokio::time::Instant::now() < deadline
    {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}
