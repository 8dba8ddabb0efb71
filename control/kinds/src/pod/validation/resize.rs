//! `pods/resize`: other amounts of CPU and memory for containers that run, and nothing else.

use sampan_api::field::{FieldError, FieldPath};
use serde_json::Value;

use super::metadata_and_spec;
use crate::pod::qos;
use crate::validation::checks::Errors;
use crate::validation::view::{list, map, member, part, remove, restore, same, text};

const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
const GROUPS: [&str; 2] = ["containers", "initContainers"];
const AMOUNTS: [&str; 2] = ["requests", "limits"];

/// Leaves of a changed pod only its containers' resources, matched by the containers' names.
pub(crate) fn keep_all_but_resources(object: &mut Value, old: &Value) {
    let wanted = std::mem::replace(object, old.clone());
    let wanted = member(&wanted, "spec");
    for group in GROUPS {
        let containers = object.get_mut("spec").and_then(|spec| spec.get_mut(group));
        for container in containers.and_then(Value::as_array_mut).into_iter().flatten() {
            let name = text(container, "name").to_owned();
            if let Some(other) = list(wanted, group).iter().find(|other| text(other, "name") == name) {
                restore(container, other, "resources");
                restore(container, other, "resizePolicy");
            }
        }
    }
}

/// Validates a resize.
pub(crate) fn update(new: &Value, old: &Value) -> Errors {
    let mut out = Errors::new();
    metadata_and_spec(new, &mut out);
    let (path, before, after) = (FieldPath::new("spec"), member(old, "spec"), member(new, "spec"));
    let refused = if AMOUNTS.iter().any(|name| !map(member(before, "resources"), name).is_empty()) {
        Some("pods with pod-level resources cannot be resized")
    } else if part(member(member(old, "metadata"), "annotations"), MIRROR_ANNOTATION).is_some() {
        Some("static pods cannot be resized")
    } else {
        None
    };
    if let Some(why) = refused {
        return vec![FieldError::forbidden(&path, why)];
    }
    if qos::class(before) != qos::class(after) {
        let text = "Pod QOS Class may not change as a result of resizing";
        out.push(FieldError::invalid(&path, qos::class(after), text));
    }
    for group in GROUPS {
        for (i, (after, before)) in list(after, group).iter().zip(list(before, group)).enumerate() {
            let once = group == "initContainers" && text(before, "restartPolicy") != "Always";
            container(after, before, once, &path.child(group).index(i), &path, &mut out);
        }
    }
    out
}

fn container(new: &Value, old: &Value, once: bool, path: &FieldPath, spec: &FieldPath, out: &mut Errors) {
    let path = path.child("resources");
    if once {
        if !same(member(new, "resources"), member(old, "resources")) {
            let text = "resources for non-sidecar init containers are immutable";
            out.push(FieldError::forbidden(&path, text));
        }
        return;
    }
    for name in AMOUNTS {
        let (after, before) = (map(member(new, "resources"), name), map(member(old, "resources"), name));
        if before.keys().any(|resource| !after.contains_key(resource)) {
            let text = format!("resource {name} cannot be removed");
            out.push(FieldError::forbidden(&path.child(name), text));
        }
    }
    if !same(&without_compute(new), &without_compute(old)) {
        out.push(FieldError::forbidden(spec, "only cpu and memory resources are mutable"));
    }
}

/// A container without its amounts of CPU and memory.
fn without_compute(container: &Value) -> Value {
    let mut rest = container.clone();
    for name in AMOUNTS {
        if let Some(amounts) = rest.get_mut("resources").and_then(|resources| resources.get_mut(name)) {
            remove(amounts, "cpu");
            remove(amounts, "memory");
        }
    }
    rest
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pod::validation::tests::pod;
    use crate::validation::testing::texts;

    /// The errors for a change of a container with these resources.
    fn found(change: impl Fn(&mut Value)) -> Vec<String> {
        let mut old = pod();
        old["spec"]["containers"][0]["resources"] =
            json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "2"}});
        let mut new = old.clone();
        change(&mut new);
        keep_all_but_resources(&mut new, &old);
        texts(&update(&new, &old))
    }

    #[test]
    fn only_cpu_and_memory_change_and_none_goes() {
        let amounts = |value: Value| {
            found(move |pod| pod["spec"]["containers"][0]["resources"] = value.clone()).join("\n")
        };
        let most = json!({"cpu": "3"});
        assert_eq!(amounts(json!({"requests": {"cpu": "2", "memory": "2Gi"}, "limits": most})), "");
        assert_eq!(
            amounts(json!({"requests": {"cpu": "2"}, "limits": most})),
            "spec.containers[0].resources.requests: Forbidden: resource requests cannot be removed"
        );
        assert_eq!(
            amounts(
                json!({"requests": {"cpu": "1", "memory": "1Gi", "ephemeral-storage": "1Gi"}, "limits": most})
            ),
            "spec: Forbidden: only cpu and memory resources are mutable"
        );
        let same = json!({"cpu": "2", "memory": "1Gi"});
        assert!(amounts(json!({"requests": same, "limits": same})).contains("QOS Class may not change"));
    }

    #[test]
    fn everything_else_is_left_as_it_was() {
        assert_eq!(found(|pod| pod["spec"]["containers"][0]["image"] = json!("other")), [""; 0]);
        assert_eq!(found(|pod| pod["spec"]["hostNetwork"] = json!(true)), [""; 0]);
        assert_eq!(found(|pod| pod["metadata"]["labels"] = json!({"a": "b"})), [""; 0]);
    }
}
