//! Reads what a plan needs to know of the cluster, apart from workloads.

use std::collections::BTreeSet;

use http::Method;
use sampan_bundle::{Hook, HookEvent};
use sampan_volumes::directory::{self, Directory};
use serde_json::Value;

use crate::api::error::ReleaseError;
use crate::api::inventory::targets;
use crate::api::{Release, escape, optional};
use crate::leader::plan::{Fault, FaultKind};
use crate::model::package::Rendering;
use crate::model::state::Input;
use crate::model::workloads::{complete, items, text};

/// How many missing objects a rejection names. The next check finds the others.
const MAX_MISSING: usize = 8;
/// The number of pods that are read at once.
const PAGE: usize = 100;

/// Calls `visit` for each pod of the cluster, or of a SiteRelease's nodes, that has not ended.
pub(super) async fn visit_pods(
    release: &Release,
    visit: &mut (dyn FnMut(&Value) + Send),
) -> Result<(), ReleaseError> {
    let Some(site) = &release.site else { return visit_selected_pods(release, "", visit).await };
    for node in &site.assignment().nodes {
        visit_selected_pods(release, &format!("&fieldSelector=spec.nodeName%3D{}", escape(node)), visit)
            .await?;
    }
    Ok(())
}

async fn visit_selected_pods(
    release: &Release,
    query: &str,
    visit: &mut (dyn FnMut(&Value) + Send),
) -> Result<(), ReleaseError> {
    let mut from = String::new();
    loop {
        let path = format!("/api/v1/pods?limit={PAGE}{query}{from}");
        let page = release.applier.request(http::Method::GET, &path, None).await?;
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

/// The complete names of the images of all pods on its nodes.
pub(super) async fn images_in_use(release: &Release) -> Result<BTreeSet<String>, ReleaseError> {
    let mut names = BTreeSet::<String>::new();
    visit_pods(release, &mut |pod| {
        let containers = items(pod, "/spec/containers").iter().chain(items(pod, "/spec/initContainers"));
        names.extend(containers.map(|container| complete(text(container, "/image"))));
    })
    .await?;
    Ok(names)
}

/// The live claims that it can see, except those that are being deleted, or end with a pod.
pub(super) async fn claims(release: &Release) -> Result<Vec<Value>, ReleaseError> {
    let namespace = release.site.as_ref().map(|site| format!("/namespaces/{}", site.namespace));
    let mut claims =
        release.list(&format!("/api/v1{}/persistentvolumeclaims", namespace.unwrap_or_default())).await?;
    claims.retain(|claim| {
        let is_of_pod =
            items(claim, "/metadata/ownerReferences").iter().any(|owner| text(owner, "/kind") == "Pod");
        !is_of_pod && claim.pointer("/metadata/deletionTimestamp").is_none()
    });
    Ok(claims)
}

/// The first of these inputs that are missing. Of an object that does not exist, the keys are left out.
pub(super) async fn find_missing(
    release: &Release,
    inputs: &BTreeSet<Input>,
) -> Result<Vec<Input>, ReleaseError> {
    let mut missing = Vec::new();
    // The inputs of one object follow each other.
    let mut last: Option<(String, Option<Value>)> = None;
    for input in inputs {
        let (namespace, name) = (escape(&input.namespace), escape(&input.name));
        let path = format!("/api/v1/namespaces/{namespace}/{}/{name}", input.kind.plural());
        let live = match last.take().filter(|(known, _)| *known == path) {
            Some((_, live)) => live,
            None => {
                let live = optional(release.applier.request(Method::GET, &path, None).await)?;
                if live.is_none() {
                    missing.push(Input { key: None, ..input.clone() });
                }
                live
            }
        };
        if live.as_ref().is_some_and(|live| !input.is_in(live)) {
            missing.push(input.clone());
        }
        last = Some((path, live));
    }
    missing.truncate(MAX_MISSING);
    Ok(missing)
}

/// A sentence for each live Secret to which the release, or a hook of these events, gives other values.
pub(super) async fn changed_secrets(
    release: &Release,
    rendering: &Rendering,
    events: [Option<HookEvent>; 2],
) -> Result<Vec<String>, ReleaseError> {
    let runs = |object: &&Value| {
        Hook::of(object).is_some_and(|hook| hook.events.iter().any(|event| events.contains(&Some(*event))))
    };
    let applied = rendering.objects.iter().chain(rendering.hooks.iter().filter(runs));
    let secrets: Vec<&Value> = applied.filter(|object| text(object, "/kind") == "Secret").collect();
    let mut sentences = Vec::new();
    for secret in secrets {
        let Some(target) = targets(&release.applier, std::slice::from_ref(secret)).await?.pop_first() else {
            continue;
        };
        let keys =
            sampan_manifests::changed_keys(secret, &release.applier.get(&target).await?.unwrap_or_default());
        if !keys.is_empty() {
            sentences.push(format!("The update changes {} in the Secret {}/{}; if a key must stay as it is, name it in the annotation sampan.dev/generate", keys.join(", "), target.namespace.unwrap_or_default(), target.name));
        }
    }
    Ok(sentences)
}

/// The directories of claims on a node.
pub(super) async fn directories(release: &Release, node: &str) -> Result<Vec<Directory>, Fault> {
    let path = format!("{}?{}", directory::list_path(&escape(node)), directory::WITH_COPIES);
    match release.applier.request(Method::GET, &path, None).await {
        Ok(list) => Ok(serde_json::from_value(list).unwrap_or_default()),
        Err(error) => Err(Fault { kind: FaultKind::Transient, message: format!("node {node}: {error}") }),
    }
}
