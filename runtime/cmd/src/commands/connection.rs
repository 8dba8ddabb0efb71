//! Finds and loads the kubeconfig of commands that are clients of the Kubernetes API.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use kube::config::{KubeConfigOptions, Kubeconfig};

use crate::clusters::catalog::{self, Entry, Record};
use crate::data_dir;
use crate::error::{CommandError, Doing};
use crate::settings::Mode;

/// The kubeconfig that a server writes by default, which other users than root may be allowed to read.
const SERVER_KUBECONFIG: &str = "/etc/sampan/sampan.yaml";

/// Where a kubeconfig comes from.
pub(super) enum Source {
    File(PathBuf),
    /// The text of the kubeconfig for a data directory.
    DataDir(String),
    /// The files in `KUBECONFIG`, or `~/.kube/config`.
    Kubectl,
}

impl Source {
    pub(super) fn of_data_dir(directory: &Path) -> Result<Self, CommandError> {
        let directory = data_dir::existing(Some(directory.to_owned()))?;
        let unusable =
            || format!("no server or agent has run with the data directory {}", directory.display());
        kubeconfig(&directory).map(Self::DataDir).doing(unusable)
    }

    /// A server, agent or development cluster whose credentials the user may read: one that is running before one that is
    /// not, and one in a default place before the only named one.
    pub(super) fn of_this_machine() -> Option<Self> {
        let usual =
            [Mode::Server, Mode::Dev].into_iter().filter_map(|mode| data_dir::choose(mode, None).ok());
        let named = <[_; 1]>::try_from(running_clusters()).ok().map(|[(_, record)]| record.data_dir);
        let mut directories: Vec<_> = usual.chain(named).collect();
        directories.sort_by_cached_key(|directory| !catalog::is_in_use(directory));
        let text = directories.iter().find_map(|directory| kubeconfig(directory).ok()).map(Self::DataDir);
        text.or_else(|| {
            std::fs::File::open(SERVER_KUBECONFIG).ok().map(|_| Self::File(SERVER_KUBECONFIG.into()))
        })
    }

    /// The API server and the credentials of a context, by default of the current one.
    pub(super) async fn config(self, context: Option<String>) -> Result<kube::Config, CommandError> {
        // Fails if a default provider is installed already, which is no error.
        drop(rustls::crypto::ring::default_provider().install_default());
        let is_local = matches!(self, Self::DataDir(_));
        let (kubeconfig, unusable) = match self {
            Self::File(file) => {
                (Kubeconfig::read_from(&file), format!("the kubeconfig {} cannot be used", file.display()))
            }
            Self::DataDir(text) => {
                (Kubeconfig::from_yaml(&text), "the data directory's kubeconfig cannot be used".to_owned())
            }
            Self::Kubectl => (
                Kubeconfig::from_env().and_then(|merged| merged.map_or_else(Kubeconfig::read, Ok)),
                "no kubeconfig can be used; name one with --kubeconfig".to_owned(),
            ),
        };
        let options = KubeConfigOptions { context, ..KubeConfigOptions::default() };
        let kubeconfig = kubeconfig.doing(|| unusable.clone())?;
        let mut config =
            Box::pin(kube::Config::from_custom_kubeconfig(kubeconfig, &options)).await.doing(|| unusable)?;
        // Watches and followed logs may send nothing for a long time.
        (config.read_timeout, config.write_timeout) = (None, None);
        if is_local || config.cluster_url.host().is_some_and(is_loopback) {
            config.proxy_url = None;
        }
        Ok(config)
    }
}

pub(super) fn client(config: kube::Config) -> Result<kube::Client, CommandError> {
    kube::Client::try_from(config).doing(|| "failed to create the API client".to_owned())
}

/// A kubeconfig for a server's API, or for an agent's local one.
pub(super) fn kubeconfig(data_dir: &Path) -> Result<String, CommandError> {
    let failed = || "failed to read its credentials".to_owned();
    match std::fs::read_to_string(data_dir.join(data_dir::SERVER_FILE)) {
        Ok(url) => sampan_pki::stored_admin_kubeconfig(&data_dir.join("tls"), url.trim()).doing(failed),
        Err(_) => std::fs::read_to_string(data_dir.join("agent/kubeconfig.yaml")).doing(failed),
    }
}

/// Whether `KUBECONFIG` names files.
pub(super) fn has_variable() -> bool {
    std::env::var_os("KUBECONFIG").is_some_and(|files| !files.is_empty())
}

/// Whether `~/.kube/config` exists.
pub(super) fn has_user_file() -> bool {
    std::env::var_os("HOME").is_some_and(|home| Path::new(&home).join(".kube/config").exists())
}

/// Whether the current context of `~/.kube/config` is that of a running cluster of `sampan dev`.
pub(super) fn has_selected_cluster() -> bool {
    let selected = Kubeconfig::read().ok().and_then(|file| file.current_context);
    selected.is_some_and(|selected| running_clusters().iter().any(|(entry, _)| entry.context() == selected))
}

fn running_clusters() -> Vec<(Entry, Record)> {
    catalog::list().unwrap_or_default().into_iter().filter(|(entry, _)| entry.is_running()).collect()
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
