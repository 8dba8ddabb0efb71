//! The public keys of an OpenID Connect issuer, found through its discovery document.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::header::{ACCEPT, HOST};
use http::{Request, Uri};
use http_body_util::{BodyExt, Limited};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use sampan_util::error;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio_rustls::TlsConnector;

use crate::body::Body;
use crate::http1;
use crate::webhook::trusting;

/// The timeout for fetching the issuer's keys, and the maximum size of each response in bytes.
const TIMEOUT: Duration = Duration::from_secs(10);
const LONGEST: usize = 1 << 20;
/// The minimum time between two fetches of the keys, so that tokens with invented key ids do not cause a request
/// each.
const AGAIN: Duration = Duration::from_secs(10);

/// The issuer's keys, cached with the time at which they were fetched.
pub(super) struct Keys {
    issuer: String,
    trust: Arc<ClientConfig>,
    known: Mutex<Option<(Instant, Vec<Value>)>>,
}

impl Keys {
    pub(super) fn new(issuer: &str, authorities: Option<&Path>) -> Result<Self, String> {
        let is_https = issuer.parse::<Uri>().is_ok_and(|url| url.scheme_str() == Some("https"));
        if !is_https {
            return Err(format!("the issuer {issuer:?} is not an https URL"));
        }
        let pem = authorities.map(sampan_util::text::read_pem).transpose();
        let pem = pem.map_err(|error| format!("failed to read the CA file: {error}"))?;
        Ok(Self { issuer: issuer.to_owned(), trust: trusting(pem.as_deref())?, known: Mutex::default() })
    }

    /// The key with this id. For a token without a key id, the issuer's key if it has only one.
    pub(super) async fn find(&self, id: Option<&str>) -> Result<Value, String> {
        let mut known = self.known.lock().await;
        let pick = |keys: &[Value]| match id {
            Some(id) => keys.iter().find(|key| key.get("kid").is_some_and(|known| known == id)).cloned(),
            None => keys.first().filter(|_| keys.len() == 1).cloned(),
        };
        if let Some((asked, keys)) = &*known {
            match pick(keys) {
                Some(key) => return Ok(key),
                None if asked.elapsed() < AGAIN => return Err(format!("the issuer has no key {id:?}")),
                None => {}
            }
        }
        let keys = tokio::time::timeout(TIMEOUT, self.fetch()).await;
        let keys = keys.unwrap_or_else(|_| Err("the request timed out".to_owned()));
        let keys =
            keys.map_err(|why| format!("failed to fetch the signing keys of {}: {why}", self.issuer))?;
        let found = pick(&keys);
        *known = Some((Instant::now(), keys));
        found.ok_or_else(|| format!("the issuer has no key {id:?}"))
    }

    async fn fetch(&self) -> Result<Vec<Value>, String> {
        let root = self.issuer.trim_end_matches('/');
        let document = self.get(&format!("{root}/.well-known/openid-configuration")).await?;
        let text = |name: &str| document.get(name).and_then(Value::as_str).unwrap_or_default();
        if text("issuer") != self.issuer {
            return Err(format!("the discovery document names a different issuer: {:?}", text("issuer")));
        }
        let keys = self.get(text("jwks_uri")).await?;
        keys.get("keys")
            .and_then(Value::as_array)
            .cloned()
            .ok_or_else(|| "the JWKS response lists no keys".to_owned())
    }

    async fn get(&self, url: &str) -> Result<Value, String> {
        let url: Uri = url.parse().map_err(|_| format!("invalid URL {url:?}"))?;
        let host = url.host().filter(|_| url.scheme_str() == Some("https"));
        let host =
            host.ok_or_else(|| format!("{url} is not an https URL"))?.trim_matches(['[', ']']).to_owned();
        let port = url.port_u16().unwrap_or(443);
        let connection =
            TcpStream::connect((host.as_str(), port)).await.map_err(|error| error.to_string())?;
        let name = ServerName::try_from(host.clone()).map_err(|error| error.to_string())?;
        let connection = TlsConnector::from(Arc::clone(&self.trust)).connect(name, connection).await;
        let connection = connection.map_err(|error| error::chain(&error))?;
        let request = Request::get(url.path_and_query().map_or("/", |path| path.as_str()))
            .header(HOST, format!("{host}:{port}"))
            .header(ACCEPT, "application/json")
            .body(Body::empty())
            .map_err(|error| error.to_string())?;
        let answer = http1::send(connection, request).await.map_err(|error| error::chain(&error))?;
        let status = answer.status();
        if !status.is_success() {
            return Err(format!("{url} responded with {status}"));
        }
        let body = Limited::new(answer.into_body(), LONGEST).collect().await;
        let body = body.map_err(|error| format!("failed to read the response body: {error}"))?.to_bytes();
        serde_json::from_slice(&body)
            .map_err(|error| format!("the response from {url} is not valid JSON: {error}"))
    }
}
