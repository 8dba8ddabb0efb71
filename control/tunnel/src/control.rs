//! The messages that servers send nodes on a stream of [`sampan_transport::Purpose::Control`]: which
//! servers there are, and which of them leads. The node opens the stream and listens; the server sends
//! the list at once, and again whenever it changes.

use sampan_transport::{KeyId, Stream, frame};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;
use tokio::sync::watch;

use crate::servers::{ServerInfo, ServersView};

/// Maximum size of a message, in bytes; a list of servers is small.
const LIMIT: usize = 256 << 10;

/// A message of a server. Variants and fields are only ever appended.
#[derive(Debug, Serialize, Deserialize)]
enum Message {
    /// The current servers.
    Servers { servers: Vec<Server>, leader: Option<[u8; 32]> },
}

#[derive(Debug, Serialize, Deserialize)]
struct Server {
    name: String,
    key: [u8; 32],
    addresses: Vec<String>,
}

impl Message {
    fn of(view: &ServersView) -> Self {
        let servers = view.servers.iter().map(|server| Server {
            name: server.name.clone(),
            key: server.key.0,
            addresses: server.addresses.clone(),
        });
        Self::Servers { servers: servers.collect(), leader: view.leader.map(|leader| leader.0) }
    }

    fn view(self) -> ServersView {
        let Self::Servers { servers, leader } = self;
        let servers = servers.into_iter().map(|server| ServerInfo {
            name: server.name,
            key: KeyId(server.key),
            addresses: server.addresses,
        });
        ServersView { servers: servers.collect(), leader: leader.map(KeyId) }
    }
}

/// Sends a node the list of servers, and each change of it, until the stream ends.
pub async fn send_servers(stream: Stream, mut view: watch::Receiver<ServersView>) {
    let (mut read, mut write) = stream.split();
    let sending = async {
        loop {
            let message = Message::of(&view.borrow_and_update());
            if frame::write(&mut write, &message, LIMIT).await.is_err() || view.changed().await.is_err() {
                return;
            }
        }
    };
    // The node sends nothing: the read returns only at the end of the stream. There may be no change for
    // months, so that the end would not be noticed otherwise.
    let listening = async { while read.read_u8().await.is_ok() {} };
    tokio::select! {
        () = sending => {}
        () = listening => {}
    }
}

/// Listens on a control stream.
pub struct Listener {
    frames: frame::Reader<Stream>,
}

impl Listener {
    /// Listens on a stream that the node opened.
    pub fn new(stream: Stream) -> Self {
        Self { frames: frame::Reader::new(stream, LIMIT) }
    }

    /// The server's next message; `None` once the stream has ended. Cancellation-safe.
    pub async fn next(&mut self) -> Option<ServersView> {
        match self.frames.read::<Message>().await {
            Ok(message) => message.map(Message::view),
            Err(error) => {
                tracing::debug!(
                    error = &error as &dyn std::error::Error,
                    "the stream with the list of servers ended"
                );
                None
            }
        }
    }
}
