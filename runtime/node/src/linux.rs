//! Linux containers in addition to WebAssembly, if the machine has a container runtime.

pub mod import;
pub mod installed;
#[cfg_attr(not(feature = "linux-containers"), path = "linux/no_runtime.rs")]
mod runtime;

use std::ffi::OsStr;
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use sampan_cri::{ContainerRuntime, ImageLoader, ImageService};
use sampan_network::cni;

pub(crate) use self::runtime::with_linux_runtime;
pub use self::runtime::{images, images_at, remove_pods};

/// The folder in which device plugins expect the kubelet.
pub const DEVICE_PLUGINS: &str = "/var/lib/kubelet/device-plugins";

/// Runs this program as the CNI plugin of a container runtime, which reads the response on standard output.
pub fn plugin(program: &OsStr) -> ExitCode {
    let (answer, well) = cni::run(program);
    match std::io::stdout().write_all(answer.as_bytes()) {
        Ok(()) if well => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

/// A client for the images of the runtime that the node of a data directory uses; `None` while that does not listen.
pub fn installed_images(data_dir: &Path) -> Option<Arc<dyn ImageLoader>> {
    let socket = installed::Installed::read(data_dir)?.socket;
    std::os::unix::net::UnixStream::connect(&socket).ok()?;
    images_at(&socket)
}

/// A container runtime with its images.
pub(crate) type Runtime = (Arc<dyn ContainerRuntime>, Arc<dyn ImageService>);
