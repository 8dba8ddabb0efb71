//! Keeps a `subPath` from being replaced by a link while the runtime mounts it.
//!
//! The runtime resolves a mount's path when the container starts, and another container of the pod may have put a link there
//! since the kubelet's check. So the node opens the path without following links, and binds what it has opened to a place
//! that no pod can change. The container's own mount outlives that one, which is removed once the container has started.
//!
//! Nothing here removes a directory with its content: below a mount point lies the volume's data.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sampan_cri::ContainerConfig;

use crate::system;

/// It is in memory and outside the data directory, so no removal of a pod's files can reach into a mount.
const ROOT: &str = "/run/sampan-subpaths";
const BIND_TIMEOUT: Duration = Duration::from_secs(30);

/// The mounts of one container.
fn directory(sandbox: &str, container: &str) -> PathBuf {
    Path::new(ROOT).join(sandbox).join(container)
}

/// Binds each `subPath` of a container, and makes its configuration name those places instead.
pub(crate) async fn pin(sandbox: &str, mut config: ContainerConfig) -> io::Result<ContainerConfig> {
    if config.sub_paths.is_empty() {
        return Ok(config);
    }
    let sandbox = sandbox.to_owned();
    // A volume may lie on a file system that hangs.
    let binding = tokio::task::spawn_blocking(move || bind(&sandbox, &mut config).map(|()| config));
    tokio::time::timeout(BIND_TIMEOUT, binding).await??
}

fn bind(sandbox: &str, config: &mut ContainerConfig) -> io::Result<()> {
    // An earlier attempt may not have started.
    release(sandbox, &config.name);
    let directory = directory(sandbox, &config.name);
    sampan_util::file::make_private_dir(&directory)?;
    for (index, mount) in config.mounts.iter_mut().enumerate() {
        if config.sub_paths.contains(&mount.host_path) {
            let place = directory.join(index.to_string());
            system::bind_without_links(&mount.host_path, &place)?;
            mount.host_path = place;
        }
    }
    Ok(())
}

/// Removes the mounts of a container. Those that stay end with the next boot.
pub(crate) fn release(sandbox: &str, container: &str) {
    let directory = directory(sandbox, container);
    for entry in std::fs::read_dir(&directory).into_iter().flatten().flatten() {
        let place = entry.path();
        drop(system::unmount(&place));
        drop(std::fs::remove_dir(&place).or_else(|_| std::fs::remove_file(&place)));
    }
    drop(std::fs::remove_dir(&directory));
    drop(std::fs::remove_dir(Path::new(ROOT).join(sandbox)));
}

/// Removes the mounts of a sandbox's containers that never started.
pub(crate) fn release_all(sandbox: &str) {
    for entry in std::fs::read_dir(Path::new(ROOT).join(sandbox)).into_iter().flatten().flatten() {
        release(sandbox, &entry.file_name().to_string_lossy());
    }
}
