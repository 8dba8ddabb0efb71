//! Has a release replace the pods that read a changed ConfigMap or Secret only at their start, so that its trial tests the
//! new values; see [`sampan_kinds::pod_settings`].

use std::borrow::Cow;

use sampan_kinds::pod_settings::{self, Group, Read};
use serde_json::Value;

use crate::model::workloads::text;

pub(crate) const GROUPS: [Group; 2] = [Group::SubPaths, Group::Start];

/// What an object's pods read only at their start. Pods that run to an end do not count: they must not run again.
pub(crate) fn reads_at_start(object: &Value) -> Vec<Read> {
    let is_lasting_pod =
        text(object, "/kind") == "Pod" && matches!(text(object, "/spec/restartPolicy"), "" | "Always");
    if !is_lasting_pod && !pod_settings::has_update_strategy(object) {
        return Vec::new();
    }
    let reads = pod_settings::template(object).map(pod_settings::reads).unwrap_or_default();
    reads.into_iter().filter(|read| GROUPS.contains(&read.group)).collect()
}

/// The object as it is applied.
pub(crate) fn with_refresh(object: &Value) -> Cow<'_, Value> {
    let mut object = Cow::Borrowed(object);
    // A workload that reads nothing may have to lose the hash of a version that did.
    if pod_settings::has_update_strategy(&object) || !reads_at_start(&object).is_empty() {
        pod_settings::request(object.to_mut(), &GROUPS);
    }
    object
}

/// Whether the switch from `previous` to `objects`, which are of one namespace, gives a workload other settings.
pub(super) fn has_new_settings(workload: &Value, objects: &[Value], previous: &[Value]) -> bool {
    reads_at_start(workload).iter().any(|read| {
        let is_source = |object: &&Value| {
            text(object, "/kind") == read.source.kind.name()
                && text(object, "/metadata/name") == read.source.name
        };
        let versions = objects.iter().find(is_source).zip(previous.iter().find(is_source));
        versions.is_some_and(|(new, old)| read.values(Some(new)) != read.values(Some(old)))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
            assert_eq!(has_new_settings(&object, &map("2", "1"), &map("1", "1")), expected, "{object}");
            assert_eq!(*with_refresh(&object) != object, expected, "{object}");
            assert!(!has_new_settings(&object, &map("1", "2"), &map("1", "1")));
        }
    }
}
