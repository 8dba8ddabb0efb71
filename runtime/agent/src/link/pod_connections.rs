//! A node's connections for pods: one to each server through which pods are reached, opened by either side when the
//! first stream needs it. They stay open when the node moves to another server, so that pods' connections
//! do not break, and end when they are not used.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use sampan_transport::{Connection, Endpoint, KeyId, Role, Stream, Target};
use tokio::sync::{Mutex, watch};

use super::LinkState;
use crate::pods::own::OwnPods;
use crate::pods::{self, Kind, PodRoute, StreamError, StreamRequest, deliver};

/// See the module's description. Cheap to clone.
#[derive(Clone)]
pub(super) struct PodConnections(Arc<Shared>);

struct Shared {
    endpoint: Endpoint,
    node: OwnPods,
    /// The node's current connection, and its servers' addresses.
    current: watch::Receiver<Option<Connection>>,
    state: watch::Receiver<LinkState>,
    /// Locked while a connection is opened: other requests wait for it.
    made: Mutex<HashMap<KeyId, Connection>>,
}

impl std::fmt::Debug for PodConnections {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Lines")
    }
}

impl PodConnections {
    pub(super) fn new(
        endpoint: Endpoint,
        node: OwnPods,
        current: watch::Receiver<Option<Connection>>,
        state: watch::Receiver<LinkState>,
    ) -> Self {
        Self(Arc::new(Shared { endpoint, node, current, state, made: Mutex::default() }))
    }

    /// The route to other nodes' pods, as long as these connections exist.
    pub(super) fn route(&self) -> Weak<dyn PodRoute> {
        let shared: Weak<Shared> = Arc::downgrade(&self.0);
        shared
    }

    /// Serves a stream for pods that the server opened on `main`, the node's own connection. There the server may also
    /// request an additional connection.
    pub(super) async fn serve(self, mut stream: Stream, main: Connection) {
        match pods::read_request(&mut stream).await {
            None => {}
            Some(StreamRequest::MakeLine) => {
                let made = self.for_server_of(&main).await.map(drop);
                pods::finish(stream, made).await;
            }
            Some(ask) => deliver::serve(stream, &ask, &self.0.node).await,
        }
    }

    /// The connection for pods to the server of `main`.
    async fn for_server_of(&self, main: &Connection) -> Result<Connection, StreamError> {
        // A second connection would cost a handshake and keep-alives.
        if main.is_metered() {
            return Ok(main.clone());
        }
        let key = main.peer().key;
        let mut made = self.0.made.lock().await;
        made.retain(|_, connection| connection.close_reason().is_none());
        if let Some(line) = made.get(&key) {
            return Ok(line.clone());
        }
        let line = self.0.endpoint.connect(&self.target(main)).await.map_err(|error| {
            StreamError::new(
                Kind::Unreachable,
                format!("failed to open a connection for pod traffic to {}: {error}", main.peer()),
            )
        })?;
        line.carry_many();
        pods::ask(&line, &StreamRequest::Line).await?;
        sampan_util::spawn(deliver::serve_line(line.clone(), self.0.node.clone()));
        made.insert(key, line.clone());
        Ok(line)
    }

    fn target(&self, main: &Connection) -> Target {
        let key = main.peer().key;
        let mut addresses = vec![main.remote().to_string()];
        // `main` may go through a load balancer, whose address could lead to another server.
        let state = self.0.state.borrow();
        let known = state.servers.servers.iter().find(|server| server.key == key);
        addresses.extend(known.into_iter().flat_map(|server| server.addresses.clone()));
        Target { addresses, role: Role::Server, key: Some(key), allow_tcp: true }
    }
}

#[async_trait]
impl PodRoute for Shared {
    fn is_direct(self: Arc<Self>, node: &str) -> bool {
        self.current.borrow().as_ref().is_some_and(|main| main.peer().name == node)
    }

    async fn open(self: Arc<Self>, ask: &StreamRequest) -> Result<Stream, StreamError> {
        let main = self.current.borrow().clone();
        let main = main.ok_or_else(|| StreamError::new(Kind::Unreachable, "no server can be reached"))?;
        let line = PodConnections(self).for_server_of(&main).await?;
        pods::ask(&line, ask).await
    }
}
