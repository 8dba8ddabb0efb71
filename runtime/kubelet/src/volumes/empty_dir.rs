//! `emptyDir`: a directory that lives as long as the pod.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod};

use crate::pod::resources::amount;
use crate::pod::spec;

/// Creates the directory, writable for all users whatever the umask. One in memory is sticky, as the root of the tmpfs
/// that Kubernetes mounts: users cannot remove each other's files.
pub fn create(path: &Path, in_memory: bool) -> io::Result<()> {
    fs::create_dir_all(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(if in_memory { 0o1777 } else { 0o777 }))
}

/// Whether the volume must be in memory, as with every medium but the default.
pub fn in_memory(source: &EmptyDirVolumeSource) -> bool {
    source.medium.as_deref().is_some_and(|medium| !medium.is_empty())
}

/// A limit of a pod's volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SizeLimit {
    /// The volume.
    pub volume: String,
    /// The limit as the user wrote it.
    pub text: String,
    /// The limit in bytes.
    pub bytes: u64,
}

/// The pod's volumes with a size limit.
pub fn size_limits(pod: &Pod) -> Vec<SizeLimit> {
    let volumes = spec::spec(pod).and_then(|spec| spec.volumes.as_ref());
    volumes
        .into_iter()
        .flatten()
        .filter_map(|volume| {
            let limit = volume.empty_dir.as_ref()?.size_limit.as_ref()?;
            let bytes = u64::try_from(amount(limit).value()).ok().filter(|bytes| *bytes > 0)?;
            Some(SizeLimit { volume: volume.name.clone(), text: limit.0.clone(), bytes })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_limits_above_zero_count() {
        let pod: Pod = serde_json::from_value(json!({ "spec": { "containers": [], "volumes": [
            { "name": "a", "emptyDir": { "sizeLimit": "1Mi" } },
            { "name": "b", "emptyDir": { "sizeLimit": "0" } },
            { "name": "c", "emptyDir": {} },
            { "name": "d", "hostPath": { "path": "/" } }
        ] } }))
        .unwrap();
        let limits = size_limits(&pod);
        assert_eq!(limits, [SizeLimit { volume: "a".into(), text: "1Mi".into(), bytes: 1 << 20 }]);
    }

    #[test]
    fn all_users_may_write() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x/y");
        for (in_memory, mode) in [(false, 0o777), (true, 0o1777)] {
            create(&path, in_memory).unwrap();
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, mode);
        }
    }
}
