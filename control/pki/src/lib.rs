//! The cluster's own keys and certificates: two authorities (one for servers, one for clients), the
//! serving certificate, the administrator's, the key that signs service account tokens, and revocations.
//!
//! [`Pki::load_or_create`] is idempotent: what exists and is good stays, what is missing or damaged is made,
//! what is about to expire or does not name this machine any more is made anew. Private files are
//! 0600 in a directory of 0700, and each is replaced atomically. Nothing here knows HTTP.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod authority;
mod client;
mod error;
mod files;
mod front_proxy;
pub mod groups;
mod intact;
mod kubeconfig;
mod ledger;
mod machine;
mod pki;
mod revocable;
mod revocation;
mod roots;
mod serving;
mod site;
mod stored;
mod subject;
mod verifier;

pub use authority::{Identity, Subject, not_after, validity};
pub use client::ClientCertificate;
pub use error::PkiError;
pub use front_proxy::{FRONT_PROXY, FrontProxy};
pub use intact::{is_intact_key, is_signed_by};
pub use kubeconfig::kubeconfig;
pub use ledger::{Ledger, REVOCATIONS_FILE, stored_revocations};
pub use machine::MachineRole;
pub use pki::{CertificateLifetime, Pki, TrustBundle};
pub use revocable::until_revoked;
pub use revocation::{Revocation, RevocationList, Revoked};
pub use roots::{Authorities, Root, Stage, Succession, fingerprint};
pub use serving::ServingNames;
pub use site::CertifiedSite;
pub use stored::{TOKEN_KEY_FILE, has_token_key, shared_files, stored_admin_kubeconfig, user_kubeconfig};
pub use verifier::{Time, TimeEstimate};
