//! HTTP handlers: containers without a process. The node has the listening sockets and assigns
//! an instance to each request; an idle container has none, or one on standby.
//!
//! - [`serve`] accepts connections and speaks HTTP, [`admit`] limits their number, [`socket`] closes them;
//! - [`addresses`] finds the handler of an address, for connections that the service proxy has accepted;
//! - [`direct`] takes requests from this process without a connection;
//! - [`router`] passes a request to a component, by the [`routes`] of a Spin application: to its [`pool`] of instances,
//!   or to a command run by [`wagi`];
//! - [`queue`] assigns requests to a pool's instances, and [`exchange`] notices that a client has left;
//! - [`bodies`] reads the requests of commands and of [`spin_v1`], which need a whole body at once.

mod addresses;
mod admit;
mod bodies;
mod cgi;
mod direct;
mod error;
mod exchange;
mod host;
mod pattern;
mod pool;
mod queue;
mod router;
mod routes;
mod serve;
mod settings;
mod socket;
mod spin_v1;
mod wagi;

use std::sync::Arc;

use sampan_resources::Connections;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(crate) use self::addresses::HandlerAddresses;
pub use self::direct::HandlerCall;
pub(crate) use self::error::HandlerError;
use self::router::Router;
pub(crate) use self::serve::listen;
pub use self::settings::HandlerSettings;
use crate::container::Container;
use crate::guest::Instantiator;

/// The annotation with a container's own request timeout.
const TIMEOUT_ANNOTATION: &str = "sampan.dev/request-timeout";
/// The annotation that decides whether an instance serves further requests.
const REUSE_ANNOTATION: &str = "sampan.dev/reuse-instances";

/// The HTTP server of a running container.
pub(crate) struct Handler {
    container: Arc<Container>,
    router: Arc<Router>,
    clients: Connections,
    /// The tasks of its connections, and its triggers.
    connections: TaskTracker,
    /// Cancelled when all connections and instances are dropped at once.
    gone: CancellationToken,
}

impl Handler {
    /// The handler of a container with these components.
    ///
    /// # Errors
    /// When an annotation is invalid, or a route names a component that cannot serve it.
    pub(crate) fn new(
        container: &Arc<Container>,
        components: &[Arc<Instantiator>],
        settings: &HandlerSettings,
    ) -> Result<Self, HandlerError> {
        let gone = CancellationToken::new();
        let router = Arc::new(Router::new(container, components, settings, &gone)?);
        container.router.get_or_init(|| Arc::<Router>::downgrade(&router));
        Ok(Self {
            clients: Connections::new(container.account.node().share_for_connections()),
            container: container.clone(),
            router,
            connections: TaskTracker::new(),
            gone,
        })
    }

    /// Runs a trigger as long as the container. One that is asked to stop waits until the trigger has returned.
    /// Must be called within the handlers' tokio runtime.
    pub(crate) fn spawn_trigger(&self, trigger: futures::future::BoxFuture<'static, ()>) {
        self.connections.spawn(self.gone.clone().run_until_cancelled_owned(trigger));
    }
}
