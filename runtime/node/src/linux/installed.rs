//! What a node has put into the machine's container runtime: its CNI plugin and its pods. The node records where, so that
//! its next start waits for that runtime, and `sampan uninstall --purge` removes everything.

use std::io;
use std::path::{Path, PathBuf};

use futures::FutureExt as _;
use sampan_cri::{ContainerRuntime as _, RuntimeError};
use sampan_linux::{Client, Config, LinuxRuntime, Rotation};
use sampan_network::cni;
use sampan_util::kept;
use serde::{Deserialize, Serialize};

use sampan_base::error::{CommandError, WithContext};
use sampan_base::features::LINUX_CONTAINERS;

/// The record's name in the runtime's directory.
const RECORD: &str = "runtime.json";
/// The files that [`cni::install`] writes besides the plugin.
const NETWORK: &str = "10-sampan.conflist";
const LOOPBACK: &str = "loopback";

/// The runtime that a node uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installed {
    pub(super) socket: PathBuf,
    /// The runtime's directory of CNI networks.
    pub(super) networks: PathBuf,
    /// The runtime's directory of CNI plugins.
    pub(super) plugins: PathBuf,
}

/// The node's directory for its pods in the runtime. Its path also marks those pods as the node's.
pub(super) fn directory(data_dir: &Path) -> PathBuf {
    data_dir.join("kubelet/linux")
}

/// Whether the node had Linux pods when it last ran: each has a directory.
pub(super) fn has_pods(data_dir: &Path) -> bool {
    std::fs::read_dir(directory(data_dir)).into_iter().flatten().flatten().any(|entry| entry.path().is_dir())
}

impl Installed {
    /// The record in a data directory, if its node has ever used a runtime.
    pub fn read(data_dir: &Path) -> Option<Self> {
        kept::read_json(&directory(data_dir).join(RECORD))
    }

    pub(super) fn write(&self, data_dir: &Path) -> io::Result<()> {
        if Self::read(data_dir).as_ref() == Some(self) {
            return Ok(());
        }
        kept::write_json(&directory(data_dir).join(RECORD), self)
    }

    /// A client for the runtime's images; `None` while the runtime does not listen.
    pub fn images(&self) -> Option<sampan_linux::LinuxImages> {
        std::os::unix::net::UnixStream::connect(&self.socket).ok()?;
        Some(sampan_linux::LinuxImages::new(Client::new(&self.socket)))
    }

    /// The same with each path converted, for another machine's root file system.
    pub fn map(self, convert: impl Fn(&Path) -> PathBuf) -> Self {
        Self {
            socket: convert(&self.socket),
            networks: convert(&self.networks),
            plugins: convert(&self.plugins),
        }
    }

    /// The links to this program among the runtime's plugins. A loopback plugin of another package is not among them.
    fn links(&self) -> Vec<PathBuf> {
        let target = |name: &str| std::fs::read_link(self.plugins.join(name)).ok();
        let Some(own) = target(cni::PLUGIN) else { return Vec::new() };
        let is_own = |name: &&str| target(name).is_some_and(|target| target.file_name() == own.file_name());
        [LOOPBACK, cni::PLUGIN].into_iter().filter(is_own).map(|name| self.plugins.join(name)).collect()
    }

    /// Points the links at the running program if theirs is gone: the runtime calls the plugin to stop a pod.
    fn repair_links(&self) -> io::Result<()> {
        for link in self.links().into_iter().filter(|link| !link.exists()) {
            std::fs::remove_file(&link)?;
            std::os::unix::fs::symlink(std::env::current_exe()?, &link)?;
        }
        Ok(())
    }

    /// Removes the CNI network and plugin. The directory of networks stays: containerd exits if it disappears.
    pub fn remove_plugin(&self) -> io::Result<()> {
        for file in self.links().into_iter().chain([self.networks.join(NETWORK)]) {
            match std::fs::remove_file(file) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        let parent = self.plugins.parent().filter(|parent| parent.ends_with("cni"));
        for directory in
            [self.plugins.as_path()].into_iter().chain(parent).filter(|path| *path != self.networks)
        {
            // This fails if the directory has files of other programs.
            drop(std::fs::remove_dir(directory));
        }
        Ok(())
    }
}

/// Removes the Linux pods of a node that has stopped, with their control groups. Returns the runtime that had them.
pub fn remove_pods(data_dir: &Path) -> Result<Option<Installed>, CommandError> {
    if const { LINUX_CONTAINERS.is_built } && directory(data_dir).exists() {
        let executor = sampan_base::runtime::current_thread()?;
        return executor.block_on(remove_from_runtime(data_dir).boxed());
    }
    Ok(Installed::read(data_dir))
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
        installed
            .repair_links()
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

#[cfg(test)]
mod tests {
    use super::*;

    fn installed(root: &Path) -> Installed {
        let installed = Installed {
            socket: root.join("socket"),
            networks: root.join("net.d"),
            plugins: root.join("cni/bin"),
        };
        cni::install(&installed.plugins, &installed.networks, &[[10, 42, 0, 1].into()]).unwrap();
        installed
    }

    fn names(directory: &Path) -> Vec<std::ffi::OsString> {
        std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name()).collect()
    }

    #[test]
    fn the_plugin_is_removed_without_the_files_of_other_programs() {
        let root = tempfile::tempdir().unwrap();
        installed(root.path()).remove_plugin().unwrap();
        assert_eq!(names(root.path()), ["net.d"]);
        assert!(names(&root.path().join("net.d")).is_empty());
        std::fs::create_dir_all(root.path().join("cni/bin")).unwrap();
        for file in ["cni/bin/loopback", "net.d/99-other.conflist"] {
            std::fs::write(root.path().join(file), "").unwrap();
        }
        let installed = installed(root.path());
        installed.remove_plugin().unwrap();
        assert_eq!(
            [names(&installed.plugins), names(&installed.networks)],
            [["loopback"], ["99-other.conflist"]]
        );
    }

    #[test]
    fn pods_are_not_left_behind_in_a_runtime_that_does_not_respond() {
        let root = tempfile::tempdir().unwrap();
        let (data_dir, installed) = (root.path().join("data"), installed(root.path()));
        std::fs::create_dir_all(directory(&data_dir).join("uid.0")).unwrap();
        installed.write(&data_dir).unwrap();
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
