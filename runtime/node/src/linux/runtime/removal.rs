//! Removes the Linux pods of a node that has stopped.

use std::io;
use std::path::Path;

use futures::FutureExt as _;
use sampan_cri::{ContainerRuntime as _, RuntimeError};
use sampan_linux::{Client, Config, LinuxRuntime, Rotation};

use super::has_pods;
use crate::linux::installed::{Installed, directory};
use sampan_base::error::{CommandError, WithContext};

/// Removes the pods with their control groups. Returns the runtime that had them.
pub fn remove_pods(data_dir: &Path) -> Result<Option<Installed>, CommandError> {
    if !directory(data_dir).exists() {
        return Ok(None);
    }
    sampan_base::runtime::current_thread()?.block_on(remove_from_runtime(data_dir).boxed())
}

async fn remove_from_runtime(data_dir: &Path) -> Result<Option<Installed>, CommandError> {
    let mut installed = Installed::read(data_dir);
    let socket = match (&installed, sampan_linux::find(None)) {
        (Some(installed), _) => installed.socket.clone(),
        // Earlier versions kept no record.
        (None, Some(found)) => found.path().to_owned(),
        (None, None) => return Ok(None),
    };
    let config = Config {
        directory: directory(data_dir),
        keeps_running: false,
        host_addresses: tokio::sync::watch::channel(Vec::new()).1,
        host_port_policy: std::sync::Arc::new(sampan_linux::NoClients),
        rotation: Rotation { max_bytes: u64::MAX, max_files: 1 },
        journal: sampan_kubelet::paths::Paths::journal(&data_dir.join("kubelet")),
    };
    let cannot = || {
        format!(
            "failed to remove the Linux pods by the runtime at {}; start it, and try again",
            socket.display()
        )
    };
    let runtime = LinuxRuntime::new(Client::new(&socket), config).with_context(cannot)?;
    if installed.is_none() {
        let Ok(config) = runtime.configuration().await else { return Ok(None) };
        let [networks, plugins] = super::cni_directories(&config);
        installed = Some(Installed { socket: socket.clone(), networks, plugins });
    }
    if let Some(installed) = &installed {
        repair_links(installed)
            .with_context(|| format!("failed to repair {}", installed.plugins.display()))?;
    }
    // Containers outlive a runtime that is only stopped, and must not lose their volumes while they run.
    if let Err(error) = remove_sandboxes(&runtime).boxed().await
        && has_pods(data_dir)
        && (socket.exists() || sampan_linux::is_installed(&socket))
    {
        return Err(CommandError::caused(cannot(), error));
    }
    if let Err(error) = sampan_linux::remove_class_cgroups() {
        CommandError::caused("failed to remove the cgroup kubepods", error).print();
    }
    Ok(installed)
}

async fn remove_sandboxes(runtime: &LinuxRuntime) -> Result<(), RuntimeError> {
    for sandbox in runtime.list_sandboxes().await? {
        runtime.stop_sandbox(&sandbox.id).await?;
        runtime.remove_sandbox(&sandbox.id).await?;
    }
    Ok(())
}

/// Points the links at the running program if theirs is gone: the runtime calls the plugin to stop a pod.
fn repair_links(installed: &Installed) -> io::Result<()> {
    for link in installed.links().into_iter().filter(|link| !link.exists()) {
        std::fs::remove_file(&link)?;
        std::os::unix::fs::symlink(std::env::current_exe()?, &link)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use sampan_network::cni;

    use super::*;
    use crate::linux::installed::tests::installed;

    #[test]
    fn pods_are_not_left_behind_in_a_runtime_that_does_not_respond() {
        let root = tempfile::tempdir().unwrap();
        let (data_dir, installed) = (root.path().join("data"), installed(root.path()));
        std::fs::create_dir_all(directory(&data_dir).join("uid.0")).unwrap();
        super::super::record(&installed, &data_dir).unwrap();
        drop(std::os::unix::net::UnixListener::bind(&installed.socket).unwrap());
        // As after an `uninstall` without `--purge`.
        let plugin = installed.plugins.join(cni::PLUGIN);
        std::fs::remove_file(&plugin).unwrap();
        std::os::unix::fs::symlink(root.path().join("gone"), &plugin).unwrap();
        let error = remove_pods(&data_dir).unwrap_err().to_string();
        assert!(error.contains("start it, and try again"), "{error}");
        assert!(plugin.exists());
    }
}
