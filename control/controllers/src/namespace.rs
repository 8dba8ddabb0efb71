//! Ending namespaces: everything in a namespace that is being deleted goes, and then the
//! namespace's own finalizer, as Kubernetes' namespace controller does it.
//!
//! Pods go first, so that they keep their secrets, permissions and network policies until they have ended.

use std::future::Future;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{Api, ApiResource, DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams};
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{Change, ObjectKey, SharedInformers, WorkQueue};
use sampan_util::error::chain;
use tokio_util::sync::CancellationToken;

use crate::ControllerError;
use crate::discovery::{qualified, served};

/// The finalizer that this controller takes away.
const FINALIZER: &str = "kubernetes";
/// How soon to look again while objects are still ending.
const RECHECK: Duration = Duration::from_secs(1);

/// What is left in a namespace of one resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remaining {
    /// The resource.
    pub resource: ApiResource,
    /// How many objects there are.
    pub objects: usize,
    /// How many of them have ended, and are held only by their Job. It may keep a pod until it has replaced it, which it cannot here.
    pub held_by_jobs: usize,
    /// Finalizers that hold them, and how many objects each.
    pub finalizers: Vec<(String, usize)>,
}

/// What the controller may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Delete what is there of this resource.
    DeleteAll(ApiResource),
    /// Say in the status what still holds the namespace.
    Report,
    /// Take the finalizer away: nothing is left.
    Finalize,
}

/// What to do about a namespace, given what is left in it, and how many kinds could not be listed.
pub fn plan(namespace: &Namespace, remaining: &[Remaining], unlisted: usize) -> Vec<Action> {
    let held = namespace
        .spec
        .as_ref()
        .and_then(|s| s.finalizers.as_ref())
        .is_some_and(|f| f.iter().any(|f| f == FINALIZER));
    if namespace.metadata.deletion_timestamp.is_none() || !held {
        return Vec::new();
    }
    if remaining.is_empty() && unlisted == 0 {
        return vec![Action::Finalize];
    }
    let mut actions: Vec<Action> = remaining.iter().map(|r| Action::DeleteAll(r.resource.clone())).collect();
    actions.push(Action::Report);
    actions
}

/// Conditions: type, status, reason, message.
fn conditions(
    remaining: &[Remaining],
    failures: &[String],
) -> Vec<(&'static str, &'static str, &'static str, String)> {
    let resources: Vec<String> = remaining
        .iter()
        .map(|r| format!("{} has {} resource instances", qualified(&r.resource), r.objects))
        .collect();
    let mut finalizers: Vec<String> = Vec::new();
    for (name, count) in remaining.iter().flat_map(|r| &r.finalizers) {
        finalizers.push(format!("{name} in {count} resource instances"));
    }
    let found = "All resources successfully discovered";
    let mut all =
        vec![("NamespaceDeletionDiscoveryFailure", "False", "ResourcesDiscovered", found.to_owned())];
    let failed = format!("Failed to delete all resource types, {} remaining", failures.len());
    for (kind, causes, present, absent) in [
        (
            "NamespaceDeletionContentFailure",
            failures,
            ("ContentDeletionFailed", failed.as_str()),
            ("ContentDeleted", "All content successfully deleted, may be waiting on finalization"),
        ),
        (
            "NamespaceContentRemaining",
            &resources,
            ("SomeResourcesRemain", "Some resources are remaining"),
            ("ContentRemoved", "All content successfully removed"),
        ),
        (
            "NamespaceFinalizersRemaining",
            &finalizers,
            ("SomeFinalizersRemain", "Some content in the namespace has finalizers remaining"),
            ("ContentHasNoFinalizers", "All content-preserving finalizers finished"),
        ),
    ] {
        all.push(match causes {
            [] => (kind, "False", absent.0, absent.1.to_owned()),
            _ => (kind, "True", present.0, format!("{}: {}", present.1, causes.join(", "))),
        });
    }
    all
}

/// Adds the controller's handlers; the future is the controller.
pub(crate) fn run(
    client: kube::Client,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    let queue = WorkQueue::<String>::new();
    let sender = queue.clone();
    informers.on_change(move |change: &Change<Namespace>| {
        let ending = change.object().metadata.deletion_timestamp.is_some();
        if ending && !matches!(change, Change::Deleted(_)) {
            sender.add(change.key().name);
        }
    });
    let namespaces = informers.reader::<Namespace>();
    async move {
        if !namespaces.synced().await {
            return;
        }
        run_workers("namespace", queue, 4, shutdown, move |name: String| {
            let (client, namespaces) = (client.clone(), namespaces.clone());
            async move {
                let Some(namespace) = namespaces.get(&ObjectKey::new("", &name)) else {
                    return Ok(Next::Wait);
                };
                sync(&client, &namespace, &name).await
            }
        })
        .await;
    }
}

/// One pass. A kind that cannot be listed or deleted is reported, and does not keep the others.
async fn sync(client: &kube::Client, namespace: &Namespace, name: &str) -> Result<Next, ControllerError> {
    let (remaining, mut failures) = observe(client, name).await?;
    let mut next = Next::Wait;
    for action in plan(namespace, &remaining, failures.len()) {
        match action {
            Action::DeleteAll(resource) => {
                failures.extend(delete_all(client, name, &resource).await.err());
                next = Next::After(RECHECK);
            }
            Action::Report => {
                let failures: Vec<String> = failures.iter().map(explain).collect();
                report(client, namespace, name, conditions(&remaining, &failures)).await?;
            }
            Action::Finalize => finalize(client, namespace, name).await?,
        }
    }
    failures.pop().map_or(Ok(next), Err)
}

fn explain(error: &ControllerError) -> String {
    match error {
        ControllerError::Api { source: kube::Error::Api(status), .. } => status.message.clone(),
        other => chain(other),
    }
}

/// What is left, and the lists that failed. As long as there are pods, nothing else is looked at, unless they only wait for
/// their Jobs.
async fn observe(
    client: &kube::Client,
    namespace: &str,
) -> Result<(Vec<Remaining>, Vec<ControllerError>), ControllerError> {
    let (mut remaining, mut failures) = (Vec::new(), Vec::new());
    let served = served(client).await.map_err(ControllerError::api("discovering API resources"))?;
    let kinds = served.into_iter().filter(|served| served.namespaced).map(|served| served.kind);
    let (pods, others): (Vec<_>, Vec<_>) = kinds.partition(|kind| qualified(kind) == "pods");
    for kinds in [pods, others] {
        for resource in kinds {
            match list(client, namespace, resource).await {
                Ok(found) => remaining.extend((found.objects > 0).then_some(found)),
                Err(error) => failures.push(error),
            }
        }
        if remaining.iter().any(|found| found.objects > found.held_by_jobs) || !failures.is_empty() {
            break;
        }
    }
    Ok((remaining, failures))
}

async fn list(
    client: &kube::Client,
    namespace: &str,
    resource: ApiResource,
) -> Result<Remaining, ControllerError> {
    let api = Api::<DynamicObject>::namespaced_with(client.clone(), namespace, &resource);
    let (mut objects, mut finalizers) = (0, Vec::<(String, usize)>::new());
    let mut held_by_jobs = 0;
    let listed = crate::pages::for_each_metadata(&api, &mut |meta| {
        objects += 1;
        let has_ended = meta.deletion_grace_period_seconds == Some(0);
        if has_ended && meta.finalizers.as_deref().is_some_and(|all| all == [crate::job::FINALIZER]) {
            held_by_jobs += 1;
        }
        for finalizer in meta.finalizers.into_iter().flatten() {
            match finalizers.iter_mut().find(|(name, _)| *name == finalizer) {
                Some((_, count)) => *count += 1,
                None => finalizers.push((finalizer, 1)),
            }
        }
    })
    .await;
    listed.map_err(ControllerError::api(format!("listing {} of namespace {namespace}", resource.plural)))?;
    Ok(Remaining { resource, objects, held_by_jobs, finalizers })
}

async fn delete_all(
    client: &kube::Client,
    name: &str,
    resource: &ApiResource,
) -> Result<(), ControllerError> {
    Api::<DynamicObject>::namespaced_with(client.clone(), name, resource)
        .delete_collection(&DeleteParams::background(), &ListParams::default())
        .await
        .map(drop)
        .map_err(ControllerError::api(format!("deleting the {} of namespace {name}", resource.plural)))
}

async fn report(
    client: &kube::Client,
    namespace: &Namespace,
    name: &str,
    conditions: Vec<(&'static str, &'static str, &'static str, String)>,
) -> Result<(), ControllerError> {
    let held = namespace.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default();
    let same = |kind: &str, status: &str, message: &str| {
        held.iter().any(|c| c.type_ == kind && c.status == status && c.message.as_deref() == Some(message))
    };
    if conditions.iter().all(|(kind, status, _, message)| same(kind, status, message)) {
        return Ok(());
    }
    let now = Time(Timestamp::now());
    let conditions: Vec<NamespaceCondition> = conditions
        .into_iter()
        .map(|(kind, status, reason, message)| NamespaceCondition {
            type_: kind.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_transition_time: held
                .iter()
                .find(|c| c.type_ == kind && c.status == status)
                .and_then(|c| c.last_transition_time.clone())
                .or_else(|| Some(now.clone())),
        })
        .collect();
    let patch = Patch::Merge(serde_json::json!({"status": {"conditions": conditions}}));
    let result =
        Api::<Namespace>::all(client.clone()).patch_status(name, &PatchParams::default(), &patch).await;
    ignore_not_found(result.map(drop))
        .map_err(ControllerError::api(format!("writing the status of namespace {name}")))
}

async fn finalize(client: &kube::Client, namespace: &Namespace, name: &str) -> Result<(), ControllerError> {
    let mut object = namespace.clone();
    if let Some(finalizers) = object.spec.as_mut().and_then(|s| s.finalizers.as_mut()) {
        finalizers.retain(|f| f != FINALIZER);
    }
    let api = Api::<Namespace>::all(client.clone());
    let result = api.replace_subresource("finalize", name, &PostParams::default(), &object).await;
    ignore_not_found(result.map(drop)).map_err(ControllerError::api(format!("finalizing namespace {name}")))
}

fn ignore_not_found(result: Result<(), kube::Error>) -> Result<(), kube::Error> {
    match result {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn namespace(ending: bool, finalizers: &[&str]) -> Namespace {
        let mut object = json!({"metadata": {"name": "n"}, "spec": {"finalizers": finalizers}});
        if ending {
            object["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        }
        serde_json::from_value(object).unwrap()
    }

    fn pods() -> Remaining {
        let resource = ApiResource::erase::<k8s_openapi::api::core::v1::Pod>(&());
        Remaining { resource, objects: 2, held_by_jobs: 0, finalizers: vec![("x.io/f".to_owned(), 1)] }
    }

    #[test]
    fn a_namespace_that_stays_is_left_alone() {
        assert_eq!(plan(&namespace(false, &["kubernetes"]), &[pods()], 0), []);
        assert_eq!(plan(&namespace(true, &[]), &[pods()], 0), []);
    }

    #[test]
    fn an_empty_namespace_is_finalized() {
        assert_eq!(plan(&namespace(true, &["kubernetes"]), &[], 0), [Action::Finalize]);
        assert_eq!(plan(&namespace(true, &["kubernetes"]), &[], 1), [Action::Report]);
    }

    #[test]
    fn contents_are_deleted_and_reported() {
        let actions = plan(&namespace(true, &["kubernetes"]), &[pods()], 0);
        assert!(matches!(&actions[..], [Action::DeleteAll(r), Action::Report] if r.plural == "pods"));
        let conditions = conditions(&[pods()], &[]);
        let message = |kind| conditions.iter().find(|c| c.0 == kind).map(|c| c.3.as_str());
        assert_eq!(
            message("NamespaceContentRemaining"),
            Some("Some resources are remaining: pods has 2 resource instances")
        );
        assert_eq!(
            message("NamespaceFinalizersRemaining"),
            Some("Some content in the namespace has finalizers remaining: x.io/f in 1 resource instances")
        );
    }
}
