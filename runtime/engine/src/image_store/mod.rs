//! The node's images for the kubelet: from the library or from registries, compiled
//! and loaded into memory before a container is started from them.

mod loaded;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use sampan_cri::{ImageError, ImageInfo, ImageService, ImageVolumes, Progress, PullCredentials};
use sampan_util::error::chain;

use sampan_images::{
    Cluster, Library, LibraryError, Puller, Registry, StoredImage, VolumeLibrary, VolumeStore, blocking,
};
use sampan_images::{Digest, ImageConfig, ModuleBytes, ModuleSource, detect};

use self::loaded::LoadedImages;
use crate::artifact::{self, Artifact, ArtifactCache, ArtifactError, CodeSource, Compiler, ModuleError};
use crate::engine::{Engines, Tier};
use crate::{ArtifactSource, ArtifactSourceError};

/// The longest protection from garbage collection.
const MAX_PIN_DURATION: Duration = Duration::from_secs(365 * 24 * 3600);

/// Why the node's images cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The images on disk cannot be opened.
    #[error("the node's images cannot be used")]
    Library(#[from] LibraryError),
    /// The cache of compiled code cannot be opened.
    #[error("the compiled images cannot be used")]
    Cache(#[from] ArtifactError),
}

/// The node's images. Clones share them.
#[derive(Clone)]
pub struct ImageStore {
    library: Arc<Library>,
    cache: ArtifactCache,
    loaded: Arc<LoadedImages>,
    puller: Arc<Puller>,
    volumes: Arc<VolumeStore>,
    /// The IDs of prefetched images, and until when they count as pinned.
    prefetched: Arc<Mutex<HashMap<String, Instant>>>,
}

impl ImageStore {
    /// Opens the images in a directory (the same as for [`Library::open`]) and the code
    /// compiled from them, and removes what an earlier run of the node left incomplete. Blocks
    /// briefly.
    ///
    /// # Errors
    /// When a directory cannot be used.
    pub fn open(directory: &Path, engines: Engines, compiler: Compiler) -> Result<Self, OpenError> {
        let store = Self::open_shared(directory, engines, compiler)?;
        // On a full or read-only disk, the images that are there must run although nothing can be tidied up.
        let tidied = |result: Result<(), OpenError>| {
            if let Err(error) = result {
                tracing::warn!(error = chain(&error), "failed to tidy up the image store");
            }
        };
        tidied(store.library.clear_pulls().map_err(OpenError::from));
        tidied(store.cache.clear().map_err(OpenError::from));
        let volumes = VolumeLibrary::open(store.library.clone())?;
        let images_repaired = store.library.repair();
        let volumes_repaired = volumes.repair();
        if let Err(error) = images_repaired.and(volumes_repaired) {
            tracing::error!(error = error.full(), "failed to repair the image store");
        }
        match store.library.modules() {
            Ok(modules) => tidied(store.cache.retain(&modules).map_err(OpenError::from)),
            // Built-in images can run nevertheless; pods with other images get an error.
            Err(error) => tracing::error!(error = error.full(), "the list of images cannot be read"),
        }
        Ok(store)
    }

    /// Opens the same images for a command that runs in parallel to a node.
    ///
    /// # Errors
    /// When a directory cannot be used.
    pub fn open_shared(directory: &Path, engines: Engines, compiler: Compiler) -> Result<Self, OpenError> {
        let library = Arc::new(Library::open(directory)?);
        let cache = ArtifactCache::open(&directory.join(artifact::DIRECTORY), engines, compiler)?;
        let volumes = Arc::new(VolumeStore::new(VolumeLibrary::open(library.clone())?));
        let puller = Arc::new(Puller::new(library.clone(), None));
        Ok(Self { library, cache, loaded: Arc::default(), puller, volumes, prefetched: Arc::default() })
    }

    /// The store with a client for images that are not on the node.
    #[must_use]
    pub fn with_registry(self, client: Registry) -> Self {
        let registry = Some(Arc::new(client));
        let volumes = Arc::new(self.volumes.with_registry(registry.clone()));
        Self { puller: Arc::new(Puller::new(self.library.clone(), registry)), volumes, ..self }
    }

    /// The store with the cluster's servers as a further source of images. Call it after [`Self::with_registry`].
    #[must_use]
    pub fn with_cluster(self, cluster: Arc<dyn Cluster>) -> Self {
        let volumes = Arc::new(self.volumes.with_cluster(cluster.clone()));
        Self { puller: Arc::new(self.puller.with_cluster(cluster)), volumes, ..self }
    }

    /// Sets the source of code for modules that this node cannot compile. A second one is ignored.
    pub fn set_code_source(&self, source: Arc<dyn CodeSource>) {
        self.cache.set_source(source);
    }

    /// Copies a file with the code of a module into the cache; see [`ArtifactCache::adopt`] for whom to trust. An image
    /// with the module must have been stored before. This works with or without a running node.
    ///
    /// # Errors
    /// [`ArtifactError::NotFound`] if no image has the module, [`ArtifactError::Incompatible`] if the code does not fit.
    pub async fn adopt_code(&self, module: &Digest, file: &Path) -> Result<(), ArtifactError> {
        let library = self.library.clone();
        let wanted = *module;
        let found = blocking(move || library.module(&wanted)).await;
        let found = found.map_err(ModuleError::library)?;
        let found = found.ok_or_else(|| ArtifactError::NotFound(module.to_string()))?;
        self.cache.adopt(&found, file).await
    }

    /// Compiles a module that is built into this program, unless its code is there already. Returns the tier of that code.
    ///
    /// # Errors
    /// See [`ArtifactError`].
    pub async fn compile_built_in(&self, module: &ModuleSource) -> Result<Tier, ArtifactError> {
        Ok(self.cache.load(module).await?.tier())
    }

    /// Pulls and compiles an image ahead of any pod, and protects it from garbage collection for `keep`, or until the
    /// node restarts. A tag refers to the new image at once; a reference with a digest changes nothing for other pods.
    ///
    /// # Errors
    /// See [`ImageError`].
    pub async fn prefetch(
        &self,
        reference: &str,
        credentials: &[PullCredentials],
        keep: Duration,
    ) -> Result<ImageInfo, ImageError> {
        let info = self.pull(reference, credentials).await?;
        self.pin_for(&info.id, keep);
        if self.optimise(&info.id).await.is_err() {
            // Baseline code may be possible.
            self.prepare(&info.id).await?;
        }
        Ok(info)
    }

    /// Protects the image with this ID from garbage collection for a duration, or until the node restarts. A zero
    /// duration ends the protection.
    pub fn pin_for(&self, id: &str, duration: Duration) {
        let now = Instant::now();
        let mut prefetched = self.prefetched.lock();
        prefetched.insert(id.to_owned(), now + duration.min(MAX_PIN_DURATION));
        prefetched.retain(|_, until| *until > now);
    }

    /// The images on disk.
    #[must_use]
    pub fn library(&self) -> &Arc<Library> {
        &self.library
    }

    /// The image with this ID, compiled and loaded into memory; a large one may have baseline code.
    ///
    /// # Errors
    /// See [`ArtifactError`].
    pub async fn load(&self, image_id: &str) -> Result<Arc<Artifact>, ArtifactError> {
        if let Some(artifact) = image_id.parse().ok().and_then(|id| self.loaded.get(&id)) {
            return Ok(artifact);
        }
        let (id, stored) = self.find_by_id(image_id).await?;
        self.compile_and_cache(id, stored).await
    }

    /// Like [`Self::load`], but always returns optimised code, however long the compiler takes.
    ///
    /// # Errors
    /// See [`ArtifactError`].
    pub async fn optimise(&self, image_id: &str) -> Result<Arc<Artifact>, ArtifactError> {
        let (id, stored) = self.find_by_id(image_id).await?;
        let artifact = self.compile(&stored, Tier::Optimised).await?;
        Ok(self.loaded.insert(id, artifact))
    }

    /// Loads the code of all of an image's components, one after the other; `least` is the slowest acceptable tier.
    async fn compile(&self, stored: &StoredImage, least: Tier) -> Result<Artifact, ArtifactError> {
        let library = self.library.clone();
        let image = stored.clone();
        match blocking(move || library.check(&image)).await {
            Ok(()) => {}
            Err(error @ LibraryError::Damaged(_)) => return Err(ModuleError::library(error).into()),
            Err(error @ LibraryError::NoEngine) => return Err(ArtifactError::Refused(error.to_string())),
            // Such as a lack of descriptors, for which the image must not be deleted.
            Err(error) => {
                let source = Arc::new(std::io::Error::other(error));
                return Err(ArtifactError::Cache { operation: "checking the image's files", source });
            }
        }
        let mut artifact = self.compile_component(&stored.module, &stored.config, least).await?;
        for other in &stored.others {
            artifact.others.push(self.compile_component(&other.module, &other.config, least).await?);
        }
        Ok(artifact)
    }

    async fn compile_component(
        &self,
        module: &ModuleSource,
        config: &ImageConfig,
        least: Tier,
    ) -> Result<Artifact, ArtifactError> {
        let kind = match least {
            Tier::Baseline => self.cache.load_quickest(module).await?,
            Tier::Optimised => self.cache.optimise(module).await?,
        };
        Ok(Artifact::new(kind, module.flavor, config.clone()))
    }

    async fn find_by_id(&self, image_id: &str) -> Result<(Digest, StoredImage), ArtifactError> {
        let unknown = || ArtifactError::NotFound(image_id.to_owned());
        let id: Digest = image_id.parse().map_err(|_| unknown())?;
        let library = self.library.clone();
        let found = blocking(move || library.find_by_id(&id)).await;
        let stored = found.map_err(ModuleError::library)?.ok_or_else(unknown)?;
        Ok((id, stored))
    }

    async fn compile_and_cache(
        &self,
        id: Digest,
        stored: StoredImage,
    ) -> Result<Arc<Artifact>, ArtifactError> {
        let artifact = match self.compile(&stored, Tier::Baseline).await {
            Err(error @ ArtifactError::Damaged(_)) if stored.pulled => {
                if let ArtifactError::Damaged(
                    ModuleError::File { path, .. } | ModuleError::FileMismatch(path),
                ) = &error
                {
                    sampan_util::kept::repaired(path, "it cannot be read, or does not match its digest");
                }
                // The next pull then fetches it again.
                let library = self.library.clone();
                if let Err(error) = blocking(move || library.remove(&id.to_string())).await {
                    tracing::warn!(error = error.full(), "a damaged image could not be removed");
                }
                return Err(error);
            }
            loaded => loaded?,
        };
        Ok(self.loaded.insert(id, artifact))
    }
}

#[async_trait]
impl ArtifactSource for ImageStore {
    async fn artifact(&self, image_id: &str) -> Result<Arc<Artifact>, ArtifactSourceError> {
        Ok(self.load(image_id).await?)
    }

    async fn optimised(&self, image_id: &str) -> Result<Arc<Artifact>, ArtifactSourceError> {
        Ok(self.optimise(image_id).await?)
    }

    async fn named(&self, name: &str) -> Result<Arc<Artifact>, ArtifactSourceError> {
        let library = self.library.clone();
        let wanted = name.to_owned();
        let found = blocking(move || library.find(&wanted)).await?;
        let stored = found.ok_or_else(|| ArtifactSourceError::UnknownImage(name.to_owned()))?;
        self.artifact(&stored.info.id).await
    }

    async fn module(&self, digest: Digest, module: Bytes) -> Result<Arc<Artifact>, ArtifactSourceError> {
        let bytes = module.clone();
        let flavor = tokio::task::spawn_blocking(move || detect(&bytes)).await??;
        let source = ModuleSource { digest, flavor, bytes: ModuleBytes::Memory(module) };
        let kind = self.cache.load(&source).await?;
        Ok(Arc::new(Artifact::new(kind, flavor, ImageConfig::default())))
    }
}

#[async_trait]
impl ImageService for ImageStore {
    async fn status(&self, reference: &str) -> Result<Option<ImageInfo>, ImageError> {
        let library = self.library.clone();
        let wanted = reference.to_owned();
        let found = blocking(move || library.find(&wanted)).await;
        Ok(found.map_err(|error| error.for_kubelet(reference))?.map(|stored| stored.info))
    }

    async fn pull(&self, reference: &str, credentials: &[PullCredentials]) -> Result<ImageInfo, ImageError> {
        Ok(self.puller.pull(reference, credentials).await?.info)
    }

    async fn prepare(&self, id: &str) -> Result<(), ImageError> {
        self.load(id).await.map(drop).map_err(|error| to_image_error(&error, id))
    }

    fn progress(&self, image: &str) -> Option<Progress> {
        if let Ok(id) = image.parse::<Digest>() {
            let stored = self.library.find_by_id(&id).ok()??;
            return stored.modules().find_map(|module| self.cache.progress(&module.digest));
        }
        self.puller.progress(image)
    }

    async fn list(&self) -> Result<Vec<ImageInfo>, ImageError> {
        let library = self.library.clone();
        let listed = blocking(move || library.list()).await;
        let listed = listed.map_err(|error| ImageError::Store(error.full()))?;
        let now = Instant::now();
        let prefetched = self.prefetched.lock();
        let info = |StoredImage { mut info, .. }| {
            info.pinned |= prefetched.get(&info.id).is_some_and(|until| *until > now);
            info
        };
        Ok(listed.into_iter().map(info).collect())
    }

    async fn remove(&self, reference: &str) -> Result<(), ImageError> {
        let library = self.library.clone();
        let cache = self.cache.clone();
        let loaded = self.loaded.clone();
        let wanted = reference.to_owned();
        let removed = blocking(move || {
            if library.remove(&wanted)? {
                let stored = library.list()?;
                loaded.retain(|id| stored.iter().any(|stored| stored.info.id == id.to_string()));
                if let Err(error) = cache.retain(&library.modules()?) {
                    // The removal is repeated when the node starts.
                    tracing::warn!(error = %chain(&error), "the compiled code of a removed image could not be removed");
                }
            }
            Ok(())
        });
        removed.await.map_err(|error| error.for_kubelet(reference))
    }

    fn volumes(&self) -> Option<Arc<dyn ImageVolumes>> {
        Some(self.volumes.clone())
    }
}

/// The error for the kubelet about a module that is not ready to run.
fn to_image_error(error: &ArtifactError, reference: &str) -> ImageError {
    let name = reference.to_owned();
    match error {
        ArtifactError::Refused(_) => ImageError::Unsupported { name, why: chain(error) },
        ArtifactError::Compiler(_)
        | ArtifactError::OutOfMemory { .. }
        | ArtifactError::NoCompiler
        | ArtifactError::NotServed { .. }
        | ArtifactError::Incompatible(_)
        | ArtifactError::Damaged(_)
        | ArtifactError::NotFound(_) => ImageError::Pull { name, why: chain(error) },
        ArtifactError::Cache { .. } => ImageError::Store(chain(error)),
    }
}
