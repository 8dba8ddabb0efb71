//! The process in the namespaces, which is the cluster.

use std::io::{self, Read as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use rustix::process::Signal;

use super::{GATEWAY, SharedPorts, Sockets, containerd, stderr};
use crate::sources::Sources;
use sampan_base::error::{CommandError, WithContext};
use sampan_config::settings::Settings;

/// The machine's directories that containerd, runc and the node write. The namespace gets its own.
const OWN_DIRECTORIES: [&str; 8] = [
    "/run/containerd",
    "/run/netns",
    "/run/runc",
    "/run/sampan-subpaths",
    "/run/sampan-sysctl",
    "/var/lib/containerd",
    "/var/lib/cni",
    "/var/lib/kubelet",
];

/// The connection to the process on the machine.
#[derive(Debug)]
pub struct Inside {
    sockets: Sockets,
}

impl Inside {
    /// Connects to the process whose sockets are in a directory. If that is killed, so is this one.
    pub fn connect(directory: PathBuf) -> Result<Self, CommandError> {
        let sockets = Sockets(directory);
        let connect = || {
            let mut lifeline = UnixStream::connect(sockets.lifeline())?;
            stderr::receive(&lifeline)?;
            std::thread::Builder::new().name("sampan-outside".to_owned()).spawn(move || {
                drop(lifeline.read_exact(&mut [0]));
                let _ = rustix::process::kill_process(rustix::process::getpid(), Signal::KILL);
            })
        };
        connect().with_context(|| "failed to connect to the process outside the namespaces".to_owned())?;
        Ok(Self { sockets })
    }

    /// The number of the slot that the other process has reserved.
    pub(crate) fn slot(&self) -> Option<u8> {
        sampan_util::bounded::read_small_string(self.sockets.slot()).ok()?.parse().ok()
    }

    /// The sources that the other process builds and watches.
    pub fn sources(&self, paths: Vec<PathBuf>, watch: bool) -> Result<Sources, CommandError> {
        Sources::remote(self.sockets.sources(), paths, watch)
    }

    /// Starts containerd, and sets the node up for it.
    pub fn prepare(&self, settings: &mut Settings) -> Result<(), CommandError> {
        for directory in OWN_DIRECTORIES {
            detach(Path::new(directory)).with_context(|| format!("failed to replace {directory}"))?;
        }
        let socket = self.sockets.containerd();
        containerd::start(&super::directory(&settings.node.data_dir), &socket)?;
        settings.node.container_runtime = Some(socket.to_string_lossy().into_owned());
        settings.node.outer_loopback = Some(GATEWAY);
        settings.node.keep_on_loopback();
        Ok(())
    }

    /// The ports that the namespace shares with the machine.
    pub fn ports(&self) -> SharedPorts {
        SharedPorts::new(self.sockets.rootlesskit().join("api.sock"))
    }
}

/// Removes the link by which rootlesskit shows a directory of the machine, and nothing else.
fn detach(path: &Path) -> io::Result<()> {
    let is_copied_up =
        std::fs::read_link(path).is_ok_and(|target| target.to_string_lossy().starts_with(".ro"));
    if is_copied_up { std::fs::remove_file(path) } else { Ok(()) }
}
