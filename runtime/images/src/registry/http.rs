//! Requests to registries: HTTP/1.1 with or without TLS, with the CAs and client certificates
//! that `registries.yaml` has for a host. A client exists as long as one image is fetched.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::USER_AGENT;
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use parking_lot::Mutex;
use sampan_http::tls::AnyCertificate;
use sampan_util::error::chain;
use tokio_rustls::rustls::crypto;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore};
use url::Url;

use super::config::{Registries, Tls, host_of};
use super::proxy::{Dial, Proxies};
use super::{Failure, Timeouts};
use crate::import;

type HttpClient = Client<HttpsConnector<Dial>, Full<Bytes>>;

/// The HTTP client.
pub(super) struct Http {
    registries: Registries,
    timeouts: Timeouts,
    proxies: Proxies,
    clients: Mutex<HashMap<String, HttpClient>>,
}

impl Http {
    pub(super) fn new(registries: Registries, timeouts: Timeouts) -> Self {
        Self { registries, timeouts, proxies: Proxies::from_environment(), clients: Mutex::default() }
    }

    pub(super) fn registries(&self) -> &Registries {
        &self.registries
    }

    /// The time limits for registries.
    pub(super) fn timeouts(&self) -> Timeouts {
        self.timeouts
    }

    /// Sends a request; returns when the response's headers have come.
    pub(super) async fn send(
        &self,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, Failure> {
        let agent = HeaderValue::from_static(concat!("sampan/", env!("CARGO_PKG_VERSION")));
        request.headers_mut().insert(USER_AGENT, agent);
        let address =
            Url::parse(&request.uri().to_string()).map_err(|error| Failure::Refused(error.to_string()))?;
        let client = self.client(&host_of(&address))?;
        match tokio::time::timeout(self.timeouts.answer, client.request(request)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) if no_tls(&error) => Err(Failure::NoTls),
            Ok(Err(error)) => Err(Failure::Unreachable(reason(&error))),
            Err(_) => {
                Err(Failure::Unreachable(format!("no response within {} s", self.timeouts.answer.as_secs())))
            }
        }
    }

    fn client(&self, host: &str) -> Result<HttpClient, Failure> {
        if let Some(client) = self.clients.lock().get(host) {
            return Ok(client.clone());
        }
        let tls = self.registries.host(host).map(|config| config.tls.clone()).unwrap_or_default();
        let tls = tls_config(&tls)
            .map_err(|why| Failure::Refused(format!("registries.yaml, tls of {host}: {why}")))?;
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_connect_timeout(Some(self.timeouts.connect));
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_or_http()
            .enable_http1()
            .wrap_connector(Dial::new(tcp, self.proxies.clone()));
        let client = Client::builder(TokioExecutor::new()).build(connector);
        self.clients.lock().insert(host.to_owned(), client.clone());
        Ok(client)
    }
}

/// Reads a whole response, which must not be larger than a document may be.
pub(super) async fn body(response: Response<Incoming>, timeouts: Timeouts) -> Result<Bytes, Failure> {
    let limit = usize::try_from(import::DOCUMENT).unwrap_or(usize::MAX);
    let whole = Limited::new(response.into_body(), limit).collect();
    match tokio::time::timeout(timeouts.answer, whole).await {
        Ok(Ok(whole)) => Ok(whole.to_bytes()),
        Ok(Err(error)) => Err(Failure::Unreachable(format!("the response is incomplete: {error}"))),
        Err(_) => Err(Failure::Unreachable("timed out reading the response".to_owned())),
    }
}

/// Why a request failed, without the name of the HTTP library.
fn reason(error: &(dyn std::error::Error + 'static)) -> String {
    chain(error.source().unwrap_or(error))
}

/// Whether the other side responded, but without TLS.
fn no_tls(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut next = Some(error);
    while let Some(error) = next {
        // `io::Error` does not return its inner error as its source.
        let inner = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
        let inner = inner.map(|inner| inner as &(dyn std::error::Error + 'static));
        if let Some(rustls::Error::InvalidMessage(_)) = inner.unwrap_or(error).downcast_ref::<rustls::Error>()
        {
            return true;
        }
        next = inner.or_else(|| error.source());
    }
    false
}

fn tls_config(tls: &Tls) -> Result<ClientConfig, String> {
    let provider = Arc::new(crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let builder = if tls.insecure_skip_verify {
        builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyCertificate(provider)))
    } else {
        builder.with_root_certificates(roots(tls.ca_file.as_deref())?)
    };
    match (&tls.cert_file, &tls.key_file) {
        (None, None) => Ok(builder.with_no_client_auth()),
        (Some(certificate), Some(key)) => {
            let chain = certificates(certificate)?;
            let key_text = read(key)?;
            let key = PrivateKeyDer::from_pem_slice(&key_text)
                .map_err(|error| format!("{}: {error}", key.display()))?;
            builder.with_client_auth_cert(chain, key).map_err(|error| error.to_string())
        }
        _ => Err("cert_file and key_file must be set together".to_owned()),
    }
}

/// The CAs that the machine trusts, and those in an additional file.
fn roots(own: Option<&Path>) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    for certificate in own.map(certificates).transpose()?.into_iter().flatten() {
        roots.add(certificate).map_err(|error| format!("ca_file: {error}"))?;
    }
    Ok(roots)
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = read(file)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    match found {
        Ok(found) if found.is_empty() => Err(format!("{} holds no certificate", file.display())),
        Ok(found) => Ok(found),
        Err(error) => Err(format!("{}: {error}", file.display())),
    }
}

/// Reads a PEM file; the error names it.
fn read(file: &Path) -> Result<Vec<u8>, String> {
    sampan_util::text::read_pem(file).map_err(|error| format!("{}: {error}", file.display()))
}

impl Default for Timeouts {
    fn default() -> Self {
        let answer = Duration::from_secs(60);
        Self { connect: Duration::from_secs(15), answer, silence: answer, pause: Duration::from_secs(1) }
    }
}
