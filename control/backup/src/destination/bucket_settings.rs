//! How to reach a folder of an S3 bucket.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use url::Url;

use super::DataPlan;
use crate::secret::Secret;

/// Whether secrets and backups may travel unencrypted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PlainHttp {
    /// Only TLS.
    #[default]
    Refuse,
    /// Plain HTTP, because the settings ask for it.
    Allow,
}

/// Where requests name their bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BucketLookup {
    /// In the path: `https://host/bucket/…`.
    #[default]
    Path,
    /// Before the host, as some providers want it: `https://bucket.host/…`.
    Host,
}

/// Whether uploads have the header `x-amz-checksum-sha256`. The signature covers their content in any case.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UploadChecksum {
    /// They do. Buckets that retain their objects refuse uploads without it.
    #[default]
    Sha256,
    /// They do not, for stores that refuse it.
    None,
}

/// How to reach a folder of a bucket.
#[derive(Clone, Debug)]
pub struct BucketSettings {
    /// The server, without the bucket; `None` is Amazon's for the region.
    pub endpoint: Option<Url>,
    /// Where requests name the bucket.
    pub lookup: BucketLookup,
    /// The bucket's name.
    pub bucket: String,
    /// The region; servers of one's own mostly take any.
    pub region: String,
    /// The folder in the bucket; empty is its top.
    pub folder: String,
    /// The access key's id.
    pub access_key: Secret,
    /// The secret key.
    pub secret_key: Secret,
    /// The token of temporary keys.
    pub session_token: Option<Secret>,
    /// Trust these certificates (PEM) and no others; `None` trusts what the machine trusts.
    pub ca: Option<PathBuf>,
    /// Whether an `http` endpoint is taken.
    pub plain_http: PlainHttp,
    /// For how long a request is tried again after failures of network or server.
    pub retry_for: Duration,
    /// Whether uploads have a checksum.
    pub checksum: UploadChecksum,
    /// What the traffic counts against.
    pub data_plan: Option<Arc<dyn DataPlan>>,
}

impl BucketSettings {
    /// For how long a request is tried again unless otherwise said. One attempt may take minutes, and a signature lasts fifteen.
    pub const RETRY_FOR: Duration = Duration::from_secs(600);
    /// The region unless otherwise said.
    pub const REGION: &'static str = "us-east-1";
}
