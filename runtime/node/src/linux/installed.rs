//! What a node has put into the machine's container runtime: its CNI plugin and its pods. The node records where, so that
//! its next start waits for that runtime, and `sampan uninstall --purge` removes everything.

use std::io;
use std::path::{Path, PathBuf};

use sampan_network::cni;
use sampan_util::kept;
use serde::{Deserialize, Serialize};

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

pub(super) fn record_path(data_dir: &Path) -> PathBuf {
    directory(data_dir).join("runtime.json")
}

impl Installed {
    /// The record in a data directory, if its node has ever used a runtime.
    pub fn read(data_dir: &Path) -> Option<Self> {
        kept::read_json(&record_path(data_dir))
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
    pub(super) fn links(&self) -> Vec<PathBuf> {
        let target = |name: &str| std::fs::read_link(self.plugins.join(name)).ok();
        let Some(own) = target(cni::PLUGIN) else { return Vec::new() };
        let is_own = |name: &&str| target(name).is_some_and(|target| target.file_name() == own.file_name());
        [LOOPBACK, cni::PLUGIN].into_iter().filter(is_own).map(|name| self.plugins.join(name)).collect()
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

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::linux) fn installed(root: &Path) -> Installed {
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
}
