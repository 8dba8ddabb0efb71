//! The front proxy's certificate authority: servers of aggregated APIs trust clients with its certificates to state
//! which user a request comes from.

use jiff::{SignedDuration, Timestamp};

use crate::authority::Authority;
use crate::{Identity, PkiError, Subject};

/// The user name in the certificates of all these clients.
pub const FRONT_PROXY: &str = "front-proxy-client";

/// Issues certificates to clients that forward users' requests to aggregated APIs.
pub struct FrontProxy(Authority);

impl FrontProxy {
    /// Creates a new authority.
    pub fn create(now: Timestamp) -> Result<Self, PkiError> {
        Authority::create("sampan-front-proxy-ca", now).map(Self)
    }

    /// Loads an existing authority.
    pub fn open(identity: Identity) -> Result<Self, PkiError> {
        Authority::from_identity("the front proxy CA", identity).map(Self)
    }

    /// The authority's certificate and key.
    pub fn identity(&self) -> Identity {
        Identity {
            certificate_pem: self.0.certificate_pem().to_owned(),
            key_pem: self.0.key_pem().to_owned(),
        }
    }

    /// The authority with a new certificate, if its own has expired or is about to.
    pub fn extended(&self, now: Timestamp) -> Result<Option<Identity>, PkiError> {
        Ok(self.0.extended(now)?.map(|certificate_pem| Identity { certificate_pem, ..self.identity() }))
    }

    /// Issues a certificate to a server that forwards requests.
    pub fn client(&self, now: Timestamp, life: SignedDuration) -> Result<Identity, PkiError> {
        self.0.issue(&Subject::Client { user: FRONT_PROXY, groups: &[], issued: now }, now, life)
    }
}
