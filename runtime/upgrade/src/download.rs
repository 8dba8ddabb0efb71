//! Downloads of a binary and its signature over HTTP or HTTPS, with redirects and the process's proxy. A download
//! continues where an earlier one ended. The signature vouches for the content, so the server need not be trusted.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, LOCATION, USER_AGENT};
use http::{Request, Response, StatusCode, Uri};
use http_body_util::Empty;
use hyper::body::Incoming;
use sampan_http::connect::{Connector, Origin};
use sampan_http::download::{self, DownloadError};
use sampan_http::tls::{self, Authorities};
use sampan_util::backoff::{Backoff, FailureStreak};
use sampan_util::error::chain;
use tokio::time::timeout;
use url::Url;

use crate::error::{UpgradeError, failed_to};
use crate::signature::{Signed, signature_text};

/// The time limit for a connection, for a response, and for each piece of its body.
const STALL: Duration = Duration::from_secs(60);
const MAX_REDIRECTS: usize = 10;
/// How many attempts in a row may fail without progress.
const MAX_FAILURES: u32 = 6;

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// The default place of the signature of the binary at a path or URL.
#[must_use]
pub fn signature_of(binary: &str) -> String {
    let is_url = binary.starts_with("http://") || binary.starts_with("https://");
    match binary.split_once('?').filter(|_| is_url) {
        Some((path, query)) => format!("{path}.sig?{query}"),
        None => format!("{binary}.sig"),
    }
}

/// Downloads a signature file.
///
/// # Errors
/// [`UpgradeError::Download`].
pub async fn fetch_signature(url: &str) -> Result<String, UpgradeError> {
    let fetch = async {
        let response = get(url, 0).await?;
        if response.status() != StatusCode::OK {
            return Err(Cause::from(format!("the server responded with {}", response.status())));
        }
        let body = sampan_util::bounded::collect(response.into_body(), Signed::MAX_FILE);
        Ok(signature_text(&timeout(STALL, body).await??))
    };
    Box::pin(fetch).await.map_err(|error| failed(url, &error))
}

fn failed(url: &str, error: &Cause) -> UpgradeError {
    let url = Url::parse(url).map(|url| format!("{}{}", url.origin().ascii_serialization(), url.path()));
    UpgradeError::Download { url: url.unwrap_or_else(|_| "an invalid URL".to_owned()), why: chain(&**error) }
}

/// Why an attempt ended.
enum Failure {
    /// Another attempt may succeed.
    Transient(Cause),
    Final(UpgradeError),
}

/// Completes the file at `path` to `size` bytes, and reports the bytes of each piece to `count`.
///
/// # Errors
/// After [`UpgradeError::Download`], a later call continues.
pub async fn fetch(
    url: &str,
    path: &Path,
    size: u64,
    count: &(dyn Fn(u64) + Sync),
) -> Result<(), UpgradeError> {
    let length = || std::fs::metadata(path).map_or(0, |file| file.len());
    let mut backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(16));
    let mut furthest = length();
    let mut streak = FailureStreak::new(furthest);
    while length() < size {
        let error = match Box::pin(attempt(url, path, length(), size, count)).await {
            Ok(()) => break,
            Err(Failure::Final(error)) => return Err(error),
            Err(Failure::Transient(error)) => error,
        };
        // A server that ignores ranges begins again each time: only bytes beyond all earlier attempts are progress.
        furthest = furthest.max(length());
        let failures = streak.record(furthest);
        if failures == 1 {
            backoff.reset();
        }
        if failures >= MAX_FAILURES {
            return Err(failed(url, &error));
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
    Ok(())
}

async fn attempt(
    url: &str,
    path: &Path,
    offset: u64,
    size: u64,
    count: &(dyn Fn(u64) + Sync),
) -> Result<(), Failure> {
    let response = get(url, offset).await.map_err(Failure::Transient)?;
    let start = match (download::body_offset(&response, offset), response.status()) {
        (Some(start), _) => start,
        (None, StatusCode::RANGE_NOT_SATISFIABLE) => return Err(Failure::Final(UpgradeError::Changed)),
        (None, status) => {
            let error = Cause::from(format!("the server responded with {status}"));
            let may_pass = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
            return Err(if may_pass {
                Failure::Transient(error)
            } else {
                Failure::Final(failed(url, &error))
            });
        }
    };
    let unwritable = |error| Failure::Final(failed_to("write", path)(error));
    let mut file =
        tokio::fs::OpenOptions::new().create(true).append(true).open(path).await.map_err(unwritable)?;
    file.set_len(start).await.map_err(unwritable)?;
    let counted = AtomicU64::new(start);
    let progress = |length| count(length - counted.swap(length, Relaxed));
    let appended = download::append(response.into_body(), &mut file, start..size, STALL, &progress).await;
    appended.map_err(|error| match error {
        DownloadError::Interrupted(error) => Failure::Transient(error.into()),
        DownloadError::TooShort => Failure::Transient("the file is shorter than its signature says".into()),
        DownloadError::TooLong => Failure::Final(UpgradeError::Changed),
        DownloadError::Write(error) => unwritable(error),
    })
}

/// Requests a file from `offset` on, and follows redirects.
async fn get(url: &str, offset: u64) -> Result<Response<Incoming>, Cause> {
    let connector = Connector::new(tls::client_config(Authorities::of_machine().into(), None)?, STALL);
    let mut url = Url::parse(url)?;
    for _ in 0..MAX_REDIRECTS {
        let uri: Uri = url.as_str().parse()?;
        let origin = Origin::of(&uri).ok_or("the URL is neither http nor https")?;
        let request = Request::get(uri.path_and_query().map_or("/", |path| path.as_str()))
            .header(HOST, origin.authority())
            .header(USER_AGENT, "sampan");
        let mut request = request.body(sampan_http::body(Empty::<Bytes>::new()))?;
        request.headers_mut().extend(download::range_from(offset));
        let stream = timeout(STALL, connector.connect(&origin)).await??;
        let (mut sender, driver) = sampan_http::client::http1(stream).await?;
        sampan_util::spawn(driver);
        let response = timeout(STALL, sender.send_request(request)).await??;
        if !response.status().is_redirection() {
            return Ok(response);
        }
        url = url.join(response.headers().get(LOCATION).ok_or("a redirect has no location")?.to_str()?)?;
    }
    Err("too many redirects".into())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Downloads ten bytes from a server with these responses; returns the result and the requests.
    async fn download(present: &str, responses: &[&str]) -> (Result<String, UpgradeError>, Vec<String>) {
        let (listener, file) =
            (TcpListener::bind("127.0.0.1:0").await.unwrap(), tempfile::NamedTempFile::new().unwrap());
        let url = format!("http://{}/sampan", listener.local_addr().unwrap());
        std::fs::write(&file, present).unwrap();
        let serve = async {
            let mut requests = Vec::new();
            for response in responses {
                let (mut stream, mut head) = (listener.accept().await.unwrap().0, String::new());
                while !head.ends_with("\r\n\r\n") {
                    head.push(stream.read_u8().await.unwrap().into());
                }
                requests.push(head);
                stream.write_all(format!("HTTP/1.1 {response}").as_bytes()).await.unwrap();
            }
            requests
        };
        let (fetched, requests) = tokio::join!(fetch(&url, file.path(), 10, &|_| {}), serve);
        (fetched.map(|()| std::fs::read_to_string(&file).unwrap()), requests)
    }

    #[tokio::test]
    async fn a_cut_download_continues_behind_a_redirect() {
        let responses = [
            "200 OK\r\ncontent-length: 10\r\n\r\n0123",
            "302 Found\r\nlocation: /moved\r\ncontent-length: 0\r\n\r\n",
            "206 Partial\r\ncontent-range: bytes 4-9/10\r\ncontent-length: 6\r\n\r\n456789",
        ];
        let (content, requests) = download("", &responses).await;
        assert_eq!(content.unwrap(), "0123456789");
        assert!(
            requests[2].starts_with("GET /moved ") && requests[2].contains("range: bytes=4-"),
            "{requests:?}"
        );
    }

    #[tokio::test]
    async fn servers_that_ignore_ranges_send_too_much_or_lack_the_file_are_handled() {
        let whole = download("0123", &["200 OK\r\ncontent-length: 10\r\n\r\n0123456789"]).await.0;
        assert_eq!(whole.unwrap(), "0123456789");
        let long = download("", &["200 OK\r\ncontent-length: 11\r\n\r\n0123456789a"]).await.0;
        assert!(matches!(long, Err(UpgradeError::Changed)));
        let missing = download("", &["404 Not Found\r\ncontent-length: 0\r\n\r\n"]).await.0;
        assert!(missing.unwrap_err().to_string().contains("404"));
    }
}
