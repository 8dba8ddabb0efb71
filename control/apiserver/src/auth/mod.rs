//! Authentication and authorization: identities, service account tokens, the authorizer.
//!
//! The filters call in here; nothing here knows HTTP.

mod authorizer;
mod bootstrap;
pub(crate) mod jwt;
mod node;
pub(crate) mod rbac;
mod revocation;
mod static_tokens;
mod token_user;
mod tokens;
mod user;

pub use authorizer::SITE_VERSIONS_PATH;
pub use authorizer::{Attributes, Authorizer, BuiltInAuthorizer, Decision};
pub use revocation::{Revocations, revoked};
pub use static_tokens::{StaticTokenError, StaticTokens};
pub(crate) use user::UNIT_EXTRA;
pub use user::{KEY_EXTRA, UserInfo};

pub(crate) use authorizer::{EXTENSION_ROOT, JOIN_PATHS, PUBLIC_PATHS, at_or_below};
pub(crate) use bootstrap::{BootstrapTokenError, bootstrap_user, parts as bootstrap_parts};
pub(crate) use node::NodeAuthorizer;
pub(crate) use revocation::refusal;
pub(crate) use token_user::{ServiceAccountTokenError, token_user};
pub(crate) use tokens::{Binding, Claims, KubernetesClaims, TokenAuthority};
pub(crate) use user::ALL_AUTHENTICATED;
