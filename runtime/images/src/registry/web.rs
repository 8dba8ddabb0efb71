//! Parts of one file on a web server, with the client, the settings and the retries of registries.
//!
//! Each part is a `Range` request. A server without ranges sends the whole file; that response is kept and read on for
//! later parts, so parts that are requested in order cost one pass.

use std::path::Path;

use async_trait::async_trait;
use bytes::Bytes;
use http::header::{CONTENT_RANGE, ETAG, HeaderName, IF_NONE_MATCH, RANGE};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use hyper::body::Incoming;
use parking_lot::Mutex;
use sampan_http::download::{body_offset, next_bytes};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use url::Url;

use super::config::{Endpoint, is_loopback};
use super::download::{self, BlobRequest, BlobSource, Part, Report};
use super::http::{Access, Http, Payload};
use super::session::Session;
use super::{Failure, Registry, TransferError, auth};

/// A client for one file.
pub struct WebFile {
    session: Session,
    /// A response with the whole file, as far as it is not read yet.
    kept: Mutex<Option<Cursor>>,
    etag: Mutex<Option<String>>,
}

/// A response that is being read.
struct Cursor {
    body: Incoming,
    /// Bytes that have come and are not used yet.
    unread: Bytes,
    /// The position of the first of these in the file.
    position: u64,
    is_whole_file: bool,
}

/// The blob at a position of the file.
struct Slice<'a>(&'a WebFile, u64);

impl Registry {
    /// A client for an `https://` address; `http://` is for this machine, or with [`Access::insecure`]. It sends no
    /// request yet.
    pub fn web_file(&self, address: &str, access: &Access) -> Result<WebFile, TransferError> {
        let refused = |why: &str| TransferError::Refused(format!("invalid web address: {why}"));
        let base = Url::parse(address).map_err(|error| refused(&error.to_string()))?;
        let is_allowed = match base.scheme() {
            "http" => access.insecure || is_loopback(&base),
            scheme => scheme == "https",
        };
        if !is_allowed {
            return Err(refused("expected https://; http:// needs a loopback address, or insecure"));
        }
        if !base.username().is_empty() || base.password().is_some() {
            return Err(refused("credentials belong into a Secret or registries.yaml"));
        }
        let http = self.http(access)?;
        let given = access.credentials.first();
        let credentials = given.cloned().or_else(|| http.registries().credentials(&base));
        let endpoint = Endpoint { base, repository: String::new(), mirrors: None, or_plain: false };
        let file = WebFile {
            session: Session::new(http, endpoint, credentials),
            kept: Mutex::default(),
            etag: Mutex::default(),
        };
        // Many web servers refuse a request without credentials with no challenge.
        if let Some(given) = given {
            let header = match given.identity_token.as_str() {
                "" => auth::basic(given),
                token => auth::sensitive(&format!("Bearer {token}")),
            };
            file.session.authorize(header.map_err(|failure| file.error(&failure))?);
        }
        Ok(file)
    }
}

impl WebFile {
    /// The `ETag` of the last response for the start of the file.
    #[must_use]
    pub fn etag(&self) -> Option<String> {
        self.etag.lock().clone()
    }

    /// Whether the file still has this `ETag`. The request is a `GET`, because a signed address may allow no other.
    pub async fn has_etag(&self, etag: &str) -> Result<bool, TransferError> {
        let response = self.get(0, 1, Some(etag)).await.map_err(|failure| self.error(&failure))?;
        Ok(response.status() == StatusCode::NOT_MODIFIED || header(&response, &ETAG) == Some(etag))
    }

    /// Drops a response that is kept, so that the next read sees the server's current file.
    pub fn rewind(&self) {
        *self.kept.lock() = None;
    }

    /// A small part of the file.
    pub async fn read(&self, offset: u64, size: u64) -> Result<Vec<u8>, TransferError> {
        let mut bytes: Vec<u8> = Vec::new();
        let copied = Box::pin(self.copy(offset, offset.saturating_add(size), &mut bytes, &|_| {})).await;
        copied.map(|()| bytes).map_err(|failure| self.error(&failure))
    }

    /// Downloads the blob at an offset, as [`super::Repository::download`] does.
    pub async fn download(
        &self,
        offset: u64,
        wanted: BlobRequest,
        parts: &Path,
        to: &Path,
    ) -> Result<(), TransferError> {
        let slice = Slice(self, offset);
        let fetched = download::fetch_or_restart(&slice, wanted, parts, to).await;
        fetched.map_err(|failure| self.error(&failure))
    }

    /// The error leaves out the address's query, which may be a secret.
    fn error(&self, failure: &Failure) -> TransferError {
        let endpoint = self.session.endpoint();
        let why = failure.to_string().replace("the registry", "the server").replace("repository", "file");
        failure.with_message(format!("{}{}: {why}", endpoint.host(), endpoint.base.path()))
    }

    async fn get(&self, from: u64, end: u64, unless: Option<&str>) -> Result<Response<Incoming>, Failure> {
        let mut headers = HeaderMap::new();
        let range = format!("bytes={from}-{}", end.saturating_sub(1));
        for (name, value) in [(RANGE, Some(range.as_str())), (IF_NONE_MATCH, unless)] {
            if let Some(value) = value.and_then(|value| HeaderValue::from_bytes(value.as_bytes()).ok()) {
                headers.insert(name, value);
            }
        }
        let url = self.session.endpoint().base.clone();
        Ok(Box::pin(self.session.send(Method::GET, url, &headers, &Payload::Empty)).await?.0)
    }

    /// A response that has the bytes from `from` to `end`.
    async fn open(&self, from: u64, end: u64) -> Result<Cursor, Failure> {
        let kept = self.kept.lock().take();
        if let Some(cursor) = kept.filter(|cursor| cursor.position <= from) {
            return Ok(cursor);
        }
        let response = self.get(from, end, None).await?;
        if from == 0 {
            *self.etag.lock() = header(&response, &ETAG).map(str::to_owned);
        }
        let range = header(&response, &CONTENT_RANGE).unwrap_or_default();
        let position = match (body_offset(&response, from), response.status()) {
            (Some(position), _) => position,
            (None, StatusCode::RANGE_NOT_SATISFIABLE) => {
                return Err(Failure::Unreachable(format!("the file ends before byte {from}")));
            }
            (None, other) => {
                return Err(Failure::Refused(format!(
                    "the server returned {other} with the range {range:?}"
                )));
            }
        };
        let is_whole_file = response.status() == StatusCode::OK;
        Ok(Cursor { body: response.into_body(), unread: Bytes::new(), position, is_whole_file })
    }

    /// Copies the bytes from `from` to `end`. `here` gets the position in the file.
    async fn copy(
        &self,
        from: u64,
        end: u64,
        to: &mut (dyn AsyncWrite + Send + Unpin),
        here: &Report<'_>,
    ) -> Result<(), Failure> {
        let mut cursor = self.open(from, end).await?;
        while cursor.position < end {
            if cursor.unread.is_empty() {
                let silence = self.session.http().timeouts().silence;
                let next = next_bytes(&mut cursor.body, silence).await;
                let next = next.map_err(|cause| download::interrupted(&cause, silence))?;
                let Some(next) = next else {
                    return Err(Failure::Unreachable(format!(
                        "the file ends early, at byte {}",
                        cursor.position
                    )));
                };
                cursor.unread = next;
            }
            let is_wanted = cursor.position >= from;
            let most = if is_wanted { end } else { from } - cursor.position;
            let length = cursor.unread.len().min(usize::try_from(most).unwrap_or(usize::MAX));
            let bytes = cursor.unread.split_to(length);
            cursor.position += length as u64;
            if is_wanted {
                to.write_all(&bytes).await.map_err(download::disk)?;
                here(cursor.position);
            }
        }
        *self.kept.lock() = Some(cursor).filter(|cursor| cursor.is_whole_file);
        Ok(())
    }
}

fn header<'a>(response: &'a Response<Incoming>, name: &HeaderName) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

#[async_trait]
impl BlobSource for Slice<'_> {
    fn client(&self) -> &Http {
        self.0.session.http()
    }

    async fn resume(&self, wanted: BlobRequest, part: &Part, here: &Report<'_>) -> Result<(), Failure> {
        let offset = self.1;
        let (from, end) = (offset.saturating_add(part.len()), offset.saturating_add(wanted.size));
        let mut file = part.open().await?;
        let report = move |position: u64| here(position - offset);
        let copied = self.0.copy(from, end, &mut file, &report).await;
        // This also writes the bytes that came before the connection broke.
        file.flush().await.map_err(download::disk)?;
        copied
    }
}
