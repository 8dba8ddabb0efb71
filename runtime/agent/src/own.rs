//! The node in a server's own process. Its API is in the same process, and may not be ready: a server
//! that starts without a quorum cannot answer. Then the node starts from its encrypted mirror, as a node
//! without servers does, and uses the API when there is a quorum.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use sampan_apiserver::LocalService;
use sampan_client::ApiLink;
use sampan_transport::KeyId;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::agent::{companions, drop_output};
use crate::error::AgentError;
use crate::link::{Connected, LinkState};
use crate::mirror::{Mirror, MirrorConfig};
use crate::offline::{NodeApi, OwnServer};
use crate::quorum_check;
use crate::stand_in::StandIn;
use sampan_util::backoff::Backoff;
use sampan_util::late::Late;

/// The first pause after the server was found to have no quorum;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// and the longest.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The API for the node in a server's own process. Its owner creates the kubelet with
/// [`OwnNode::client`] and [`OwnNode::api_link`].
#[derive(Debug)]
pub struct OwnNode {
    api: NodeApi,
    stand_in: StandIn,
    mirror: Arc<Mirror>,
    service: Service,
    tasks: Vec<JoinHandle<()>>,
    shutdown: CancellationToken,
}

/// The server's API, and the state of its quorum.
#[derive(Clone)]
struct Service {
    node: String,
    api: Late<LocalService>,
    state: watch::Sender<LinkState>,
    doubt: Arc<Notify>,
}

impl std::fmt::Debug for Service {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Service").field("state", &*self.state.borrow()).finish_non_exhaustive()
    }
}

impl OwnNode {
    /// Reads the mirror in `directory` (created with mode 0700 if it is missing), whose size limit is about `limit`
    /// bytes. The node waits for the API for `first_wait` before pods are started from the mirror.
    ///
    /// # Errors
    /// When the directory or the mirror's key cannot be used.
    pub fn start(
        node: &str,
        directory: PathBuf,
        first_wait: Duration,
        limit: usize,
    ) -> Result<Self, AgentError> {
        let mirror = Mirror::open(MirrorConfig { directory, node: node.to_owned(), limit })?;
        let service = Service {
            node: node.to_owned(),
            api: Late::default(),
            state: watch::Sender::default(),
            doubt: Arc::default(),
        };
        let link = (service.state.subscribe(), Arc::clone(&service.doubt));
        let api =
            NodeApi::over(Box::new(OwnServer(service.api.clone())), link, Arc::clone(&mirror), first_wait);
        let shutdown = CancellationToken::new();
        let companions = companions(api.client(), Arc::clone(&mirror), service.state.subscribe());
        let stand_in = StandIn::new(api.clone(), Arc::clone(&mirror));
        let tasks = vec![
            sampan_util::spawn(drop_output(
                shutdown.clone().run_until_cancelled_owned(stand_in.clone().run()),
            )),
            sampan_util::spawn(drop_output(
                shutdown.clone().run_until_cancelled_owned(service.clone().monitor_quorum()),
            )),
            sampan_util::spawn(Arc::clone(&mirror).run(shutdown.clone())),
            sampan_util::spawn(drop_output(shutdown.clone().run_until_cancelled_owned(companions))),
        ];
        Ok(Self { api, stand_in, mirror, service, tasks, shutdown })
    }

    /// The server's API is ready, and the server has a quorum. A second API is ignored.
    pub fn attach(&self, api: LocalService) {
        if self.service.api.set(api) {
            self.service.has_quorum();
        }
    }

    /// Whether there is a mirror to start from.
    pub fn can_start_alone(&self) -> bool {
        self.mirror.is_usable()
    }

    /// The API client for the node's kubelet.
    pub fn client(&self) -> kube::Client {
        self.api.client()
    }

    /// Whether the server has a quorum: for the kubelet's configuration.
    pub fn api_link(&self) -> watch::Receiver<ApiLink> {
        self.api.link()
    }

    /// The stand-in for the controllers.
    pub fn stand_in(&self) -> &StandIn {
        &self.stand_in
    }

    /// Writes the mirror. The kubelet must be stopped first.
    pub async fn stop(self) {
        self.shutdown.cancel();
        for task in self.tasks {
            // A panic has been logged already.
            drop(task.await);
        }
    }
}

impl Service {
    /// Checks the quorum again whenever a request's result raises doubts about it.
    async fn monitor_quorum(self) {
        loop {
            self.doubt.notified().await;
            let Some(api) = self.api.get() else { continue };
            let mut backoff = Backoff::new(RETRY_PAUSE, MAX_RETRY_PAUSE);
            while !quorum_check::has_local_quorum((*api).clone()).await {
                self.is_silent();
                tokio::time::sleep(backoff.next_delay()).await;
            }
            self.has_quorum();
        }
    }

    fn has_quorum(&self) {
        self.state.send_if_modified(|state| {
            if state.connected.is_some() {
                return false;
            }
            state.generation += 1;
            state.connected = Some(Connected {
                server: self.node.clone(),
                version: env!("CARGO_PKG_VERSION").to_owned(),
                // There is no connection, and this key is not shown anywhere.
                key: KeyId([0; 32]),
                remote: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
                quic: false,
                since: Timestamp::now(),
            });
            true
        });
    }

    fn is_silent(&self) {
        let changed = self.state.send_if_modified(|state| state.connected.take().is_some());
        if changed {
            tracing::warn!("this server has no quorum; its node continues with its present state");
        }
    }
}
