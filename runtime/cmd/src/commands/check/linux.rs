//! Whether this machine can run Linux containers.

use std::path::Path;

use sampan_cri::RuntimeError;
use sampan_linux::{Client, RuntimeVersion, missing_memory_controller};
use sampan_util::system::is_portable;

use super::{Finding, pass, warn};
use sampan_base::error::CommandError;
use sampan_dev::rootless::{Machine, NO_LIMITS};

pub(super) fn linux_containers() -> Finding {
    let what = "Linux containers";
    if is_portable() {
        return warn(what, "need Linux; containerd is not looked for in portable mode");
    }
    match sampan_linux::find(None) {
        Some(found) => container_runtime(what, found.path()),
        None => match Machine::examine() {
            Ok(Machine { has_cgroups: true }) => pass(what, "by 'sampan dev --linux', without root"),
            Ok(_) => {
                let cure = missing_memory_controller().map(|cure| format!("; {cure}")).unwrap_or_default();
                warn(what, format!("by 'sampan dev --linux', without root, but {NO_LIMITS}{cure}"))
            }
            Err(error) => pass(
                what,
                format!(
                    "none; WebAssembly pods need no container runtime. 'sampan dev --linux' starts one without root, but {error}"
                ),
            ),
        },
    }
}

/// Asks the runtime at a socket whether it can run pods.
fn container_runtime(what: &'static str, socket: &Path) -> Finding {
    let ask = || -> Result<_, CommandError> {
        Ok(sampan_base::runtime::current_thread()?.block_on(async { Client::new(socket).version().await }))
    };
    let at = socket.display();
    match ask() {
        Ok(Ok(RuntimeVersion { name, version })) => {
            let found = format!("by the runtime at {at} ({name} {version})");
            match missing_memory_controller() {
                None => pass(what, found),
                Some(cure) => warn(what, format!("{found}, but none with a memory limit, because {cure}")),
            }
        }
        Ok(Err(RuntimeError::Unsupported { .. })) => warn(
            what,
            format!(
                "none: the runtime at {at} has its CRI turned off, as in Docker's package; remove \"cri\" from \
                 disabled_plugins in /etc/containerd/config.toml, and restart containerd"
            ),
        ),
        Ok(Err(error)) => warn(what, format!("none at {at}: {}", sampan_util::error::chain(&error))),
        Err(error) => warn(what, format!("failed to ask the runtime at {at}: {error}")),
    }
}
