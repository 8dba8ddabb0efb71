//! The points at which `sampan dev` adds its work to a server, which cannot import that layer.

use async_trait::async_trait;
use sampan_apiserver::ApiServer;

use sampan_base::error::CommandError;
use sampan_config::settings::Settings;
use sampan_process::components::Components;
use sampan_process::running::RunningServices;

/// A server calls these in order, each at most once. An error stops the server.
#[async_trait(?Send)]
pub trait Extension {
    /// Starts further components. The API serves by now, and the node starts at the same time.
    async fn start(
        &self,
        components: &mut Components,
        settings: &Settings,
        api: &ApiServer,
    ) -> Result<(), CommandError>;

    /// Prints how to use the cluster, whose kubeconfig is written. It is not called in a program that embeds sampan.
    async fn announce(&self, settings: &Settings, url: &str) -> Result<(), CommandError>;

    /// Works while the server is ready, and is cancelled when it stops. After `Ok` the server continues.
    async fn run(
        &self,
        settings: &Settings,
        process: &RunningServices,
        api: &ApiServer,
    ) -> Result<(), CommandError>;

    /// Tells the user that the server is stopping, if that takes long enough to be noticed.
    fn announce_slow_stop(&self);
}
