//! Streams to the pods of another node over a connection to its own machine, so that they pass no server. Where that
//! connection cannot be opened, or is slow to respond, the servers are asked as well.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use parking_lot::Mutex;
use sampan_transport::{Connection, Role, Stream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::machines::Machines;
use super::{Kind, StreamError, StreamRequest};

/// How long a stream waits for the machine before the servers are asked too.
const HEAD_START: Duration = Duration::from_millis(500);
/// The pause before a machine is tried again after a failure.
const RETRY: Duration = Duration::from_secs(10);
/// After this time without a new stream, a connection ends with its last one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);

/// The connections, by the names of their nodes. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Direct(Arc<Mutex<HashMap<String, Link>>>);

struct Link {
    state: watch::Receiver<State>,
    used: Instant,
    /// Ends the task that keeps the connection.
    _task: DropGuard,
}

enum State {
    /// The first attempt is under way. Streams do not wait for later ones.
    Connecting,
    Connected(Connection),
    Failed,
}

impl Direct {
    /// Opens a stream to `node`. `relayed` does the same by way of the servers; it is only polled if needed.
    pub(crate) async fn open(
        &self,
        machines: &Machines,
        node: &str,
        ask: &StreamRequest,
        relayed: impl Future<Output = Result<Stream, StreamError>>,
    ) -> Result<Stream, StreamError> {
        let mut state = self.state(machines, node);
        let mut direct = pin!(async {
            let connection = match &*state.wait_for(|state| !matches!(state, State::Connecting)).await.ok()? {
                State::Connected(connection) => connection.clone(),
                State::Connecting | State::Failed => return None,
            };
            let opened = super::ask(&connection, ask).await;
            Some(opened).filter(|opened| !matches!(opened, Err(StreamError { kind: Kind::NotHere, .. })))
        });
        match timeout(HEAD_START, &mut direct).await {
            Ok(Some(opened)) => opened,
            Ok(None) => relayed.await,
            Err(_) => match select(direct, pin!(relayed)).await {
                Either::Left((Some(opened), _)) | Either::Right((opened @ Ok(_), _)) => opened,
                Either::Left((None, relayed)) => relayed.await,
                // The servers may be away. If the node is, the client must soon get another endpoint.
                Either::Right((failed, direct)) => {
                    timeout(2 * HEAD_START, direct).await.ok().flatten().unwrap_or(failed)
                }
            },
        }
    }

    /// Lets the next stream to a node open a new connection at once. Open streams keep theirs.
    pub(crate) fn reset(&self, node: &str) {
        self.0.lock().remove(node);
    }

    fn state(&self, machines: &Machines, node: &str) -> watch::Receiver<State> {
        let mut links = self.0.lock();
        let link = links.entry(node.to_owned()).or_insert_with(|| {
            let (sender, state) = watch::channel(State::Connecting);
            let (maintain, stop) =
                (self.clone().maintain(machines.clone(), node.to_owned(), sender), CancellationToken::new());
            sampan_util::spawn(stop.clone().run_until_cancelled_owned(maintain));
            Link { state, used: Instant::now(), _task: stop.drop_guard() }
        });
        link.used = Instant::now();
        link.state.clone()
    }

    /// Keeps a connection to a node while it is used.
    async fn maintain(self, machines: Machines, node: String, state: watch::Sender<State>) {
        let is_used = || self.0.lock().get(&node).is_some_and(|link| link.used.elapsed() < IDLE_TIMEOUT);
        while is_used() {
            match machines.connect(&node).await {
                Ok(connection) => {
                    state.send_replace(State::Connected(connection.clone()));
                    let stays_open = connection.peer().role == Role::Server;
                    while timeout(IDLE_TIMEOUT, connection.closed()).await.is_err()
                        && (stays_open || is_used())
                    {}
                }
                Err(fault) => {
                    tracing::debug!(node, %fault, "no direct connection to the node; its pod traffic is relayed by a server")
                }
            }
            state.send_replace(State::Failed);
            if is_used() {
                sleep(RETRY).await;
            }
        }
        self.0.lock().remove(&node);
    }
}
