//! Requests to registries: HTTP/1.1 with or without TLS, with the CAs and client certificates
//! that `registries.yaml` has for a host. A client exists as long as one image is fetched.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{CONTENT_LENGTH, LOCATION, USER_AGENT};
use http::{HeaderValue, Request, Response, StatusCode, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use sampan_cri::PullCredentials;
use sampan_http::BoxedStream;
use sampan_http::connect::{Connector, Origin};
use sampan_http::tls::{Authorities, ClientIdentity, Trust, client_config};
use sampan_meter::Meter;
use sampan_util::error::chain;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _};
use tokio_rustls::rustls::{self, ClientConfig};
use url::Url;

use super::config::{Registries, Tls, host_of};
use super::config_error::TlsConfigError;
use super::{Failure, Registry, Timeouts, counted};
use crate::import;

/// How many redirects of a request are followed.
pub(super) const REDIRECTS: usize = 5;

/// How many bytes of a file are read at a time for an upload.
const CHUNK: usize = 64 << 10;

type Body = UnsyncBoxBody<Bytes, io::Error>;
type HttpClient = Client<Dial, Body>;

/// The settings for one source, in addition to those in `registries.yaml`.
#[derive(Clone, Default)]
pub struct Access {
    /// Credentials, which are tried in turn before those in the file. For a web server only the first count, and an
    /// identity token is sent as a bearer token.
    pub credentials: Vec<PullCredentials>,
    /// Further CA certificates, in PEM.
    pub ca: Option<Vec<u8>>,
    /// A client certificate and its key, in PEM.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
    /// Whether a host other than this machine may be used without TLS.
    pub insecure: bool,
}

/// The body of a request. It can be sent more than once.
#[derive(Clone, Debug)]
pub enum Payload {
    /// None.
    Empty,
    /// Bytes in memory.
    Bytes(Bytes),
    /// A part of a file.
    File {
        /// The file.
        path: PathBuf,
        /// The position of the first byte.
        offset: u64,
        /// The number of bytes.
        size: u64,
    },
}

fn full(bytes: Full<Bytes>) -> Body {
    bytes.map_err(|never| -> io::Error { match never {} }).boxed_unsync()
}

/// A part of a file as a body. `moved` is set whenever the connection takes more of it.
async fn file_body(path: &Path, offset: u64, size: u64, moved: Arc<AtomicBool>) -> io::Result<Body> {
    let mut file = tokio::fs::File::open(path).await?;
    file.seek(io::SeekFrom::Start(offset)).await?;
    let chunks = futures::stream::try_unfold((file.take(size), moved), next_chunk);
    Ok(StreamBody::new(chunks).boxed_unsync())
}

type Upload = (tokio::io::Take<tokio::fs::File>, Arc<AtomicBool>);

async fn next_chunk((mut file, moved): Upload) -> io::Result<Option<(Frame<Bytes>, Upload)>> {
    let mut chunk = vec![0; CHUNK];
    let read = file.read(&mut chunk).await?;
    chunk.truncate(read);
    moved.store(true, Ordering::Relaxed);
    Ok((read > 0).then(|| (Frame::data(Bytes::from(chunk)), (file, moved))))
}

/// The HTTP client.
pub(super) struct Http {
    registries: Registries,
    timeouts: Timeouts,
    meter: Meter,
    access: Access,
    clients: Mutex<HashMap<url::Origin, HttpClient>>,
}

impl Http {
    pub(super) fn new(registries: Registries, client: &Registry, access: Access) -> Self {
        Self {
            registries,
            timeouts: client.timeouts,
            meter: client.meter.clone(),
            access,
            clients: Mutex::default(),
        }
    }

    pub(super) fn registries(&self) -> &Registries {
        &self.registries
    }

    pub(super) fn meter(&self) -> &Meter {
        &self.meter
    }

    /// The time limits for registries.
    pub(super) fn timeouts(&self) -> Timeouts {
        self.timeouts
    }

    /// Sends a request; returns when the response's headers have come.
    pub(super) async fn send(&self, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, Failure> {
        self.exchange(request.map(full), &AtomicBool::new(false)).await
    }

    /// Like [`Self::send`]. The time limit does not run while a file is being uploaded.
    pub(super) async fn send_payload(
        &self,
        mut request: Request<()>,
        payload: &Payload,
    ) -> Result<Response<Incoming>, Failure> {
        let moved = Arc::new(AtomicBool::new(false));
        let (body, size) = match payload {
            Payload::Empty => (full(Full::default()), None),
            Payload::Bytes(bytes) => (full(Full::new(bytes.clone())), Some(bytes.len() as u64)),
            Payload::File { path, offset, size } => {
                let body = file_body(path, *offset, *size, moved.clone()).await;
                (body.map_err(|error| Failure::Disk(format!("{}: {error}", path.display())))?, Some(*size))
            }
        };
        if let Some(size) = size {
            request.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(size));
        }
        self.exchange(request.map(|()| body), &moved).await
    }

    async fn exchange(
        &self,
        mut request: Request<Body>,
        moved: &AtomicBool,
    ) -> Result<Response<Incoming>, Failure> {
        let agent = HeaderValue::from_static(concat!("sampan/", env!("CARGO_PKG_VERSION")));
        request.headers_mut().insert(USER_AGENT, agent);
        let address =
            Url::parse(&request.uri().to_string()).map_err(|error| Failure::Refused(error.to_string()))?;
        let client = self.client(&address)?;
        let mut response = client.request(request);
        let outcome = loop {
            let outcome = tokio::time::timeout(self.timeouts.response, &mut response).await;
            if outcome.is_ok() || !moved.swap(false, Ordering::Relaxed) {
                break outcome;
            }
        };
        match outcome {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) if no_tls(&error) => Err(Failure::NoTls),
            Ok(Err(error)) => Err(Failure::Unreachable(reason(&error))),
            Err(_) => Err(Failure::Unreachable(format!(
                "no response within {} s",
                self.timeouts.response.as_secs()
            ))),
        }
    }

    fn client(&self, url: &Url) -> Result<HttpClient, Failure> {
        if let Some(client) = self.clients.lock().get(&url.origin()) {
            return Ok(client.clone());
        }
        let has_own = self.access.ca.is_some() || self.access.identity.is_some();
        let settings = if has_own { "the certificates" } else { "registries.yaml, tls" };
        let tls = tls_config(&self.registries.tls(url), &self.access).map_err(|error| {
            Failure::Refused(format!("{settings} of {}: {}", host_of(url), chain(&error)))
        })?;
        let dial = Dial(Connector::new(tls, self.timeouts.connect), self.meter.clone());
        let client: HttpClient = Client::builder(TokioExecutor::new()).build(dial);
        self.clients.lock().insert(url.origin(), client.clone());
        Ok(client)
    }
}

/// Opens the connections of hyper's client.
#[derive(Clone)]
struct Dial(Connector, Meter);

impl tower::Service<Uri> for Dial {
    type Response = TokioIo<BoxedStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let Self(connector, meter) = self.clone();
        Box::pin(async move {
            let origin =
                Origin::of(&url).ok_or_else(|| io::Error::other(format!("{url} is not an HTTP URL")))?;
            counted::connect(&connector, &origin, meter).await.map(TokioIo::new)
        })
    }
}

/// Reads a whole response, which must not be larger than a document may be.
pub(super) async fn body(response: Response<Incoming>, timeouts: Timeouts) -> Result<Bytes, Failure> {
    let whole = sampan_util::bounded::collect(response.into_body(), import::DOCUMENT);
    match tokio::time::timeout(timeouts.response, whole).await {
        Ok(Ok(whole)) => Ok(whole),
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
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        let inner = inner.map(|inner| inner as &(dyn std::error::Error + 'static));
        if let Some(rustls::Error::InvalidMessage(_)) = inner.unwrap_or(error).downcast_ref::<rustls::Error>()
        {
            return true;
        }
        next = inner.or_else(|| error.source());
    }
    false
}

fn tls_config(tls: &Tls, access: &Access) -> Result<ClientConfig, TlsConfigError> {
    let trust = if tls.insecure_skip_verify {
        Trust::Any
    } else {
        authorities(tls.ca_file.as_deref(), access)?.into()
    };
    if let Some((certificate, key)) = &access.identity {
        let identity = ClientIdentity::from_pem(certificate, key)?;
        return Ok(client_config(trust, Some(identity))?);
    }
    let identity = match (&tls.cert_file, &tls.key_file) {
        (None, None) => None,
        (Some(certificate), Some(key)) => {
            let identity = ClientIdentity::from_pem(&read(certificate)?, &read(key)?);
            Some(identity.map_err(|source| TlsConfigError::IdentityFiles {
                certificate: certificate.clone(),
                key: key.clone(),
                source,
            })?)
        }
        _ => return Err(TlsConfigError::IncompleteIdentity),
    };
    Ok(client_config(trust, identity)?)
}

/// The CAs that the machine trusts, and those in an additional file and of the source.
fn authorities(ca_file: Option<&Path>, access: &Access) -> Result<Authorities, TlsConfigError> {
    let mut authorities = Authorities::of_machine();
    if let Some(file) = ca_file {
        authorities
            .add_pem(&read(file)?)
            .map_err(|source| TlsConfigError::CaFile { path: file.to_owned(), source })?;
    }
    if let Some(pem) = &access.ca {
        authorities.add_pem(pem)?;
    }
    Ok(authorities)
}

/// Reads a PEM file; the error names it.
fn read(file: &Path) -> Result<Vec<u8>, TlsConfigError> {
    sampan_util::text::read_pem(file).map_err(|source| TlsConfigError::Read { path: file.to_owned(), source })
}

/// Where a response to a request for `url` redirects to; `None` if it is no redirect.
pub(super) fn redirect(url: &Url, response: &Response<Incoming>) -> Result<Option<Url>, Failure> {
    if !response.status().is_redirection() || response.status() == StatusCode::NOT_MODIFIED {
        return Ok(None);
    }
    let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
    let next = location.and_then(|location| url.join(location).ok());
    next.map(Some)
        .ok_or_else(|| Failure::Refused(format!("{} redirects without a valid location", host_of(url))))
}

impl Default for Timeouts {
    fn default() -> Self {
        let response = Duration::from_secs(60);
        Self { connect: Duration::from_secs(15), response, silence: response, pause: Duration::from_secs(1) }
    }
}
