//! Why a transfer failed. A server sends its errors to the client as they are.

use sampan_cri::ImageError;
use sampan_images::{LibraryError, Reference};
use serde::{Deserialize, Serialize};

/// Why a transfer failed. Variants are only ever appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    /// The connection is down or broke, or the server cannot serve the request now. A later attempt continues.
    #[error("{0}")]
    Unavailable(String),
    /// The server's version has no such service.
    #[error("the server's version sends neither images nor compiled code; upgrade it")]
    Outdated,
    /// Nothing grants it to this node.
    #[error("no pod that the cluster has assigned to this node uses it")]
    Denied,
    /// No server has it.
    #[error("no server has it")]
    NotFound,
    /// The image is not for WebAssembly, or the compiler refuses its module.
    #[error("{0}")]
    Unsupported(String),
    /// Any other error.
    #[error("{0}")]
    Failed(String),
}

impl Error {
    pub(crate) fn unexpected() -> Self {
        Self::Failed("the other machine sent an unexpected message".to_owned())
    }

    /// The error for the kubelet.
    pub(crate) fn for_kubelet(self, image: &Reference) -> ImageError {
        let (name, why) = (image.to_string(), self.to_string());
        match self {
            Self::Unavailable(_) | Self::Outdated | Self::Denied => ImageError::Unreachable { name, why },
            Self::Unsupported(_) => ImageError::Unsupported { name, why },
            Self::NotFound | Self::Failed(_) => ImageError::Pull { name, why },
        }
    }
}

/// For errors of files; those of a connection are [`Error::Unavailable`].
impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        match error.kind() {
            std::io::ErrorKind::OutOfMemory => Self::Unavailable(error.to_string()),
            _ => Self::Failed(error.to_string()),
        }
    }
}

impl From<sampan_meter::Wait> for Error {
    fn from(wait: sampan_meter::Wait) -> Self {
        Self::Unavailable(wait.to_string())
    }
}

impl From<LibraryError> for Error {
    fn from(error: LibraryError) -> Self {
        Self::Failed(error.full())
    }
}

impl From<ImageError> for Error {
    fn from(error: ImageError) -> Self {
        match error {
            ImageError::Unreachable { why, .. } => Self::Unavailable(why),
            ImageError::Unsupported { why, .. } => Self::Unsupported(why),
            ImageError::InvalidName { why, .. } | ImageError::Pull { why, .. } | ImageError::Store(why) => {
                Self::Failed(why)
            }
        }
    }
}

/// Runs work on files on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let work: Box<dyn FnOnce() -> Result<T, Error> + Send> = Box::new(work);
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::Failed(error.to_string()))?
}
