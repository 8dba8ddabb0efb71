//! Linux containers in addition to WebAssembly, if the machine has a container runtime.

use std::ffi::OsStr;
use std::io::Write as _;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use sampan_cri::{ContainerRuntime, ImageService, RuntimeError};
use sampan_linux::{Both, BothImages, Client, Config, Found, LinuxImages, LinuxRuntime, Rotation};
use sampan_network::{Cidrs, PodNetwork, cni, masquerade};
use serde_json::Value;

use crate::error::{CommandError, Doing};
use crate::features::LINUX_CONTAINERS;
use crate::settings::NodeSettings;

/// The folders of network configurations and plugins if the runtime does not report them.
const DEFAULT_FOLDERS: [&str; 2] = ["/etc/cni/net.d", "/opt/cni/bin"];
/// The folder in which device plugins expect the kubelet.
pub(crate) const DEVICE_PLUGINS: &str = "/var/lib/kubelet/device-plugins";
/// The pause before a runtime that does not respond is asked again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Runs this program as the CNI plugin of a container runtime, which reads the response on standard output.
pub(crate) fn plugin(program: &OsStr) -> ExitCode {
    let (answer, well) = cni::run(program);
    match std::io::stdout().write_all(answer.as_bytes()) {
        Ok(()) if well => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

/// A container runtime with its images.
pub(crate) type Runtime = (Arc<dyn ContainerRuntime>, Arc<dyn ImageService>);

/// The WebAssembly runtime, combined with the machine's container runtime if there is one.
pub(crate) async fn beside(
    wasm: Runtime,
    settings: &NodeSettings,
    network: &PodNetwork,
    cluster: Cidrs,
) -> Result<Runtime, CommandError> {
    let Some(found) = sampan_linux::find(settings.container_runtime.as_deref()) else { return Ok(wasm) };
    if const { LINUX_CONTAINERS.is_built } {
        return combine(wasm, &found, settings, network, cluster).boxed().await;
    }
    tracing::info!(socket = %found.path().display(), "no Linux containers: {}", LINUX_CONTAINERS.missing());
    Ok(wasm)
}

async fn combine(
    wasm: Runtime,
    found: &Found,
    settings: &NodeSettings,
    network: &PodNetwork,
    cluster: Cidrs,
) -> Result<Runtime, CommandError> {
    let socket = found.path().display().to_string();
    let Some(gateway) = network.reserve_gateway() else {
        tracing::warn!(
            socket,
            "no Linux containers: pods have loopback addresses here, which Linux containers cannot use"
        );
        return Ok(wasm);
    };
    let runtime = LinuxRuntime::new(
        Client::new(found.path()),
        Config {
            directory: settings.data_dir.join("kubelet/linux"),
            keeps_running: settings.keeps_pods,
            host_addresses: network.host_port_addresses(),
            rotation: Rotation {
                max_bytes: settings.pods.logs.max_bytes,
                max_files: settings.pods.logs.max_files,
            },
        },
    );
    let runtime = runtime.doing(|| "Linux containers cannot run".to_owned())?;
    if let Err(error) = masquerade::set_up(network.net(), cluster) {
        tracing::warn!(%error, "Linux pods cannot reach addresses outside the cluster: failed to set up masquerading (NAT)");
    }
    match (connect(&runtime, &gateway).await, found) {
        (Ok(()), _) => tracing::info!(socket, runtime = runtime.version(), "Linux containers can run"),
        (Err(why), Found::There(_)) => {
            tracing::warn!(
                socket,
                why,
                "no Linux containers: the machine's container runtime does not support pods"
            );
            return Ok(wasm);
        }
        (Err(why), Found::Named(_)) => {
            tracing::warn!(
                socket,
                why,
                "no Linux containers yet: the container runtime does not respond; retrying"
            );
            let runtime = runtime.clone();
            sampan_util::spawn(async move {
                while connect(&runtime, &gateway).await.is_err() {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                tracing::info!(runtime = runtime.version(), "Linux containers can run");
            });
        }
    }
    let images = LinuxImages::new(Client::new(found.path()));
    let (wasm, wasm_images) = wasm;
    let both = Both::new(wasm, wasm_images.clone(), runtime);
    Ok((Arc::new(both), Arc::new(BothImages::new(wasm_images, Arc::new(images)))))
}

/// Finds the runtime's folders and installs this node's network there.
async fn connect(runtime: &LinuxRuntime, gateway: &[IpAddr]) -> Result<(), String> {
    let explain = |error: RuntimeError| sampan_util::error::chain(&error);
    runtime.list_sandboxes().await.map_err(explain)?;
    let config = runtime.configuration().await.map_err(explain)?;
    let [networks, plugins] = folders(&config);
    let before = cni::install(&plugins, &networks, gateway);
    let before = before.map_err(|error| format!("failed to install the CNI configuration: {error}"))?;
    if let Some(before) = before {
        tracing::warn!(
            network = %before.display(),
            "the container runtime prefers another CNI network to this node's: Linux pods do not start until that one is removed"
        );
    }
    Ok(())
}

/// The folders of network configurations and plugins, from the runtime's configuration.
fn folders(config: &Value) -> [PathBuf; 2] {
    let text = |path: &str| config.pointer(path).and_then(Value::as_str).filter(|text| !text.is_empty());
    let [networks, plugins] = DEFAULT_FOLDERS;
    let plugins = text("/cni/binDirs/0").or_else(|| text("/cni/binDir")).unwrap_or(plugins);
    [text("/cni/confDir").unwrap_or(networks), plugins].map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_cni_folder_is_read_from_the_runtimes_status() {
        for (config, expected) in [
            (json!({ "cni": { "binDir": "/b", "confDir": "/c" } }), ["/c", "/b"]),
            (json!({ "cni": { "binDirs": ["/d"], "binDir": "", "confDir": "/c" } }), ["/c", "/d"]),
            (Value::Null, DEFAULT_FOLDERS),
        ] {
            assert_eq!(folders(&config), expected.map(PathBuf::from), "{config}");
        }
    }
}
