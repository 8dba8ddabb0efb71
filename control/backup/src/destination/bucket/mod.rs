//! Backups as objects of an S3-compatible server.

mod upload;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::{
    BackoffConfig, ClientOptions, GetOptions, GetRange, ObjectStore, ObjectStoreExt, RetryConfig,
};
use tokio::io::AsyncRead;
use tokio_util::io::StreamReader;
use url::Url;

use super::http::Connector;
use super::{BucketLookup, BucketSettings, DataPlan, Entry, Existing, PlainHttp, Sink, UploadChecksum, tls};
use crate::BackupError;
use upload::Upload;

/// For what moves no backup: list, delete, begin, complete, abort.
const CONTROL_WITHIN: Duration = Duration::from_secs(120);
/// Longest silence of a download.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A folder of a bucket.
#[derive(Clone)]
pub struct Bucket {
    store: Arc<AmazonS3>,
    bucket: String,
    folder: Path,
    data_plan: Option<Arc<dyn DataPlan>>,
}

impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Bucket({self})")
    }
}

impl std::fmt::Display for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "s3://{}", self.bucket)?;
        if self.folder.as_ref().is_empty() { Ok(()) } else { write!(f, "/{}", self.folder) }
    }
}

impl Bucket {
    /// Checks the settings; asks nothing of the server yet.
    pub fn new(settings: &BucketSettings) -> Result<Self, BackupError> {
        let BucketSettings { endpoint, bucket, region, folder, .. } = settings;
        if bucket.is_empty() || bucket.contains('/') {
            return Err(BackupError::setting(format!("invalid bucket name \"{bucket}\"")));
        }
        let folder = Path::parse(folder)
            .map_err(|error| BackupError::setting(format!("invalid S3 prefix \"{folder}\": {error}")))?;
        if let Some(url) = endpoint {
            check_endpoint(url, settings.plain_http)?;
        }
        let backoff = BackoffConfig { max_backoff: Duration::from_secs(10), ..BackoffConfig::default() };
        let retry = RetryConfig { backoff, max_retries: 10, retry_timeout: settings.retry_for };
        let tls = tls::client_config(settings.ca.as_deref())?;
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_region(region)
            .with_access_key_id(settings.access_key.reveal())
            .with_secret_access_key(settings.secret_key.reveal())
            .with_allow_http(settings.plain_http == PlainHttp::Allow)
            .with_client_options(ClientOptions::new().with_default_content_type("application/octet-stream"))
            .with_retry(retry)
            // One by one: not every server supports bulk deletion.
            .with_disable_bulk_delete(true)
            .with_virtual_hosted_style_request(settings.lookup == BucketLookup::Host)
            .with_http_connector(Connector::new(tls, settings.data_plan.clone()));
        if settings.checksum == UploadChecksum::Sha256 {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        if let Some(token) = &settings.session_token {
            builder = builder.with_token(token.reveal());
        }
        if let Some(url) = endpoint {
            let url = if settings.lookup == BucketLookup::Host { hosted(url, bucket)? } else { url.clone() };
            builder = builder.with_endpoint(url.as_str().trim_end_matches('/'));
        }
        let store = builder.build().map_err(|error| BackupError::setting(explain(&error)))?;
        Ok(Self {
            store: Arc::new(store),
            bucket: bucket.clone(),
            folder,
            data_plan: settings.data_plan.clone(),
        })
    }

    /// Why so many bytes must not be sent, if that is so.
    pub(crate) fn refusal(&self, bytes: u64) -> Option<String> {
        self.data_plan.as_ref()?.refusal(bytes)
    }

    /// Writes a small object.
    pub(crate) async fn put(&self, name: &str, bytes: Bytes) -> Result<(), BackupError> {
        let written = self.store.put(&self.path(name), bytes.into()).await;
        written.map(drop).map_err(|error| self.failed(WRITING, name, error))
    }

    fn path(&self, name: &str) -> Path {
        self.folder.clone().join(name)
    }

    fn failed(&self, operation: &str, name: &str, error: object_store::Error) -> BackupError {
        let at = format!("{self}/{name}");
        match error {
            object_store::Error::NotFound { .. } if operation != WRITING => BackupError::Missing { at },
            other => {
                BackupError::Bucket { operation: format!("{operation} {at} failed"), why: explain(&other) }
            }
        }
    }

    pub(super) async fn read(&self, name: &str) -> Result<Box<dyn AsyncRead + Send + Unpin>, BackupError> {
        let found = self.store.get(&self.path(name)).await;
        let found = found.map_err(|error| self.failed(READING, name, error))?;
        let (bucket, name) = (self.clone(), name.to_owned());
        let silent = move |_| BackupError::Bucket {
            operation: READING.to_owned(),
            why: "timed out: no data received from the bucket for a minute".to_owned(),
        };
        let stream = futures::stream::unfold(Some(found.into_stream()), move |stream| {
            let (bucket, name) = (bucket.clone(), name.clone());
            async move {
                let mut stream = stream?;
                match tokio::time::timeout(IDLE_TIMEOUT, stream.next()).await.map_err(silent) {
                    Ok(Some(Ok(bytes))) => Some((Ok(bytes), Some(stream))),
                    Ok(Some(Err(error))) => Some((Err(bucket.failed(READING, &name, error)), None)),
                    Ok(None) => None,
                    Err(late) => Some((Err(late), None)),
                }
            }
        });
        Ok(Box::new(StreamReader::new(stream.boxed())))
    }

    pub(super) async fn read_prefix(&self, name: &str, most: usize) -> Result<Bytes, BackupError> {
        let options = GetOptions { range: Some(GetRange::Bounded(0..most as u64)), ..GetOptions::default() };
        let path = self.path(name);
        let found = async { self.store.get_opts(&path, options).await?.bytes().await };
        within(found).await.map_err(|error| self.failed(READING, name, error))
    }

    pub(super) async fn delete(&self, name: &str) -> Result<(), BackupError> {
        let path = self.path(name);
        within(self.store.delete(&path)).await.map_err(|error| self.failed("deleting", name, error))
    }

    pub(super) async fn entries(&self) -> Result<Vec<Entry>, BackupError> {
        let list = within(self.store.list_with_delimiter(Some(&self.folder))).await;
        let list = list.map_err(|error| BackupError::Bucket {
            operation: format!("listing {self} failed"),
            why: explain(&error),
        })?;
        let entry = |object: object_store::ObjectMeta| {
            Some(Entry { name: object.location.filename()?.to_owned(), size: object.size })
        };
        Ok(list.objects.into_iter().filter_map(entry).collect())
    }

    /// Whether the name is taken is asked once, at the beginning: S3-compatible servers differ in
    /// whether they support writes that do not replace.
    pub(super) async fn create(&self, name: &str, existing: Existing) -> Result<Box<dyn Sink>, BackupError> {
        let path = self.path(name);
        if existing == Existing::Refuse {
            match within(self.store.head(&path)).await {
                Ok(_) => return Err(BackupError::Exists { at: format!("{self}/{name}") }),
                // Keys that may only write do not learn whether the object exists.
                Err(object_store::Error::NotFound { .. } | object_store::Error::PermissionDenied { .. }) => {}
                Err(error) => return Err(self.failed(WRITING, name, error)),
            }
        }
        Ok(Box::new(Upload::new(self.clone(), name)))
    }
}

const READING: &str = "reading";
const WRITING: &str = "writing";

async fn within<T>(asked: impl Future<Output = object_store::Result<T>>) -> object_store::Result<T> {
    tokio::time::timeout(CONTROL_WITHIN, asked)
        .await
        .unwrap_or_else(|late| Err(object_store::Error::Generic { store: "S3", source: Box::new(late) }))
}

/// A server's address with the bucket before its host.
fn hosted(endpoint: &Url, bucket: &str) -> Result<Url, BackupError> {
    let mut hosted = endpoint.clone();
    let named = match endpoint.host() {
        Some(url::Host::Domain(host)) => hosted.set_host(Some(&format!("{bucket}.{host}"))).is_ok(),
        _ => false,
    };
    if named {
        return Ok(hosted);
    }
    let host = endpoint.host_str().unwrap_or_default();
    Err(BackupError::setting(format!(
        "the bucket \"{bucket}\" cannot be used as a subdomain of the host {host}"
    )))
}

fn check_endpoint(url: &Url, plain_http: PlainHttp) -> Result<(), BackupError> {
    let why = match url.scheme() {
        "https" => None,
        "http" if plain_http == PlainHttp::Allow => None,
        "http" => Some("plain HTTP is only used with --snapshot-s3-insecure"),
        _ => Some("it must begin with https://"),
    };
    let why = why.or_else(|| {
        let bare = url.username().is_empty() && url.password().is_none() && url.query().is_none();
        if !bare { Some("it must not contain credentials or a query") } else { None }
    });
    match why {
        // Without what may be a secret in it.
        Some(why) => Err(BackupError::setting(format!(
            "the endpoint {}://{} cannot be used: {why}",
            url.scheme(),
            url.host_str().unwrap_or_default()
        ))),
        None => Ok(()),
    }
}

/// What went wrong, on one line: what the server said, otherwise the innermost cause.
fn explain(error: &object_store::Error) -> String {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    let innermost = causes.last().map(ToString::to_string).unwrap_or_default();
    let tag = |name: &str| {
        let (_, rest) = innermost.split_once(&format!("<{name}>"))?;
        rest.split_once(&format!("</{name}>")).map(|(text, _)| text.to_owned())
    };
    let said = match (tag("Code"), tag("Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code,
        _ => innermost,
    };
    let line = said.split_whitespace().collect::<Vec<_>>().join(" ");
    line.chars().take(300).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::secret::Secret;

    fn settings(endpoint: &str) -> BucketSettings {
        BucketSettings {
            endpoint: Some(endpoint.parse().unwrap()),
            lookup: BucketLookup::Path,
            bucket: "backups".into(),
            region: BucketSettings::REGION.into(),
            folder: "site/a".into(),
            access_key: Secret::new("ID-OF-KEY"),
            secret_key: Secret::new("VERY-SECRET"),
            session_token: None,
            ca: None,
            plain_http: PlainHttp::Allow,
            retry_for: BucketSettings::RETRY_FOR,
            checksum: UploadChecksum::Sha256,
            data_plan: None,
        }
    }

    #[test]
    fn nothing_secret_shows() {
        let settings = settings("http://localhost:9");
        let bucket = Bucket::new(&settings).unwrap();
        assert_eq!(bucket.to_string(), "s3://backups/site/a");
        let shown = format!("{settings:?} {bucket:?}");
        assert!(!shown.contains("VERY-SECRET") && !shown.contains("ID-OF-KEY"), "{shown}");
    }

    #[test]
    fn plain_http_takes_a_word_of_its_own_and_other_schemes_are_refused() {
        let refused = |endpoint: &str, plain_http| {
            let settings = BucketSettings { plain_http, ..settings(endpoint) };
            Bucket::new(&settings).err().map(|error| error.to_string())
        };
        assert_eq!(refused("http://h:9", PlainHttp::Allow), None);
        assert_eq!(
            refused("http://h:9", PlainHttp::Refuse).unwrap(),
            "the endpoint http://h cannot be used: plain HTTP is only used with --snapshot-s3-insecure"
        );
        let said = refused("ftp://h", PlainHttp::Allow).unwrap();
        assert!(said.contains("must begin with https"), "{said}");
        let said = refused("https://user:pass@h", PlainHttp::Allow).unwrap();
        assert!(said.contains("must not contain credentials") && !said.contains("pass@"), "{said}");
    }

    #[test]
    fn a_bucket_can_stand_before_the_host() {
        let hosted = |endpoint: &str, bucket| hosted(&endpoint.parse().unwrap(), bucket).map(String::from);
        assert_eq!(hosted("https://s3.example:9000/", "b").unwrap(), "https://b.s3.example:9000/");
        for (endpoint, bucket) in [("https://127.0.0.1", "b"), ("https://[::1]:1", "b"), ("https://h", "a b")]
        {
            let refusal = hosted(endpoint, bucket).unwrap_err().to_string();
            assert!(refusal.contains("cannot be used as a subdomain of the host"), "{refusal}");
        }
        let settings = BucketSettings { lookup: BucketLookup::Host, ..settings("http://s3.example") };
        assert_eq!(Bucket::new(&settings).unwrap().to_string(), "s3://backups/site/a");
    }

    #[test]
    fn folders_and_buckets_that_cannot_be_are_refused() {
        for (bucket, folder) in [("", "f"), ("a/b", "f"), ("b", "a//b"), ("b", "../a")] {
            let settings =
                BucketSettings { bucket: bucket.into(), folder: folder.into(), ..settings("http://h") };
            assert!(Bucket::new(&settings).is_err(), "{bucket} {folder}");
        }
    }
}
