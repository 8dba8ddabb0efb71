//! The node's connection to a server: opened, kept, moved to the leader, and reopened after a failure.
//!
//! The servers are tried in turn, the leader first, each over QUIC and then TCP. Over an open
//! connection the server sends the list of servers and the leader. If another server leads, the node first
//! connects to that one and then closes the old connection after a time in which open requests
//! can end. In the same way a connection over TCP is replaced by one over QUIC once that
//! works. This is all that a node behind an address translator needs: the servers'
//! requests to its kubelet use the same connection.
//!
//! A server without a quorum counts as unreachable. If a server loses its quorum
//! later, the node disconnects from it when a request has failed for that reason, or when the server reports that there
//! is no leader.
//!
//! On a metered link the node stays with its server when another one leads, and dials less often.

mod dial;
mod manager;
mod pod_connections;
mod reconnect;
mod tasks;
mod timing;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use sampan_meter::Retries;
use sampan_transport::{Connection, Endpoint, KeyId};
use sampan_tunnel::ServersView;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use self::manager::LinkManager;
use self::pod_connections::PodConnections;
pub use self::timing::Timing;
use crate::error::AgentError;
use crate::router::NodeRouter;
use crate::servers::KnownServers;

/// The configuration of a link.
pub struct LinkConfig {
    /// The endpoint for connections, with this node's identity.
    pub endpoint: Endpoint,
    /// The first servers to try, `host:port`.
    pub seeds: Vec<String>,
    /// The directory for the list of servers.
    pub directory: PathBuf,
    /// Answers the servers' requests to this node.
    pub router: NodeRouter,
    /// Its times.
    pub timing: Timing,
}

/// The current connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connected {
    /// The server's name.
    pub server: String,
    /// The server's version.
    pub version: String,
    /// The server's key.
    pub key: KeyId,
    /// The server's address.
    pub remote: SocketAddr,
    /// Whether it uses QUIC; otherwise it is TLS over TCP.
    pub quic: bool,
    /// When it was opened.
    pub since: Timestamp,
}

/// The state of a link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkState {
    /// The connection, if there is one.
    pub connected: Option<Connected>,
    /// How often a connection was opened when there was none. A move from one server to another
    /// does not count.
    pub generation: u64,
    /// The list of servers that was received last.
    pub servers: ServersView,
    /// The reason that servers give for refusing this node; `None` unless they refuse it now.
    pub turned_away: Option<String>,
}

/// The node's connection to the servers. Cheap to clone; all clones share it.
#[derive(Clone, Debug)]
pub struct Link {
    current: watch::Sender<Option<Connection>>,
    state: watch::Sender<LinkState>,
    /// Notified when a request's result suggests that the server has no quorum.
    doubt: Arc<Notify>,
    /// The additional connections for pods.
    lines: PodConnections,
}

impl Link {
    /// Starts connecting, and continues until `shutdown`; the task ends when the connection is closed.
    ///
    /// # Errors
    /// When no server is known.
    pub fn start(
        config: LinkConfig,
        shutdown: CancellationToken,
    ) -> Result<(Self, JoinHandle<()>), AgentError> {
        Self::resume(config, Retries::default(), Duration::ZERO, shutdown)
    }

    /// The same with the back-offs of earlier runs, and a pause before the first attempt.
    pub(crate) fn resume(
        config: LinkConfig,
        retries: Retries,
        pause: Duration,
        shutdown: CancellationToken,
    ) -> Result<(Self, JoinHandle<()>), AgentError> {
        let known = KnownServers::load(&config.directory, config.seeds.clone());
        if known.order(|| 0).is_empty() {
            return Err(AgentError::NoServers);
        }
        let state = LinkState { servers: known.view().clone(), ..LinkState::default() };
        let (current, state) = (watch::Sender::new(None), watch::Sender::new(state));
        let lines = PodConnections::new(
            config.endpoint.clone(),
            config.router.own.clone(),
            current.subscribe(),
            state.subscribe(),
        );
        config.router.set_pod_route(lines.route());
        config.router.set_upstream(sampan_tunnel::content::Upstream::Server(current.subscribe()));
        let link = Self { current, state, doubt: Arc::default(), lines };
        let lease = config.router.lease.clone().run(link.current.subscribe(), link.doubt());
        sampan_util::spawn(shutdown.clone().run_until_cancelled_owned(lease));
        let manager = LinkManager::new(config, known, link.clone(), retries);
        Ok((link, sampan_util::spawn(manager.run(pause, shutdown))))
    }

    /// The current connection.
    pub fn connection(&self) -> Option<Connection> {
        self.current.borrow().clone()
    }

    /// The state of the connection, and each change of it.
    pub fn state(&self) -> watch::Receiver<LinkState> {
        self.state.subscribe()
    }

    /// Notify this when the server may have lost its quorum: the link then asks it, and
    /// disconnects if that is true.
    pub(crate) fn doubt(&self) -> Arc<Notify> {
        Arc::clone(&self.doubt)
    }
}
