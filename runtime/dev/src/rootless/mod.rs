//! `sampan dev --linux`: a cluster that runs Linux images without root.
//!
//! The process that the user has started stays on the machine ([`outside`]). It holds the cluster's lock and runs the builds.
//! It starts itself again under rootlesskit, in user, mount, network and PID namespaces ([`inside`]), and that process is the
//! cluster, with a [`containerd`] of its own. The two sides share the [`ports`] of 127.0.0.1.

mod containerd;
pub mod inside;
mod machine;
pub mod outside;
mod port_api;
mod ports;
mod stderr;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

pub use machine::{Machine, NO_LIMITS};
pub(crate) use ports::Forward;
pub use ports::SharedPorts;
use sampan_base::error::{CommandError, WithContext};

/// The network between the namespace and the machine. It is that of k3s, and apart from the cluster's ranges.
const NETWORK: &str = "10.41.0.0/24";
/// The address in it that stands for the machine's loopback, and the namespace's interface.
const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 41, 0, 2);
const INTERFACE: &str = "tap0";

/// The beginning of the name of a [`Sockets`] directory.
const SOCKETS_PREFIX: &str = "sampan-sockets-";

/// The directory of a cluster's containerd.
fn directory(data_dir: &Path) -> PathBuf {
    data_dir.join("runtime/containerd")
}

/// The empty file by which a cluster remembers `--linux`.
const ENABLED: &str = "enabled";

/// Whether a cluster has ever run with `--linux`. Its files may then belong to the user's subordinate IDs.
pub fn is_enabled(data_dir: &Path) -> bool {
    directory(data_dir).join(ENABLED).exists()
}

/// Makes a cluster remember `--linux`. Call it only when the namespaces and containerd work: a failed trial must not bind it.
pub(crate) fn enable(data_dir: &Path) -> Result<(), CommandError> {
    if is_enabled(data_dir) {
        return Ok(());
    }
    let path = directory(data_dir).join(ENABLED);
    sampan_util::file::replace_private(&path, b"")
        .with_context(|| format!("failed to write {}", path.display()))
}

/// The temporary directory with the sockets of one run. The data directory's path may be too long for a socket.
#[derive(Clone, Debug)]
struct Sockets(PathBuf);

impl Sockets {
    /// Creates the directory, and removes that of a run that was killed.
    fn create(data_dir: &Path) -> std::io::Result<Self> {
        const MAX_PARENT_BYTES: usize = 40;
        Self::remove(data_dir);
        let parent = std::env::temp_dir();
        let is_usable = parent.is_absolute() && parent.as_os_str().len() <= MAX_PARENT_BYTES;
        let parent = if is_usable { parent } else { "/tmp".into() };
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let path =
            tempfile::Builder::new().prefix(SOCKETS_PREFIX).permissions(private).tempdir_in(parent)?.keep();
        std::os::unix::fs::symlink(&path, Self::link(data_dir))?;
        Ok(Self(path))
    }

    /// The link by which a later process finds the directory.
    fn link(data_dir: &Path) -> PathBuf {
        directory(data_dir).join("sockets")
    }

    /// Removes the directory of a cluster that does not run.
    fn remove(data_dir: &Path) {
        let link = Self::link(data_dir);
        let is_ours = |path: &PathBuf| {
            path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(SOCKETS_PREFIX))
        };
        // A reboot may have removed it.
        if let Some(path) = std::fs::read_link(&link).ok().filter(is_ours) {
            drop(std::fs::remove_dir_all(path));
        }
        drop(std::fs::remove_file(link));
    }

    fn rootlesskit(&self) -> PathBuf {
        self.0.join("rootlesskit")
    }

    /// The file with rootlesskit's messages.
    fn log(&self) -> PathBuf {
        self.0.join("rootlesskit.log")
    }

    fn containerd(&self) -> PathBuf {
        self.0.join("containerd.sock")
    }

    /// The connection that the inner process keeps open for as long as it runs.
    fn lifeline(&self) -> PathBuf {
        self.0.join("lifeline.sock")
    }

    fn sources(&self) -> PathBuf {
        self.0.join("sources.sock")
    }

    /// The file with the number of the cluster's slot, if it has one.
    fn slot(&self) -> PathBuf {
        self.0.join("slot")
    }
}

/// Gives all files of a stopped cluster to the user, who can then remove them.
pub(crate) fn reclaim_files(data_dir: &Path) -> Result<(), CommandError> {
    Sockets::remove(data_dir);
    let failed = || format!("failed to take over the containers' files in {}", data_dir.display());
    // Neither program follows the links below the directory. Images have directories without permissions.
    let script = r#"chown -hR 0:0 -- "$1/" && find "$1/" -type d ! -perm -700 -exec chmod u+rwx {} +"#;
    let mut command = Command::new("rootlesskit");
    command.args(["sh", "-c", script, "sh"]).arg(data_dir).stdin(Stdio::null());
    let output = command.output().with_context(|| format!("{}: rootlesskit cannot be run", failed()))?;
    if output.status.success() {
        return Ok(());
    }
    Err(CommandError::caused(failed(), String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}
