//! The images for volumes, as the kubelet uses them. They are pulled with the same client as other images, and their
//! preparation is only a check of their files.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::FutureExt as _;
use sampan_cri::{ImageError, ImageInfo, ImageService, ImageVolumes, Progress, PullCredentials};

use super::puller::{PullKey, blocking};
use super::{Cluster, Digest, ImageKind, LibraryError, Reference, Registry, VolumeLibrary};
use crate::cluster::{self, Pulled};
use crate::single_flight::{SingleFlight, Stage};
use crate::volumes::FileState;

/// The images for volumes. One per node.
pub struct VolumeStore {
    library: Arc<VolumeLibrary>,
    registry: Option<Arc<Registry>>,
    cluster: Option<Arc<dyn Cluster>>,
    pulls: SingleFlight<PullKey, Result<ImageInfo, ImageError>>,
}

impl VolumeStore {
    /// The store for the images of a library on disk.
    pub fn new(library: VolumeLibrary) -> Self {
        Self { library: Arc::new(library), registry: None, cluster: None, pulls: SingleFlight::default() }
    }

    /// The same images with another client for registries, or without one.
    pub fn with_registry(&self, registry: Option<Arc<Registry>>) -> Self {
        let cluster = self.cluster.clone();
        Self { library: self.library.clone(), registry, cluster, pulls: SingleFlight::default() }
    }

    /// The same images with the cluster's servers as a further source.
    pub fn with_cluster(&self, cluster: Arc<dyn Cluster>) -> Self {
        Self { cluster: Some(cluster), ..self.with_registry(self.registry.clone()) }
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&VolumeLibrary) -> Result<T, LibraryError> + Send + 'static,
    ) -> Result<T, LibraryError> {
        let library = self.library.clone();
        blocking(move || work(&library)).await
    }
}

#[async_trait]
impl ImageService for VolumeStore {
    async fn status(&self, reference: &str) -> Result<Option<ImageInfo>, ImageError> {
        let wanted = reference.to_owned();
        let find = move |library: &VolumeLibrary| match library.find(&wanted)? {
            Some(image) if library.check(&image.id)? == FileState::Intact => Ok(Some(image)),
            _ => Ok(None),
        };
        let found = self.on_disk(find).await;
        found.map_err(|error| error.for_kubelet(reference))
    }

    async fn pull(&self, reference: &str, credentials: &[PullCredentials]) -> Result<ImageInfo, ImageError> {
        let held = self.status(reference).await?;
        let registry = match (held, &self.registry) {
            (Some(held), None) => return Ok(held),
            (Some(held), Some(_)) if held.pinned => {
                return match cluster::newer_import(self.cluster.as_deref(), reference, ImageKind::Volume)
                    .await
                {
                    Some(id) => find_received(self.library.clone(), id).await,
                    None => Ok(held),
                };
            }
            (_, Some(registry)) => registry.clone(),
            (None, None) => {
                let why = "this node uses no registries".to_owned();
                return Err(ImageError::Pull { name: reference.to_owned(), why });
            }
        };
        let name: Reference = reference.parse().map_err(|source| {
            LibraryError::Name { name: reference.to_owned(), source }.for_kubelet(reference)
        })?;
        let key = (name.to_string(), credentials.to_vec());
        let (library, credentials) = (self.library.clone(), credentials.to_vec());
        let servers = self.cluster.clone();
        let begin = |stage: Stage| {
            async move {
                let direct = registry.pull(&library, &name, &credentials, &stage).boxed();
                let pulled =
                    cluster::pull(servers.as_deref(), &name, ImageKind::Volume, &stage, direct).await?;
                match pulled {
                    Pulled::Directly(held) => Ok(held),
                    Pulled::FromServer(id) => find_received(library.clone(), id).await,
                }
            }
            .boxed()
        };
        self.pulls.join(key, begin).await
    }

    async fn prepare(&self, id: &str) -> Result<(), ImageError> {
        match self.status(id).await? {
            Some(_) => Ok(()),
            None => Err(ImageError::Store(format!("the files of image {id} are missing or damaged"))),
        }
    }

    fn progress(&self, image: &str) -> Option<Progress> {
        let name = image.parse::<Reference>().ok()?.to_string();
        self.pulls.progress_where(|(pulled, _)| *pulled == name)
    }

    async fn list(&self) -> Result<Vec<ImageInfo>, ImageError> {
        let listed = self.on_disk(VolumeLibrary::list).await;
        listed.map_err(|error| ImageError::Store(error.full()))
    }

    async fn remove(&self, reference: &str) -> Result<(), ImageError> {
        let wanted = reference.to_owned();
        let removed = self.on_disk(move |library| library.remove(&wanted)).await;
        removed.map(drop).map_err(|error| error.for_kubelet(reference))
    }
}

/// The image that a server has just sent.
async fn find_received(library: Arc<VolumeLibrary>, id: Digest) -> Result<ImageInfo, ImageError> {
    let found = blocking(move || library.find(&id.to_string())).await;
    found.map_err(|error| ImageError::Store(error.full()))?.ok_or_else(|| cluster::removed(&id))
}

impl ImageVolumes for VolumeStore {
    fn path(&self, id: &str) -> Option<PathBuf> {
        self.library.path(id)
    }
}
