//! One repository of a registry, for content other than the images that a node runs: bundles and signatures. Reads go
//! through the mirrors, as pulls do; writes go to the registry itself.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use http::header::{CONTENT_TYPE, LINK, LOCATION};
use http::{HeaderMap, HeaderValue, Method};
use sampan_cri::PullCredentials;
use sampan_util::error::chain;
use serde::Deserialize;

use super::config::Endpoint;
use super::download::{self, BlobRequest};
use super::http::{Access, Http, Payload, body};
use super::session::{Document, Session};
use super::{Failure, Registry};
use crate::{Digest, Reference};

/// The most tags, and the most pages of them, that are read.
const MAX_TAGS: usize = 50_000;
const MAX_PAGES: usize = 1_000;

/// Why content was not transferred. Each message names the host.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// The server does not respond or limits the rate, or the connection broke.
    #[error("{0}")]
    Unreachable(String),
    /// The server refuses the credentials.
    #[error("{0}")]
    Denied(String),
    /// The server does not have the content.
    #[error("{0}")]
    NotFound(String),
    /// The content differs from its digest or size.
    #[error("{0}")]
    Mismatch(String),
    /// The response, or the settings for the server, cannot be used.
    #[error("{0}")]
    Refused(String),
    /// The registry does not accept the content that was sent, such as a manifest with media types that it does not know.
    #[error("{0}")]
    Rejected(String),
    /// This machine's disk has no space for the content.
    #[error("{0}")]
    DiskFull(String),
    /// A file of this machine cannot be read or written.
    #[error("{0}")]
    Disk(String),
}

impl Failure {
    /// The public error of the same kind.
    pub(super) fn with_message(&self, why: String) -> TransferError {
        match self {
            Self::Unreachable(_) | Self::RateLimited(_) => TransferError::Unreachable(why),
            Self::Denied(_) => TransferError::Denied(why),
            Self::NotFound => TransferError::NotFound(why),
            Self::Mismatch(_) => TransferError::Mismatch(why),
            Self::NoTls | Self::Refused(_) | Self::Unsupported(_) => TransferError::Refused(why),
            Self::Rejected(_) => TransferError::Rejected(why),
            Self::DiskFull(_) => TransferError::DiskFull(why),
            Self::Disk(_) => TransferError::Disk(why),
        }
    }
}

/// A client for one repository.
pub struct Repository {
    /// One for each endpoint and each pair of credentials for it.
    sessions: Vec<Session>,
    /// The session that has worked last, which is tried first.
    preferred: AtomicUsize,
}

/// The failures of a request at several sessions.
#[derive(Default)]
struct Failures {
    /// The one that decides the kind of the error, and its session: the last is the registry itself.
    deciding: Option<(usize, Failure)>,
    messages: Vec<String>,
}

impl Failures {
    /// Records a failure, and returns whether another session may succeed.
    fn record(&mut self, index: usize, session: &Session, failure: Failure) -> bool {
        let Endpoint { repository, .. } = session.endpoint();
        self.messages.push(format!("{}/{repository}: {failure}", session.endpoint().host()));
        let is_local = matches!(failure, Failure::Disk(_) | Failure::DiskFull(_));
        let decides = match &self.deciding {
            // Other credentials have got further.
            Some((_, Failure::NotFound | Failure::Rejected(_))) if matches!(failure, Failure::Denied(_)) => {
                false
            }
            Some((earlier, _)) => is_local || index > *earlier,
            None => true,
        };
        if decides {
            self.deciding = Some((index, failure));
        }
        !is_local
    }

    fn into_error(mut self) -> TransferError {
        self.messages.dedup();
        self.deciding.map_or(Failure::NotFound, |(_, failure)| failure).with_message(self.messages.join("; "))
    }
}

/// Makes a request with each session in turn, until one succeeds.
macro_rules! with_any_session {
    ($repository:expr, |$session:ident| $request:expr) => {{
        let mut failures = Failures::default();
        for (index, $session) in $repository.in_order() {
            match Box::pin($request).await {
                Ok(done) => {
                    $repository.preferred.store(index, Ordering::Relaxed);
                    return Ok(done);
                }
                Err(failure) => {
                    if !failures.record(index, $session, failure) {
                        break;
                    }
                }
            }
        }
        Err(failures.into_error())
    }};
}

impl Registry {
    /// A client with the current `registries.yaml`.
    pub(super) fn http(&self, access: &Access) -> Result<Arc<Http>, TransferError> {
        let registries = (self.read)().map_err(|error| TransferError::Refused(chain(&error)))?;
        Ok(Arc::new(Http::new(registries, self, access.clone())))
    }

    /// A client that reads from the repository of a reference, and from its mirrors. It sends no request yet.
    pub fn repository(&self, reference: &Reference, access: &Access) -> Result<Repository, TransferError> {
        let http = self.http(access)?;
        let endpoints =
            http.registries().endpoints(reference).map_err(|error| TransferError::Refused(chain(&error)))?;
        Ok(Repository::new(&http, endpoints, access))
    }

    /// A client for the repository itself, without its mirrors, whose tokens may push.
    pub fn writable_repository(
        &self,
        reference: &Reference,
        access: &Access,
    ) -> Result<Repository, TransferError> {
        let http = self.http(access)?;
        let mut endpoints =
            http.registries().endpoints(reference).map_err(|error| TransferError::Refused(chain(&error)))?;
        endpoints.retain(|endpoint| endpoint.mirrors.is_none());
        let mut repository = Repository::new(&http, endpoints, access);
        repository.sessions.iter_mut().for_each(Session::prepare_for_push);
        Ok(repository)
    }
}

impl Repository {
    pub(super) fn new(http: &Arc<Http>, endpoints: Vec<Endpoint>, access: &Access) -> Self {
        let mut sessions = Vec::new();
        for mut endpoint in endpoints {
            let mut all: Vec<Option<PullCredentials>> = Vec::new();
            if endpoint.mirrors.is_none() {
                endpoint.or_plain |= access.insecure;
                all.extend(access.credentials.iter().cloned().map(Some));
            }
            let configured = http.registries().credentials(&endpoint.base);
            if configured.is_some() || all.is_empty() {
                all.push(configured);
            }
            sessions.extend(all.into_iter().map(|one| Session::new(http.clone(), endpoint.clone(), one)));
        }
        Self { sessions, preferred: AtomicUsize::new(0) }
    }

    fn in_order(&self) -> Vec<(usize, &Session)> {
        let preferred = self.preferred.load(Ordering::Relaxed);
        let mut all: Vec<_> = self.sessions.iter().enumerate().collect();
        all.sort_by_key(|(index, _)| *index != preferred);
        all
    }

    /// The digest that a tag refers to; most registries tell it without sending the manifest.
    pub async fn digest(&self, tag: &str) -> Result<Digest, TransferError> {
        with_any_session!(self, |session| digest(session, tag))
    }

    /// The manifest or index for a tag or digest.
    pub async fn manifest(&self, name: &str) -> Result<Document, TransferError> {
        with_any_session!(self, |session| session.manifest(name))
    }

    /// The index of the manifests that refer to another one, from registries with the referrers API.
    pub(super) async fn referrers(&self, digest: &Digest) -> Result<Bytes, TransferError> {
        with_any_session!(self, |session| referrers(session, digest))
    }

    /// All tags.
    pub async fn tags(&self) -> Result<Vec<String>, TransferError> {
        with_any_session!(self, |session| tags(session))
    }

    /// A blob of at most 4 MiB.
    pub async fn read(&self, wanted: BlobRequest) -> Result<Vec<u8>, TransferError> {
        with_any_session!(self, |session| read(session, wanted))
    }

    /// Downloads a blob to the file `to`, which appears only with the right content. What has come so far is in `to` with
    /// the extension `part` or in the directory `parts`, and the next call continues from there.
    pub async fn download(&self, wanted: BlobRequest, parts: &Path, to: &Path) -> Result<(), TransferError> {
        with_any_session!(self, |session| download::fetch_or_restart(session, wanted, parts, to))
    }

    /// Uploads a blob unless the repository has it, and returns whether it did.
    pub async fn upload(&self, digest: &Digest, payload: &Payload) -> Result<bool, TransferError> {
        with_any_session!(self, |session| upload(session, digest, payload))
    }

    /// Stores a manifest under a tag.
    pub async fn put_manifest(&self, tag: &str, media_type: &str, bytes: &[u8]) -> Result<(), TransferError> {
        let headers = content_type(media_type);
        let (path, payload) = (format!("manifests/{tag}"), Payload::Bytes(Bytes::copy_from_slice(bytes)));
        with_any_session!(self, |session| put(session, &path, &headers, &payload))
    }
}

fn content_type(media_type: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if let Ok(value) = HeaderValue::from_bytes(media_type.as_bytes()) {
        headers.insert(CONTENT_TYPE, value);
    }
    headers
}

async fn put(session: &Session, path: &str, headers: &HeaderMap, payload: &Payload) -> Result<(), Failure> {
    session.send(Method::PUT, session.url(path), headers, payload).await.map(drop)
}

async fn digest(session: &Session, tag: &str) -> Result<Digest, Failure> {
    match session.digest(tag).await? {
        Some(digest) => Ok(digest),
        None => Ok(session.manifest(tag).await?.digest),
    }
}

async fn referrers(session: &Session, digest: &Digest) -> Result<Bytes, Failure> {
    let response = session.request(Method::GET, &format!("referrers/{digest}"), &HeaderMap::new()).await?;
    body(response, session.http().timeouts()).await
}

async fn read(session: &Session, wanted: BlobRequest) -> Result<Vec<u8>, Failure> {
    let response = session.blob(&wanted.digest, 0).await?;
    let bytes = body(response, session.http().timeouts()).await?;
    let found = Digest::of(&bytes);
    if found != wanted.digest {
        return Err(Failure::Mismatch(format!("the blob {} has the content of {found}", wanted.digest)));
    }
    Ok(bytes.into())
}

async fn tags(session: &Session) -> Result<Vec<String>, Failure> {
    #[derive(Deserialize)]
    struct Page {
        tags: Option<Vec<String>>,
    }
    let (mut url, mut all) = (session.url("tags/list"), Vec::new());
    for _ in 0..MAX_PAGES {
        let (response, from) = session.send(Method::GET, url, &HeaderMap::new(), &Payload::Empty).await?;
        let next = next_page(response.headers()).and_then(|link| from.join(link).ok());
        let bytes = body(response, session.http().timeouts()).await?;
        let page: Page = serde_json::from_slice(&bytes)
            .map_err(|error| Failure::Refused(format!("invalid list of tags: {error}")))?;
        all.extend(page.tags.unwrap_or_default());
        match next {
            None => return Ok(all),
            Some(_) if all.len() > MAX_TAGS => break,
            Some(next) => url = next,
        }
    }
    Err(Failure::Refused(format!(
        "the repository has more than {MAX_TAGS} tags, or {MAX_PAGES} pages of them"
    )))
}

/// The address in `Link: <…>; rel="next"`.
fn next_page(headers: &HeaderMap) -> Option<&str> {
    let mut links = headers.get(LINK)?.to_str().ok()?.split('<').filter_map(|link| link.split_once('>'));
    links.find(|(_, parameters)| parameters.contains("next")).map(|(address, _)| address)
}

/// Uploads in one request, which every registry supports.
async fn upload(session: &Session, digest: &Digest, payload: &Payload) -> Result<bool, Failure> {
    let none = HeaderMap::new();
    match session.request(Method::HEAD, &format!("blobs/{digest}"), &none).await {
        Ok(_) => return Ok(false),
        // A repository that does not exist yet may be refused to readers.
        Err(Failure::NotFound | Failure::Denied(_) | Failure::Refused(_)) => {}
        Err(other) => return Err(other),
    }
    let empty = Payload::Bytes(Bytes::new());
    let (begun, from) = session.send(Method::POST, session.url("blobs/uploads/"), &none, &empty).await?;
    let location = begun.into_parts().0.headers.remove(LOCATION);
    let url = location.and_then(|location| from.join(location.to_str().ok()?).ok());
    let mut url =
        url.ok_or_else(|| Failure::Refused("the registry names no address for the upload".to_owned()))?;
    url.query_pairs_mut().append_pair("digest", &digest.to_string());
    session.send(Method::PUT, url, &content_type("application/octet-stream"), payload).await?;
    Ok(true)
}
