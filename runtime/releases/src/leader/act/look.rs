//! Reads a release's live workloads, their pods and their logs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use futures::FutureExt as _;
use kube::api::{Api, LogParams};
use sampan_api::meta::ObjectMeta;
use sampan_manifests::Target;
use sampan_manifests::inspect::Inspector;
use sampan_readiness::{owns, pod_selector, readiness};
use sampan_rollout::node_call;
use sampan_util::error::chain;
use sampan_volumes::names::VOLUME_NODE;
use serde_json::{Value, json};

use crate::api::error::ReleaseError;
use crate::api::{Release, escape, optional};
use crate::leader::plan::{Look, Situation, Workload, id_of};
use crate::model::calls::PROBE;
use crate::model::health::{self, Culprit};
use crate::model::logs::{MAX_BYTES, MAX_LINES, MAX_LOGS, Run, TIMEOUT, failed_runs};
use crate::model::serving::{Depth, Findings};
use crate::model::state::ContainerLog;
use crate::model::workloads::{is_observed, items, text};

/// Adds a look at each of these objects.
pub(super) async fn look(
    release: &Release,
    targets: &[Target],
    looks: &mut BTreeMap<Target, Look>,
) -> Result<(), ReleaseError> {
    let mut nodes = None;
    let mut found = BTreeMap::new();
    for target in targets {
        let look = match workload(release, target).await {
            Err(error) => Look::unreadable(target, &chain(&error)),
            Ok(None) => Look::missing(target),
            Ok(Some(workload)) if readiness(&workload.live, &workload.pods).is_ready() => {
                Look::of(target, workload, Culprit::Nobody)
            }
            Ok(Some(workload)) => {
                let nodes = match &nodes {
                    Some(nodes) => nodes,
                    None => nodes.insert(release.nodes().await?),
                };
                let bindings = Box::pin(release.bindings(std::slice::from_ref(&workload.live))).await?;
                let revision = newest_revision(release, target, &workload.live).await?;
                let homes = homes(release, &workload.pods).await?;
                let culprit = health::blame(
                    &workload.live,
                    &bindings,
                    &workload.pods,
                    nodes,
                    revision.as_deref(),
                    &homes,
                );
                Look::of(target, workload, culprit)
            }
        };
        found.insert(target.clone(), look);
    }
    // The plan finds the failure of a query only if none of its results is there.
    looks.append(&mut found);
    Ok(())
}

/// A live object with those of its pods that are not being deleted. A Pod is its own.
pub(super) async fn workload(release: &Release, target: &Target) -> Result<Option<Workload>, ReleaseError> {
    let Some(live) = release.applier.get(target).await? else {
        return Ok(None);
    };
    if target.is("", "Pod") {
        return Ok(Some(Workload { pods: vec![live.clone()], live }));
    }
    let mut pods = selected(release, "/api/v1", "pods", target, &live).await?;
    pods.retain(|pod| owns(&live, pod) && pod.pointer("/metadata/deletionTimestamp").is_none());
    Ok(Some(Workload { live, pods }))
}

/// The nodes that have the claims of unscheduled pods.
async fn homes(release: &Release, pods: &[Value]) -> Result<BTreeSet<String>, ReleaseError> {
    let get = async |path: String| optional(release.applier.request(http::Method::GET, &path, None).await);
    let mut claims = BTreeSet::new();
    for pod in pods.iter().filter(|pod| health::is_unscheduled(pod)) {
        let names = items(pod, "/spec/volumes").iter().map(|it| text(it, "/persistentVolumeClaim/claimName"));
        claims.extend(
            names.filter(|name| !name.is_empty()).map(|name| (text(pod, "/metadata/namespace"), name)),
        );
    }
    let mut nodes = BTreeSet::new();
    for (namespace, name) in claims {
        let claim =
            get(format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{}", escape(name))).await?;
        let volume = claim.as_ref().map_or("", |claim| text(claim, "/spec/volumeName"));
        if volume.is_empty() {
            continue;
        }
        let volume = get(format!("/api/v1/persistentvolumes/{}", escape(volume))).await?.unwrap_or_default();
        nodes.extend(ObjectMeta::of(&volume).annotation(VOLUME_NODE).map(str::to_owned));
    }
    Ok(nodes)
}

/// The objects of a resource that a workload's selector matches.
async fn selected(
    release: &Release,
    root: &str,
    plural: &str,
    target: &Target,
    live: &Value,
) -> Result<Vec<Value>, ReleaseError> {
    let Some(selector) = pod_selector(live) else { return Ok(Vec::new()) };
    let namespace = escape(target.namespace.as_deref().unwrap_or_default());
    release.list(&format!("{root}/namespaces/{namespace}/{plural}?labelSelector={}", escape(&selector))).await
}

/// The hash of the revision that a DaemonSet rolls out, once its controller has seen it.
async fn newest_revision(
    release: &Release,
    target: &Target,
    live: &Value,
) -> Result<Option<String>, ReleaseError> {
    if !target.is("apps", "DaemonSet") || !is_observed(live) {
        return Ok(None);
    }
    let revisions = selected(release, "/apis/apps/v1", "controllerrevisions", target, live).await?;
    let own = revisions.iter().filter(|revision| owns(live, revision));
    let newest = own.max_by_key(|revision| revision.get("revision").and_then(Value::as_i64));
    Ok(newest.map(|revision| text(revision, "/metadata/labels/controller-revision-hash").to_owned()))
}

/// Deletes the pods of a failed revision of StatefulSets: their controller waits for ever for such a pod to get ready.
pub(super) async fn replace_stuck_pods(release: &Release, targets: &[Target]) -> Result<(), ReleaseError> {
    for target in targets {
        if !target.is("apps", "StatefulSet") {
            continue;
        }
        let Some(Workload { live, pods }) = workload(release, target).await? else { continue };
        for pod in &pods {
            if sampan_readiness::is_stuck(&live, pod) {
                let (namespace, name) = (text(pod, "/metadata/namespace"), text(pod, "/metadata/name"));
                let path = format!("/api/v1/namespaces/{namespace}/pods/{name}");
                optional(release.applier.request(http::Method::DELETE, &path, None).await)?;
            }
        }
    }
    Ok(())
}

/// Inspects those of these objects that exist.
pub(super) async fn inspect(
    release: &Release,
    targets: &[Target],
    depth: Depth,
) -> Result<Findings, ReleaseError> {
    let mut live = Vec::new();
    for target in targets {
        // Built-in kinds need no webhook to be read, and only they are inspected.
        let is_built_in = !target.group().contains('.') || target.group().ends_with("networking.k8s.io");
        if is_built_in && let Some(object) = release.applier.get(target).await? {
            live.push((target, object));
        }
    }
    let is_refused = |node: &str, address: SocketAddr| {
        let (client, node) = (release.client.clone(), node.to_owned());
        // A node that does not answer is judged by its pods' statuses.
        async move {
            matches!(node_call::call(&client, &node, PROBE, &json!(address)).await, Ok(Value::Bool(true)))
        }
        .boxed()
    };
    let inspector = Inspector {
        api: &release.applier,
        applied: &Vec::from_iter(live.iter().map(|(_, object)| object)),
        unproven: &[],
        is_refused: if depth == Depth::Connections { Some(&is_refused) } else { None },
        deadline: tokio::time::Instant::now(),
    };
    let mut findings = Vec::new();
    for (target, object) in &live {
        findings.push(((*target).clone(), Box::pin(inspector.inspect(object)).await?));
    }
    Ok(Findings(findings))
}

/// The ends of the logs of these objects' containers that have failed or are not ready.
pub(super) async fn logs(
    release: &Release,
    targets: &[Target],
    at: &Situation<'_>,
) -> Result<Vec<ContainerLog>, ReleaseError> {
    // A site that has gone back alone no longer has the pods.
    if at.site.is_some()
        && let Some(next) = &at.status.next
        && let Some(kept) = super::nodes::kept_logs(release, id_of(&next.revision)).await?
    {
        return Ok(kept);
    }
    let mut logs = Vec::new();
    for target in targets {
        let Some(Workload { pods, .. }) = workload(release, target).await? else { continue };
        for run in failed_runs(&pods) {
            logs.extend(log(release, &run).await);
            if logs.len() >= MAX_LOGS {
                return Ok(logs);
            }
        }
    }
    Ok(logs)
}

async fn log(release: &Release, run: &Run<'_>) -> Option<ContainerLog> {
    let parameters = LogParams {
        container: Some(run.container.to_owned()),
        previous: run.is_previous,
        tail_lines: Some(MAX_LINES.into()),
        limit_bytes: Some(MAX_BYTES.into()),
        ..LogParams::default()
    };
    let pods = Api::<k8s_openapi::api::core::v1::Pod>::namespaced(release.client.clone(), run.namespace);
    let log = tokio::time::timeout(TIMEOUT, pods.logs(run.pod, &parameters)).await.ok()?.ok()?;
    run.excerpt(&log)
}
