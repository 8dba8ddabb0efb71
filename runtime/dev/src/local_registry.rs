//! The image registry of `sampan dev`: chooses its port, starts it, and announces it in the ConfigMap that tools such as
//! Tilt read (KEP-1755).

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use sampan_apiserver::{ApiServer, UserInfo};
use sampan_manifests::{Applier, ApplyError};
use sampan_registry::{Limits, Registry};
use sampan_util::bounded;
use serde_json::{Value, json};

use crate::rootless::SharedPorts;
use sampan_base::error::CommandError;
use sampan_config::args::RegistryArgs;
use sampan_process::components::Components;

/// The registry's directory in the data directory.
const DIRECTORY: &str = "runtime/registry";
/// The file in it with the port of the last start.
const PORT_FILE: &str = "port";
/// The ConfigMap's only key.
const KEY: &str = "localRegistryHosting.v1";
const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings of a cluster's registry, and its address once it listens. By default there is no registry.
#[derive(Clone, Debug, Default)]
pub struct LocalRegistry {
    /// `None`: it is off.
    limits: Option<Limits>,
    /// The port that the user has named.
    port: Option<u16>,
    host: Arc<OnceLock<String>>,
}

impl LocalRegistry {
    /// For the command `sampan dev`, which has a registry unless an option turns it off.
    pub fn new(args: &RegistryArgs) -> Self {
        let limits = Limits { blob: args.registry_max_blob_size, total: args.registry_max_size };
        Self {
            limits: (!args.disable_registry).then_some(limits),
            port: args.registry_port.filter(|port| *port != 0),
            host: Arc::default(),
        }
    }

    /// For a cluster inside another program, which has a registry only if it sets the port.
    pub fn embedded(args: &RegistryArgs) -> Self {
        if args.registry_port.is_some() { Self::new(args) } else { Self::default() }
    }

    /// The line with its address in what `sampan dev` prints; empty without a registry.
    pub(crate) fn announcement(&self) -> String {
        self.host.get().map(|host| format!("Its image registry is {host}\n")).unwrap_or_default()
    }

    /// Listens on the named port, else on that of the last start, else on a free one. Only a named port can fail a start.
    async fn bind(
        &self,
        directory: &Path,
        shared: Option<&SharedPorts>,
    ) -> Result<Option<Registry>, CommandError> {
        let Some(limits) = self.limits else { return Ok(None) };
        let bind = |port: u16| async move {
            let registry = Registry::bind(port, directory.to_owned(), limits).await?;
            // In the namespaces of `--linux`, a port is free although another program of the machine has it.
            match shared {
                Some(shared) if !shared.has_same_port(registry.port()).await => {
                    Err(io::ErrorKind::AddrInUse.into())
                }
                _ => io::Result::Ok(registry),
            }
        };
        if let Some(port) = self.port {
            return bind(port).await.map(Some).map_err(|error| {
                CommandError::new(format!(
                    "the image registry cannot listen on 127.0.0.1:{port}: {error}; choose another port with --registry-port"
                ))
            });
        }
        if let Some(port) = last_port(directory) {
            match bind(port).await {
                Ok(registry) => return Ok(Some(registry)),
                Err(error) => {
                    tracing::warn!(%error, port, "the image registry moves to another port; pods must name its new address");
                }
            }
        }
        Ok(bind(0).await.inspect_err(|error| tracing::warn!(%error, "the image registry cannot listen")).ok())
    }
}

/// Starts the registry of `sampan dev` if it has one, and makes the ConfigMap agree. The process must hold the lock of
/// the data directory.
pub(crate) async fn start(
    components: &mut Components,
    local: &LocalRegistry,
    data_dir: &Path,
    shared: Option<&SharedPorts>,
    api: &ApiServer,
) -> Result<(), CommandError> {
    let client = kube::Client::new(api.service(UserInfo::admin("sampan:dev")), "default");
    let directory = data_dir.join(DIRECTORY);
    if let Some(registry) = local.bind(&directory, shared).await? {
        let port = registry.port();
        components.start("registry", STOP_TIMEOUT, |shutdown| registry.serve(shutdown));
        // oras uses plain HTTP without an option only for this name, not for 127.0.0.1.
        local.host.get_or_init(|| format!("localhost:{port}"));
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || remember_port(&directory, port)).await {
            tracing::warn!(%error, "failed to store the image registry's port: the next start chooses another");
        }
    }
    let host = local.host.get().map(String::as_str);
    if let Err(error) = publish(&Applier::new(client, "sampan"), host).await {
        tracing::warn!(%error, "failed to update the ConfigMap kube-public/local-registry-hosting");
    }
    Ok(())
}

fn last_port(directory: &Path) -> Option<u16> {
    bounded::read_small_string(directory.join(PORT_FILE)).ok()?.trim().parse().ok()
}

fn remember_port(directory: &Path, port: u16) -> io::Result<()> {
    if last_port(directory) == Some(port) {
        return Ok(());
    }
    sampan_util::file::make_private_dir(directory)?;
    sampan_util::file::replace_private(&directory.join(PORT_FILE), format!("{port}\n").as_bytes())
}

/// Creates, updates or deletes the ConfigMap, unless it is the user's.
async fn publish(applier: &Applier, host: Option<&str>) -> Result<(), ApplyError> {
    let wanted = config_map(host.unwrap_or_default());
    let target = applier.target(&wanted).await?;
    match (applier.get(&target).await?, host) {
        (Some(found), _) if !is_ours(&found) || found.get("data") == wanted.get("data") => Ok(()),
        (_, Some(_)) => applier.apply(&wanted).await.map(drop),
        (Some(_), None) => applier.delete(&target).await,
        (None, None) => Ok(()),
    }
}

fn config_map(host: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {
            "namespace": "kube-public", "name": "local-registry-hosting", "labels": { MANAGED_BY: "sampan" },
        },
        "data": { KEY: format!("host: \"{host}\"\n") },
    })
}

/// Whether the ConfigMap is as a start has written it, for any port.
fn is_ours(found: &Value) -> bool {
    let label = found.pointer("/metadata/labels").and_then(|labels| labels.get(MANAGED_BY));
    let text = found.get("data").and_then(|data| data.get(KEY)?.as_str());
    let port = text.and_then(|text| text.strip_prefix("host: \"localhost:")?.strip_suffix("\"\n"));
    label.and_then(Value::as_str) == Some("sampan") && port.is_some_and(|port| port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(registry_port: Option<u16>) -> RegistryArgs {
        RegistryArgs {
            registry_port,
            disable_registry: false,
            registry_max_size: 1,
            registry_max_blob_size: 1,
        }
    }

    #[tokio::test]
    async fn a_port_in_use_is_an_error_only_if_the_user_has_named_it() {
        let directory = tempfile::tempdir().unwrap();
        let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = other.local_addr().unwrap().port();
        remember_port(directory.path(), taken).unwrap();
        assert_eq!(last_port(directory.path()), Some(taken));
        let moved = LocalRegistry::new(&args(None)).bind(directory.path(), None).await.unwrap().unwrap();
        assert_ne!(moved.port(), taken);
        let refused =
            LocalRegistry::new(&args(Some(taken))).bind(directory.path(), None).await.err().unwrap();
        assert!(refused.to_string().contains("--registry-port"), "{refused}");
    }

    #[test]
    fn an_embedded_cluster_has_a_registry_only_on_request() {
        assert!(LocalRegistry::embedded(&args(None)).limits.is_none());
        assert!(LocalRegistry::embedded(&args(Some(0))).limits.is_some());
        assert!(LocalRegistry::new(&RegistryArgs { disable_registry: true, ..args(None) }).limits.is_none());
    }

    #[test]
    fn a_config_map_that_the_user_has_written_or_changed_is_not_ours() {
        let mut found = config_map("localhost:5001");
        assert!(is_ours(&found) && !is_ours(&config_map("registry.example:5001")));
        found["metadata"]["labels"] = json!({});
        assert!(!is_ours(&found));
    }
}
