//! Connects a node with the machine's container runtime.

mod host_ports;
mod removal;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use sampan_cri::{ContainerRuntime as _, ImageLoader, RuntimeError};
use sampan_linux::{
    Client, CompositeImages, CompositeRuntime, Config, LinuxImages, LinuxRuntime, Rotation, RuntimeSocket,
};
use sampan_network::{Cidrs, PodNetwork, Policies, cni, masquerade};
use sampan_store::journal::Journal;
use serde_json::Value;

use self::host_ports::HostPortClients;
pub use self::removal::remove_pods;
use super::Runtime;
use super::installed::{self, Installed};
use sampan_base::error::{CommandError, WithContext};
use sampan_config::settings::NodeSettings;

/// The folders of network configurations and plugins if the runtime does not report them.
const DEFAULT_CNI_DIRECTORIES: [&str; 2] = ["/etc/cni/net.d", "/opt/cni/bin"];
/// The pause before a runtime that does not respond is asked again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// How long a node that had Linux pods delays its start for a runtime that is starting, and how often it asks meanwhile.
/// If the runtime responds in that time, the pods that it still has go on; later, they are restarted.
const START_WAIT: Duration = Duration::from_secs(10);
const START_PAUSE: Duration = Duration::from_millis(200);

/// Why Linux containers cannot run.
#[derive(Debug, thiserror::Error)]
enum ConnectError {
    /// The runtime does not respond, is not ready, or does not implement the CRI.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error("failed to install the CNI configuration")]
    Cni(#[source] std::io::Error),
}

impl ConnectError {
    /// Whether a retry is in vain. containerd refuses all requests with the code `Unknown` until it has loaded its
    /// containers, so other errors of the runtime may pass.
    fn is_permanent(&self) -> bool {
        matches!(self, Self::Runtime(RuntimeError::Unsupported { .. }) | Self::Cni(_))
    }
}

/// A client for the images of the machine's container runtime.
pub fn images(settings: &NodeSettings) -> Option<Arc<dyn ImageLoader>> {
    images_at(find(settings)?.path())
}

/// A client for the images of the runtime at a socket. Only a build without Linux containers has none.
pub fn images_at(socket: &Path) -> Option<Arc<dyn ImageLoader>> {
    Some(Arc::new(LinuxImages::new(Client::new(socket))))
}

/// The configured or running runtime, else that of the node's last run if it is still installed: at boot, the node may
/// start before the socket exists.
fn find(settings: &NodeSettings) -> Option<RuntimeSocket> {
    let named = settings.container_runtime.as_deref();
    sampan_linux::find(named).or_else(|| {
        let socket = Installed::read(&settings.data_dir)?.socket;
        let is_expected =
            named.is_none() && rustix::process::geteuid().is_root() && sampan_linux::is_installed(&socket);
        is_expected.then_some(RuntimeSocket::Detected(socket))
    })
}

/// The WebAssembly runtime, combined with the machine's container runtime if there is one.
pub(crate) async fn with_linux_runtime(
    wasm: Runtime,
    settings: &NodeSettings,
    network: &PodNetwork,
    cluster: Cidrs,
    policies: &Policies,
    journal: &Arc<Journal>,
) -> Result<Runtime, CommandError> {
    let Some(found) = find(settings) else { return Ok(wasm) };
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
            directory: installed::directory(&settings.data_dir),
            keeps_running: settings.keeps_pods,
            host_addresses: network.host_port_addresses(),
            host_port_policy: Arc::new(HostPortClients(policies.clone())),
            rotation: Rotation {
                max_bytes: settings.pods.logs.max_bytes,
                max_files: settings.pods.logs.max_files,
            },
            journal: journal.clone(),
        },
    );
    let runtime = runtime.with_context(|| "Linux containers cannot run".to_owned())?;
    if let Err(error) = masquerade::set_up(network.net(), cluster) {
        tracing::warn!(%error, "Linux pods cannot reach addresses outside the cluster: failed to set up masquerading (NAT)");
    }
    let (path, data_dir) = (found.path().to_owned(), settings.data_dir.clone());
    let deadline = Instant::now() + if has_pods(&data_dir) { START_WAIT } else { Duration::ZERO };
    let connected = loop {
        match connect(&runtime, &gateway, &path, &data_dir).await {
            Err(error) if !error.is_permanent() && Instant::now() < deadline => {
                tokio::time::sleep(START_PAUSE).await;
            }
            result => break result,
        }
    };
    match (connected, &found) {
        (Ok(()), _) => tracing::info!(socket, runtime = runtime.version(), "Linux containers can run"),
        (Err(error), RuntimeSocket::Detected(_)) if error.is_permanent() => {
            let why = sampan_util::error::chain(&error);
            tracing::warn!(
                socket,
                why,
                "no Linux containers: the machine's container runtime does not support pods"
            );
            return Ok(wasm);
        }
        (Err(error), _) => {
            let why = sampan_util::error::chain(&error);
            tracing::warn!(
                socket,
                why,
                "no Linux containers yet: the container runtime does not respond; retrying"
            );
            let runtime = runtime.clone();
            sampan_util::spawn(async move {
                while connect(&runtime, &gateway, &path, &data_dir).await.is_err() {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                tracing::info!(runtime = runtime.version(), "Linux containers can run");
            });
        }
    }
    let mut images = LinuxImages::new(Client::new(found.path()));
    if settings.keeps_imports {
        images = images.keeping_imports();
    }
    let (wasm, wasm_images) = wasm;
    let both = CompositeRuntime::new(wasm, wasm_images.clone(), runtime);
    Ok((Arc::new(both), Arc::new(CompositeImages::new(wasm_images, Arc::new(images)))))
}

/// Whether the node had Linux pods when it last ran: each has a directory.
fn has_pods(data_dir: &Path) -> bool {
    std::fs::read_dir(installed::directory(data_dir))
        .into_iter()
        .flatten()
        .flatten()
        .any(|entry| entry.path().is_dir())
}

/// Finds the runtime's folders and installs this node's network there.
async fn connect(
    runtime: &LinuxRuntime,
    gateway: &[IpAddr],
    socket: &Path,
    data_dir: &Path,
) -> Result<(), ConnectError> {
    runtime.list_sandboxes().await?;
    let config = runtime.configuration().await?;
    let [networks, plugins] = cni_directories(&config);
    let before = cni::install(&plugins, &networks, gateway);
    let before = before.map_err(ConnectError::Cni)?;
    if let Some(before) = before {
        tracing::warn!(
            network = %before.display(),
            "the container runtime prefers another CNI network to this node's: Linux pods do not start until that one is removed"
        );
    }
    let installed = Installed { socket: socket.to_owned(), networks, plugins };
    if let Err(error) = record(&installed, data_dir) {
        tracing::warn!(%error, "failed to record which container runtime the node uses");
    }
    Ok(())
}

fn record(installed: &Installed, data_dir: &Path) -> std::io::Result<()> {
    if Installed::read(data_dir).as_ref() == Some(installed) {
        return Ok(());
    }
    sampan_util::kept::write_json(&installed::record_path(data_dir), installed)
}

/// The folders of network configurations and plugins, from the runtime's configuration.
fn cni_directories(config: &Value) -> [PathBuf; 2] {
    let text = |path: &str| config.pointer(path).and_then(Value::as_str).filter(|text| !text.is_empty());
    let [networks, plugins] = DEFAULT_CNI_DIRECTORIES;
    let plugins = text("/cni/binDirs/0").or_else(|| text("/cni/binDir")).unwrap_or(plugins);
    [text("/cni/confDir").unwrap_or(networks), plugins].map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_runtime_without_the_cri_is_given_up() {
        let refused = std::io::ErrorKind::ConnectionRefused.into();
        for (error, is_final) in [
            (RuntimeError::Invalid { why: "failed to load a sandbox".into() }, false),
            (RuntimeError::Io { operation: "Version".into(), source: refused }, false),
            (RuntimeError::TimedOut { what: "Version".into() }, false),
            (RuntimeError::Unsupported { why: "unknown service".into() }, true),
        ] {
            let failure = ConnectError::from(error);
            assert_eq!(failure.is_permanent(), is_final, "{failure:?}");
        }
    }

    #[test]
    fn the_cni_folder_is_read_from_the_runtimes_status() {
        for (config, expected) in [
            (json!({ "cni": { "binDir": "/b", "confDir": "/c" } }), ["/c", "/b"]),
            (json!({ "cni": { "binDirs": ["/d"], "binDir": "", "confDir": "/c" } }), ["/c", "/d"]),
            (Value::Null, DEFAULT_CNI_DIRECTORIES),
        ] {
            assert_eq!(cni_directories(&config), expected.map(PathBuf::from), "{config}");
        }
    }
}
