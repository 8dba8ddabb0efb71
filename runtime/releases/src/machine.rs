//! What releases use of the machine that they run on: its store of bundles, its images, and its settings.

use std::io;
use std::path::{Path, PathBuf};

use sampan_bundle::{Bundle, Store};
use sampan_images::{Libraries, Registry};
use sampan_util::{bounded, file};
use tokio::task::JoinError;

use crate::model::package::{Package, PackageError};

/// The store of bundles in a data directory.
#[must_use]
pub fn store(data_dir: &Path) -> Store {
    Store::new(&data_dir.join("runtime/bundles")).with_reserve(recorded_reserve(data_dir))
}

/// A server.
pub struct Machine {
    pub(crate) data_dir: PathBuf,
    registry: Box<dyn Fn() -> Registry + Send + Sync>,
}

impl Machine {
    /// The server with this data directory. `registry` makes a client with the server's `registries.yaml`.
    #[must_use]
    pub fn new(data_dir: PathBuf, registry: Box<dyn Fn() -> Registry + Send + Sync>) -> Self {
        Self { data_dir, registry }
    }

    /// A secret that all servers of the cluster share, and keep apart from the database. Blocks.
    pub(crate) fn seed(&self) -> std::io::Result<Vec<u8>> {
        sampan_util::bounded::read_small(self.data_dir.join("tls").join(sampan_pki::TOKEN_KEY_FILE))
    }

    pub(crate) fn store(&self) -> Store {
        store(&self.data_dir)
    }

    pub(crate) fn registry(&self) -> Registry {
        (self.registry)()
    }

    /// Reads a bundle of the store. Blocks.
    pub(crate) fn package(&self, bundle: &Bundle) -> Result<Package, PackageError> {
        Package::of(bundle, &Libraries::open(&self.data_dir.join("images"))?)
    }
}

/// Runs work on files on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work).await
}

/// The file in which a node tells `sampan bundle apply` and the store of bundles how many bytes must stay free.
pub(crate) fn reserve_file(data_dir: &Path) -> PathBuf {
    data_dir.join("runtime/releases/disk-reserve")
}

/// The bytes that must stay free on the data directory's disk, by what its node has last recorded.
#[must_use]
pub fn recorded_reserve(data_dir: &Path) -> u64 {
    bounded::read_small_string(reserve_file(data_dir))
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or_default()
}

/// Replaces a file if it has other content.
pub(crate) fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    if bounded::read_small(path).is_ok_and(|present| present == content) {
        return Ok(());
    }
    path.parent().map_or(Ok(()), file::make_private_dir)?;
    file::replace_private(path, content)
}
