//! Combines the images of two runtimes; an image for both counts as one for WebAssembly.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use sampan_api::images::WASM_HANDLERS;
use sampan_cri::{ImageError, ImageInfo, ImageService, ImageVolumes, Progress, PullCredentials};

/// The images of both runtimes.
pub struct CompositeImages {
    wasm: Arc<dyn ImageService>,
    linux: Arc<dyn ImageService>,
}

impl std::fmt::Debug for CompositeImages {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CompositeImages").finish_non_exhaustive()
    }
}

impl CompositeImages {
    /// Combines the images of the WebAssembly runtime and the Linux runtime.
    #[must_use]
    pub fn new(wasm: Arc<dyn ImageService>, linux: Arc<dyn ImageService>) -> Self {
        Self { wasm, linux }
    }

    /// An image of the Linux runtime, unless it holds WebAssembly.
    async fn if_for_linux(&self, image: ImageInfo) -> Option<ImageInfo> {
        (!self.linux.cannot_run(&image.id).await).then_some(image)
    }
}

#[async_trait]
impl ImageService for CompositeImages {
    async fn status(&self, reference: &str) -> Result<Option<ImageInfo>, ImageError> {
        if let Some(found) = self.wasm.status(reference).await? {
            return Ok(Some(found));
        }
        // If the Linux runtime does not respond, the pull returns the error. WebAssembly works without it.
        let Ok(Some(found)) = self.linux.status(reference).await else { return Ok(None) };
        Ok(self.if_for_linux(found).await)
    }

    /// A registry's image for WebAssembly is preferred. Only the registry's answer shows that there is none.
    async fn pull(&self, reference: &str, credentials: &[PullCredentials]) -> Result<ImageInfo, ImageError> {
        let failure = match self.wasm.pull(reference, credentials).await {
            Err(refusal @ ImageError::Unsupported { .. }) => {
                let pulled = self.linux.pull(reference, credentials).await?;
                return self.if_for_linux(pulled).await.ok_or(refusal);
            }
            Err(error @ ImageError::InvalidName { .. }) => return Err(error),
            Err(error) => error,
            found => return found,
        };
        // The Linux runtime may have mirrors or credentials of its own.
        let pulled = match (self.linux.pull(reference, credentials).await, failure) {
            (Ok(pulled), _) => pulled,
            // The Linux runtime may not respond, or may reach the registry only by a way that fails too.
            (Err(ImageError::Store(why)), ImageError::Unreachable { name, .. }) => {
                return Err(ImageError::Unreachable { name, why });
            }
            (Err(error), _) => return Err(error),
        };
        // The failure may have been a passing one, and then the registry answers now.
        match self.wasm.pull(reference, credentials).await {
            Err(error) => self.if_for_linux(pulled).await.ok_or(error),
            found => found,
        }
    }

    async fn prepare(&self, id: &str) -> Result<(), ImageError> {
        match self.wasm.status(id).await {
            Ok(Some(_)) => self.wasm.prepare(id).await,
            _ => self.linux.prepare(id).await,
        }
    }

    fn progress(&self, image: &str) -> Option<Progress> {
        self.wasm.progress(image).or_else(|| self.linux.progress(image))
    }

    async fn list(&self) -> Result<Vec<ImageInfo>, ImageError> {
        let mut all = self.wasm.list().await?;
        // The WebAssembly images are listed even if the Linux runtime does not respond.
        all.extend(self.linux.list().await.unwrap_or_default());
        Ok(all)
    }

    async fn remove(&self, reference: &str) -> Result<(), ImageError> {
        match self.wasm.status(reference).await? {
            Some(_) => self.wasm.remove(reference).await,
            None => self.linux.remove(reference).await,
        }
    }

    fn has_linux(&self) -> bool {
        true
    }

    async fn linux_directory(&self) -> Option<PathBuf> {
        self.linux.linux_directory().await
    }

    fn of_handler(&self, handler: &str) -> Option<Arc<dyn ImageService>> {
        Some(if WASM_HANDLERS.contains(&handler) { self.wasm.clone() } else { self.linux.clone() })
    }

    fn volumes(&self) -> Option<Arc<dyn ImageVolumes>> {
        self.wasm.volumes()
    }
}
