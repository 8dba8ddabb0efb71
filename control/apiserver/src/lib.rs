//! The Kubernetes API server: TLS, filters, registry, watch cache, discovery, OpenAPI.
//!
//! [`ApiServer::new`] makes one over a store; [`ApiServer::service`] gives clients of this process a
//! tower service, [`ApiServer::serve`] opens it to the network. A request goes through the filters
//! (`filters`) to an endpoint (`endpoints`), which calls the registry (`registry`) and the watch
//! cache (`cacher`). Nothing else in the project touches the store.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod admission;
mod aggregation;
mod audit;
mod auth;
mod backends;
mod body;
mod cacher;
mod call;
mod catalog;
mod conversion;
mod definitions;
mod delegations;
mod discovery;
mod encryption;
mod endpoints;
mod enrolled;
mod errors;
mod filters;
mod flow;
pub mod http1;
mod memory;
mod metrics;
mod nodes;
mod objects;
mod oidc;
mod openapi;
mod quota;
mod registry;
mod remotes;
mod request;
mod respond;
mod scale;
mod server;
mod site_recovery;
mod site_traffic;
mod state;
pub mod stored;
mod summaries;
pub mod views;
mod warnings;
mod webhook;

pub use admission::IsWasm;
pub use audit::HEALTH_USER;
pub use audit::ON_THE_SPOT;
pub use auth::{
    Attributes, Authorizer, BuiltInAuthorizer, Decision, KEY_EXTRA, Revocations, SITE_VERSIONS_PATH,
    StaticTokenError, StaticTokens, UserInfo, revoked,
};
pub use body::Body;
pub use discovery::HealthCheck;
pub use encryption::{EncryptionError, EncryptionSettings};
pub use enrolled::{ASSIGNED_LABELS, CLUSTER_FACTS, LABELS_APPLIED, NODE_PARTS};
pub use filters::take_websocket_token;
pub use nodes::{NodeConnector, NodeError, PodDeleter, PodDeletion};
pub use oidc::OidcSettings;
pub use server::listener::renew as renew_certificates;
pub use server::{
    ApiServer, Config, DEFAULT_ISSUER, Handover, LocalService, Mode, ServerError, certificate_user,
};
pub use site_recovery::{CERTIFIED_SITES, SiteRecord};
pub use site_traffic::{Boundary, PodPort, SiteTraffic};
pub use state::{PageData, Pages, RenderMetrics};
