//! Reads the platforms of images from registries for the scheduler and the API server, with the settings that this
//! machine's node uses for pulls.

use std::path::PathBuf;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Secret;
use sampan_images::{Library, Registry, is_for_wasm};
use sampan_kubelet::act::credentials::from_secret;
use sampan_scheduler::LookUp;
use sampan_scheduler::platforms::Platform;

use sampan_config::registries::RegistriesFile;
use sampan_config::settings::NodeSettings;

/// The images that this machine has, and a client for registries, configured by this machine's `registries.yaml`.
pub struct Images {
    directory: PathBuf,
    registry: Arc<Registry>,
}

impl Images {
    /// Uses the images in `directory` and the registries of the given file.
    pub fn new(directory: PathBuf, registries: &RegistriesFile) -> Self {
        Self { directory, registry: Arc::new(registries.client()) }
    }

    /// The look-up as the API server uses it: without the credentials of pods.
    pub fn for_admission(self) -> sampan_apiserver::IsWasm {
        Arc::new(move |image| {
            self.platform(image, Vec::new()).map(|found| Some(found? == Platform::Wasm)).boxed()
        })
    }
}

/// The look-up for the API server, which first asks how this machine's node would run an image.
pub(super) fn on_own_node(node: &NodeSettings) -> sampan_apiserver::IsWasm {
    let elsewhere = Images::new(node.data_dir.join("images"), &node.registries).for_admission();
    let linux = sampan_node::linux::images(node);
    let has_stand_ins = node.stand_ins && linux.is_none();
    Arc::new(move |image| {
        let (elsewhere, linux) = (elsewhere.clone(), linux.clone());
        async move {
            if has_stand_ins && sampan_api::images::stand_in(&image).is_some() {
                return Some(true);
            }
            if let Some(linux) = linux
                && let Ok(Some(_)) = linux.status(&image).await
            {
                return Some(false);
            }
            elsewhere(image).await
        }
        .boxed()
    })
}

impl LookUp for Images {
    fn platform(&self, image: String, secrets: Vec<Secret>) -> BoxFuture<'static, Option<Platform>> {
        let (directory, registry) = (self.directory.clone(), self.registry.clone());
        async move {
            let library = tokio::task::spawn_blocking(move || Library::open(&directory)).await;
            let library = Arc::new(library.ok()?.ok()?);
            let credentials: Vec<_> = secrets.iter().flat_map(|secret| from_secret(secret, &image)).collect();
            match is_for_wasm(&library, &registry, &image, &credentials).await {
                Ok(true) => Some(Platform::Wasm),
                Ok(false) => Some(Platform::Linux),
                Err(error) => {
                    tracing::debug!(%error, "failed to determine an image's platform");
                    None
                }
            }
        }
        .boxed()
    }
}
