//! The client of `sampan-distribution`, over this machine's connections to servers.

use std::sync::Arc;

use futures::{FutureExt as _, TryFutureExt as _};
use sampan_agent::NodeRouter;
use sampan_distribution::{ByteStream, Client, Route};
use sampan_images::{Libraries, PullOrder};
use sampan_meter::Meter;
use sampan_tunnel::content::Upstream;

use sampan_base::error::{CommandError, WithContext};
use sampan_config::settings::NodeSettings;

/// The client with which this machine's node gets images, code and files from servers.
pub fn client(
    settings: &NodeSettings,
    router: &NodeRouter,
    meter: &Meter,
) -> Result<Arc<Client>, CommandError> {
    let images = Libraries::open(&settings.data_dir.join("images"))
        .with_context(|| "the images cannot be used".to_owned())?;
    // An agent's router has its upstream before the node starts; a server's may get it later.
    let order = match router.upstream().as_deref() {
        Some(Upstream::Server(_)) if settings.metered => PullOrder::ServerFirst,
        Some(Upstream::Server(_)) => PullOrder::RegistryFirst,
        Some(Upstream::Peers(..)) | None => PullOrder::OwnNode,
    };
    let router = router.clone();
    let client = Client::new(
        images,
        Arc::new(move || router.upstream().as_deref().map(routes).unwrap_or_default()),
        order,
    );
    // The traffic between servers is not counted.
    Ok(Arc::new(if order == PullOrder::OwnNode { client } else { client.with_meter(meter.clone()) }))
}

/// A route to each server that this machine can download from.
pub fn routes(upstream: &Upstream) -> Vec<Route> {
    let mut routes = Vec::new();
    for open in upstream.routes() {
        routes.push(open.map_ok(|stream| Box::new(stream) as Box<dyn ByteStream>).boxed());
    }
    routes
}
