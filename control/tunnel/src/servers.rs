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
    /// Where it is reached: `host:port`, in the order in which to try.
    pub addresses: Vec<String>,
}

/// The servers as of now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServersView {
    /// All of them.
    pub servers: Vec<ServerInfo>,
    /// The key of the one that leads, if one does.
    pub leader: Option<KeyId>,
}

/// What a server's [`crate::TunnelServer`] knows of the other servers: the members of the cluster.
#[async_trait]
pub trait Servers: Send + Sync + 'static {
    /// All servers, this one included, and who leads; each change is published.
    fn view(&self) -> watch::Receiver<ServersView>;

    /// Opens a stream to another server.
    async fn open(&self, server: &ServerInfo, purpose: Purpose) -> Result<Stream, TransportError>;
}
