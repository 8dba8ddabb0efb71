//! The node's side of the connection to a server: the connection, the mirror, the kubelet's client, the local API.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{Namespace, ServiceAccount};
use kube::api::Api;
use sampan_client::ApiLink;
use sampan_meter::Retries;
use sampan_transport::{Clock, Endpoint, Skew};
use sampan_util::backoff::Backoff;
use sampan_util::file;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::error::AgentError;
use crate::link::{Link, LinkConfig, LinkState, Timing};
use crate::local_api::{LocalApi, Served};
use crate::mirror::{Mirror, MirrorConfig};
use crate::offline::NodeApi;
use crate::router::NodeRouter;
use crate::stand_in::StandIn;

/// The configuration of an agent.
pub struct AgentConfig {
    /// The node's name in its certificate.
    pub node_name: String,
    /// The agent's directory; created with mode 0700 if it is missing.
    pub directory: PathBuf,
    /// The endpoint for connections to servers, with the node's identity.
    pub endpoint: Endpoint,
    /// The first servers to try, `host:port`. May be empty if an earlier run has stored a list.
    pub servers: Vec<String>,
    /// The loopback port of the API for local clients (0: any); `None`: there is no such API.
    pub local_port: Option<u16>,
    /// A second place for that API's kubeconfig.
    pub kubeconfig_copy: Option<std::path::PathBuf>,
    /// How long to wait for the first connection before pods are started from the mirror.
    pub first_wait: Duration,
    /// The approximate size limit of the mirror's file, in bytes.
    pub mirror_limit: usize,
    /// The connection's timing.
    pub timing: Timing,
    /// Whether traffic to the servers costs money. By default as the endpoint is configured.
    pub metered: bool,
    /// The back-offs that outlast restarts.
    pub retries: Retries,
    /// The pause before the first attempt to connect.
    pub first_pause: Duration,
}

impl AgentConfig {
    /// A configuration with defaults for all optional settings.
    pub fn new(
        node_name: impl Into<String>,
        directory: impl Into<PathBuf>,
        endpoint: Endpoint,
        servers: Vec<String>,
    ) -> Self {
        let metered = endpoint.is_metered();
        Self {
            node_name: node_name.into(),
            directory: directory.into(),
            endpoint,
            servers,
            local_port: Some(0),
            kubeconfig_copy: None,
            first_wait: Duration::from_secs(3),
            mirror_limit: 32 << 20,
            timing: if metered { Timing::METERED } else { Timing::default() },
            metered,
            retries: Retries::default(),
            first_pause: Duration::ZERO,
        }
    }
}

/// A running agent. Its owner creates the kubelet with [`Agent::client`], [`Agent::api_link`] and
/// [`Agent::clock_skew`], and passes the kubelet's server to [`Agent::router`].
#[derive(Debug)]
pub struct Agent {
    link: Link,
    api: NodeApi,
    stand_in: StandIn,
    mirror: Arc<Mirror>,
    router: NodeRouter,
    local: Option<LocalApi>,
    clock: SkewOf,
    tasks: Vec<JoinHandle<()>>,
    shutdown: CancellationToken,
}

/// A clock that implements `Debug`.
#[derive(Clone)]
struct SkewOf(Arc<dyn Clock>);

impl std::fmt::Debug for SkewOf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.0.clock_skew())
    }
}

impl Agent {
    /// Reads the mirror, starts connecting, and serves local clients. Does not wait for a server.
    ///
    /// # Errors
    /// When the directory cannot be used, no server is known, or the local port is taken.
    pub async fn start(config: AgentConfig) -> Result<Self, AgentError> {
        let directory = config.directory;
        file::make_private_dir(&directory)
            .map_err(|source| AgentError::File { path: directory.clone(), source })?;
        let (shutdown, router) = (CancellationToken::new(), NodeRouter::new(&config.node_name));
        let mirror = Mirror::open(MirrorConfig {
            directory: directory.clone(),
            node: config.node_name,
            limit: config.mirror_limit,
        })?;
        let clock = SkewOf(Arc::clone(config.endpoint.clock()));
        let link = LinkConfig {
            endpoint: config.endpoint,
            seeds: config.servers,
            directory: directory.clone(),
            router: router.clone(),
            timing: config.timing,
        };
        // It stops the tasks of a start that fails.
        let stop_on_failure = shutdown.clone().drop_guard();
        let (link, keeper) = Link::resume(link, config.retries, config.first_pause, shutdown.clone())?;
        let api = NodeApi::new(&link, Arc::clone(&mirror), config.first_wait);
        let stand_in = StandIn::new(api.clone(), Arc::clone(&mirror));
        let served =
            Served { mirror: Arc::clone(&mirror), stand_in: stand_in.clone(), router: router.clone() };
        let local = match config.local_port {
            Some(port) => Some(
                LocalApi::start(served, (&directory, config.kubeconfig_copy), port, shutdown.clone()).await?,
            ),
            None => None,
        };
        stop_on_failure.disarm();
        let companions = companions(api.client(), Arc::clone(&mirror), link.state());
        let tasks = vec![
            keeper,
            sampan_util::spawn(Arc::clone(&mirror).run(shutdown.clone())),
            sampan_util::spawn(drop_output(shutdown.clone().run_until_cancelled_owned(companions))),
            sampan_util::spawn(drop_output(
                shutdown.clone().run_until_cancelled_owned(stand_in.clone().run()),
            )),
        ];
        Ok(Self { link, api, stand_in, mirror, router, local, clock, tasks, shutdown })
    }

    /// The API client for the node's kubelet.
    pub fn client(&self) -> kube::Client {
        self.api.client()
    }

    /// Whether that client can reach the servers: for the kubelet's configuration.
    pub fn api_link(&self) -> watch::Receiver<ApiLink> {
        self.api.link()
    }

    /// How far this machine's clock is behind the servers': for the kubelet's configuration.
    pub fn clock_skew(&self) -> Arc<dyn Fn() -> SignedDuration + Send + Sync> {
        let SkewOf(clock) = self.clock.clone();
        Arc::new(move || behind(clock.clock_skew()))
    }

    /// The router to which the kubelet's own server is passed.
    pub fn router(&self) -> &NodeRouter {
        &self.router
    }

    /// The state of the connection.
    pub fn link(&self) -> watch::Receiver<LinkState> {
        self.link.state()
    }

    /// The stand-in for the controllers.
    pub fn stand_in(&self) -> &StandIn {
        &self.stand_in
    }

    /// Keeps `site` equal to the site of the node's Node, until the future is dropped.
    pub fn follow_site(
        &self,
        site: watch::Sender<Option<String>>,
    ) -> impl Future<Output = ()> + Send + 'static {
        let (mirror, stand_in) = (Arc::clone(&self.mirror), self.stand_in.clone());
        async move {
            let mut changes = mirror.changes();
            loop {
                if let Some(node) = stand_in.node() {
                    let labelled = sampan_api::sites::site_of(node.metadata.labels.as_ref());
                    if site.borrow().as_deref() != labelled {
                        site.send_replace(labelled.map(str::to_owned));
                    }
                }
                changes.changed().await.ok();
            }
        }
    }

    /// The mirror.
    pub fn mirror(&self) -> &Arc<Mirror> {
        &self.mirror
    }

    /// The address and kubeconfig of the API for local clients, if it is configured.
    pub fn local_api(&self) -> Option<(SocketAddr, &std::path::Path)> {
        self.local.as_ref().map(|local| (local.address, local.kubeconfig.as_path()))
    }

    /// Writes the mirror and closes the connection. The kubelet must be stopped first.
    pub async fn stop(self) {
        self.shutdown.cancel();
        for task in self.tasks {
            // A panic has been logged already.
            drop(task.await);
        }
        if let Some(local) = self.local {
            local.ended().await;
        }
    }
}

pub(crate) async fn drop_output(task: impl Future<Output = Option<()>>) {
    task.await;
}

/// By how much a clock is behind the servers' clocks; negative if it is ahead.
pub fn behind(skew: Option<Skew>) -> SignedDuration {
    let signed = |by: Duration| SignedDuration::try_from(by).unwrap_or(SignedDuration::MAX);
    match skew {
        None => SignedDuration::ZERO,
        Some(Skew::Behind(by)) => signed(by),
        Some(Skew::Ahead(by)) => signed(by).checked_neg().unwrap_or(SignedDuration::MIN),
    }
}

/// Reads the namespaces and service accounts of new pods, which the kubelet does not read:
/// the mirror records the responses.
pub(crate) async fn companions(
    client: kube::Client,
    mirror: Arc<Mirror>,
    mut link: watch::Receiver<LinkState>,
) {
    let mut pods = mirror.pods_changed();
    // Often several pods come at the same time, so there is a pause after a success, too.
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
    loop {
        if link.wait_for(|state| state.connected.is_some()).await.is_err() {
            return;
        }
        pods.mark_unchanged();
        let mut failed = false;
        for (resource, namespace, name) in mirror.missing_companions() {
            let read = match resource.plural.as_str() {
                "namespaces" => Api::<Namespace>::all(client.clone()).get_opt(&name).await.map(drop),
                _ => {
                    let accounts = Api::<ServiceAccount>::namespaced(client.clone(), &namespace);
                    accounts.get_opt(&name).await.map(drop)
                }
            };
            failed |= read.is_err();
        }
        if !failed {
            backoff.reset();
        }
        tokio::time::sleep(backoff.next_delay()).await;
        if !failed && pods.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_ahead_has_a_negative_skew() {
        let second = Duration::from_secs(1);
        assert_eq!(behind(None), SignedDuration::ZERO);
        assert_eq!(behind(Some(Skew::Behind(second))), SignedDuration::from_secs(1));
        assert_eq!(behind(Some(Skew::Ahead(second))), SignedDuration::from_secs(-1));
    }
}
