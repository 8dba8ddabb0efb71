//! Has a release replace the pods that may read a changed ConfigMap or Secret only at their start, so that its trial tests the
//! new values; see [`sampan_kinds::pod_settings`].

use std::borrow::Cow;
use std::collections::HashMap;

use sampan_api::meta::ObjectMeta;
use sampan_kinds::pod_settings::{self, Group, Read};
use serde_json::Value;

use crate::model::workloads::{complete, items, text};

/// The annotation of a pod whose programs read their whole volumes again when these change, with the value `"true"`.
const RELOADS: &str = "sampan.dev/reloads-settings";
/// The built-in images that do so.
const RELOADING_IMAGES: [&str; 5] = ["forward", "js", "modbus", "mqtt", "opcua"];

/// The settings whose change replaces an object's pods.
pub(crate) fn groups(object: &Value) -> &'static [Group] {
    if pod_settings::template(object).is_some_and(takes_up_edits) {
        &[Group::SubPaths, Group::Start]
    } else {
        &Group::ALL
    }
}

/// Whether a pod has whole volumes of settings, and all containers that mount them notice an edit.
fn takes_up_edits(pod: &Value) -> bool {
    if let Some(declared) = ObjectMeta::of(pod).annotation(RELOADS) {
        return declared == "true";
    }
    let is_reloading = |container: &Value| {
        let image = complete(text(container, "/image"));
        let name = image.strip_prefix("docker.io/sampan/").and_then(|name| name.strip_suffix(":latest"));
        name.is_some_and(|name| RELOADING_IMAGES.contains(&name))
    };
    let mut others = pod.clone();
    for list in ["/spec/containers", "/spec/initContainers"] {
        let kept = Vec::from_iter(items(pod, list).iter().filter(|one| !is_reloading(one)).cloned());
        others.pointer_mut(list).into_iter().for_each(|containers| *containers = kept.clone().into());
    }
    let has_volumes = |pod| pod_settings::reads(pod).iter().any(|read| read.group == Group::Volumes);
    has_volumes(pod) && !has_volumes(&others)
}

/// What an object's pods read only at their start. Pods that run to an end do not count: they must not run again.
pub(crate) fn reads_at_start(object: &Value) -> Vec<Read> {
    let is_lasting_pod =
        text(object, "/kind") == "Pod" && matches!(text(object, "/spec/restartPolicy"), "" | "Always");
    if !is_lasting_pod && !pod_settings::has_update_strategy(object) {
        return Vec::new();
    }
    let groups = groups(object);
    let reads = pod_settings::template(object).map(pod_settings::reads).unwrap_or_default();
    reads.into_iter().filter(|read| groups.contains(&read.group)).collect()
}

/// The object as it is applied.
pub(crate) fn with_refresh(object: &Value) -> Cow<'_, Value> {
    let mut object = Cow::Borrowed(object);
    // A workload that reads nothing may have to lose the hash of a version that did.
    if pod_settings::has_update_strategy(&object) || !reads_at_start(&object).is_empty() {
        let groups = groups(&object);
        pod_settings::request(object.to_mut(), groups);
    }
    object
}

/// The objects of one namespace by their kind and name.
pub(super) type ByName<'a> = HashMap<(&'a str, &'a str), &'a Value>;

pub(super) fn by_name(objects: &[Value]) -> ByName<'_> {
    objects.iter().map(|object| ((text(object, "/kind"), text(object, "/metadata/name")), object)).collect()
}

/// Whether the switch from `previous` to `objects` gives a workload other settings.
pub(super) fn has_new_settings(workload: &Value, objects: &ByName<'_>, previous: &ByName<'_>) -> bool {
    reads_at_start(workload).iter().any(|read| {
        let source = (read.source.kind.name(), read.source.name.as_str());
        let versions = objects.get(&source).zip(previous.get(&source));
        versions.is_some_and(|(new, old)| read.values(Some(new)) != read.values(Some(old)))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn is_replaced(workload: &Value, objects: &[Value], previous: &[Value]) -> bool {
        has_new_settings(workload, &by_name(objects), &by_name(previous))
    }

    #[test]
    fn an_edit_of_a_whole_volume_replaces_the_pods_unless_they_take_it_up() {
        let map = |text| [json!({"kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"a": text}})];
        for (images, annotations, expected) in [
            (["app", "app"], json!({}), true),
            (["app", "app"], json!({RELOADS: "true"}), false),
            (["sampan/js", "sampan/mqtt"], json!({}), false),
            (["sampan/js", "sampan/toolbox"], json!({}), true),
        ] {
            let containers = images.map(|image| json!({"image": image, "volumeMounts": [{"name": "v"}]}));
            let spec =
                json!({"containers": containers, "volumes": [{"name": "v", "configMap": {"name": "m"}}]});
            let template = json!({"metadata": {"annotations": annotations}, "spec": spec});
            let object =
                json!({"apiVersion": "apps/v1", "kind": "Deployment", "spec": {"template": template}});
            assert_eq!(is_replaced(&object, &map("2"), &map("1")), expected, "{object}");
        }
    }

    #[test]
    fn only_a_key_that_lasting_pods_read_gives_them_new_settings() {
        let map = |a, b| [json!({"kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"a": a, "b": b}})];
        let containers = json!([{"env": [{"valueFrom": {"configMapKeyRef": {"name": "m", "key": "a"}}}]}]);
        let templated = json!({"template": {"spec": {"containers": containers}}});
        for (version, kind, spec, expected) in [
            ("apps/v1", "Deployment", &templated, true),
            ("batch/v1", "Job", &templated, false),
            ("v1", "Pod", &json!({"containers": containers}), true),
            ("v1", "Pod", &json!({"containers": containers, "restartPolicy": "OnFailure"}), false),
        ] {
            let object = json!({"apiVersion": version, "kind": kind, "spec": spec});
            assert_eq!(is_replaced(&object, &map("2", "1"), &map("1", "1")), expected, "{object}");
            assert_eq!(*with_refresh(&object) != object, expected, "{object}");
            assert!(!is_replaced(&object, &map("1", "2"), &map("1", "1")));
        }
    }
}
