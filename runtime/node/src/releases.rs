//! Connects the installer of `sampan-releases` with this node's images and runtimes.

use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;

use futures::FutureExt as _;
use sampan_cri::{ImageLoader, ImageService, WriteArchive};
use sampan_images::LinuxImage;
use sampan_releases::{Installer, LoadLinuxImage};
use sampan_wasm::{ImageStore, WasmRuntime};

use sampan_config::settings::NodeSettings;

/// The WebAssembly runtime, its images, and the client that downloads them from servers.
pub(crate) struct WasmParts {
    pub(crate) runtime: WasmRuntime,
    pub(crate) wasm: Arc<ImageStore>,
    pub(crate) servers: Arc<sampan_distribution::Client>,
    pub(crate) journal: Arc<sampan_store::journal::Journal>,
}

impl WasmParts {
    /// The node's routes for the leader's calls. `images` are those of all its runtimes.
    pub(crate) fn routes(self, settings: &NodeSettings, images: Arc<dyn ImageService>) -> axum::Router {
        let mut load_linux = None;
        if images.has_linux() {
            load_linux = crate::linux::images(settings).map(loader);
        }
        let Self { runtime, wasm, servers, .. } = self;
        let (data_dir, eviction) = (settings.data_dir.clone(), settings.pods.eviction.clone());
        let installer = Installer { data_dir, eviction, wasm, images, load_linux, servers };
        installer
            .routes(move || runtime.update_holders())
            .merge(sampan_releases::stamp_route(versions_file(settings)))
    }
}

/// The file with the versions that the node's site runs.
pub(crate) fn versions_file(settings: &NodeSettings) -> PathBuf {
    settings.data_dir.join("agent").join(sampan_agent::SITE_VERSIONS_FILE)
}

fn loader(images: Arc<dyn ImageLoader>) -> LoadLinuxImage {
    Box::new(move |image: LinuxImage, blobs: PathBuf| {
        let (images, name) = (images.clone(), image.name.clone());
        let id = image.for_this_machine().map(|platform| platform.id.to_string()).unwrap_or_default();
        let archive: WriteArchive = Box::new(move |to: &mut dyn Write| image.write_archive(&blobs, to));
        async move { images.load(&name, &id, archive).await.map(drop) }.boxed()
    })
}
