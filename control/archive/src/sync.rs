//! Syncs what a container has written to its volumes. Both runtimes do this before its success counts.

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::system;

/// Syncs each file system that holds one of these volumes, or is mounted inside one, once.
///
/// A volume may hang, so the calling thread must be one that nothing else needs.
///
/// # Errors
/// When written data may be lost. The error names the volume.
pub fn sync_volumes(volumes: &[PathBuf]) -> io::Result<()> {
    sync_with(volumes, &system::mount_points(), &mut system::sync_file_system)
}

fn sync_with(
    volumes: &[PathBuf],
    mount_points: &[PathBuf],
    sync: &mut dyn FnMut(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let mut devices = HashSet::new();
    let mut sync_once = |path: &Path| {
        let metadata = path.metadata()?;
        // Devices, sockets and pipes store nothing in their file system, and opening one may block or have effects.
        let is_stored = metadata.is_dir() || metadata.is_file();
        if is_stored && devices.insert(metadata.dev()) {
            sync(path)?;
        }
        Ok(())
    };
    for volume in volumes {
        match sync_volume(volume, mount_points, &mut sync_once) {
            Ok(()) => {}
            // The container's user may have access where the node has none, as on NFS with `root_squash`.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => rustix::fs::sync(),
            Err(error) => {
                let message = format!("failed to sync the volume {}: {error}", volume.display());
                return Err(io::Error::new(error.kind(), message));
            }
        }
    }
    Ok(())
}

fn sync_volume(
    volume: &Path,
    mount_points: &[PathBuf],
    sync: &mut dyn FnMut(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let volume = volume.canonicalize()?;
    sync(&volume)?;
    for inner in mount_points.iter().filter(|point| point.starts_with(&volume)) {
        match sync(inner) {
            Err(error) if is_gone(&error) => {}
            result => result?,
        }
    }
    Ok(())
}

/// Whether a mount is hidden, removed or without its server. A `hostPath` may have such mounts of other programs.
fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotConnected | ErrorKind::StaleNetworkFileHandle)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn synced(volumes: &[PathBuf], mount_points: &[PathBuf]) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        let mut record = |path: &Path| {
            paths.push(path.to_owned());
            Ok(())
        };
        sync_with(volumes, mount_points, &mut record).unwrap();
        paths
    }

    #[test]
    fn a_file_system_is_synced_once_and_a_device_is_not_opened() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().canonicalize().unwrap().join("file");
        std::fs::write(&file, "x").unwrap();
        let volumes = ["/dev/null".into(), file.clone(), directory.path().to_owned()];
        assert_eq!(synced(&volumes, &["/dev".into()]), [file]);
        sync_volumes(&volumes).unwrap();
    }

    #[test]
    fn file_systems_inside_a_volume_are_synced_too() {
        let mount_points = ["/no such mount".into(), "/dev".into()];
        assert_eq!(synced(&["/".into()], &mount_points), [Path::new("/"), Path::new("/dev")]);
    }

    #[test]
    fn an_error_names_the_volume() {
        let error = sync_with(&["/".into()], &[], &mut |_| Err(rustix::io::Errno::IO.into())).unwrap_err();
        assert_eq!(error.to_string(), "failed to sync the volume /: Input/output error (os error 5)");
    }
}
