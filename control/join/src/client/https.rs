//! HTTPS to a server, one request a connection. How the server proves itself is the caller's choice.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, Uri};
use http_body_util::Full;
use hyper::body::Incoming;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use sampan_api::status::Status;
use sampan_http::BoxedStream;
use sampan_http::client::Http1;
use sampan_http::connect::{Origin, Scheme};
use sampan_http::fallback::{Failures, direct_first};
use sampan_http::proxy::{Proxies, Proxy};
use sampan_pki::{Identity, MachineRole};
use sampan_util::error::chain;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::JoinError;
use crate::RefusalCause;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest answer that is read whole.
const MAX_ANSWER: u64 = 16 << 20;
const PORT: u16 = 6443;

/// How a server proves that it is one.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ServerVerification<'a> {
    /// Not at all: the caller checks the answer by other means.
    None,
    /// Its certificate is signed by one of these authorities (PEM), which sign nothing but servers.
    /// Names and dates do not matter: the machine's clock may be wrong, and the address any.
    Authority(&'a str),
    /// The same, and the certificate carries the name that is asked for and is in date.
    AuthorityAndName(&'a str),
}

/// A connection, and the proxy through which it leads.
type Connection<'a> = (Http1, Option<&'a Proxy>);

/// A server's address with the way to speak to it.
pub(crate) struct Https {
    url: String,
    host: String,
    port: u16,
    tls: Arc<ClientConfig>,
    proxies: Proxies,
}

impl Https {
    /// `url` is `https://HOST[:PORT]`; `identity` is shown to the server where it is given.
    pub(crate) fn new(
        url: &str,
        proof: ServerVerification<'_>,
        identity: Option<&Identity>,
    ) -> Result<Self, JoinError> {
        let bad = || JoinError::Address(url.to_owned());
        let uri: Uri = url.trim_end_matches('/').parse().map_err(|_| bad())?;
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        if uri.scheme_str() != Some("https") || path != "/" {
            return Err(bad());
        }
        let authority =
            uri.authority().filter(|authority| !authority.as_str().contains('@')).ok_or_else(bad)?;
        let host = authority.host().trim_start_matches('[').trim_end_matches(']').to_owned();
        let port = match authority.port() {
            None if authority.as_str() != authority.host() => return Err(bad()),
            None => PORT,
            Some(port) => port.as_u16(),
        };
        let tls = Arc::new(tls(proof, identity)?);
        Ok(Self { url: url.trim_end_matches('/').to_owned(), host, port, tls, proxies: Proxies::default() })
    }

    /// Lets a machine with these roles fall back to the proxy of its environment. A server never does: it must reach the
    /// others directly.
    pub(crate) fn for_roles(mut self, roles: &[MachineRole]) -> Self {
        if !roles.contains(&MachineRole::Server) {
            self.proxies = Proxies::from_environment();
        }
        self
    }

    /// A request with a JSON body, or none; the answer, which is JSON.
    pub(crate) async fn json<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<&(impl Serialize + Sync)>,
    ) -> Result<T, JoinError> {
        let body = match body {
            None => Bytes::new(),
            Some(body) => {
                serde_json::to_vec(body).map_err(|error| self.invalid_response(error.to_string()))?.into()
            }
        };
        let response = self.send(method, path, body).await?;
        let bytes = self.read(response).await?;
        serde_json::from_slice(&bytes).map_err(|error| self.invalid_response(error.to_string()))
    }

    /// A request; the answer, if it is a good one, with its body still to be read.
    pub(crate) async fn send(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Response<Incoming>, JoinError> {
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(http::header::HOST, format!("{host}:{}", self.port))
            .header(http::header::CONTENT_TYPE, "application/json")
            .body(sampan_http::body(Full::new(body)))
            .map_err(|error| self.unreachable(error))?;
        let (mut sender, proxy) = Box::pin(self.connect()).await?;
        let response = timeout(RESPONSE_TIMEOUT, sender.send_request(request))
            .await
            .map_err(|_| self.unreachable(format!("no response within {} s", RESPONSE_TIMEOUT.as_secs())))?
            .map_err(|error| self.unreachable(error))?;
        if response.status().is_success() {
            return Ok(response);
        }
        let code = response.status().as_u16();
        let bytes = self.read(response).await?;
        let status = match serde_json::from_slice::<Status>(&bytes) {
            Ok(status) if !status.message.is_empty() => status,
            _ => {
                // A proxy that cannot verify the server responds with an error page of its own.
                let cause = proxy.map(|proxy| format!("; if the address is right, {}", proxy.interception()));
                return Err(self.invalid_response(format!("HTTP status {code}{}", cause.unwrap_or_default())));
            }
        };
        Err(JoinError::Refused { code, cause: RefusalCause::of(&status), message: status.message })
    }

    /// Opens a connection; returns the proxy too, if it leads through one.
    async fn connect(&self) -> Result<Connection<'_>, JoinError> {
        let server = Origin { scheme: Scheme::Https, host: self.host.to_ascii_lowercase(), port: self.port };
        if matches!(self.proxies.of(&server), Ok(None)) {
            return self.directly().await;
        }
        let opened = direct_first(|| Box::pin(self.directly()), Box::pin(self.through_proxy(&server))).await;
        opened.map_err(|Failures { direct, proxied }| match (direct, proxied) {
            (JoinError::Unreachable { source: direct, .. }, JoinError::Unreachable { source, .. }) => {
                self.unreachable(format!("{}; without the proxy: {}", chain(&*source), chain(&*direct)))
            }
            (JoinError::Unreachable { .. }, error) | (error, _) => error,
        })
    }

    async fn through_proxy(&self, server: &Origin) -> Result<Connection<'_>, JoinError> {
        let proxy = self.proxies.of(server).map_err(|error| self.unreachable(error))?;
        let proxy = proxy.ok_or_else(|| self.unreachable("it has no proxy"))?;
        let stream = proxy.connect(server, CONNECT_TIMEOUT).await.map_err(|error| self.unreachable(error))?;
        let why = match timeout(CONNECT_TIMEOUT, self.secure(stream)).await {
            Ok(Ok(sender)) => return Ok((sender, Some(proxy))),
            Ok(Err(JoinError::NotProven { server, source })) => {
                let source = format!("{} ({source})", proxy.interception()).into();
                return Err(JoinError::NotProven { server, source });
            }
            Ok(Err(JoinError::Unreachable { source, .. })) => chain(&*source),
            Ok(Err(error)) => return Err(error),
            Err(_) => "timed out".to_owned(),
        };
        Err(self.unreachable(format!(
            "the TLS handshake failed: {why}; unless the server is down, {}",
            proxy.interception()
        )))
    }

    async fn directly(&self) -> Result<Connection<'_>, JoinError> {
        let opened = timeout(CONNECT_TIMEOUT, async {
            let stream = self.tcp().await?;
            self.secure(stream).await
        })
        .await;
        let late = |_| self.unreachable(format!("no connection within {} s", CONNECT_TIMEOUT.as_secs()));
        Ok((opened.map_err(late)??, None))
    }

    async fn tcp(&self) -> Result<BoxedStream, JoinError> {
        let addresses: Vec<SocketAddr> = match tokio::net::lookup_host((self.host.as_str(), self.port)).await
        {
            Ok(addresses) => addresses.collect(),
            Err(error) => {
                return Err(self.unreachable(format!(
                    "failed to resolve the host name {:?} ({error}); correct it, or name the server by its address",
                    self.host
                )));
            }
        };
        let stream =
            TcpStream::connect(addresses.as_slice()).await.map_err(|error| self.unreachable(error))?;
        Ok(Box::new(stream))
    }

    async fn secure(&self, stream: BoxedStream) -> Result<Http1, JoinError> {
        // A name that TLS cannot send to a server (an underscore) need not be sent.
        let name = ServerName::try_from(self.host.clone())
            .or_else(|_| ServerName::try_from("kubernetes".to_owned()))
            .map_err(|_| JoinError::Address(self.url.clone()))?;
        let stream = TlsConnector::from(Arc::clone(&self.tls)).connect(name, stream).await;
        let stream = stream.map_err(|error| self.not_proven(error))?;
        let (sender, connection) =
            sampan_http::client::http1(Box::new(stream)).await.map_err(|error| self.unreachable(error))?;
        sampan_util::spawn(connection);
        Ok(sender)
    }

    async fn read(&self, response: Response<Incoming>) -> Result<Bytes, JoinError> {
        let body =
            timeout(RESPONSE_TIMEOUT, sampan_util::bounded::collect(response.into_body(), MAX_ANSWER)).await;
        match body {
            Ok(Ok(body)) => Ok(body),
            Ok(Err(source)) => {
                Err(JoinError::Unreachable { server: self.url.clone(), source: source.into() })
            }
            Err(_) => Err(self.unreachable("timed out reading the response".to_owned())),
        }
    }

    /// TLS failed: because of the certificate, or of the network.
    fn not_proven(&self, error: std::io::Error) -> JoinError {
        let about_certificate = error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<Error>())
            .is_some_and(|inner| matches!(inner, Error::InvalidCertificate(_)));
        match about_certificate {
            true => JoinError::NotProven { server: self.url.clone(), source: error.into() },
            false => self.unreachable(error),
        }
    }

    fn unreachable(&self, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> JoinError {
        JoinError::Unreachable { server: self.url.clone(), source: source.into() }
    }

    pub(crate) fn invalid_response(&self, what: String) -> JoinError {
        JoinError::Answer { server: self.url.clone(), what }
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }
}

fn tls(proof: ServerVerification<'_>, identity: Option<&Identity>) -> Result<ClientConfig, JoinError> {
    let provider = Arc::new(sampan_http::tls::provider());
    let builder =
        ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions()?;
    let builder = match proof {
        ServerVerification::AuthorityAndName(pem) => builder.with_root_certificates(roots(pem)?),
        ServerVerification::Authority(pem) => {
            let verifier = Pinned { roots: Some(roots(pem)?), provider };
            builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
        }
        ServerVerification::None => {
            let verifier = Pinned { roots: None, provider };
            builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
        }
    };
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some(identity) => {
            let bad = |what: &str| JoinError::Kubeconfig(format!("has an invalid {what}"));
            let chain = CertificateDer::pem_slice_iter(identity.certificate_pem.as_bytes())
                .collect::<Result<Vec<_>, _>>()
                .map_err(|_| bad("client certificate"))?;
            let key =
                PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes()).map_err(|_| bad("client key"))?;
            builder.with_client_auth_cert(chain, key)?
        }
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

fn roots(pem: &str) -> Result<RootCertStore, JoinError> {
    let mut roots = RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        let root =
            root.map_err(|error| JoinError::Kubeconfig(format!("has an invalid CA certificate: {error}")))?;
        roots.add(root)?;
    }
    Ok(roots)
}

/// Accepts servers whose certificate one of the authorities signed, or any at all.
#[derive(Debug)]
struct Pinned {
    roots: Option<RootCertStore>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(roots) = &self.roots {
            let certificate = ParsedCertificate::try_from(end_entity)?;
            rustls::client::verify_server_cert_signed_by_trust_anchor(
                &certificate,
                roots,
                intermediates,
                within(end_entity, now)?,
                self.provider.signature_verification_algorithms.all,
            )?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// The time that is nearest to `now` at which a certificate is in date.
fn within(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<UnixTime, Error> {
    let (_, parsed) = X509Certificate::from_der(certificate)
        .map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))?;
    let second = |timestamp: i64| u64::try_from(timestamp).unwrap_or_default();
    let (from, to) =
        (second(parsed.validity().not_before.timestamp()), second(parsed.validity().not_after.timestamp()));
    let time = now.as_secs().clamp(from, to.max(from));
    Ok(UnixTime::since_unix_epoch(Duration::from_secs(time)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_does_not_make_a_certificate_bad() {
        use sampan_pki::{Pki, ServingNames};
        let pki = Pki::in_memory(ServingNames::new([], [])).unwrap();
        let der = CertificateDer::from_pem_slice(pki.admin().certificate_pem.as_bytes()).unwrap();
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let now = UnixTime::now();
        assert_eq!(within(&der, now).unwrap(), now);
        // A clock that starts in 1970, and one a century ahead.
        assert_eq!(within(&der, at(0)).unwrap(), at(0));
        let end = pki.life().as_secs().unsigned_abs() + now.as_secs();
        let late = within(&der, at(now.as_secs() + 100 * 365 * 86_400)).unwrap();
        assert!(late.as_secs().abs_diff(end) < 60);
    }

    #[test]
    fn servers_are_https_with_a_host_and_perhaps_a_port() {
        let parse = |url: &str| {
            Https::new(url, ServerVerification::None, None)
                .map(|https| (https.host, https.port))
                .map_err(|e| e.to_string())
        };
        assert_eq!(parse("https://10.0.0.1"), Ok(("10.0.0.1".into(), 6443)));
        assert_eq!(parse("https://[2001:db8::1]:7443/"), Ok(("2001:db8::1".into(), 7443)));
        assert_eq!(parse("https://server.example:443"), Ok(("server.example".into(), 443)));
        for bad in
            ["", "10.0.0.1", "http://10.0.0.1", "https://", "https://h/path", "https://u@h", "https://h:x"]
        {
            assert_eq!(
                parse(bad),
                Err(format!("invalid server address {bad:?}: expected https://HOST:6443"))
            );
        }
    }
}
