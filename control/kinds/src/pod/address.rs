//! The view of a pod that every node may read: its identity, location, labels and port names. Nodes use it to enforce
//! network policies on their own pods.

use serde_json::{Map, Value, json};

use crate::validation::view::{list, member, part};

/// A pod as other nodes see it, without what runs in it and how that is configured.
pub fn view(pod: &Value) -> Value {
    let containers: Vec<Value> = list(member(pod, "spec"), "containers")
        .iter()
        .map(|container| pick(container, &["name", "ports"]))
        .collect();
    // Sidecars may have named ports and host ports too.
    let sidecars: Vec<Value> = list(member(pod, "spec"), "initContainers")
        .iter()
        .filter(|container| !list(container, "ports").is_empty())
        .map(|container| pick(container, &["name", "ports", "restartPolicy"]))
        .collect();
    let mut spec = pick(member(pod, "spec"), &["hostNetwork", "nodeName"]);
    if let Some(spec) = spec.as_object_mut() {
        spec.insert("containers".to_owned(), containers.into());
        if !sidecars.is_empty() {
            spec.insert("initContainers".to_owned(), sidecars.into());
        }
    }
    let metadata =
        ["creationTimestamp", "deletionTimestamp", "labels", "name", "namespace", "resourceVersion", "uid"];
    json!({
        "apiVersion": member(pod, "apiVersion"),
        "kind": member(pod, "kind"),
        "metadata": pick(member(pod, "metadata"), &metadata),
        "spec": spec,
        "status": pick(member(pod, "status"), &["phase", "podIP", "podIPs"]),
    })
}

/// The members of these names that are there.
fn pick(from: &Value, names: &[&str]) -> Value {
    let members = names.iter().filter_map(|name| Some(((*name).to_owned(), part(from, name)?.clone())));
    Value::Object(members.collect::<Map<_, _>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_do_not_show_what_runs_in_a_pod() {
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "a", "labels": {"b": "c"}, "annotations": {"last-applied": "secret"}},
            "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "i", "env": [{"name": "PASSWORD", "value": "secret"}],
                "ports": [{"name": "http", "containerPort": 80}]}], "volumes": [{"name": "secret"}],
                "initContainers": [{"name": "secret"}, {"name": "s", "image": "secret", "ports": [{"containerPort": 81}]}]},
            "status": {"podIP": "10.42.0.7", "phase": "Running", "message": "secret"},
        });
        let seen = view(&pod);
        assert!(!seen.to_string().contains("secret"), "{seen}");
        assert_eq!(seen["spec"]["containers"][0]["ports"][0]["name"], "http");
        assert_eq!(seen["spec"]["initContainers"][0]["ports"][0]["containerPort"], 81);
        assert_eq!(
            (&seen["status"]["podIP"], &seen["metadata"]["labels"]["b"]),
            (&json!("10.42.0.7"), &json!("c"))
        );
    }
}
