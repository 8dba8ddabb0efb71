//! What a decision does to the API: a pod is bound, gets the reason why it waits, or room by the deletion of
//! others.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Binding, ObjectReference, PodCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{Api, DeleteParams, ObjectMeta, Patch, PatchParams, PostParams, Preconditions};
use sampan_client::CachedPod;
use serde_json::{Value, json};

/// Gives a pod its node.
pub(crate) async fn bind(client: kube::Client, pod: &CachedPod, node: &str) -> Result<(), kube::Error> {
    let (namespace, name) = names(pod);
    let binding = Binding {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            namespace: Some(namespace.to_owned()),
            uid: pod.metadata.uid.clone(),
            ..Default::default()
        },
        target: ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Node".to_owned()),
            name: Some(node.to_owned()),
            ..Default::default()
        },
    };
    let api = Api::<CachedPod>::namespaced(client, namespace);
    let _: Value = api.create_subresource("binding", name, &PostParams::default(), &binding).await?;
    Ok(())
}

/// Writes into a pod's status why it has no node, and for which node room is being made.
pub(crate) async fn set_unschedulable(
    client: kube::Client,
    pod: &CachedPod,
    message: String,
    nominated: Option<&str>,
) -> Result<(), kube::Error> {
    let since = conditions(pod)
        .iter()
        .find(|condition| condition.type_ == "PodScheduled" && condition.status == "False")
        .and_then(|condition| condition.last_transition_time.clone())
        .unwrap_or_else(|| Time(Timestamp::now()));
    let condition = PodCondition {
        type_: "PodScheduled".to_owned(),
        status: "False".to_owned(),
        reason: Some("Unschedulable".to_owned()),
        message: Some(message),
        last_transition_time: Some(since),
        ..Default::default()
    };
    let status = match nominated {
        Some(node) => json!({"conditions": [condition], "nominatedNodeName": node}),
        None => json!({"conditions": [condition]}),
    };
    patch_status(client, pod, status).await
}

/// Removes a pod's nominated node: a more important pod gets the room.
pub(crate) async fn clear_nomination(client: kube::Client, pod: &CachedPod) -> Result<(), kube::Error> {
    patch_status(client, pod, json!({"nominatedNodeName": null})).await
}

/// Deletes a pod so that a more important one has room; its status says so.
pub(crate) async fn delete_victim(
    client: kube::Client,
    victim: &CachedPod,
    scheduler: &str,
) -> Result<(), kube::Error> {
    let condition = json!({
        "type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler",
        "message": format!("{scheduler}: preempting to accommodate a higher priority pod"),
        "lastTransitionTime": Time(Timestamp::now()),
    });
    patch_status(client.clone(), victim, json!({"conditions": [condition]})).await?;
    delete(client, victim).await
}

/// Deletes this pod, but not a later one with the same name.
pub(crate) async fn delete(client: kube::Client, pod: &CachedPod) -> Result<(), kube::Error> {
    let (namespace, name) = names(pod);
    let preconditions = Preconditions { uid: pod.metadata.uid.clone(), resource_version: None };
    let options = DeleteParams { preconditions: Some(preconditions), ..Default::default() };
    Api::<CachedPod>::namespaced(client, namespace).delete(name, &options).await?;
    Ok(())
}

async fn patch_status(client: kube::Client, pod: &CachedPod, status: Value) -> Result<(), kube::Error> {
    let (namespace, name) = names(pod);
    let patch = json!({"metadata": {"uid": pod.metadata.uid}, "status": status});
    let api = Api::<CachedPod>::namespaced(client, namespace);
    api.patch_status(name, &PatchParams::default(), &Patch::Strategic(patch)).await?;
    Ok(())
}

/// The conditions of a pod's status.
pub(crate) fn conditions(pod: &CachedPod) -> &[PodCondition] {
    pod.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default()
}

/// Namespace and name.
pub(crate) fn names(pod: &CachedPod) -> (&str, &str) {
    let meta = &pod.metadata;
    (meta.namespace.as_deref().unwrap_or_default(), meta.name.as_deref().unwrap_or_default())
}

/// A pod as events name it.
pub(crate) fn reference(pod: &CachedPod) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Pod".to_owned()),
        namespace: pod.metadata.namespace.clone(),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
        resource_version: pod.metadata.resource_version.clone(),
        field_path: None,
    }
}
