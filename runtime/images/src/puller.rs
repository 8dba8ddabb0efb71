//! Gets an image from the library or, if it is not there or was pulled before, from the cluster's servers or its
//! registry.

use std::sync::Arc;

use futures::future::FutureExt as _;
use sampan_cri::{ImageError, Progress, PullCredentials};

use crate::cluster::{self, Pulled};
use crate::single_flight::{SingleFlight, Stage};
use crate::{Cluster, Digest, ImageKind, Library, LibraryError, Reference, Registry, StoredImage, embedded};

/// An image's full name, and the credentials for its registry.
pub(crate) type PullKey = (String, Vec<PullCredentials>);

/// Pulls images into a library.
pub struct Puller {
    library: Arc<Library>,
    registry: Option<Arc<Registry>>,
    cluster: Option<Arc<dyn Cluster>>,
    pulls: SingleFlight<PullKey, Result<StoredImage, ImageError>>,
}

impl Puller {
    /// Creates a puller. Without a registry client it finds only the images that the library has.
    #[must_use]
    pub fn new(library: Arc<Library>, registry: Option<Arc<Registry>>) -> Self {
        Self { library, registry, cluster: None, pulls: SingleFlight::default() }
    }

    /// A puller for the same library and registries that also gets images from the cluster's servers.
    #[must_use]
    pub fn with_cluster(&self, cluster: Arc<dyn Cluster>) -> Self {
        Self { cluster: Some(cluster), ..Self::new(self.library.clone(), self.registry.clone()) }
    }

    /// The current image of this name.
    ///
    /// # Errors
    /// See [`ImageError`].
    pub async fn pull(
        &self,
        reference: &str,
        credentials: &[PullCredentials],
    ) -> Result<StoredImage, ImageError> {
        let (library, wanted) = (self.library.clone(), reference.to_owned());
        let found = blocking(move || library.find(&wanted)).await;
        let found = found.map_err(|error| error.for_kubelet(reference))?;
        let held = match (found, &self.registry) {
            (Some(held), None) => held,
            (Some(held), _) if held.is_built_in() => held,
            (Some(held), Some(_)) if !held.pulled => {
                match cluster::newer_import(self.cluster.as_deref(), reference, ImageKind::Program).await {
                    Some(id) => find_received(self.library.clone(), id).await?,
                    None => held,
                }
            }
            (None, _) if reference.parse().is_ok_and(|name| embedded::is_left_out(&name)) => {
                let why = embedded::LEFT_OUT.to_owned();
                return Err(ImageError::Pull { name: reference.to_owned(), why });
            }
            (None, None) => {
                let why = "this node uses no registries".to_owned();
                return Err(ImageError::Pull { name: reference.to_owned(), why });
            }
            (_, Some(registry)) => {
                let name = reference.parse().map_err(|source| {
                    LibraryError::Name { name: reference.to_owned(), source }.for_kubelet(reference)
                })?;
                self.fetch(registry, name, credentials).await?
            }
        };
        Ok(held)
    }

    /// The progress of an image's pull, if one is running.
    #[must_use]
    pub fn progress(&self, reference: &str) -> Option<Progress> {
        let name = reference.parse::<Reference>().ok()?.to_string();
        self.pulls.progress_where(|(pulled, _)| *pulled == name)
    }

    /// Pulls an image; several requests for the same one share the pull.
    async fn fetch(
        &self,
        registry: &Arc<Registry>,
        name: Reference,
        credentials: &[PullCredentials],
    ) -> Result<StoredImage, ImageError> {
        let key = (name.to_string(), credentials.to_vec());
        let begin = |stage: Stage| {
            let (registry, library, credentials) =
                (registry.clone(), self.library.clone(), credentials.to_vec());
            let servers = self.cluster.clone();
            async move {
                let direct = registry.pull(&library, &name, &credentials, &stage).boxed();
                let pulled =
                    cluster::pull(servers.as_deref(), &name, ImageKind::Program, &stage, direct).await?;
                match pulled {
                    Pulled::Directly(held) => Ok(held),
                    Pulled::FromServer(id) => find_received(library.clone(), id).await,
                }
            }
            .boxed()
        };
        self.pulls.join(key, begin).await
    }
}

/// The image that a server has just sent.
async fn find_received(library: Arc<Library>, id: Digest) -> Result<StoredImage, ImageError> {
    let found = blocking(move || library.find_by_id(&id)).await;
    found.map_err(|error| ImageError::Store(error.full()))?.ok_or_else(|| cluster::removed(&id))
}

/// Runs a blocking operation on the images on disk.
///
/// # Errors
/// Those of the operation.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, LibraryError> + Send + 'static,
) -> Result<T, LibraryError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => Err(LibraryError::Io {
            operation: "using",
            path: std::path::PathBuf::from("the images"),
            source: std::io::Error::other(error),
        }),
    }
}
