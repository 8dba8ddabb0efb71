//! `emptyDir`: a directory that lives as long as the pod.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt};
use std::path::Path;

use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod};

use crate::pod::resources::amount;
use crate::pod::spec;
use crate::system;

/// The name of the directory with these volumes in a pod's directory.
pub(crate) const PLUGIN: &str = "empty-dir";

/// Creates the directory, writable for all users whatever the umask. One in memory is sticky, as the root of the tmpfs
/// that Kubernetes mounts: users cannot remove each other's files.
pub fn create(path: &Path, in_memory: bool) -> io::Result<()> {
    fs::create_dir_all(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(if in_memory { 0o1777 } else { 0o777 }))
}

/// Creates a new volume in memory as a tmpfs of `bytes`, in which writes beyond that size fail. A node that may not mount
/// leaves a plain directory, and evicts a pod that exceeds the limit.
///
/// An existing directory stays as it is: running containers may use its files.
pub(crate) fn mount_sized(path: &Path, bytes: u64) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    fs::create_dir_all(path)?;
    match system::mount_tmpfs(path, bytes) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        // The next attempt must not take the directory for a finished volume.
        Err(error) => fs::remove_dir(path).and(Err(error)),
    }
}

/// Whether a volume is a file system of its own.
pub(super) fn is_mounted(path: &Path) -> io::Result<bool> {
    Ok(path.metadata()?.dev() != path.join("..").metadata()?.dev())
}

/// Whether the kernel holds the volume at `path` to its `sizeLimit`.
pub(crate) fn is_size_enforced(source: &EmptyDirVolumeSource, path: &Path) -> bool {
    source.medium.as_deref() == Some("Memory") && is_mounted(path).unwrap_or(false)
}

/// Unmounts the volumes in a pod's directory in memory.
pub(crate) fn unmount_all(pod: &Path) -> io::Result<()> {
    for entry in fs::read_dir(pod.join(PLUGIN)).into_iter().flatten() {
        let path = entry?.path();
        if path.symlink_metadata()?.dev() != pod.metadata()?.dev() {
            system::unmount(&path)?;
        }
    }
    Ok(())
}

/// A volume's `sizeLimit` in bytes, if it is above zero.
pub(crate) fn size(source: &EmptyDirVolumeSource) -> Option<u64> {
    u64::try_from(amount(source.size_limit.as_ref()?).value()).ok().filter(|bytes| *bytes > 0)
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
            let source = volume.empty_dir.as_ref()?;
            let text = source.size_limit.as_ref()?.0.clone();
            Some(SizeLimit { volume: volume.name.clone(), text, bytes: size(source)? })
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

    #[test]
    #[ignore = "needs root, to mount a tmpfs"]
    fn a_volume_in_memory_has_the_size_of_its_limit() {
        let pod = tempfile::tempdir().unwrap();
        let path = pod.path().join(PLUGIN).join("v");
        mount_sized(&path, 1 << 20).unwrap();
        fs::write(path.join("kept"), "a").unwrap();
        mount_sized(&path, 1 << 20).unwrap();
        let (kept, written) = (path.join("kept").exists(), fs::write(path.join("large"), vec![0; 2 << 20]));
        let files =
            (0..2000).take_while(|name| fs::File::create(path.join(name.to_string())).is_ok()).count();
        let source = EmptyDirVolumeSource { medium: Some("Memory".into()), ..Default::default() };
        let was_enforced = is_size_enforced(&source, &path);
        unmount_all(pod.path()).unwrap();
        assert!(kept && was_enforced && !is_size_enforced(&source, &path));
        assert!((1000..1024).contains(&files), "{files}");
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::StorageFull);
        fs::remove_dir(&path).unwrap();
    }
}
