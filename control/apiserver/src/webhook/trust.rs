//! Which certificates webhooks may show: those that an authority of their `caBundle` signed, or one that is in it
//! itself, as charts make them. Without a bundle, what the machine trusts.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use sampan_http::tls::AnyCertificate;
use sampan_pki::Identity;
use x509_parser::prelude::ASN1Time;

/// TLS settings of a connection, beside the `caBundle`.
#[derive(Clone, Copy, Default)]
pub(crate) struct Proof<'a> {
    /// The client certificate and key with which this server authenticates itself.
    pub(crate) identity: Option<&'a Identity>,
    /// Whether any server certificate is accepted.
    pub(crate) trusts_anybody: bool,
}

/// What a connection to a webhook needs; `bundle` is a `caBundle`.
pub(crate) fn config(bundle: Option<&str>, proof: &Proof<'_>) -> Result<Arc<ClientConfig>, String> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = verifier(bundle, proof.trusts_anybody, &provider)?;
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?;
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let Some(identity) = proof.identity else { return Ok(Arc::new(builder.with_no_client_auth())) };
    let chain: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(identity.certificate_pem.as_bytes()).collect();
    let chain = chain.map_err(|error| error.to_string())?;
    let key =
        PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes()).map_err(|error| error.to_string())?;
    Ok(Arc::new(builder.with_client_auth_cert(chain, key).map_err(|error| error.to_string())?))
}

fn verifier(
    bundle: Option<&str>,
    trusts_anybody: bool,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, String> {
    let unusable = |why: String| format!("invalid caBundle: {why}");
    let mut roots = RootCertStore::empty();
    let mut own = Vec::new();
    match bundle.filter(|bundle| !bundle.is_empty()) {
        Some(bundle) => {
            let pem = STANDARD.decode(bundle).map_err(|error| unusable(error.to_string()))?;
            for certificate in CertificateDer::pem_slice_iter(&pem) {
                let certificate = certificate.map_err(|error| unusable(error.to_string()))?;
                roots.add(certificate.clone()).map_err(|error| unusable(error.to_string()))?;
                own.push(certificate);
            }
            if own.is_empty() {
                return Err(unusable("no certificate found".to_owned()));
            }
        }
        None if trusts_anybody => {
            return Ok(Arc::new(AnyCertificate(Arc::clone(provider))));
        }
        None => {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            if roots.is_empty() {
                return Err("the webhook has no caBundle, and this machine trusts no certificate authority"
                    .to_owned());
            }
        }
    }
    let chain = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider));
    let chain = chain.build().map_err(|error| error.to_string())?;
    Ok(Arc::new(Bundle { chain, own, provider: Arc::clone(provider) }))
}

/// A TLS client configuration that trusts these CA certificates (PEM), or without any those that the operating
/// system trusts.
pub(crate) fn trusting(pem: Option<&[u8]>) -> Result<Arc<ClientConfig>, String> {
    config(pem.map(|pem| STANDARD.encode(pem)).as_deref(), &Proof::default())
}

/// Checks certificates against a bundle.
#[derive(Debug)]
struct Bundle {
    /// Verifies the server's certificate chain.
    chain: Arc<WebPkiServerVerifier>,
    /// What is in the bundle: such a certificate needs no signature of another.
    own: Vec<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Bundle {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let checked =
            self.chain.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        if checked.is_err() && self.own.contains(end_entity) {
            verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
            check_time(end_entity, now)?;
            return Ok(ServerCertVerified::assertion());
        }
        checked
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

fn check_time(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), Error> {
    let (_, parsed) =
        x509_parser::parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let at = i64::try_from(now.as_secs()).ok().and_then(|seconds| ASN1Time::from_timestamp(seconds).ok());
    match at {
        Some(at) if at < parsed.validity().not_before => Err(CertificateError::NotValidYet.into()),
        Some(at) if at <= parsed.validity().not_after => Ok(()),
        _ => Err(CertificateError::Expired.into()),
    }
}
