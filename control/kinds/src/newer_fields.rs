//! Warnings about the fields that are newer than the types of the controllers, the scheduler and the kubelet.
//!
//! These components decode objects into the types of an earlier Kubernetes, because programs that embed sampan have
//! chosen that feature of `k8s-openapi`. Such a field is stored and served, but nothing acts on it, and what a component
//! writes (a pod from a template, a status) lacks it. The schema table marks these fields, so each one is named in a
//! warning without code of its own. Those that restrict access are refused by their kind's validation instead.

use sampan_api::field::FieldPath;
use sampan_api::schema::{Field, Message, Shape};
use serde_json::Value;

use crate::validation::view::member;
use crate::validation::volumes::EMPTY_DIR_MODE;

const NO_EFFECT: &str = "has no effect: sampan does not implement this field";

/// Warnings about the newer fields that an object sets, unless `old` has the same values there.
pub fn warnings(message: &Message, object: &Value, old: Option<&Value>) -> Vec<String> {
    let mut found = Vec::new();
    if !message.custom {
        find_in_object(message, object, old.unwrap_or(&Value::Null), &FieldPath::root, &mut found);
    }
    found.iter().map(|path| format!("{path}: {NO_EFFECT}")).collect()
}

/// Makes the path of a value. Every write is searched, and few need a path.
type LazyPath<'a> = &'a dyn Fn() -> FieldPath;

fn find_in_object(
    message: &Message,
    object: &Value,
    old: &Value,
    path: LazyPath<'_>,
    found: &mut Vec<FieldPath>,
) {
    for (name, value) in object.as_object().into_iter().flatten() {
        let Some(field) = message.field(name) else { continue };
        let old = member(old, name);
        if value == old {
            continue;
        }
        let path = || path().child(name);
        if !field.newer {
            find_in_field(field, value, old, &path, found);
        } else if !describes_default_behavior(message, field, value) {
            found.push(path());
        }
    }
}

fn find_in_field(field: &Field, value: &Value, old: &Value, path: LazyPath<'_>, found: &mut Vec<FieldPath>) {
    let Some(message) = field.message() else { return };
    match (field.shape, value) {
        (Shape::List, Value::Array(elements)) => {
            for (index, element) in elements.iter().enumerate() {
                let old = old.get(index).unwrap_or(&Value::Null);
                find_in_object(message, element, old, &|| path().index(index), found);
            }
        }
        (Shape::Map, Value::Object(entries)) => {
            for (key, entry) in entries {
                find_in_object(message, entry, member(old, key), &|| path().key(key), found);
            }
        }
        _ => find_in_object(message, value, old, path, found),
    }
}

/// Whether a value only asks for what happens without the field.
fn describes_default_behavior(message: &Message, field: &Field, value: &Value) -> bool {
    match (message.short_name(), field.name) {
        ("CSIDriverSpec", "preventPodSchedulingIfMissing") => *value == false,
        ("EmptyDirVolumeSource", "mode") => *value == EMPTY_DIR_MODE,
        ("GRPCAction", "mode") => value == "Plaintext",
        ("HTTPGetAction", "protocol") => value == "HTTP1",
        _ => field.unset().as_ref() == Some(value),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use sampan_api::schema::{self, Kind};
    use serde_json::json;

    use super::*;

    /// Every newer field, by type. Before you list one, decide whether it restricts access: then refuse it.
    const REVIEWED: &str = "
        CSIDriverSpec: preventPodSchedulingIfMissing
        CSINode: status
        ClusterTrustBundleProjection: user
        ConfigMapVolumeSource: defaultUser
        Device: nodeAllocatableResources
        DeviceAttribute: bools ints strings versions
        DeviceCounterConsumption: compatibilityGroups
        DeviceRequestAllocationResult: skipNodeOperations
        DeviceSubRequest: derivedAttributes
        DownwardAPIVolumeFile: user
        DownwardAPIVolumeSource: defaultUser
        EmptyDirVolumeSource: mode
        ExactDeviceRequest: derivedAttributes
        GRPCAction: mode
        HTTPGetAction: protocol
        HorizontalPodAutoscalerCondition: observedGeneration
        JobSpec: scheduling
        KeyToPath: user
        ListMeta: shardInfo
        NodeSpec: podPreemptionPolicy
        NodeSystemInfo: runningInUserNamespace
        PersistentVolumeClaimStatus: healthStatus
        PodCertificateProjection: user
        PodSpec: evictionResponders schedulingGroup
        PodStatus: nodeAllocatableResourceClaimStatuses volumeHealth
        ProjectedVolumeSource: defaultUser
        ResourceHealth: message
        ResourceSliceSpec: partitionTypeAttribute skipNodeOperations
        SecretVolumeSource: defaultUser
        ServiceAccountTokenProjection: user
        TokenRequestSpec: attestations
        VolumeMount: bindMountOptions
        VolumeMountStatus: volumeStatus";

    fn newer_fields() -> impl Iterator<Item = (&'static Message, &'static Field)> {
        let all = schema::messages()
            .iter()
            .flat_map(|message| message.fields.iter().map(move |field| (message, field)));
        all.filter(|(_, field)| field.newer)
    }

    fn paths(kind: &str, object: &Value, old: Option<&Value>) -> Vec<String> {
        let message = schema::message(&format!("io.k8s.api.{kind}")).unwrap();
        let suffix = format!(": {NO_EFFECT}");
        warnings(message, object, old)
            .iter()
            .map(|text| text.strip_suffix(&suffix).unwrap().to_owned())
            .collect()
    }

    #[test]
    fn each_newer_field_has_been_reviewed() {
        let types = REVIEWED.lines().filter_map(|line| line.trim().split_once(": "));
        let reviewed: BTreeSet<_> =
            types.flat_map(|(name, fields)| fields.split(' ').map(move |field| (name, field))).collect();
        let newer: BTreeSet<_> =
            newer_fields().map(|(message, field)| (message.short_name(), field.name)).collect();
        assert_eq!(newer, reviewed);
    }

    #[test]
    fn each_newer_field_is_named() {
        for (message, field) in newer_fields() {
            let value = if field.kind == Kind::Bool { json!(true) } else { json!("x") };
            let found = warnings(message, &json!({field.name: value}), None);
            assert_eq!(found, [format!("{}: {NO_EFFECT}", field.name)], "{}", message.name);
        }
    }

    #[test]
    fn fields_are_found_in_lists_maps_and_inlined_messages() {
        let spec = json!({"containers": [{}, {"livenessProbe": {"grpc": {"port": 1, "mode": "TLS"}}}]});
        let job = json!({"spec": {"jobTemplate": {"spec": {"scheduling": {}, "template": {"spec": spec}}}}});
        assert_eq!(
            paths("batch.v1.CronJob", &job, None),
            [
                "spec.jobTemplate.spec.scheduling",
                "spec.jobTemplate.spec.template.spec.containers[1].livenessProbe.grpc.mode"
            ]
        );
        let slice = json!({"spec": {"devices": [{"attributes": {"a": {"ints": [1]}}}]}});
        assert_eq!(paths("resource.v1.ResourceSlice", &slice, None), ["spec.devices[0].attributes[a].ints"]);
    }

    #[test]
    fn an_update_is_warned_only_about_what_it_changes() {
        let pod = |image: &str, protocol: &str| json!({"spec": {"containers": [{"image": image, "livenessProbe": {"httpGet": {"protocol": protocol}}}]}});
        assert_eq!(paths("core.v1.Pod", &pod("b", "HTTP2"), Some(&pod("a", "HTTP2"))), [""; 0]);
        assert_eq!(paths("core.v1.Pod", &pod("a", "HTTP2"), Some(&pod("a", "HTTP1"))).len(), 1);
    }

    #[test]
    fn values_that_describe_the_default_behavior_get_no_warning() {
        for (kind, object) in [
            ("core.v1.HTTPGetAction", json!({"protocol": "HTTP1"})),
            ("core.v1.GRPCAction", json!({"mode": "Plaintext"})),
            ("core.v1.EmptyDirVolumeSource", json!({"mode": 0o777})),
            ("storage.v1.CSIDriverSpec", json!({"preventPodSchedulingIfMissing": false})),
            ("storage.v1.CSINode", json!({"status": {}})),
        ] {
            assert_eq!(paths(kind, &object, None), [""; 0], "{kind}");
        }
    }
}
