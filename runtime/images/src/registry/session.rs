//! Requests to one registry for one image: authenticates, again when a token has
//! expired, and follows redirects.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use parking_lot::Mutex;
use sampan_cri::PullCredentials;
use serde::Deserialize;
use url::{Origin, Url};

use super::Failure;
use super::auth::{self, Intent};
use super::config::Endpoint;
use super::http::{Http, Payload, REDIRECTS, body, redirect};
use crate::Digest;
use crate::media_type;

/// The header with the digest of a manifest.
const CONTENT_DIGEST: &str = "docker-content-digest";
/// How often a request is repeated if the registry is overloaded.
const RETRIES: u32 = 3;
/// The longest pause that an overloaded registry may ask for, in seconds.
const LONGEST_PAUSE: u64 = 30;
/// How much of a registry's error message an error contains, in characters.
const MAX_MESSAGE: usize = 200;

/// A manifest or an index.
#[derive(Clone, Debug)]
pub struct Document {
    /// The digest of its content.
    pub digest: Digest,
    /// Its media type.
    pub media_type: String,
    /// Its content.
    pub bytes: Bytes,
}

/// One registry, one repository, one pair of credentials.
pub(super) struct Session {
    http: Arc<Http>,
    endpoint: Endpoint,
    credentials: Option<PullCredentials>,
    intent: Intent,
    /// The `Authorization` header for each host that has asked for one.
    authorization: Mutex<HashMap<Origin, HeaderValue>>,
    /// Whether the registry has responded without TLS, and may.
    is_plain: AtomicBool,
}

impl Session {
    pub(super) fn new(http: Arc<Http>, endpoint: Endpoint, credentials: Option<PullCredentials>) -> Self {
        Self {
            http,
            endpoint,
            credentials,
            intent: Intent::Pull,
            authorization: Mutex::default(),
            is_plain: AtomicBool::new(false),
        }
    }

    /// Makes the session ask for tokens that may push.
    pub(super) fn prepare_for_push(&mut self) {
        self.intent = Intent::Push;
    }

    /// The registry and the repository.
    pub(super) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Sends this `Authorization` header to the endpoint's own host without waiting for a challenge.
    pub(super) fn authorize(&self, header: HeaderValue) {
        self.authorization.lock().insert(self.endpoint.base.origin(), header);
    }

    /// The HTTP client.
    pub(super) fn http(&self) -> &Http {
        &self.http
    }

    /// The digest for a tag or digest, by a `HEAD` request, which Docker Hub does not count as a pull. `None` if the
    /// registry does not tell it, or refuses: only its response to `GET` says why.
    pub(super) async fn digest(&self, name: &str) -> Result<Option<Digest>, Failure> {
        let response = match self.request(Method::HEAD, &format!("manifests/{name}"), &accepted()).await {
            Ok(response) => response,
            Err(Failure::Denied(_) | Failure::NotFound | Failure::Refused(_)) => return Ok(None),
            Err(failure) => return Err(failure),
        };
        let header = response.headers().get(CONTENT_DIGEST).and_then(|value| value.to_str().ok());
        let stated = header.and_then(|digest| digest.parse::<Digest>().ok());
        Ok(stated.filter(|stated| name.parse::<Digest>().ok().is_none_or(|wanted| wanted == *stated)))
    }

    /// The manifest or index for a tag or digest.
    pub(super) async fn manifest(&self, name: &str) -> Result<Document, Failure> {
        let response = self.request(Method::GET, &format!("manifests/{name}"), &accepted()).await?;
        let header =
            response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).map(str::to_owned);
        let bytes = body(response, self.http.timeouts()).await?;
        let digest = Digest::of(&bytes);
        if name.parse::<Digest>().is_ok_and(|wanted| wanted != digest) {
            return Err(Failure::Refused(format!("the content of {name} has the digest {digest}")));
        }
        let media_type = document_type(header.as_deref().unwrap_or_default(), &bytes).ok_or_else(|| {
            let header = header.unwrap_or_default();
            Failure::Refused(format!(
                "the registry's response is not a manifest (its content type is {header:?})"
            ))
        })?;
        Ok(Document { digest, media_type, bytes })
    }

    /// A blob from byte `from` on.
    pub(super) async fn blob(&self, digest: &Digest, from: u64) -> Result<Response<Incoming>, Failure> {
        let headers = sampan_http::download::range_from(from);
        self.request(Method::GET, &format!("blobs/{digest}"), &headers).await
    }

    /// A request without a body for a path below the repository.
    pub(super) async fn request(
        &self,
        method: Method,
        path: &str,
        headers: &HeaderMap,
    ) -> Result<Response<Incoming>, Failure> {
        Ok(self.send(method, self.url(path), headers, &Payload::Empty).await?.0)
    }

    /// The URL of a path below the repository.
    pub(super) fn url(&self, path: &str) -> Url {
        let mut url = self.endpoint.base.clone();
        url.set_path(&format!("{}/{}/{path}", url.path().trim_end_matches('/'), self.endpoint.repository));
        if let Some(registry) = &self.endpoint.mirrors {
            // A mirror of several registries needs this to know which one is meant.
            url.query_pairs_mut().append_pair("ns", registry);
        }
        url
    }

    /// The URL without TLS, if it is the registry's and that has none.
    fn with_actual_scheme(&self, url: &Url) -> Url {
        let mut url = url.clone();
        if self.is_plain.load(Ordering::Relaxed) && url.origin() == self.endpoint.base.origin() {
            // The URL has a host, so its scheme can be changed to this one.
            let _ = url.set_scheme("http");
        }
        url
    }

    /// Sends a request until it is authorized and the registry has time for it. Returns a successful response and the URL
    /// that it came from.
    pub(super) async fn send(
        &self,
        method: Method,
        url: Url,
        headers: &HeaderMap,
        payload: &Payload,
    ) -> Result<(Response<Incoming>, Url), Failure> {
        let (mut challenged, mut tries) = (Vec::new(), 0);
        loop {
            let followed =
                Box::pin(self.follow(&method, self.with_actual_scheme(&url), headers, payload)).await;
            let (response, from) = match followed {
                Err(Failure::NoTls)
                    if self.endpoint.or_plain && !self.is_plain.swap(true, Ordering::Relaxed) =>
                {
                    continue;
                }
                other => other?,
            };
            let status = response.status();
            match status {
                StatusCode::NOT_MODIFIED | StatusCode::RANGE_NOT_SATISFIABLE => return Ok((response, from)),
                _ if status.is_success() => return Ok((response, from)),
                // This may also happen in the middle of a long pull, when a token expires.
                StatusCode::UNAUTHORIZED
                    if !challenged.contains(&from.origin()) && challenged.len() <= REDIRECTS =>
                {
                    challenged.push(from.origin());
                    let Some(challenge) = auth::challenge(response.headers()) else {
                        return Err(Failure::Denied(
                            "the registry requires authentication, but names no supported method".to_owned(),
                        ));
                    };
                    // The credentials are the registry's: a host to which it redirects gets an anonymous token.
                    let own = self.with_actual_scheme(&self.endpoint.base);
                    let is_own = from.origin() == own.origin();
                    let credentials = self.credentials.as_ref().filter(|_| is_own);
                    let intent = if is_own { self.intent } else { Intent::Pull };
                    let (repository, secure) =
                        ((self.endpoint.repository.as_str(), intent), own.scheme() == "https");
                    let answer =
                        auth::authorization(&self.http, &challenge, credentials, repository, secure).await?;
                    self.authorization.lock().insert(from.origin(), answer);
                }
                // A quota that lasts for hours is not waited for.
                StatusCode::TOO_MANY_REQUESTS
                    if retry_after(response.headers()).is_some_and(|seconds| seconds > LONGEST_PAUSE) =>
                {
                    return Err(self.refusal(response).await);
                }
                // After a server error for `HEAD`, it is the following `GET` that is repeated.
                StatusCode::TOO_MANY_REQUESTS
                | StatusCode::INTERNAL_SERVER_ERROR
                | StatusCode::BAD_GATEWAY
                | StatusCode::SERVICE_UNAVAILABLE
                | StatusCode::GATEWAY_TIMEOUT
                    if tries < RETRIES && (method == Method::GET || !status.is_server_error()) =>
                {
                    tries += 1;
                    tokio::time::sleep(self.pause(response.headers(), tries)).await;
                }
                StatusCode::BAD_REQUEST | StatusCode::UNSUPPORTED_MEDIA_TYPE if method == Method::PUT => {
                    return Err(Failure::Rejected(self.refusal(response).await.to_string()));
                }
                _ => return Err(self.refusal(response).await),
            }
        }
    }

    fn pause(&self, headers: &HeaderMap, tries: u32) -> std::time::Duration {
        let wanted = retry_after(headers);
        let own = self.http.timeouts().pause.saturating_mul(tries);
        wanted.map_or(own, |seconds| std::time::Duration::from_secs(seconds.min(LONGEST_PAUSE)))
    }

    /// Sends a request and follows redirects. Returns the response and the URL that it came from.
    async fn follow(
        &self,
        method: &Method,
        mut url: Url,
        headers: &HeaderMap,
        payload: &Payload,
    ) -> Result<(Response<Incoming>, Url), Failure> {
        for _ in 0..=REDIRECTS {
            let mut request = Request::builder()
                .method(method.clone())
                .uri(url.as_str())
                .body(())
                .map_err(|error| Failure::Refused(format!("{url}: {error}")))?;
            request.headers_mut().extend(headers.clone());
            let authorization = self.authorization.lock().get(&url.origin()).cloned();
            request.headers_mut().extend(authorization.map(|value| (AUTHORIZATION, value)));
            let response = self.http.send_payload(request, payload).await?;
            match redirect(&url, &response)? {
                Some(next) => url = next,
                None => return Ok((response, url)),
            }
        }
        Err(Failure::Refused(format!("the registry redirects more than {REDIRECTS} times")))
    }

    /// The error for a response that is not successful.
    async fn refusal(&self, response: Response<Incoming>) -> Failure {
        let status = response.status();
        let answer = body(response, self.http.timeouts()).await.unwrap_or_default();
        let message = registry_message(&answer).map(|message| format!(" ({message})")).unwrap_or_default();
        match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Failure::Denied(format!(
                "access denied: the repository does not exist, or requires other credentials{message}"
            )),
            StatusCode::NOT_FOUND => Failure::NotFound,
            StatusCode::TOO_MANY_REQUESTS => {
                Failure::RateLimited(format!("the registry returned {status}{message}"))
            }
            _ => Failure::Refused(format!("the registry returned {status}{message}")),
        }
    }
}

/// The pause that a response asks for, in seconds.
fn retry_after(headers: &HeaderMap) -> Option<u64> {
    headers.get(RETRY_AFTER)?.to_str().ok()?.parse().ok()
}

/// The media types of all supported manifests and indexes.
fn accepted() -> HeaderMap {
    let mut headers = HeaderMap::new();
    for name in media_type::DOCUMENTS {
        headers.append(ACCEPT, HeaderValue::from_static(name));
    }
    headers
}

/// A document's media type: from the response's header, else from the document, else guessed from its fields.
fn document_type(header: &str, bytes: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Outline {
        #[serde(default)]
        media_type: String,
        manifests: Option<serde::de::IgnoredAny>,
        config: Option<serde::de::IgnoredAny>,
    }
    let outline: Outline = serde_json::from_slice(bytes).ok()?;
    let known = |name: &str| media_type::document(name) != media_type::Document::Other;
    let said = [header, &outline.media_type].into_iter().find(|name| known(name)).map(str::to_owned);
    said.or_else(|| outline.manifests.map(|_| media_type::INDEX.to_owned()))
        .or_else(|| outline.config.map(|_| media_type::MANIFEST.to_owned()))
}

/// The message in a registry's error response, on one line.
fn registry_message(answer: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Errors {
        errors: Vec<Error>,
    }
    #[derive(Deserialize)]
    struct Error {
        #[serde(default)]
        code: String,
        #[serde(default)]
        message: String,
    }
    let errors: Errors = serde_json::from_slice(answer).ok()?;
    let Error { code, message } = errors.errors.into_iter().next()?;
    let text = if message.is_empty() { code } else { message };
    let line: String =
        text.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(MAX_MESSAGE).collect();
    (!line.is_empty()).then_some(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_type_of_a_document_is_found() {
        for (header, text, expected) in [
            (media_type::MANIFEST, "{}", Some(media_type::MANIFEST)),
            ("application/json", r#"{"manifests": []}"#, Some(media_type::INDEX)),
            ("", r#"{"config": {}, "layers": []}"#, Some(media_type::MANIFEST)),
            (
                "text/plain",
                r#"{"mediaType": "application/vnd.oci.image.index.v1+json"}"#,
                Some(media_type::INDEX),
            ),
            ("text/html", "<html>", None),
            ("application/json", r#"{"schemaVersion": 1, "fsLayers": []}"#, None),
        ] {
            assert_eq!(document_type(header, text.as_bytes()).as_deref(), expected, "{header} {text}");
        }
    }

    #[test]
    fn a_registrys_message_becomes_one_short_line() {
        let said = r#"{"errors": [{"code": "DENIED", "message": "no\n way"}]}"#;
        assert_eq!(registry_message(said.as_bytes()).as_deref(), Some("no way"));
        assert_eq!(registry_message(br#"{"errors": [{"code": "DENIED"}]}"#).as_deref(), Some("DENIED"));
        assert_eq!((registry_message(b"<html>"), registry_message(br#"{"errors": []}"#)), (None, None));
    }
}
