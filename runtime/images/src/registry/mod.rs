//! Pulling images from registries, by the OCI distribution protocol.
//!
//! A pull tries the mirrors and the image's own registry in turn ([`config`]), authenticates to each
//! ([`auth`], [`session`]), and fetches only the blobs that the image for this node needs
//! ([`download`]) into an OCI layout, which the library then reads like any other. [`cosign`] checks the
//! signatures that `registries.yaml` requires. [`repository`], [`web`] and [`linux`] use the same client for bundles.

mod auth;
mod config;
mod config_error;
mod cosign;
mod counted;
mod download;
mod http;
mod linux;
mod repository;
mod session;
mod web;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use sampan_cri::{ImageError, Progress, PullCredentials};
use sampan_meter::Meter;
use sampan_util::error::chain;
use serde_json::json;
use tokio::sync::Semaphore;

use self::config::Endpoint;
pub use self::config::Registries;
pub use self::config_error::{AddressError, RegistriesError};
pub use self::cosign::SignedImages;
pub use self::download::BlobRequest;
use self::http::Http;
pub use self::http::{Access, Payload};
pub use self::linux::{LinuxImage, LinuxPlatform};
pub use self::repository::{Repository, TransferError};
pub use self::session::Document;
use self::session::Session;
pub use self::web::WebFile;
use super::error::ImportError;
use super::import::Descriptor;
use super::puller::blocking;
use super::{LibraryError, Reference, media_type};
use crate::Digest;
use crate::single_flight::Stage;

/// How many images are pulled at the same time.
const MAX_PULLS: usize = 3;

/// Reads the current `registries.yaml`.
pub type ReadRegistries = Arc<dyn Fn() -> Result<Registries, RegistriesError> + Send + Sync>;

/// The time limits for a registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// The time limit for connecting.
    pub connect: Duration,
    /// The time limit for the headers of a response, and for a complete document.
    pub response: Duration,
    /// The time limit for the next bytes of a blob.
    pub silence: Duration,
    /// The shortest pause before a retry.
    pub pause: Duration,
}

/// The node's client for registries.
pub struct Registry {
    read: ReadRegistries,
    pull_slots: Semaphore,
    timeouts: Timeouts,
    meter: Meter,
}

/// The store to which pulled images are added. It also decides which blobs of an image are fetched.
pub(super) trait Destination: Send + Sync + 'static {
    /// The description of an image in the store.
    type Stored: Send + 'static;

    /// Whether it keeps images, so that a pull first checks whether it has the current one.
    const STORES: bool = true;

    /// The image with the digest that a registry returned for `image`, if the store has it. The name `image` then
    /// refers to it from now on.
    fn find_current(&self, image: &Reference, digest: &Digest) -> Result<Option<Self::Stored>, LibraryError>;

    /// Notes that the image with this digest is not for this store, so that [`Destination::find_current`] can say so.
    fn refuse(&self, _image: &Reference, _digest: &Digest, _why: &str) {}

    /// Creates a directory for the OCI layout of an image that is being fetched.
    fn staging(&self) -> Result<tempfile::TempDir, LibraryError>;

    /// The directory with partly fetched blobs, which the next pull completes.
    fn parts(&self) -> PathBuf;

    /// The blobs that must be fetched next, because the layout does not have them yet.
    fn missing(layout: &Path, image: &Reference) -> Result<Vec<Descriptor>, ImportError>;

    /// Adds the fetched image to the store.
    fn take(&self, image: &Reference, layout: &Path) -> Result<Self::Stored, LibraryError>;
}

/// Why a registry did not deliver an image.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Failure {
    /// It cannot be reached, or the connection broke.
    Unreachable(String),
    /// It refuses requests for the time being (429), or the node's data plan does.
    RateLimited(String),
    /// It responds without TLS.
    NoTls,
    /// It refuses the credentials.
    Denied(String),
    /// It has no such image.
    NotFound,
    /// Its response cannot be used.
    Refused(String),
    /// It does not accept content that was sent to it.
    Rejected(String),
    /// A blob differs from its digest or size.
    Mismatch(String),
    /// The image cannot run here, from any registry.
    Unsupported(String),
    /// This node cannot store the image.
    Disk(String),
    /// The disk has no space for it.
    DiskFull(String),
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::NoTls => f.write_str("the registry does not use TLS"),
            Self::NotFound => f.write_str("not found"),
            Self::Unreachable(why)
            | Self::RateLimited(why)
            | Self::Denied(why)
            | Self::Refused(why)
            | Self::Rejected(why)
            | Self::Unsupported(why)
            | Self::Mismatch(why)
            | Self::DiskFull(why)
            | Self::Disk(why) => f.write_str(why),
        }
    }
}

impl From<ImportError> for Failure {
    fn from(fault: ImportError) -> Self {
        match fault {
            ImportError::Broken(why) => Self::Refused(why),
            ImportError::Unsupported(why) => Self::Unsupported(why),
            ImportError::Memory(operation, refusal) => {
                Self::Disk(format!("not enough memory for {operation}: {refusal}"))
            }
            ImportError::Io(operation, path, error) => {
                Self::Disk(format!("{operation} {}: {error}", path.display()))
            }
        }
    }
}

impl From<LibraryError> for Failure {
    fn from(error: LibraryError) -> Self {
        match error {
            LibraryError::Unsupported { why, .. } => Self::Unsupported(why),
            LibraryError::Broken { why, .. } => Self::Refused(why),
            other => Self::Disk(other.full()),
        }
    }
}

impl Registry {
    /// A client that reads `registries.yaml` again for each pull.
    #[must_use]
    pub fn new(read: ReadRegistries) -> Self {
        Self {
            read,
            pull_slots: Semaphore::new(MAX_PULLS),
            timeouts: Timeouts::default(),
            meter: Meter::default(),
        }
    }

    /// The same client with other time limits.
    #[must_use]
    pub fn with_timeouts(self, timeouts: Timeouts) -> Self {
        Self { timeouts, ..self }
    }

    /// The same client whose traffic counts towards a node's month, and waits at its cap.
    #[must_use]
    pub fn with_meter(self, meter: Meter) -> Self {
        Self { meter, ..self }
    }

    /// Fetches an image, unless the store already has the version that the registry has.
    pub(super) async fn pull<D: Destination>(
        &self,
        destination: &Arc<D>,
        image: &Reference,
        credentials: &[PullCredentials],
        stage: &Stage,
    ) -> Result<D::Stored, ImageError> {
        let name = image.to_string();
        let failed =
            |error: &dyn std::error::Error| ImageError::Pull { name: name.clone(), why: chain(error) };
        let registries = (self.read)().map_err(|error| failed(&error))?;
        let endpoints = registries.endpoints(image).map_err(|error| failed(&error))?;
        stage.set(Progress::Waiting);
        // The semaphore is never closed.
        let _turn = self.pull_slots.acquire().await;
        stage.set(Progress::Fetching { done: 0, total: 0 });
        let http = Arc::new(Http::new(registries, self, Access::default()));
        // An image that needs a signature is never reported as unreachable: an unchecked copy would stand in for it.
        let signed =
            if D::STORES { cosign::check(&http, image, credentials).boxed().await } else { Ok(None) };
        let signed = signed.map_err(|error| match error {
            ImageError::Unreachable { name, why } => ImageError::Pull { name, why },
            other => other,
        })?;
        let signed = signed.map(|proof| proof.digest.to_string());
        let wanted = signed.as_deref().or(image.digest()).or(image.tag()).unwrap_or_default();
        let mut failures = Vec::new();
        for endpoint in endpoints {
            let pull = Pull { destination, image, wanted, stage };
            match pull.by_endpoint(&http, endpoint.clone(), credentials).await {
                Ok(stored) => return Ok(stored),
                Err(Failure::Unsupported(why)) => return Err(ImageError::Unsupported { name, why }),
                Err(Failure::Disk(why) | Failure::DiskFull(why)) => {
                    return Err(ImageError::Pull { name, why });
                }
                Err(failure) => failures.push((endpoint.host(), failure)),
            }
        }
        let unavailable = signed.is_none() && is_unavailable(&failures);
        let why: Vec<_> = failures.iter().map(|(host, failure)| format!("{host}: {failure}")).collect();
        let why = why.join("; ");
        Err(if unavailable { ImageError::Unreachable { name, why } } else { ImageError::Pull { name, why } })
    }
}

/// Whether a pull failed only because its registries are not available now, so that the node's copy of the image may be
/// used: none responds, or one limits the rate and the image's own, which is the last, has not refused the image.
fn is_unavailable(failures: &[(String, Failure)]) -> bool {
    let is_limited = failures.iter().any(|(_, failure)| matches!(failure, Failure::RateLimited(_)));
    match failures.last() {
        Some((_, Failure::RateLimited(_) | Failure::Unreachable(_) | Failure::NoTls)) if is_limited => true,
        _ => failures.iter().all(|(_, failure)| matches!(failure, Failure::Unreachable(_))),
    }
}

/// The pull of one image.
struct Pull<'a, D> {
    destination: &'a Arc<D>,
    image: &'a Reference,
    /// The tag or digest to ask for: the signed digest, if the image needs a signature.
    wanted: &'a str,
    stage: &'a Stage,
}

impl<D: Destination> Pull<'_, D> {
    /// Tries a registry with all credentials for it.
    async fn by_endpoint(
        &self,
        http: &Arc<Http>,
        endpoint: Endpoint,
        credentials: &[PullCredentials],
    ) -> Result<D::Stored, Failure> {
        // A pod's pull secrets are for the image's own registry; a mirror gets the credentials from the node's file.
        let own = if endpoint.mirrors.is_none() { credentials } else { &[] };
        let mut candidates: Vec<_> = own.iter().cloned().map(Some).collect();
        // A login may have expired, and a public image needs none.
        candidates.push(http.registries().credentials(&endpoint.base));
        let mut first = None;
        for credentials in candidates {
            match self.by_session(&Session::new(http.clone(), endpoint.clone(), credentials)).await {
                // Some registries respond with "not found" to clients without permission.
                Err(failure @ (Failure::Denied(_) | Failure::NotFound)) => first = first.or(Some(failure)),
                other => return other,
            }
        }
        Err(first.unwrap_or(Failure::NotFound))
    }

    async fn by_session(&self, session: &Session) -> Result<D::Stored, Failure> {
        let wanted = self.wanted;
        if D::STORES
            && let Some(digest) = session.digest(wanted).await?
            && let Some(stored) = self.find_current(digest).await?
        {
            return Ok(stored);
        }
        let top = session.manifest(wanted).await?;
        if let Some(stored) = self.find_current(top.digest).await? {
            return Ok(stored);
        }
        let destination = self.destination.clone();
        let staging = blocking(move || destination.staging()).await?;
        create_layout(staging.path(), &top)?;
        let filled = self.fill(session, staging.path()).await;
        let (destination, image) = (self.destination.clone(), self.image.clone());
        let finish = move || {
            if let Err(Failure::Unsupported(why)) = &filled {
                destination.refuse(&image, &top.digest, why);
            }
            filled?;
            Ok(destination.take(&image, staging.path())?)
        };
        tokio::task::spawn_blocking(finish).await.map_err(|error| Failure::Disk(error.to_string()))?
    }

    async fn find_current(&self, digest: Digest) -> Result<Option<D::Stored>, LibraryError> {
        let (destination, image) = (self.destination.clone(), self.image.clone());
        blocking(move || destination.find_current(&image, &digest)).await
    }

    /// Fetches missing blobs until the layout is complete.
    async fn fill(&self, session: &Session, layout: &Path) -> Result<(), Failure> {
        loop {
            let (path, image) = (layout.to_owned(), self.image.clone());
            let missing = tokio::task::spawn_blocking(move || D::missing(&path, &image)).await;
            let missing = missing.map_err(|error| Failure::Disk(error.to_string()))??;
            if missing.is_empty() {
                return Ok(());
            }
            let total = missing.iter().map(|blob| blob.size).sum();
            let mut before = 0;
            for blob in &missing {
                let report_progress =
                    |done: u64| self.stage.set(Progress::Fetching { done: before + done, total });
                self.fetch(session, layout, blob, &report_progress).await?;
                before += blob.size;
            }
        }
    }

    async fn fetch(
        &self,
        session: &Session,
        layout: &Path,
        blob: &Descriptor,
        report_progress: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<(), Failure> {
        let digest: Digest =
            blob.digest.parse().map_err(|error| Failure::Refused(format!("invalid descriptor: {error}")))?;
        if media_type::document(&blob.media_type) != media_type::Document::Other {
            return write(layout, &session.manifest(&blob.digest).await?);
        }
        let to = layout.join(BLOBS).join(digest.hex());
        let wanted = BlobRequest { digest, size: blob.size };
        download::fetch(session, wanted, &self.destination.parts(), &to, report_progress).await
    }
}

/// The directory of blobs in an OCI layout.
const BLOBS: &str = "blobs/sha256";

/// Creates a layout with the document that the registry returned for the image's name.
fn create_layout(layout: &Path, top: &Document) -> Result<(), Failure> {
    let blobs = layout.join(BLOBS);
    std::fs::create_dir_all(&blobs).map_err(ImportError::io("creating", &blobs))?;
    write(layout, top)?;
    let descriptor =
        json!({ "mediaType": top.media_type, "digest": top.digest.to_string(), "size": top.bytes.len() });
    let index = layout.join("index.json");
    let text = json!({ "schemaVersion": 2, "manifests": [descriptor] }).to_string();
    Ok(std::fs::write(&index, text).map_err(ImportError::io("writing", &index))?)
}

fn write(layout: &Path, document: &Document) -> Result<(), Failure> {
    let path = layout.join(BLOBS).join(document.digest.hex());
    Ok(std::fs::write(&path, &document.bytes).map_err(ImportError::io("writing", &path))?)
}
