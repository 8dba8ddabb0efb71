//! The temporary directory of a node under test, with what the node holds outside of it.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};

use sampan_kubelet::paths::Paths;
use serde_json::json;
use tempfile::TempDir;

/// The file in a data directory in which a node records its loopback ranges.
pub(crate) const LOOPBACK_RECORD: &str = "agent/loopback.json";

/// See the module's description.
pub(crate) struct NodeDirectory {
    directory: TempDir,
    /// The second octet of the pods' loopback range; that of the services follows it.
    range: u8,
    _lock: UnixDatagram,
}

impl NodeDirectory {
    pub(crate) fn new() -> Self {
        // From the top, because other nodes search for free ranges from the bottom.
        let mut ranges = (64..=252).rev().step_by(2);
        let (range, _lock) = ranges.find_map(|range| Some((range, try_lock(&range.to_string())?))).unwrap();
        Self { directory: tempfile::tempdir().unwrap(), range, _lock }
    }

    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.path().join("data")
    }

    /// Assigns loopback ranges to the node that no other test uses, not even while this node is stopped.
    pub(crate) fn assign_loopback_ranges(&self) {
        let file = self.data_dir().join(LOOPBACK_RECORD);
        let [pods, services] = [self.range, self.range + 1].map(|range| format!("127.{range}.0.0/16"));
        sampan_util::file::make_private_dir(file.parent().unwrap()).unwrap();
        std::fs::write(file, json!({"pods": pods, "services": services}).to_string()).unwrap();
    }
}

impl Drop for NodeDirectory {
    /// Removes the node's volumes from the machine's tmpfs.
    fn drop(&mut self) {
        drop(Paths::new(&self.data_dir().join("kubelet")).remove_memory());
    }
}

/// Takes a lock that the tests of all processes share, if it is free.
pub(crate) fn try_lock(name: &str) -> Option<UnixDatagram> {
    UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(format!("sampan-tests/{name}")).unwrap()).ok()
}
