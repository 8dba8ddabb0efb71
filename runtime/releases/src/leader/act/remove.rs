//! Removes workloads and pods: those on claims that get their copies back, and those of a site that is ahead.

use std::collections::BTreeSet;

use http::Method;
use sampan_api::meta::ObjectMeta;
use sampan_manifests::Target;
use sampan_volumes::data::PodName;
use serde_json::{Value, json};

use crate::api::error::ReleaseError;
use crate::api::{Release, escape, optional};
use crate::leader::plan::{HOOKS_ID, mounts};
use crate::model::state::ClaimDirectory;
use crate::model::workloads::{is, is_observed, items, text};

/// The kinds that have pods, as group and kind.
const WORKLOADS: [(&str, &str); 8] = [
    ("", "Pod"),
    ("", "ReplicationController"),
    ("apps", "DaemonSet"),
    ("apps", "Deployment"),
    ("apps", "ReplicaSet"),
    ("apps", "StatefulSet"),
    ("batch", "CronJob"),
    ("batch", "Job"),
];

/// Whether a pod has the name of one of a StatefulSet's.
fn is_member(pod: &str, set: &str) -> bool {
    let ordinal = pod.strip_prefix(set).and_then(|rest| rest.strip_prefix('-'));
    ordinal.is_some_and(|ordinal| ordinal.parse::<u32>().is_ok())
}

/// Whether a Job or a Pod has ended. It starts nothing, and would run again if it were created anew.
fn has_ended(live: &Value) -> bool {
    is(live, "Complete")
        || is(live, "Failed")
        || matches!(text(live, "/status/phase"), "Succeeded" | "Failed")
}

/// Whether an object's pods mount one of these claims.
fn mounts_any(object: &Value, claims: &[ClaimDirectory]) -> bool {
    claims.iter().filter_map(|directory| directory.claim.split_once('/')).any(|claim| mounts(object, claim))
}

/// Whether a pod is the failed version's pod of one of these workloads, which the rollback has pruned or restored.
fn is_of_writer(pod: &Value, writers: &[&Target], deployments: &[Value]) -> bool {
    let owner =
        (text(pod, "/metadata/ownerReferences/0/kind"), text(pod, "/metadata/ownerReferences/0/name"));
    let hash = text(pod, "/metadata/labels/pod-template-hash");
    writers.iter().any(|Target { kind, name, .. }| match kind.as_str() {
        // The rollback replaces any Pod that is no hook.
        "Pod" => text(pod, "/metadata/name") == name && ObjectMeta::of(pod).annotation(HOOKS_ID).is_some(),
        "Job" => owner == ("Job", name),
        "Deployment" => {
            let restored = deployments.iter().find(|it| text(it, "/metadata/name") == name);
            owner == ("ReplicaSet", &sampan_readiness::replica_set_name(name, hash))
                && restored.and_then(sampan_readiness::newest_hash).is_none_or(|newest| newest != hash)
        }
        _ => false,
    })
}

/// Deletes pods, unless others have taken their names.
pub(super) async fn delete_pods(release: &Release, pods: &[PodName]) -> Result<(), ReleaseError> {
    for PodName { namespace, name, uid, .. } in pods {
        let path = format!("/api/v1/namespaces/{}/pods/{}", escape(namespace), escape(name));
        let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": {"uid": uid}});
        match release.applier.request(Method::DELETE, &path, Some(&options)).await {
            Err(error) if !matches!(error.code(), 404 | 409) => return Err(error.into()),
            _ => {}
        }
    }
    Ok(())
}

/// Deletes what would start the failed version's pods on these claims again, and then all pods that mount them. The
/// same goes for the `writers` that reach them over the network. Returns what nothing creates again; `None` while a controller
/// has not seen the rollback yet, or a pod of such a writer has not ended.
pub(super) async fn remove_failed_pods(
    release: &Release,
    claims: &[ClaimDirectory],
    writers: &[Target],
) -> Result<Option<Vec<String>>, ReleaseError> {
    let mut namespaces: BTreeSet<&str> =
        claims.iter().filter_map(|it| Some(it.claim.split_once('/')?.0)).collect();
    namespaces.extend(writers.iter().filter_map(|writer| writer.namespace.as_deref()));
    let mut has_writers = false;
    let mut pods = Vec::new();
    let mut stopped = Vec::new();
    for namespace in namespaces {
        let list = |root: &str, plural: &str| {
            let path = format!("{root}/namespaces/{namespace}/{plural}");
            async move { release.list(&path).await }
        };
        let deployments = list("/apis/apps/v1", "deployments").await?;
        let others =
            [list("/apis/apps/v1", "statefulsets").await?, list("/apis/apps/v1", "daemonsets").await?]
                .concat();
        if !deployments.iter().chain(&others).all(is_observed) {
            return Ok(None);
        }
        let writers = Vec::from_iter(writers.iter().filter(|it| it.namespace.as_deref() == Some(namespace)));
        let is_writer = |kind: &str, name: &str| writers.iter().any(|it| it.kind == kind && it.name == name);
        let mut doomed = Vec::new();
        // A rolling update keeps the failed revision's pods until the restored ones are ready, which they cannot be yet.
        for set in list("/apis/apps/v1", "replicasets").await? {
            let owner = deployments
                .iter()
                .find(|it| text(it, "/metadata/uid") == text(&set, "/metadata/ownerReferences/0/uid"));
            let hash = text(&set, "/metadata/labels/pod-template-hash");
            let is_outdated =
                owner.and_then(sampan_readiness::newest_hash).is_some_and(|newest| newest != hash);
            let writes = mounts_any(&set, claims)
                || is_writer("Deployment", text(&set, "/metadata/ownerReferences/0/name"));
            if is_outdated && set.pointer("/spec/replicas") != Some(&json!(0)) && writes {
                doomed.push(("apps/v1", "ReplicaSet", "replicasets", set));
            }
        }
        // A migration that has missed its time limit still runs.
        for job in list("/apis/batch/v1", "jobs").await? {
            let is_idle = is(&job, "Complete")
                || is(&job, "Failed")
                || job.pointer("/spec/suspend") == Some(&json!(true));
            if !is_idle && (mounts_any(&job, claims) || is_writer("Job", text(&job, "/metadata/name"))) {
                doomed.push(("batch/v1", "Job", "jobs", job));
            }
        }
        for (api_version, kind, plural, object) in doomed {
            let target = Target {
                api_version: api_version.to_owned(),
                kind: kind.to_owned(),
                namespace: Some(namespace.to_owned()),
                name: text(&object, "/metadata/name").to_owned(),
                plural: plural.to_owned(),
            };
            release.applier.delete(&target).await?;
            if kind == "Job" {
                stopped.push(target.to_string());
            }
        }
        let mut users = list("/api/v1", "pods").await?;
        users.retain(|pod| {
            !has_ended(pod) && (mounts_any(pod, claims) || is_of_writer(pod, &writers, &deployments))
        });
        has_writers |= users.iter().any(|pod| is_of_writer(pod, &writers, &deployments));
        pods.extend(users.iter().map(|pod| PodName {
            namespace: namespace.to_owned(),
            name: text(pod, "/metadata/name").to_owned(),
            uid: text(pod, "/metadata/uid").to_owned(),
            is_replaced: !items(pod, "/metadata/ownerReferences").is_empty(),
        }));
    }
    delete_pods(release, &pods).await?;
    stopped.extend(pods.iter().filter(|pod| !pod.is_replaced).map(|pod| format!("pod/{}", pod.name)));
    Ok((!has_writers).then_some(stopped))
}

/// Deletes the workloads in the site's inventory, and their pods. Returns one that is not gone yet.
pub(super) async fn remove_workloads(release: &Release) -> Result<Option<Target>, ReleaseError> {
    let Some(site) = &release.site else { return Ok(None) };
    let (recorded, _) = release.inventory().read(&release.applier).await?;
    let is_workload = |target: &Target| WORKLOADS.iter().any(|(group, kind)| target.is(group, kind));
    let workloads: Vec<Target> = recorded.into_values().flatten().filter(is_workload).collect();
    let mut left = None;
    for target in &workloads {
        let Some(live) = release.applier.get(target).await? else { continue };
        if target.runs_once() && has_ended(&live) {
            continue;
        }
        // A StatefulSet may own its claims. Any other workload stays until its pods are gone.
        let policy = if target.is("apps", "StatefulSet") { "Orphan" } else { "Foreground" };
        let prefix = if target.group().is_empty() { "api" } else { "apis" };
        let Target { api_version: version, plural, .. } = target;
        let path =
            format!("/{prefix}/{version}/namespaces/{}/{plural}/{}", site.namespace, escape(&target.name));
        delete_with(release, &path, json!({"propagationPolicy": policy})).await?;
        left = Some(target.clone());
    }
    // No node is there to confirm the end of a pod.
    let pods = format!("/api/v1/namespaces/{}/pods", site.namespace);
    for pod in release.applier.list_metadata(&pods).await? {
        let name = text(&pod, "/metadata/name");
        let is_orphan =
            workloads.iter().any(|set| set.is("apps", "StatefulSet") && is_member(name, &set.name));
        if is_orphan || pod.pointer("/metadata/deletionTimestamp").is_some() {
            delete_with(release, &format!("{pods}/{name}"), json!({"gracePeriodSeconds": 0})).await?;
        }
    }
    Ok(left)
}

async fn delete_with(release: &Release, path: &str, mut options: Value) -> Result<(), ReleaseError> {
    if let Some(members) = options.as_object_mut() {
        members.insert("apiVersion".to_owned(), "v1".into());
        members.insert("kind".to_owned(), "DeleteOptions".into());
    }
    optional(release.applier.request(Method::DELETE, path, Some(&options)).await).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stateful_sets_pods_are_known_by_their_names() {
        let found = ["db-0", "db-12", "db-backup-0", "db", "web-0"].map(|pod| is_member(pod, "db"));
        assert_eq!(found, [true, true, false, false, false]);
    }

    #[test]
    fn a_writers_pods_are_those_of_its_job_and_of_its_failed_revision() {
        let target = |kind: &str| {
            serde_json::from_value(json!({"apiVersion": "", "kind": kind, "name": "app", "plural": ""}))
        };
        let writers: [Target; 2] = ["Job", "Deployment"].map(|kind| target(kind).unwrap());
        let template = json!({"metadata": {"labels": {"app": "app"}}, "spec": {"containers": []}});
        let restored =
            json!({"kind": "Deployment", "metadata": {"name": "app"}, "spec": {"template": template}});
        let newest = sampan_readiness::newest_hash(&restored).unwrap();
        for (kind, name, hash, expected) in [
            ("Job", "app".to_owned(), "", true),
            ("Job", "other".to_owned(), "", false),
            ("ReplicaSet", "app-failed".to_owned(), "failed", true),
            ("ReplicaSet", format!("app-{newest}"), &newest, false),
        ] {
            let metadata = json!({"ownerReferences": [{"kind": kind, "name": name}], "labels": {"pod-template-hash": hash}});
            let found = is_of_writer(
                &json!({"metadata": metadata}),
                &Vec::from_iter(&writers),
                std::slice::from_ref(&restored),
            );
            assert_eq!(found, expected, "{name}");
        }
    }
}
