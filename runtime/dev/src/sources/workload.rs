//! The objects that run a module which comes without manifests. Pure.

use sampan_images::Digest;
use sampan_manifests::{Location, Manifest};
use serde_json::{Value, json};

use super::project::Module;

/// The port of the application's container and Service.
const PORT: u16 = 8080;
/// The longest name of the objects, so that a Job's suffix fits into a label.
const MAX_NAME: usize = 50;

/// What a module needs of its pod.
#[derive(Clone, Copy, Debug)]
pub(super) struct Workload {
    /// Whether it waits for events. Otherwise it is a command that runs once.
    pub(super) keeps_running: bool,
    pub(super) serves_http: bool,
    /// Whether it has stores or databases.
    pub(super) keeps_data: bool,
}

/// The objects for a module, as manifests of its file. `variables` go into its container's environment.
pub(super) fn manifests(
    module: &Module,
    workload: Workload,
    variables: &[(String, String)],
) -> Vec<Manifest> {
    let manifest = |object: Value| {
        let text = |pointer: &str| object.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        let what = format!("{} {}", text("/kind"), text("/metadata/name"));
        Manifest { location: Location { file: module.source.file.clone(), document: None, what }, object }
    };
    objects(module, workload, variables).into_iter().map(manifest).collect()
}

/// An application's name as one that is valid for an image and a Service.
pub(super) fn object_name(name: &str) -> String {
    let name = name.to_ascii_lowercase();
    let words = name.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut words: Vec<_> = words.collect();
    if !words.first().is_some_and(|word| word.starts_with(char::is_alphabetic)) {
        words.insert(0, "app");
    }
    let name: String = words.join("-").chars().take(MAX_NAME).collect();
    name.trim_end_matches('-').to_owned()
}

/// A Deployment, or a Job for a command; a Service if there are routes; a claim if there are stores or databases.
fn objects(module: &Module, workload: Workload, variables: &[(String, String)]) -> Vec<Value> {
    let (name, labels) = (&module.name, json!({"app": module.name}));
    let object = |version: &str, kind: &str, name: &str, spec: Value| json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec});
    let (mut objects, mut ports, mut volumes, mut mounts) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    if workload.serves_http {
        ports.push(json!({"name": "http", "containerPort": PORT}));
        let spec = json!({"selector": labels, "ports": [{"port": PORT, "targetPort": "http"}]});
        objects.push(object("v1", "Service", name, spec));
    }
    if workload.keeps_data {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        objects.push(object("v1", "PersistentVolumeClaim", name, spec));
        volumes.push(json!({"name": "data", "persistentVolumeClaim": {"claimName": name}}));
        for part in ["keyvalue", "sqlite"] {
            mounts.push(json!({"name": "data", "mountPath": format!("/var/lib/{part}"), "subPath": part}));
        }
    }
    // The kubelet would expand `$(NAME)` in a value.
    let env: Vec<_> = variables
        .iter()
        .map(|(name, value)| json!({"name": name, "value": value.replace('$', "$$")}))
        .collect();
    let container =
        json!({"name": name, "image": module.image, "ports": ports, "env": env, "volumeMounts": mounts});
    let restart = if workload.keeps_running { "Always" } else { "Never" };
    let pod = json!({"containers": [container], "volumes": volumes, "restartPolicy": restart});
    let template = json!({"metadata": {"labels": labels}, "spec": pod});
    objects.push(if workload.keeps_running {
        object(
            "apps/v1",
            "Deployment",
            name,
            json!({"selector": {"matchLabels": labels}, "template": template}),
        )
    } else {
        // A Job's template is immutable, so each one gets a Job of its own.
        let hash: String = Digest::of(template.to_string().as_bytes()).hex().chars().take(8).collect();
        object("batch/v1", "Job", &format!("{name}-{hash}"), json!({"backoffLimit": 0, "template": template}))
    });
    objects
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_becomes_that_of_a_service() {
        for (name, expected) in [("Hello_World!", "hello-world"), ("2048", "app-2048"), ("⛵", "app")] {
            assert_eq!(object_name(name), expected);
        }
        assert_eq!(object_name(&"abcd ".repeat(20)).len(), MAX_NAME - 1);
    }
}
