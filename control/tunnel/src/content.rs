//! Streams of [`Purpose::Content`], on which machines get images, compiled code and files from servers. This module
//! opens them and hands them over; it does not read them.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use sampan_transport::{Connection, KeyId, PeerIdentity, Purpose, Stream};
use tokio::sync::watch;

use crate::{Servers, TunnelServer};

/// The first protocol version with these streams.
const SINCE: u32 = 4;

/// Serves the streams on a server.
#[async_trait]
pub trait ContentService: Send + Sync + 'static {
    /// Serves a stream of a machine whose certificate was checked.
    async fn serve(&self, stream: Stream, peer: PeerIdentity);
}

/// The servers from which a machine gets content.
#[derive(Clone)]
pub enum Upstream {
    /// An agent's current connection.
    Server(watch::Receiver<Option<Connection>>),
    /// All servers but the one with this key.
    Peers(KeyId, Arc<dyn Servers>),
}

impl Upstream {
    /// A future for each server, which opens a stream to it when it is polled. The error for a server that is too old is
    /// [`io::ErrorKind::Unsupported`], here or at the first read.
    pub fn routes(&self) -> Vec<BoxFuture<'static, io::Result<Stream>>> {
        match self {
            Self::Server(current) => vec![open(current.borrow().clone()).boxed()],
            Self::Peers(own, servers) => {
                let all = servers.view().borrow().servers.clone();
                let others = all.into_iter().filter(|server| server.key != *own).map(|server| {
                    let servers = servers.clone();
                    async move { servers.open(&server, Purpose::Content).await.map_err(io::Error::other) }
                        .boxed()
                });
                others.collect()
            }
        }
    }
}

async fn open(connection: Option<Connection>) -> io::Result<Stream> {
    match connection {
        None => Err(io::Error::new(io::ErrorKind::NotConnected, "no server is connected")),
        Some(connection) if connection.protocol() < SINCE => Err(io::ErrorKind::Unsupported.into()),
        Some(connection) => connection.open(Purpose::Content).await.map_err(io::Error::other),
    }
}

impl TunnelServer {
    /// Hands streams for content to this service from now on. A second one is ignored.
    pub fn set_content(&self, service: Arc<dyn ContentService>) {
        self.shared.content.set(service);
    }

    /// The other servers, as this server's sources of content.
    pub fn upstream(&self) -> Upstream {
        Upstream::Peers(self.shared.own, self.shared.servers.clone())
    }

    /// Serves a stream for content in a task of its own, unless the machine's key is revoked.
    pub fn serve_content(&self, stream: Stream, peer: &PeerIdentity) {
        if self.refusal(peer).is_some() {
            return;
        }
        let Some(service) = self.shared.content.get().as_deref().cloned() else { return };
        let peer = peer.clone();
        sampan_util::spawn(async move { service.serve(stream, peer).await });
    }
}
