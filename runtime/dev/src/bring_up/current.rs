//! Makes pods follow their files under `--watch`. Pure.
//!
//! Most programs read their settings only at their start, so each save asks the API to roll out all that have changed; see
//! [`pod_settings`]. A template also gets a hash of itself, which shows the pods that a controller has left as they were.

use sampan_api::meta::{self, ObjectMeta};
use sampan_kinds::pod_settings::{self, Group};
use sampan_process::live::text;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// The annotation with the hash of a template.
const HASH: &str = "sampan.dev/files-hash";
/// How many of its digits count.
const DIGITS: usize = 16;

/// The hashes of the template and of the settings that a pod or a workload has.
pub(super) fn hash(object: &Value) -> Option<(&str, Option<&str>)> {
    let metadata = ObjectMeta::of(pod_settings::template(object).unwrap_or(object));
    Some((metadata.annotation(HASH)?, metadata.annotation(pod_settings::HASH)))
}

/// Adds the annotations to an object that has pods.
pub(super) fn annotate(object: &mut Value) {
    let Some(pointer) = pod_settings::template_pointer(object) else { return };
    pod_settings::request(object, &Group::ALL);
    // These are replaced anyway when they change, and a Job must not run again only because it gets a hash.
    if matches!(text(object, "/kind"), "Pod" | "Job") {
        return;
    }
    let Some(template) = object.pointer_mut(pointer) else { return };
    let mut digest = sampan_util::hex::encode(&Sha256::digest(template.to_string()));
    digest.truncate(DIGITS);
    meta::set_annotation(template, HASH, &digest);
}

/// What becomes of a pod that its workload's files do not describe any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outdated {
    /// No controller would replace it.
    MustBeDeleted,
    /// The manifest asks for that, by `paused` or `partition`.
    Stays,
}

/// `None` if the pod is current, or its controller replaces it.
pub(super) fn outdated(workload: &Value, pod: &Value) -> Option<Outdated> {
    if pod.pointer("/metadata/deletionTimestamp").is_some() {
        return None;
    }
    let partition = workload.pointer("/spec/updateStrategy/rollingUpdate/partition").and_then(Value::as_u64);
    let ordinal =
        text(pod, "/metadata/name").rsplit('-').next().and_then(|digits| digits.parse::<u64>().ok());
    let is_held = workload.pointer("/spec/paused") == Some(&Value::Bool(true))
        || partition.zip(ordinal).is_some_and(|(partition, ordinal)| ordinal < partition);
    if sampan_readiness::is_stuck(workload, pod) && !is_held {
        return Some(Outdated::MustBeDeleted);
    }
    if hash(workload).is_none_or(|wanted| hash(pod) == Some(wanted)) {
        return None;
    }
    let never_replaces = matches!(text(workload, "/kind"), "ReplicaSet" | "ReplicationController")
        || text(workload, "/spec/updateStrategy/type") == "OnDelete";
    if is_held { Some(Outdated::Stays) } else { never_replaces.then_some(Outdated::MustBeDeleted) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn hashed(kind: &str, image: &str, settings: &str) -> Value {
        let spec = json!({"containers": [{"image": image}]});
        let mut object = json!({"apiVersion": "apps/v1", "kind": kind, "spec": {"template": {"spec": spec}}});
        annotate(&mut object);
        meta::set_annotation(&mut object["spec"]["template"], pod_settings::HASH, settings);
        object
    }

    #[test]
    fn a_pod_is_deleted_only_if_no_controller_replaces_it() {
        let pod = hashed("Deployment", "web", "1")["spec"]["template"].clone();
        assert_eq!(outdated(&hashed("ReplicaSet", "web", "1"), &pod), None);
        assert_eq!(outdated(&hashed("ReplicaSet", "web", "2"), &pod), Some(Outdated::MustBeDeleted));
        assert_eq!(outdated(&hashed("ReplicaSet", "other", "1"), &pod), Some(Outdated::MustBeDeleted));
        let mut deployment = hashed("Deployment", "web", "2");
        assert_eq!(outdated(&deployment, &pod), None);
        deployment["spec"]["paused"] = json!(true);
        assert_eq!(outdated(&deployment, &pod), Some(Outdated::Stays));
    }
}
