//! The settings that a guest gives for a TLS connection.

use std::io;

use sampan_http::tls::{
    Authorities, ClientIdentity, ServerIdentityError, ServerNames, TlsError, Trust, client_config,
};
use tokio_rustls::rustls::{self, ClientConfig};

/// The most bytes of all settings together.
pub(crate) const MAX_BYTES: usize = 1 << 20;

/// What a guest asks of a TLS connection. Certificates and keys are in PEM.
#[derive(Clone)]
pub(crate) struct Settings {
    /// The CA certificates to accept, in place of the container's.
    pub authorities: Option<Vec<u8>>,
    /// The client's certificate chain and its key.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
    /// The protocol to offer with ALPN.
    pub alpn: Option<String>,
    /// Whether any server is accepted.
    pub insecure: bool,
}

/// Why a guest's settings or its container's CA certificates make no TLS configuration.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsConfigError {
    #[error("the certificates and keys are larger than {MAX_BYTES} bytes")]
    TooLarge,
    #[error("an ALPN protocol name must have 1 to 255 bytes")]
    InvalidAlpn,
    #[error("a certificate with any name is accepted only from a CA that is named")]
    AnyNameWithoutCa,
    #[error(transparent)]
    Pem(#[from] TlsError),
    #[error(transparent)]
    ServerIdentity(#[from] ServerIdentityError),
    #[error("{path}")]
    CaFile { path: &'static str, source: TlsError },
    #[error("the container's SSL_CERT_FILE or SSL_CERT_DIR")]
    CaVariables(#[source] io::Error),
    #[error(transparent)]
    Rustls(#[from] rustls::Error),
}

impl Settings {
    /// The bytes of its certificates and keys.
    fn size(&self) -> usize {
        let identity = self.identity.iter().flat_map(|(chain, key)| [chain, key]);
        self.authorities.iter().chain(identity).map(Vec::len).sum()
    }

    /// Which servers it accepts; `None`: those that the container accepts.
    pub(crate) fn trust(&self) -> Result<Option<Trust>, TlsConfigError> {
        if self.size() > MAX_BYTES {
            return Err(TlsConfigError::TooLarge);
        }
        if self.insecure {
            return Ok(Some(Trust::Any));
        }
        let authorities = self.authorities.as_deref().map(Authorities::from_pem).transpose()?;
        Ok(authorities.map(|authorities| Trust::Private(authorities.into(), ServerNames::Own)))
    }

    /// The configuration that accepts each server whose certificate one of its CAs has signed.
    pub(crate) fn config_for_any_name(&self) -> Result<ClientConfig, TlsConfigError> {
        match self.trust()? {
            Some(Trust::Private(authorities, _)) => {
                self.config(Trust::Private(authorities, ServerNames::Any))
            }
            Some(trust) => self.config(trust),
            None => Err(TlsConfigError::AnyNameWithoutCa),
        }
    }

    /// The configuration with the other settings; an error names the one that is invalid.
    pub(crate) fn config(&self, trust: Trust) -> Result<ClientConfig, TlsConfigError> {
        if self.alpn.as_ref().is_some_and(|name| !(1..=255).contains(&name.len())) {
            return Err(TlsConfigError::InvalidAlpn);
        }
        let identity = self.identity.as_ref().map(|(chain, key)| ClientIdentity::from_pem(chain, key));
        let identity = identity.transpose()?;
        let mut config = client_config(trust, identity)?;
        if let Some(name) = &self.alpn {
            config.alpn_protocols.push(name.clone().into_bytes());
        }
        Ok(config)
    }
}
