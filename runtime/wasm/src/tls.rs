//! The TLS configurations of guests' connections.

use std::sync::{Arc, LazyLock};

use sampan_http::tls::AnyCertificate;
use tokio_rustls::rustls::crypto;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

pub(crate) use crate::host::bindings::sdk::sampan::tls::client::Settings;

/// The most bytes of all settings together.
const MAX_BYTES: usize = 1 << 20;

/// The machine's trusted authorities; read once, at the first connection that needs them.
static MACHINE: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    if roots.add_parsable_certificates(found.certs).0 == 0 {
        tracing::warn!(errors = ?found.errors, "no trusted CA certificates on this machine: HTTPS requests of guests fail");
    }
    Arc::new(roots)
});

#[allow(clippy::derivable_impls, reason = "the type is generated")]
impl Default for Settings {
    fn default() -> Self {
        Self { authorities: None, identity: None, alpn: None, insecure: false }
    }
}

impl Settings {
    /// Settings that trust only these authorities, in PEM.
    pub(crate) fn trusting(authorities: Vec<u8>) -> Self {
        Self { authorities: Some(authorities), ..Self::default() }
    }

    /// The bytes of its certificates and keys.
    fn size(&self) -> usize {
        let identity = self.identity.iter().flat_map(|(chain, key)| [chain, key]);
        self.authorities.iter().chain(identity).map(Vec::len).sum()
    }

    /// The configuration; an error names the setting that is invalid.
    pub(crate) fn config(&self) -> Result<Arc<ClientConfig>, String> {
        if self.size() > MAX_BYTES {
            return Err(format!("the certificates and keys are larger than {MAX_BYTES} bytes"));
        }
        if self.alpn.as_ref().is_some_and(|name| !(1..=255).contains(&name.len())) {
            return Err("an ALPN protocol name must have 1 to 255 bytes".to_owned());
        }
        let provider = Arc::new(crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?;
        let builder = match &self.authorities {
            _ if self.insecure => {
                builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyCertificate(provider)))
            }
            None => builder.with_root_certificates(MACHINE.clone()),
            Some(pem) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(
                    certificates(pem).ok_or("the CA certificates are not in PEM format")?,
                );
                builder.with_root_certificates(roots)
            }
        };
        let mut config = match &self.identity {
            None => builder.with_no_client_auth(),
            Some((chain, key)) => {
                let chain = certificates(chain).ok_or("the client certificate is not in PEM format")?;
                let key = text(key).and_then(|key| PrivateKeyDer::from_pem_slice(key.as_bytes()).ok());
                let key = key.ok_or("the client key is not an unencrypted key in PEM format")?;
                builder
                    .with_client_auth_cert(chain, key)
                    .map_err(|error| format!("the client's certificate: {error}"))?
            }
        };
        config.alpn_protocols.extend(self.alpn.clone().map(String::into_bytes));
        Ok(Arc::new(config))
    }
}

fn text(file: &[u8]) -> Option<String> {
    sampan_util::text::decode(file).ok()
}

fn certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let all: Vec<_> = CertificateDer::pem_slice_iter(text(pem)?.as_bytes()).collect::<Result<_, _>>().ok()?;
    (!all.is_empty()).then_some(all)
}
