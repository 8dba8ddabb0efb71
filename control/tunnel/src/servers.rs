//! The servers of a cluster, as they know each other and as nodes get them.

use async_trait::async_trait;
use sampan_transport::{KeyId, Purpose, Stream, TransportError};
use tokio::sync::watch;

/// A server of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerInfo {
    /// Its name.
    pub name: String,
    /// Its machine key.
    pub key: KeyId,
    /// Its addresses as `host:port`, in the order in which they are tried.
    pub addresses: Vec<String>,
}

/// The current servers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServersView {
    /// All servers.
    pub servers: Vec<ServerInfo>,
    /// The leader's key, if there is a leader.
    pub leader: Option<KeyId>,
}

/// What a server's [`crate::TunnelServer`] knows of the other servers: the members of the cluster.
#[async_trait]
pub trait Servers: Send + Sync + 'static {
    /// Watches all servers, including this one, and the leader.
    fn view(&self) -> watch::Receiver<ServersView>;

    /// Opens a stream to another server.
    async fn open(&self, server: &ServerInfo, purpose: Purpose) -> Result<Stream, TransportError>;
}
