//! The CA certificates of a container. `wasi:http` gives a guest no way to name any, so they come from its
//! `SSL_CERT_FILE` and `SSL_CERT_DIR`, from its service account for the API server, or else from the machine.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use sampan_http::tls::{Authorities, Trust, client_config};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tokio_rustls::rustls::ClientConfig;

use super::tls::{Settings, TlsConfigError};
use crate::account::FileThreads;
use crate::account::heap::Owner;
use crate::fs::{Tree, inside};

const SERVICE_ACCOUNT_CA: &str = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt";
/// The maximum size of a file, and of all files in one directory.
const MAX_BYTES: usize = 2 << 20;
/// The maximum number of files in a directory.
const MAX_FILES: usize = 2048;
/// A connection that is opened after this time reads the files again, since volumes change.
pub(super) const MAX_AGE: Duration = Duration::from_secs(60);

/// The machine's CA certificates; read once, at the first connection that needs them.
static MACHINE: LazyLock<Trust> = LazyLock::new(|| {
    Owner::NODE.run(|| {
        let authorities = Authorities::of_machine();
        if authorities.is_empty() {
            tracing::warn!("no trusted CA certificates on this machine: HTTPS requests of guests fail");
        }
        Trust::from(authorities)
    })
});

/// Where a container's CA certificates are.
pub(crate) struct Certificates {
    sources: Arc<Sources>,
    threads: FileThreads,
    /// The address of the API server in its environment.
    api_server: Option<String>,
    defaults: Mutex<Option<Defaults>>,
}

/// The container's files, and the paths in its variables.
struct Sources {
    tree: Arc<Tree>,
    file: Option<PathBuf>,
    directories: Vec<PathBuf>,
}

/// What connections without settings of their own use.
#[derive(Clone)]
struct Defaults {
    read_at: Instant,
    trust: Trust,
    /// Requests share it, so that they resume sessions.
    http: Arc<ClientConfig>,
}

impl Certificates {
    /// Takes the paths from a container's variables; reads nothing yet.
    pub(crate) fn new(
        variable: impl Fn(&str) -> Option<String>,
        working_dir: &str,
        tree: Arc<Tree>,
        threads: FileThreads,
    ) -> Self {
        let path = |path: &str| if path.is_empty() { None } else { Some(Path::new(working_dir).join(path)) };
        let file = variable("SSL_CERT_FILE").as_deref().and_then(path);
        let directories = variable("SSL_CERT_DIR").unwrap_or_default().split(':').filter_map(path).collect();
        Self {
            sources: Arc::new(Sources { tree, file, directories }),
            threads,
            api_server: variable("KUBERNETES_SERVICE_HOST"),
            defaults: Mutex::default(),
        }
    }

    /// The configuration for a guest's settings.
    pub(super) async fn config(&self, settings: &Settings) -> Result<ClientConfig, TlsConfigError> {
        let trust = match settings.trust()? {
            Some(trust) => trust,
            None => self.defaults().await?.trust,
        };
        settings.config(trust)
    }

    /// The configuration for a request to `host`. It offers HTTP/2, unless the settings name a protocol.
    pub(super) async fn for_server(
        &self,
        host: &str,
        settings: Option<&Settings>,
    ) -> Result<Arc<ClientConfig>, TlsConfigError> {
        if let Some(settings) = settings {
            return self.config(settings).await.map(offer_http2);
        }
        if self.is_api_server(host) {
            let sources = self.sources.clone();
            let pem = self.threads.run(move || sources.read(Path::new(SERVICE_ACCOUNT_CA))).await;
            if let Ok(Some(pem)) = pem {
                let authorities = Authorities::from_pem(&pem)
                    .map_err(|source| TlsConfigError::CaFile { path: SERVICE_ACCOUNT_CA, source })?;
                return configure(authorities.into()).map(offer_http2);
            }
        }
        Ok(self.defaults().await?.http)
    }

    /// The configuration for a proxy with TLS, which is spoken to in HTTP/1.1.
    pub(super) async fn for_proxy(&self) -> Result<Arc<ClientConfig>, TlsConfigError> {
        configure(self.defaults().await?.trust).map(Arc::new)
    }

    fn is_api_server(&self, host: &str) -> bool {
        matches!(host, "kubernetes" | "kubernetes.default" | "kubernetes.default.svc")
            || host.starts_with("kubernetes.default.svc.")
            || self.api_server.as_deref() == Some(host)
    }

    async fn defaults(&self) -> Result<Defaults, TlsConfigError> {
        let has_own = self.sources.file.is_some() || !self.sources.directories.is_empty();
        let mut defaults = self.defaults.lock().await;
        if let Some(defaults) = &*defaults
            && (!has_own || defaults.read_at.elapsed() < MAX_AGE)
        {
            return Ok(defaults.clone());
        }
        let trust = if has_own {
            let sources = self.sources.clone();
            let read = self.threads.run(move || sources.authorities()).await;
            Trust::from(read.map_err(TlsConfigError::CaVariables)?)
        } else {
            MACHINE.clone()
        };
        let http = offer_http2(configure(trust.clone())?);
        Ok(defaults.insert(Defaults { read_at: Instant::now(), trust, http }).clone())
    }
}

impl Sources {
    /// Reads all certificates. As in OpenSSL, missing files and files without certificates are skipped. Blocking.
    fn authorities(&self) -> io::Result<Authorities> {
        let mut authorities = Authorities::default();
        if let Some(file) = &self.file {
            let _ = authorities.add_pem(&self.read(file)?.unwrap_or_default());
        }
        for directory in &self.directories {
            self.add_directory(directory, &mut authorities)?;
        }
        if authorities.is_empty() {
            let paths: Vec<_> =
                self.file.iter().chain(&self.directories).map(|path| path.to_string_lossy()).collect();
            return Err(io::Error::other(format!("found no CA certificate in {}", paths.join(", "))));
        }
        Ok(authorities)
    }

    fn add_directory(&self, path: &Path, authorities: &mut Authorities) -> io::Result<()> {
        let Some(directory) = inside::directory(&self.tree, path)? else { return Ok(()) };
        let mut bytes = 0;
        for (count, name) in inside::names(&directory)?.enumerate() {
            let pem = match self.read(&path.join(name?)) {
                // A file that the container's user may not read.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Vec::new(),
                read => read?.unwrap_or_default(),
            };
            bytes += pem.len();
            if count >= MAX_FILES || bytes > MAX_BYTES {
                let limit = format!("{MAX_FILES} files or {MAX_BYTES} bytes");
                return Err(io::Error::other(format!("{} has more than {limit}", path.display())));
            }
            let _ = authorities.add_pem(&pem);
        }
        Ok(())
    }

    /// Reads a regular file of the container; `None` if there is none. Blocking.
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        inside::read(&self.tree.open_root()?, path, MAX_BYTES)
    }
}

fn configure(trust: Trust) -> Result<ClientConfig, TlsConfigError> {
    Ok(client_config(trust, None)?)
}

fn offer_http2(mut config: ClientConfig) -> Arc<ClientConfig> {
    if config.alpn_protocols.is_empty() {
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    }
    Arc::new(config)
}
