//! Chooses the volumes that the runtime syncs before a container's success counts. Pure.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::{HostPathVolumeSource, Pod, Volume, VolumeMount};

use crate::pod::restart;
use crate::pod::spec::{self, Role};
use crate::volumes::{MountedVolumes, empty_dir};

/// See [`sampan_cri::ContainerConfig::synced_volumes`].
pub(super) fn of_container(pod: &Pod, name: &str, mounted: &MountedVolumes) -> Vec<PathBuf> {
    let Some((role, container)) = spec::container(pod, name) else { return Vec::new() };
    if restart::restarts(pod, role, container, 0) {
        return Vec::new();
    }
    // After a power cut, the pod's other containers may run again without this one. Init containers all run again.
    let has_later_readers = role == Role::Main && spec::main_containers(pod).count() > 1;
    let is_needed = |volume: &Volume| match &volume.empty_dir {
        Some(source) => has_later_readers && !empty_dir::in_memory(source),
        None => {
            volume.persistent_volume_claim.is_some()
                || volume.ephemeral.is_some()
                || volume.host_path.as_ref().is_some_and(stores_data)
        }
    };
    let volumes = spec::spec(pod).and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
    let path = |mount: &VolumeMount| {
        let volume = volumes.iter().find(|volume| volume.name == mount.name)?;
        let mounted = mounted.get(&mount.name)?;
        let is_writable = !mounted.read_only && mount.read_only != Some(true);
        // This is the whole volume even for a `subPath`, which a container could replace by a link.
        (is_writable && is_needed(volume)).then(|| mounted.path.clone())
    };
    container.volume_mounts.iter().flatten().filter_map(path).collect()
}

/// A socket or a device does not, and may be gone when the container ends.
fn stores_data(source: &HostPathVolumeSource) -> bool {
    !matches!(source.type_.as_deref(), Some("Socket" | "CharDevice" | "BlockDevice"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::volumes::{Content, Mounted};

    fn synced(policy: &str, containers: &[&str], name: &str) -> String {
        let volumes = json!([
            { "name": "claim", "persistentVolumeClaim": { "claimName": "c" } },
            { "name": "host", "hostPath": { "path": "/srv" } },
            { "name": "input", "hostPath": { "path": "/in" } },
            { "name": "socket", "hostPath": { "path": "/run/s", "type": "Socket" } },
            { "name": "scratch", "emptyDir": {} },
            { "name": "memory", "emptyDir": { "medium": "Memory" } },
            { "name": "settings", "configMap": { "name": "c" } }
        ]);
        let names = volumes.as_array().unwrap().iter().map(|volume| volume["name"].as_str().unwrap());
        let mount = |name| json!({ "name": name, "mountPath": name, "readOnly": name == "input" });
        let mounts: Value = names.clone().map(mount).collect();
        let container = |name: &&str| json!({ "name": name, "volumeMounts": mounts });
        let pod = json!({ "spec": {
            "restartPolicy": policy,
            "volumes": volumes,
            "initContainers": [container(&"init"), { "name": "sidecar", "restartPolicy": "Always", "volumeMounts": mounts }],
            "containers": containers.iter().map(container).collect::<Value>()
        } });
        let mounted = |name: &str| Mounted { path: name.into(), read_only: false, content: Content::Written };
        let mounted = names.map(|name| (name.to_owned(), mounted(name))).collect();
        let paths = of_container(&serde_json::from_value(pod).unwrap(), name, &mounted);
        paths.iter().map(|path| path.to_str().unwrap()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_writable_volumes_that_outlast_a_final_success_are_synced() {
        for (policy, containers, name, expected) in [
            ("Never", &["a"][..], "a", "claim host"),
            ("OnFailure", &["a"], "a", "claim host"),
            ("OnFailure", &["a", "b"], "a", "claim host scratch"),
            ("OnFailure", &["a", "b"], "init", "claim host"),
            ("Never", &["a"], "sidecar", ""),
            ("Always", &["a"], "a", ""),
            ("Always", &["a"], "init", "claim host"),
        ] {
            assert_eq!(synced(policy, containers, name), expected, "{policy} {containers:?} {name}");
        }
    }
}
