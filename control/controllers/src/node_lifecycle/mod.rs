//! The health of nodes: a node's reports determine its conditions, the conditions its taints, and the
//! taints which pods it gets and keeps.

pub(crate) mod clones;
pub mod eviction;
mod evictions;
mod heartbeats;
mod nodes;
pub mod plan;

use std::future::Future;
use std::time::Duration;

use sampan_client::SharedInformers;
use tokio_util::sync::CancellationToken;

/// The annotation of a site's node with the last contact before its latest outage; absent if that is unknown.
pub(crate) const LAST_CONTACT: &str = "sampan.dev/last-contact";

/// When a node counts as lost.
#[derive(Clone, Debug)]
pub struct NodeLifecycleConfig {
    /// A node that has not reported for so long counts as lost.
    pub grace: Duration,
    /// The node of this process, if it has one: its reports need no network, and so do not show whether
    /// the network works.
    pub own_node: Option<String>,
}

impl Default for NodeLifecycleConfig {
    fn default() -> Self {
        Self { grace: Duration::from_secs(40), own_node: None }
    }
}

/// Adds the controller's handlers; the future is the controller.
pub(crate) fn run(
    client: kube::Client,
    config: NodeLifecycleConfig,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    let nodes = nodes::run(client.clone(), config.grace, informers, shutdown.clone());
    let clones = clones::run(client.clone(), informers, shutdown.clone());
    let evictions = evictions::run(client, config, informers, shutdown);
    async move {
        tokio::join!(nodes, clones, evictions);
    }
}
