//! Images: resolving, pulling, listing and removing them.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use base64::Engine as _;

/// An image on the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageInfo {
    /// The image's ID on this node: `sha256:<hex>` of its manifest or module.
    pub id: String,
    /// Names (with tags) that resolve to it, normalised, most wanted first.
    pub names: Vec<String>,
    /// `name@sha256:…` references, if it came from a registry or a layout.
    pub digests: Vec<String>,
    /// Its size on disk in bytes (of an embedded image: in the binary).
    pub size_bytes: u64,
    /// The runtime handler that can run it: `wasm` or `oci`; `volume` for an image that is only mounted as a volume.
    pub handler: String,
    /// Whether it must not be removed when the disk is full, because it could not be pulled again.
    pub pinned: bool,
}

/// The progress of an image's pull or compilation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It waits for other images.
    Waiting,
    /// It is being fetched.
    Fetching {
        /// Bytes that have been fetched.
        done: u64,
        /// All bytes.
        total: u64,
    },
    /// It is being compiled.
    Compiling {
        /// Functions that have been compiled.
        done: u64,
        /// All functions; 0 if they have not been counted yet.
        total: u64,
    },
}

/// Credentials for a registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PullCredentials {
    /// User name.
    pub username: String,
    /// Password or token.
    pub password: String,
    /// A token that replaces user name and password, and with which tokens for single repositories are
    /// requested; empty if there is none.
    pub identity_token: String,
}

impl PullCredentials {
    /// Decodes `user:password` in base64, as `docker login` stores it; `None` if the text is invalid.
    #[must_use]
    pub fn from_basic(text: &str) -> Option<Self> {
        let decoded = base64::engine::general_purpose::STANDARD.decode(text.trim()).ok()?;
        let decoded = String::from_utf8(decoded).ok()?;
        // Docker pads it with zeros.
        let (username, password) = decoded.trim_end_matches('\0').split_once(':')?;
        Some(Self { username: username.to_owned(), password: password.to_owned(), ..Self::default() })
    }
}

/// Why an image is not available. The variants are Kubernetes' waiting reasons.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ImageError {
    /// The reference is invalid (`InvalidImageName`).
    #[error("couldn't parse image name {name:?}: {why}")]
    InvalidName {
        /// The reference.
        name: String,
        /// Why it is invalid.
        why: String,
    },
    /// The image is not on the node and could not be fetched (`ErrImagePull`).
    #[error("failed to pull image {name:?}: {why}")]
    Pull {
        /// The reference.
        name: String,
        /// Why it could not be fetched.
        why: String,
    },
    /// None of the image's registries responds, or they limit the rate (`ErrImagePull`).
    #[error("failed to pull image {name:?}: {why}")]
    Unreachable {
        /// The reference.
        name: String,
        /// The registries with the reasons.
        why: String,
    },
    /// The image was found, but no runtime on this node can run it (`ImageNotSupported`).
    #[error("image {name:?} cannot run on this node: {why}")]
    Unsupported {
        /// The reference.
        name: String,
        /// Why it cannot run here.
        why: String,
    },
    /// The image store failed.
    #[error("image store: {0}")]
    Store(String),
}

/// The node's images.
#[async_trait]
pub trait ImageService: Send + Sync + 'static {
    /// The image with the name `reference`, if the node has it (embedded, imported or pulled).
    async fn status(&self, reference: &str) -> Result<Option<ImageInfo>, ImageError>;

    /// Pulls `reference`, unless the node has the registry's present image already. For an embedded or
    /// imported image it returns that immediately. The work is cancelled when the last
    /// future that waits for it is dropped.
    async fn pull(&self, reference: &str, credentials: &[PullCredentials]) -> Result<ImageInfo, ImageError>;

    /// Compiles an image of the node, given by its ID, so that it is ready to start. The work is cancelled when
    /// the last future that waits for it is dropped.
    async fn prepare(&self, id: &str) -> Result<(), ImageError>;

    /// The progress of [`ImageService::pull`] for a reference or of [`ImageService::prepare`] for an ID;
    /// `None` if neither is in progress.
    fn progress(&self, image: &str) -> Option<Progress>;

    /// All images on the node.
    async fn list(&self) -> Result<Vec<ImageInfo>, ImageError>;

    /// Removes an image by name or ID.
    async fn remove(&self, reference: &str) -> Result<(), ImageError>;

    /// Whether an image that it has pulled is for another runtime. That of Linux also pulls images for WebAssembly.
    async fn cannot_run(&self, _id: &str) -> bool {
        false
    }

    /// Whether the node can run images for Linux.
    fn has_linux(&self) -> bool {
        false
    }

    /// The directory in which the Linux runtime stores its images, if there is such a runtime and it responds.
    async fn linux_directory(&self) -> Option<PathBuf> {
        None
    }

    /// The images of the runtime for a `RuntimeClass`'s handler, if there are several runtimes.
    fn of_handler(&self, _handler: &str) -> Option<Arc<dyn ImageService>> {
        None
    }

    /// The store of the images that pods mount as volumes, if the node supports them. It is separate from the images
    /// that containers run.
    fn volumes(&self) -> Option<Arc<dyn ImageVolumes>> {
        None
    }
}

/// Writes an OCI archive.
pub type WriteArchive = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// The images of a runtime that also takes them from archives.
#[async_trait]
pub trait ImageLoader: ImageService {
    /// Loads the image with this name and ID from an archive, unless the runtime has it under this name. The archive is
    /// streamed, and its entry must have the full name in the annotation `io.containerd.image.name`.
    async fn load(&self, name: &str, id: &str, archive: WriteArchive) -> Result<ImageInfo, ImageError>;
}

/// Images that pods mount as volumes. Only their files are used, so they may be for any platform.
pub trait ImageVolumes: ImageService {
    /// The directory with the files of an image, given by its ID; `None` if the image is not on the node, or was
    /// removed. The directory's content never changes.
    fn path(&self, id: &str) -> Option<PathBuf>;
}
