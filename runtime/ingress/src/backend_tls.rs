//! TLS to the backends that a BackendTLSPolicy targets, whose certificates are verified.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use sampan_api::gateway::Validation;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

/// The CAs that this machine trusts, read when the first policy needs them.
static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> =
    LazyLock::new(|| root_store(rustls_native_certs::load_native_certs().certs));

fn root_store(certificates: Vec<CertificateDer<'_>>) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    Arc::new(roots)
}

/// The client's side of TLS for one policy.
#[derive(Debug)]
pub struct BackendTls {
    /// Unique in the process. The pool keeps connections apart by it, so that none is used under another policy than the
    /// one that verified it.
    pub(super) id: u64,
    pub(super) config: Arc<ClientConfig>,
    pub(super) server_name: ServerName<'static>,
}

impl PartialEq for BackendTls {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Eq for BackendTls {}

impl BackendTls {
    /// `None` if the host name is invalid, or a bundle is missing or cannot be read.
    fn new(validation: &Validation, bundles: &BTreeMap<String, String>) -> Option<Self> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let mut listed = Vec::new();
        for name in &validation.ca_bundles {
            for certificate in CertificateDer::pem_slice_iter(bundles.get(name)?.as_bytes()) {
                listed.push(certificate.ok()?);
            }
        }
        let provider = Arc::new(sampan_http::tls::provider());
        let verifier = Verifier {
            roots: if validation.ca_bundles.is_empty() {
                Arc::clone(&SYSTEM_ROOTS)
            } else {
                root_store(listed.clone())
            },
            listed,
            validation: validation.clone(),
            algorithms: provider.signature_verification_algorithms,
        };
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .ok()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        let server_name = ServerName::try_from(validation.hostname.clone()).ok()?;
        Some(Self { id: NEXT_ID.fetch_add(1, Relaxed), config: Arc::new(config), server_name })
    }
}

/// Builds one [`BackendTls`] for all rules of a table that have the same policy.
#[derive(Default)]
pub(super) struct BackendTlsCache {
    bundles: BTreeMap<String, String>,
    built: BTreeMap<Validation, Option<Arc<BackendTls>>>,
}

impl BackendTlsCache {
    pub(super) fn new(bundles: BTreeMap<String, String>) -> Self {
        Self { bundles, built: BTreeMap::new() }
    }

    /// `None` if the policy cannot be used.
    pub(super) fn get(&mut self, validation: &Validation) -> Option<Arc<BackendTls>> {
        let build = || {
            let built = BackendTls::new(validation, &self.bundles);
            if built.is_none() {
                let hostname = &validation.hostname;
                tracing::warn!(%hostname, "the host name or a CA certificate of a BackendTLSPolicy is invalid; its backends get no requests");
            }
            built.map(Arc::new)
        };
        self.built.entry(validation.clone()).or_insert_with(build).clone()
    }
}

/// Verifies the policy's names, which need not include the server name of the handshake.
#[derive(Debug)]
struct Verifier {
    roots: Arc<RootCertStore>,
    /// The certificates in the policy's bundles.
    listed: Vec<CertificateDer<'static>>,
    validation: Validation,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let (_, fields) =
            x509_parser::parse_x509_certificate(end_entity).map_err(|_| CertificateError::BadEncoding)?;
        // A backend may show the very certificate that is trusted: `openssl req -x509` makes one for both purposes.
        let time = i64::try_from(now.as_secs()).ok().and_then(|now| ASN1Time::from_timestamp(now).ok());
        let is_listed = self.listed.iter().any(|listed| **listed == **end_entity);
        if !(is_listed && time.is_some_and(|time| fields.validity().is_valid_at(time))) {
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
        }
        let has_name = self.validation.dns_names.iter().any(|name| {
            // A name with a wildcard matches only the same wildcard, below.
            ServerName::try_from(name.as_str()).is_ok_and(|name| verify_server_name(&parsed, &name).is_ok())
        });
        let is_wanted = |name: &GeneralName<'_>| match name {
            GeneralName::URI(uri) => self.validation.uris.iter().any(|wanted| wanted == uri),
            GeneralName::DNSName(name) => self.validation.dns_names.iter().any(|wanted| wanted == name),
            _ => false,
        };
        let alternatives = fields.subject_alternative_name().ok().flatten();
        if has_name || alternatives.is_some_and(|names| names.value.general_names.iter().any(is_wanted)) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::NotValidForName.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
