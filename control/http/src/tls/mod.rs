//! The client's side of TLS for servers outside the cluster's own PKI: registries, webhooks, aggregated APIs, S3, OpenID
//! Connect issuers, and the servers of guests. [`server_config`] is the other side, for guests' listeners.
//!
//! The aim is to accept what programs in Go accept, because people's certificates were made for those. Beyond ordinary
//! chains that means:
//!
//! - A server may present a trusted certificate itself, or a CA certificate that a trusted CA has signed directly.
//!   `openssl req -x509` makes both kinds. Names and validity are checked all the same.
//! - X.509 v1 works for CAs, for clients, and for servers that are not verified. It cannot have subject alternative
//!   names, and the common name does not count, so it cannot identify a server.
//!
//! [`Trust::Private`] follows OpenSSL instead, for which the certificates of MQTT brokers are made.

mod server;
#[cfg(test)]
mod tests;
mod verify;

use std::borrow::Cow;
use std::io;
use std::sync::Arc;

use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

pub use self::server::{ClientAuth, ServerIdentity, ServerIdentityError, common_name, server_config};
use self::verify::Verifier;
use crate::BoxedStream;

/// Why certificates or a key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// No CA certificate was found.
    #[error("the CA certificates are not in PEM format")]
    Authorities,
    /// No client certificate was found.
    #[error("the client certificate is not in PEM format")]
    Certificate,
    /// No key was found, or none of a supported type.
    #[error("the client key is not an unencrypted RSA, ECDSA or Ed25519 key in PEM format")]
    Key,
    /// The key belongs to another certificate.
    #[error("the client key does not match the client certificate")]
    KeyMismatch,
}

/// A set of trusted certificates.
#[derive(Debug)]
pub struct Authorities {
    roots: RootCertStore,
    /// The SHA-256 digests of the same certificates.
    digests: Vec<[u8; 32]>,
}

impl Default for Authorities {
    fn default() -> Self {
        Self { roots: RootCertStore::empty(), digests: Vec::new() }
    }
}

impl Authorities {
    /// Reads the certificates that the machine trusts, or those of the process's `SSL_CERT_FILE` and `SSL_CERT_DIR`.
    #[must_use]
    pub fn of_machine() -> Self {
        let mut authorities = Self::default();
        for certificate in rustls_native_certs::load_native_certs().certs {
            authorities.add(certificate);
        }
        authorities
    }

    /// The certificates of a PEM file.
    ///
    /// # Errors
    /// When it has no usable certificate.
    pub fn from_pem(pem: &[u8]) -> Result<Self, TlsError> {
        let mut authorities = Self::default();
        authorities.add_pem(pem).map(|()| authorities)
    }

    /// Adds the certificates of a PEM file. Unusable ones are skipped.
    ///
    /// # Errors
    /// When it has no usable certificate.
    pub fn add_pem(&mut self, pem: &[u8]) -> Result<(), TlsError> {
        let (pem, mut has_any) = (ascii(pem), false);
        for certificate in CertificateDer::pem_slice_iter(&pem).flatten() {
            has_any |= self.add(certificate);
        }
        if has_any { Ok(()) } else { Err(TlsError::Authorities) }
    }

    /// These certificates in DER. Unusable ones are skipped.
    #[must_use]
    pub fn from_der(certificates: &[Vec<u8>]) -> Self {
        let mut authorities = Self::default();
        for certificate in certificates {
            authorities.add(certificate.as_slice().into());
        }
        authorities
    }

    /// Whether nothing is trusted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.digests.is_empty()
    }

    /// Returns whether the certificate is usable.
    fn add(&mut self, certificate: CertificateDer<'_>) -> bool {
        let digest = digest(&certificate);
        if self.digests.contains(&digest) {
            return true;
        }
        let is_usable = self.roots.add(certificate).is_ok();
        self.digests.extend(is_usable.then_some(digest));
        is_usable
    }

    fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        self.digests.contains(&digest(certificate))
    }
}

/// Which servers a client accepts.
#[derive(Clone, Debug)]
pub enum Trust {
    /// Those with a valid certificate for their name that is in the set, or has a chain to one in the set.
    Authorities(Arc<Authorities>),
    /// The same for CAs that the user has named. The certificate may also be of X.509 v1.
    Private(Arc<Authorities>, ServerNames),
    /// Any. The server must still hold the key of the certificate that it presents.
    Any,
}

/// Which names the certificate of a private CA may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerNames {
    /// The server's: among its subject alternative names or, if it has none, as its common name.
    Own,
    /// Any.
    Any,
}

impl From<Authorities> for Trust {
    fn from(authorities: Authorities) -> Self {
        Self::Authorities(Arc::new(authorities))
    }
}

/// A client's certificate chain and key.
#[derive(Clone, Debug)]
pub struct ClientIdentity(Arc<CertifiedKey>);

impl ClientIdentity {
    /// Reads both from PEM files.
    ///
    /// # Errors
    /// When one of them is invalid, or they do not match.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&ascii(chain)).collect();
        let chain = chain.map_err(|_| TlsError::Certificate)?;
        let own = chain.first().and_then(|own| verify::public_key(own).ok()).ok_or(TlsError::Certificate)?;
        let key = PrivateKeyDer::from_pem_slice(&ascii(key)).map_err(|_| TlsError::Key)?;
        let key = provider().key_provider.load_private_key(key).map_err(|_| TlsError::Key)?;
        // rustls makes the same comparison, but cannot read X.509 v1.
        if key.public_key().is_some_and(|public| public.as_ref() != own.as_ref()) {
            return Err(TlsError::KeyMismatch);
        }
        Ok(Self(Arc::new(CertifiedKey::new(chain, key))))
    }
}

/// The configuration of a client.
///
/// # Errors
/// The crypto provider supports none of the protocol versions.
pub fn client_config(trust: Trust, identity: Option<ClientIdentity>) -> Result<ClientConfig, rustls::Error> {
    let provider = provider();
    let verifier = Verifier { trust, algorithms: provider.signature_verification_algorithms };
    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Ok(match identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.0))),
        None => builder.with_no_client_auth(),
    })
}

/// A client configuration that encrypts but does not authenticate the server. Pods sign their own certificates.
///
/// # Errors
/// The crypto provider supports none of the protocol versions.
pub fn unverified_config() -> Result<ClientConfig, rustls::Error> {
    client_config(Trust::Any, None)
}

/// Begins TLS on a stream to `host`, a name or an address without brackets.
///
/// # Errors
/// When the handshake fails. An error of the kind `InvalidData` wraps a [`rustls::Error`].
pub async fn handshake(
    config: Arc<ClientConfig>,
    host: &str,
    stream: BoxedStream,
) -> io::Result<TlsStream<BoxedStream>> {
    let name = ServerName::try_from(host.to_owned());
    let name = name.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    Box::pin(TlsConnector::from(config).connect(name, stream)).await
}

/// The ciphers, key exchanges and signatures for all TLS in sampan, also within the cluster.
#[must_use]
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but aws-lc is a far larger build in C")]
pub fn provider() -> CryptoProvider {
    crypto::ring::default_provider()
}

/// A PEM file that any editor may have written. Comments between its blocks may be in any encoding.
fn ascii(file: &[u8]) -> Cow<'_, [u8]> {
    sampan_util::text::lossy(file).into_owned().into_bytes().into()
}

fn digest(certificate: &[u8]) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, certificate).as_ref());
    bytes
}
