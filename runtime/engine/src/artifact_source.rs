//! The seam through which the runtime gets compiled code. [`crate::ImageStore`] implements it for a node.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use sampan_images::{Digest, LibraryError, Unrunnable};
use tokio::task::JoinError;

use crate::artifact::{Artifact, ArtifactError};

/// Why an [`ArtifactSource`] has no code for an image or a module.
#[derive(Debug, thiserror::Error)]
pub enum ArtifactSourceError {
    /// No image has this name.
    #[error("no image {0}")]
    UnknownImage(String),
    /// The source has no optimising compiler for the image with this ID.
    #[error("the image {0} cannot be compiled here")]
    NoImageCompiler(String),
    /// The source does not compile modules that are not part of an image.
    #[error("the module {0} cannot be compiled here")]
    NoModuleCompiler(Digest),
    /// The bytes are not a module that can run.
    #[error(transparent)]
    Unrunnable(#[from] Unrunnable),
    /// The images on disk cannot be read.
    #[error(transparent)]
    Library(#[from] LibraryError),
    /// The module cannot be compiled or loaded.
    #[error(transparent)]
    Artifact(#[from] ArtifactError),
    /// The task that validates the module panicked or was cancelled.
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// Provides the runtime with compiled images.
#[async_trait]
pub trait ArtifactSource: Send + Sync + 'static {
    /// The compiled image with this ID (`ImageInfo::id`).
    ///
    /// # Errors
    /// When the image is not on the node or cannot be compiled.
    async fn artifact(&self, image_id: &str) -> Result<Arc<Artifact>, ArtifactSourceError>;

    /// The optimised code of an image for which [`Self::artifact`] returned baseline code.
    ///
    /// # Errors
    /// As above.
    async fn optimised(&self, image_id: &str) -> Result<Arc<Artifact>, ArtifactSourceError> {
        Err(ArtifactSourceError::NoImageCompiler(image_id.to_owned()))
    }

    /// The compiled image with this name, for images that are built into the node.
    ///
    /// # Errors
    /// As above.
    async fn named(&self, name: &str) -> Result<Arc<Artifact>, ArtifactSourceError> {
        Err(ArtifactSourceError::UnknownImage(name.to_owned()))
    }

    /// Compiles a module that is not part of an image; `id` is the digest of its bytes.
    ///
    /// # Errors
    /// As above.
    async fn module(&self, id: Digest, _module: Bytes) -> Result<Arc<Artifact>, ArtifactSourceError> {
        Err(ArtifactSourceError::NoModuleCompiler(id))
    }
}
