//! What stands for the container runtime in a build without Linux containers.

use std::path::Path;
use std::sync::Arc;

use sampan_cri::ImageLoader;
use sampan_network::{Cidrs, PodNetwork, Policies};
use sampan_store::journal::Journal;

use super::Runtime;
use super::installed::Installed;
use sampan_base::error::CommandError;
use sampan_config::settings::NodeSettings;

pub(crate) async fn with_linux_runtime(
    wasm: Runtime,
    _settings: &NodeSettings,
    _network: &PodNetwork,
    _cluster: Cidrs,
    _policies: &Policies,
    _journal: &Arc<Journal>,
) -> Result<Runtime, CommandError> {
    Ok(wasm)
}

/// There is no client for Linux images.
pub fn images(_settings: &NodeSettings) -> Option<Arc<dyn ImageLoader>> {
    None
}

/// There is no client for Linux images.
pub fn images_at(_socket: &Path) -> Option<Arc<dyn ImageLoader>> {
    None
}

/// Returns the runtime that another build has used, so that its plugin can be removed.
pub fn remove_pods(data_dir: &Path) -> Result<Option<Installed>, CommandError> {
    Ok(Installed::read(data_dir))
}
