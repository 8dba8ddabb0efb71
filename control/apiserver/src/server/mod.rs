//! The server: made once, reached over TLS ([`ApiServer::serve`]) and in process
//! ([`ApiServer::service`]) through the same filters.

mod batched;
mod bootstrap;
mod event_limit;
mod event_ttl;
mod limited;
pub(crate) mod listener;
mod local;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use ipnet::IpNet;
use parking_lot::RwLock;
use sampan_api::status::Status;
use sampan_resources::{Budget, MemoryPlan};
use sampan_store::{Storage, StorageError};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::admission::{Admission, AdmissionConfig, IsWasm};
use crate::aggregation;
use crate::audit::{AuditLog, Policy};
use crate::auth::rbac::{RbacAuthorizer, Roles};
use crate::auth::{Authorizer, BuiltInAuthorizer, NodeAuthorizer, Revocations, TokenAuthority, UserInfo};
use crate::cacher::{Caches, Limits};
use crate::catalog::Catalog;
use crate::definitions;
use crate::discovery::HealthCheck;
use crate::encryption::{self, EncryptionError, EncryptionSettings};
use crate::flow::Flows;
use crate::memory::Memory;
use crate::metrics;
use crate::nodes::{NodeConnector, PodDeleter};
use crate::objects::ObjectReader;
use crate::oidc::{Oidc, OidcSettings};
use crate::openapi::Documents;
use crate::quota::{self, Quota};
use crate::remotes::Remotes;
use crate::site_traffic::SiteTraffic;
use crate::state::{PageData, Pages, RenderMetrics, ServerState};
use crate::webhook::WebhookClient;
use sampan_kinds::Settings;
use sampan_kinds::service_range::ServiceRanges;
use sampan_pki::{Pki, PkiError};

pub use listener::{Handover, certificate_user};
pub use local::LocalService;

/// The default issuer and audience of service account tokens.
pub const DEFAULT_ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

/// Why the server could not start or serve.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The store cannot be read.
    #[error("failed to reload the watch cache from the store")]
    Storage(#[from] StorageError),
    /// Keys or certificates cannot be used.
    #[error("invalid keys or certificates")]
    Pki(#[from] PkiError),
    /// The key of service account tokens cannot be used.
    #[error("invalid service account key")]
    TokenKey(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The audit log cannot be opened.
    #[error("failed to open the audit log {path}")]
    Audit {
        /// The file.
        path: String,
        /// The system's error.
        #[source]
        source: std::io::Error,
    },
    /// The audit policy cannot be used.
    #[error("failed to load the audit policy {path}")]
    AuditPolicy {
        /// The file.
        path: String,
        /// What is wrong with it.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The encryption configuration cannot be used.
    #[error(transparent)]
    Encryption(#[from] EncryptionError),
    /// The settings of the OpenID Connect issuer cannot be used.
    #[error("invalid OIDC issuer configuration")]
    Oidc(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// What every cluster has could not be made.
    #[error("failed to create the bootstrap objects")]
    Bootstrap(#[source] Box<Status>),
}

/// Whether a server owns the objects that it serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// It serves its cluster's store: it makes the namespaces of the system when it starts, and removes old events.
    #[default]
    Primary,
    /// It serves copies of another server's objects: it makes and removes nothing by itself.
    ReadOnlyCopy,
}

/// How the server is set up.
pub struct Config {
    /// Where objects are kept.
    pub storage: Arc<dyn Storage>,
    /// The machine's memory, from which the limits of the watch cache follow.
    pub memory: MemoryPlan,
    /// The quota of the store in bytes, in place of the one that follows from `memory`.
    pub quota: Option<u64>,
    /// Keys and certificates.
    pub pki: Arc<Pki>,
    /// Where the audit log goes; none without a file.
    pub audit: Option<PathBuf>,
    /// The file with the audit policy; without one, all requests are logged without bodies.
    pub audit_policy: Option<PathBuf>,
    /// Which objects are encrypted before they are stored, and with which keys.
    pub encryption: Option<EncryptionSettings>,
    /// The OpenID Connect issuer whose id tokens are accepted beside the cluster's own tokens.
    pub oidc: Option<OidcSettings>,
    /// Further tokens that are accepted.
    pub static_tokens: crate::auth::StaticTokens,
    /// How nodes are reached, for logs.
    pub nodes: Option<Arc<dyn NodeConnector>>,
    /// Deletes pods if `storage` is a copy.
    pub pod_deleter: Option<Arc<dyn PodDeleter>>,
    /// Looks up the platforms of images, to refuse pods whose containers cannot run together.
    pub is_wasm: Option<IsWasm>,
    /// `host:port` by which clients reach us.
    pub advertise: String,
    /// Returns the present `host:port` in place of `advertise`, if it may change while the server runs.
    pub present_address: Option<Arc<dyn Fn() -> String + Send + Sync>>,
    /// The `iss` of service account tokens, and the audience that means this server.
    pub issuer: String,
    /// Decides what users may do.
    pub authorizer: Arc<dyn Authorizer>,
    /// Routes below `/sampan/v1/` (given with their whole paths), served behind the filters. A request
    /// carries its [`UserInfo`] as an extension. Its body is not read for it, and it has no deadline:
    /// both are the handler's, so that it may stream.
    pub extension: Option<axum::Router>,
    /// Web pages for browsers. They are served without authentication, and contain no data of the cluster.
    pub pages: Option<Pages>,
    /// The data for those pages, for authenticated users.
    pub page_data: Option<PageData>,
    /// More for `/metrics`, as Prometheus' text: whatever this crate does not know of the store.
    pub figures: Option<RenderMetrics>,
    /// Further checks of `/readyz` and `/healthz`.
    pub health_checks: Vec<HealthCheck>,
    /// Knows the machines whose keys are revoked: their requests are answered with 401, and their
    /// connections are closed.
    pub revocations: Option<Arc<dyn Revocations>>,
    /// Takes over connections that agreed on another protocol than HTTP.
    pub handover: Option<Arc<dyn Handover>>,
    /// Where services get their addresses: one range, or one of each family. The first is the default.
    pub service_ranges: Vec<IpNet>,
    /// Whether `storage` is the cluster's own or a copy.
    pub mode: Mode,
    /// Of several servers over one store, whether this one does what only one needs to do; without it,
    /// it does.
    pub leading: Option<watch::Receiver<bool>>,
    /// The memory for connections and requests.
    pub budget: Budget,
}

impl Config {
    /// The usual settings; the store, the keys and the address must be given.
    pub fn new(storage: Arc<dyn Storage>, pki: Arc<Pki>, advertise: impl Into<String>) -> Self {
        Self {
            storage,
            memory: MemoryPlan::of_this_machine(),
            quota: None,
            pki,
            audit: None,
            audit_policy: None,
            encryption: None,
            oidc: None,
            static_tokens: Default::default(),
            nodes: None,
            pod_deleter: None,
            is_wasm: None,
            advertise: advertise.into(),
            present_address: None,
            issuer: DEFAULT_ISSUER.to_owned(),
            authorizer: Arc::new(BuiltInAuthorizer),
            extension: None,
            pages: None,
            page_data: None,
            figures: None,
            health_checks: Vec::new(),
            revocations: None,
            handover: None,
            service_ranges: Settings::default().service_ranges.all(),
            mode: Mode::Primary,
            leading: None,
            budget: Budget::default(),
        }
    }
}

fn audit_log(path: &Path, policy: Option<&Path>) -> Result<AuditLog, ServerError> {
    let read = |path: &Path| {
        Policy::read(path).map_err(|source| ServerError::AuditPolicy {
            path: path.display().to_string(),
            source: source.into(),
        })
    };
    AuditLog::open(path, policy.map(read).transpose()?)
        .map_err(|source| ServerError::Audit { path: path.display().to_string(), source })
}

fn limits(mode: Mode, memory: MemoryPlan, quota: Option<u64>) -> (Limits, Quota) {
    match mode {
        Mode::Primary => (Limits::new(memory), Quota::new(quota.unwrap_or(quota::default_limit(memory)))),
        Mode::ReadOnlyCopy => (Limits::new(memory).without_stubs(), Quota::new(u64::MAX)),
    }
}

/// A running API server. Cheap to clone.
#[derive(Clone)]
pub struct ApiServer {
    state: Arc<ServerState>,
    pki: Arc<Pki>,
    handover: Option<Arc<dyn Handover>>,
    site_traffic: Arc<SiteTraffic>,
}

impl ApiServer {
    /// Loads the caches and makes what every cluster has. The server answers from now on, in
    /// process; [`ApiServer::serve`] opens it to the network.
    pub fn new(config: Config) -> BoxFuture<'static, Result<Self, ServerError>> {
        Box::pin(async move {
            let Config { storage, pki, audit, nodes, advertise, issuer, authorizer, .. } = config;
            let (extension, handover, mode) = (config.extension, config.handover, config.mode);
            let (leading, revocations) = (config.leading, config.revocations);
            let shutdown = CancellationToken::new();
            let encrypted = encryption::start(storage, config.encryption, shutdown.clone()).await?;
            let storage = Arc::clone(&encrypted) as Arc<dyn Storage>;
            let (private, public) = pki.token_key();
            let tokens = TokenAuthority::new(&private, &public, &issuer, vec![issuer.clone()])
                .map_err(|e| ServerError::TokenKey(e.into()))?;
            let audit = audit.map(|path| audit_log(&path, config.audit_policy.as_deref())).transpose()?;
            let oidc =
                config.oidc.map(Oidc::new).transpose().map_err(|error| ServerError::Oidc(error.into()))?;
            let ranges = ServiceRanges::new(config.service_ranges.clone());
            let strategies = sampan_kinds::all(&Settings { service_ranges: ranges.clone() });
            let by_prefix = strategies
                .iter()
                .filter_map(|(resource, strategy)| Some((resource.storage.clone()?, Arc::clone(strategy))));
            let (limits, quota) = limits(mode, config.memory, config.quota);
            let caches =
                Caches::start(Arc::clone(&storage), by_prefix, limits, quota, shutdown.clone()).await?;
            let objects = ObjectReader::new(Arc::clone(&caches), Arc::clone(&storage));
            let roles = Arc::new(Roles::new(Arc::clone(&caches)));
            let authorizer = Arc::new(RbacAuthorizer::new(Arc::clone(&roles), authorizer));
            let authorizer: Arc<dyn Authorizer> =
                Arc::new(NodeAuthorizer::new(Arc::clone(&caches), authorizer));
            let webhooks = WebhookClient::new(objects.clone(), nodes.clone());
            let plugins =
                AdmissionConfig { ranges: &ranges, is_wasm: config.is_wasm, seed: private.as_bytes() };
            let admission = Admission::new(&objects, &storage, &roles, &authorizer, &webhooks, plugins);
            let state = Arc::new(ServerState {
                catalog: RwLock::new(Arc::new(Catalog::built_in(&encrypted, &caches, strategies, &webhooks))),
                defined: watch::channel(u64::MAX).0,
                admission,
                storage: encrypted,
                flows: Flows::new(Arc::clone(&caches)),
                caches,
                remotes: Remotes::new(objects.clone(), webhooks.clone()),
                objects,
                webhooks,
                authorizer,
                tokens,
                oidc,
                static_tokens: config.static_tokens,
                audit,
                nodes,
                pod_deleter: config.pod_deleter,
                summaries: Default::default(),
                documents: Documents::new(config.budget.capacity() / 6),
                memory: Arc::new(Memory::new(config.budget)),
                requests: metrics::RequestMetrics::default(),
                figures: config.figures,
                health_checks: config.health_checks,
                revocations,
                extension,
                pages: config.pages,
                page_data: config.page_data,
                advertise: config.present_address.unwrap_or_else(|| Arc::new(move || advertise.clone())),
                shutdown: shutdown.clone(),
            });
            if mode == Mode::Primary {
                let caches = Arc::clone(&state.caches);
                sampan_util::spawn(event_limit::run(
                    Arc::clone(&storage),
                    caches,
                    leading.clone(),
                    shutdown.clone(),
                ));
                sampan_util::spawn(event_ttl::run(storage, leading.clone(), shutdown));
                definitions::start(&state, leading.clone()).await;
                bootstrap::run(&state, &config.service_ranges)
                    .await
                    .map_err(|status| ServerError::Bootstrap(Box::new(status)))?;
                aggregation::publish(&state, &pki).await;
                sampan_util::spawn(aggregation::run(Arc::clone(&state), leading));
            }
            let site_traffic = Arc::new(SiteTraffic::new(Arc::clone(&state.caches)));
            Ok(Self { state, pki, handover, site_traffic })
        })
    }

    /// The server as a tower service, for a user of this process: give it to `kube::Client::new`.
    pub fn service(&self, user: UserInfo) -> LocalService {
        LocalService::new(Arc::clone(&self.state), user)
    }

    /// Gives a node the site that its certificate states in the organizational `unit`, if the database is older than that
    /// certificate. It must succeed before the node's connection is served. `key` is the node's, in hexadecimal digits.
    pub fn recover_site<'a>(
        &'a self,
        node: &'a str,
        key: &'a str,
        unit: &'a str,
    ) -> BoxFuture<'a, Result<(), sampan_api::status::Status>> {
        Box::pin(crate::site_recovery::recover(&self.state, node, key, unit))
    }

    /// Says which nodes may send pod traffic to which.
    pub fn site_traffic(&self) -> &SiteTraffic {
        &self.site_traffic
    }

    /// The warning for users, if the objects are near the quota of the store or beyond it.
    pub fn quota_warning(&self) -> Option<String> {
        self.state.caches.quota_warning()
    }

    /// This server's store for clients that write to it directly: their keys count for the quota, and at the quota their
    /// writes get [`StorageError::NoSpace`]. Call it once.
    pub fn limit_storage(&self, storage: Arc<dyn Storage>) -> Arc<dyn Storage> {
        limited::LimitedStorage::start(storage, Arc::clone(&self.state.caches), self.state.shutdown.clone())
    }

    /// Serves TLS connections until `shutdown`; then watches end, requests under way are finished,
    /// and the caches stop.
    pub fn serve(
        &self,
        listener: TcpListener,
        shutdown: CancellationToken,
    ) -> BoxFuture<'_, Result<(), ServerError>> {
        Box::pin(async move {
            let mut config = self.pki.server_config()?;
            if let Some(handover) = &self.handover {
                config.alpn_protocols.push(handover.protocol().to_vec());
            }
            listener::serve(self, listener, config, shutdown).await;
            Ok(())
        })
    }

    /// Ends all watches and the caches. Called by [`ApiServer::serve`] when it ends.
    pub fn shutdown(&self) {
        self.state.shutdown.cancel();
    }
}
