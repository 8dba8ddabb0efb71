//! The state that all requests share: the catalog, the caches, and the authorizer.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::Response;
use http::request::Parts;
use parking_lot::RwLock;
use sampan_api::custom::Definition;
use sampan_store::StorageError;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::admission::Admission;
use crate::audit::AuditLog;
use crate::auth::{
    Authorizer, BootstrapTokenError, Revocations, ServiceAccountTokenError, TokenAuthority, UserInfo,
    bootstrap_parts, bootstrap_user, token_user,
};
use crate::body::Body;
use crate::cacher::Caches;
use crate::catalog::Catalog;
use crate::encryption::EncryptedStorage;
use crate::flow::Flows;
use crate::memory::Memory;
use crate::metrics::RequestMetrics;
use crate::nodes::{NodeConnector, PodDeleter};
use crate::objects::ObjectReader;
use crate::oidc::{IdTokenError, Oidc};
use crate::openapi::Documents;
use crate::remotes::Remotes;
use crate::server::LocalService;
use crate::summaries::SummaryCache;
use crate::webhook::WebhookClient;

/// More metrics, as Prometheus' text. Called for each scrape.
pub type RenderMetrics = Arc<dyn Fn() -> BoxFuture<'static, String> + Send + Sync>;

/// Returns the web page at a path, or `None` if there is none. Everyone may read these pages. Must not block.
pub type Pages = Arc<dyn Fn(&str) -> Option<Response<Body>> + Send + Sync>;

/// Responds to a GET request of those pages for data that the API does not have in that form, or returns `None` if the
/// request is another. It is called after authentication, and reads through a service that acts for the request's user, so each
/// read is authorized and audited.
pub type PageData =
    Arc<dyn Fn(&Parts, LocalService) -> Option<BoxFuture<'static, Response<Body>>> + Send + Sync>;

/// Why a bearer token is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BearerTokenError {
    #[error(transparent)]
    Bootstrap(#[from] BootstrapTokenError),
    #[error(transparent)]
    Oidc(#[from] IdTokenError),
    #[error(transparent)]
    ServiceAccount(#[from] ServiceAccountTokenError),
    #[error("the token is not valid for these audiences")]
    Audience,
}

/// The server's state; made once, then shared.
pub(crate) struct ServerState {
    pub(crate) storage: Arc<EncryptedStorage>,
    pub(crate) caches: Arc<Caches>,
    /// What is served now; see [`ServerState::catalog`].
    pub(crate) catalog: RwLock<Arc<Catalog>>,
    /// Every definition of a custom resource up to this revision is served. The greatest one where
    /// definitions are not followed.
    pub(crate) defined: watch::Sender<u64>,
    pub(crate) admission: Admission,
    pub(crate) objects: ObjectReader,
    pub(crate) webhooks: WebhookClient,
    /// Flow control: decides which requests are processed at once and which have to wait.
    pub(crate) flows: Flows,
    /// The leases of connections and requests.
    pub(crate) memory: Arc<Memory>,
    /// The aggregated APIs, which other servers serve.
    pub(crate) remotes: Remotes,
    pub(crate) authorizer: Arc<dyn Authorizer>,
    pub(crate) tokens: TokenAuthority,
    /// Verifies the id tokens of an OpenID Connect issuer, if one is configured.
    pub(crate) oidc: Option<Oidc>,
    pub(crate) static_tokens: crate::auth::StaticTokens,
    pub(crate) audit: Option<AuditLog>,
    pub(crate) nodes: Option<Arc<dyn NodeConnector>>,
    /// Present in a server over a node's copy.
    pub(crate) pod_deleter: Option<Arc<dyn PodDeleter>>,
    /// The recent resource usage of metered nodes.
    pub(crate) summaries: SummaryCache,
    pub(crate) documents: Documents,
    pub(crate) requests: RequestMetrics,
    /// More for `/metrics`.
    pub(crate) figures: Option<RenderMetrics>,
    /// Further checks of `/readyz` and `/healthz`.
    pub(crate) health_checks: Vec<crate::discovery::HealthCheck>,
    /// Knows the machines whose keys are revoked; without it, none is.
    pub(crate) revocations: Option<Arc<dyn Revocations>>,
    /// Routes below `/sampan/v1/`, where there are any.
    pub(crate) extension: Option<axum::Router>,
    /// Web pages for browsers, if there are any.
    pub(crate) pages: Option<Pages>,
    /// The data for those pages.
    pub(crate) page_data: Option<PageData>,
    /// Returns the `host:port` by which clients reach us.
    pub(crate) advertise: Arc<dyn Fn() -> String + Send + Sync>,
    /// Set when the server is going down: watches end.
    pub(crate) shutdown: CancellationToken,
}

impl ServerState {
    /// The user of a bearer token, and the audiences for which the token is valid.
    pub(crate) async fn token_user(
        &self,
        token: &str,
        audiences: &[String],
    ) -> Result<(UserInfo, Vec<String>), BearerTokenError> {
        // Static tokens, bootstrap tokens and id tokens are valid only for the audiences of this server.
        let held = || {
            let own = self.tokens.audiences();
            if audiences.is_empty() {
                return Ok(own.to_vec());
            }
            let held: Vec<String> = own.iter().filter(|own| audiences.contains(own)).cloned().collect();
            if held.is_empty() { Err(BearerTokenError::Audience) } else { Ok(held) }
        };
        if let Some(user) = self.static_tokens.user(token) {
            return Ok((user.clone(), held()?));
        }
        if let Some(parts) = bootstrap_parts(token) {
            return Ok((bootstrap_user(&self.objects, parts, jiff::Timestamp::now()).await?, held()?));
        }
        match self.oidc.as_ref().filter(|oidc| oidc.is_addressed(token)) {
            Some(oidc) => Ok((oidc.user(token).await?, held()?)),
            None => Ok(token_user(&self.tokens, &self.objects, token, audiences).await?),
        }
    }

    /// What is served now.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.read())
    }

    /// Serves these custom resources from now on, and no others: their objects, if the store has any,
    /// are there when this returns. Watches of kinds that are removed or changed end.
    pub(crate) async fn define(&self, definitions: &[Definition]) -> Result<(), StorageError> {
        let mut next = (*self.catalog()).clone();
        let gone = next.define(definitions, &self.storage, &self.caches, &self.webhooks).await?;
        self.objects.serve(next.scheme.clone());
        self.requests.retain(&next.scheme);
        self.documents.retain(&next.scheme);
        *self.catalog.write() = Arc::new(next);
        for storage_prefix in gone {
            self.caches.remove(&storage_prefix);
        }
        Ok(())
    }
}
