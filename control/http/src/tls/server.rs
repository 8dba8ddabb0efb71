//! The server's side of TLS for the listeners of guests. Clients' certificates are accepted in the forms that servers'
//! are, and also as X.509 v1, which is what `openssl x509 -req` made for years.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerifier as _};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme, SupportedProtocolVersion,
};
use x509_parser::x509::X509Version;

use super::verify::{Purpose, Verifier, check_usage, check_validity, parse};
use super::{Authorities, ClientIdentity, TlsError, Trust, provider};

/// A server's certificate chain and key.
#[derive(Clone, Debug)]
pub struct ServerIdentity(ClientIdentity);

/// Why a server's certificate or key cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServerIdentityError {
    /// No certificate was found.
    #[error("the server certificate is not in PEM format")]
    Certificate,
    /// No key was found, or none of a supported type.
    #[error("the server key is not an unencrypted RSA, ECDSA or Ed25519 key in PEM format")]
    Key,
    /// The key belongs to another certificate.
    #[error("the server key does not match the server certificate")]
    KeyMismatch,
}

/// Which clients a server accepts.
#[derive(Debug)]
pub enum ClientAuth {
    /// Any; it asks for no certificate.
    None,
    /// Those without a certificate, and those with a valid one.
    Optional(Authorities),
    /// Those with a valid certificate.
    Required(Authorities),
}

#[derive(Debug)]
struct ClientVerifier {
    authorities: Arc<Authorities>,
    /// Verifies ordinary chains.
    chains: Arc<dyn ClientCertVerifier>,
    /// Verifies the other certificates, and the signatures of handshakes.
    signatures: Verifier,
    is_mandatory: bool,
}

impl ServerIdentity {
    /// Reads both from PEM files.
    ///
    /// # Errors
    /// When one of them is invalid, or they do not match.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, ServerIdentityError> {
        ClientIdentity::from_pem(chain, key).map(Self).map_err(|error| match error {
            TlsError::Authorities | TlsError::Certificate => ServerIdentityError::Certificate,
            TlsError::Key => ServerIdentityError::Key,
            TlsError::KeyMismatch => ServerIdentityError::KeyMismatch,
        })
    }
}

/// The configuration of a server. It resumes no sessions, so it keeps nothing of past clients, and checks each anew.
///
/// # Errors
/// The crypto provider supports none of the protocol versions, or the set of CAs is empty.
pub fn server_config(
    identity: ServerIdentity,
    clients: ClientAuth,
    versions: &[&'static SupportedProtocolVersion],
) -> Result<ServerConfig, Error> {
    let (provider, is_mandatory) = (Arc::new(provider()), matches!(clients, ClientAuth::Required(_)));
    let builder = ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(versions)?;
    let builder = match clients {
        ClientAuth::None => builder.with_no_client_auth(),
        ClientAuth::Optional(authorities) | ClientAuth::Required(authorities) => {
            let algorithms = provider.signature_verification_algorithms;
            let chains =
                WebPkiClientVerifier::builder_with_provider(Arc::new(authorities.roots.clone()), provider);
            let chains = chains.build().map_err(|error| Error::General(error.to_string()))?;
            let authorities = Arc::new(authorities);
            let signatures = Verifier { trust: Trust::Authorities(authorities.clone()), algorithms };
            let verifier = ClientVerifier { authorities, chains, signatures, is_mandatory };
            builder.with_client_cert_verifier(Arc::new(verifier))
        }
    };
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity.0.0)));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// The first common name of a certificate's subject.
#[must_use]
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    Some(parse(certificate).ok()?.subject().iter_common_name().next()?.as_str().ok()?.to_owned())
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // Without hints, clients send the certificate that they have. Those of many CAs would not fit in a handshake.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let certificate = parse(end_entity)?;
        if self.authorities.contains(end_entity) {
            check_usage(&certificate, Purpose::Client)?;
        } else if certificate.version() == X509Version::V1 || certificate.is_ca() {
            self.signatures.check_issuer(&self.authorities, &certificate, Purpose::Client)?;
        } else {
            return self.chains.verify_client_cert(end_entity, intermediates, now);
        }
        check_validity(&certificate, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signatures.supported_verify_schemes()
    }
}
