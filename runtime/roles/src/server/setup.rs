//! Prepares a server before its components start: the machine's identity, its store, its endpoint for other machines.
//!
//! A machine is the first server of its cluster (or the only one), or a server that has
//! joined, or one that must still join. All three end in the same state.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use sampan_join::{
    Enrollment, JoinToken, Joined, KeyId, MachineKey, NodePart, PodRanges, enroll, join_members,
    prepare_server,
};
use sampan_pki::{MachineRole, Pki};
use sampan_raft::{Member, NoPeers, Peers, QuicPeers, RaftConfig, RaftStore, Start, Timing};
use sampan_transport::{Clock, Endpoint, EndpointConfig, FloorFile, Identity};
use sampan_tunnel::TunnelServer;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::forced::ForceNewCluster;
use super::lost_keys::{self, TokenKey};
use super::waiting::StartupResponder;
use super::{names, peers, store};
use crate::cluster_cidrs::ClusterCidrs;
use crate::machine;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::mode::Mode;
use sampan_config::node_name;
use sampan_config::settings::{Join, Settings};
use sampan_node::ranges::NodeRanges;
use sampan_process::running::RunningServices;
use sampan_util::late::Late;

/// A server is also a node with the same name, even if it runs no pods at present.
pub(super) const ROLES: [MachineRole; 2] = [MachineRole::Server, MachineRole::Node];
/// How often a server checks whether it has become a member.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How often a server that is not a member yet repeats its request.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// See the module's description.
pub(super) struct ServerSetup {
    pub(super) store: Arc<RaftStore>,
    pub(super) pki: Arc<Pki>,
    pub(super) cidrs: ClusterCidrs,
    /// `None` in a cluster that cannot have other machines (`sampan dev`).
    pub(super) machines: Option<Machines>,
    /// This node's part of the pod addresses.
    pub(super) node_part: OnceLock<NodePart>,
    /// Answers clients until the API server is ready.
    pub(super) waiting: Mutex<Option<StartupResponder>>,
}

/// The connections to other machines.
pub(super) struct Machines {
    pub(super) endpoint: Endpoint,
    pub(super) identity: Identity,
    pub(super) clock: Arc<FloorFile>,
    pub(super) key: KeyId,
    pub(super) addresses: Vec<String>,
    /// The file with the keys with which the store encrypts values.
    pub(super) sealing_keys: PathBuf,
    /// The machine's certificates; taken by the task that renews them.
    pub(super) joined: Mutex<Option<Joined>>,
    /// Serves nodes' connections, once the API is ready.
    pub(super) tunnels: Late<TunnelServer>,
    /// The connections of the store to the other servers.
    peers: QuicPeers,
    /// Responds to the leader's calls about Plans.
    plans: sampan_plans::Executor,
    /// Connections are accepted as soon as the store is open: otherwise a group of
    /// which all members start at the same time could never elect a leader.
    accepting: CancellationToken,
}

impl Machines {
    fn accept(&self, store: &Arc<RaftStore>) {
        let (endpoint, store) = (self.endpoint.clone(), Arc::clone(store));
        let (tunnels, plans) = (self.tunnels.clone(), self.plans.clone());
        sampan_util::spawn(peers::accept(
            endpoint,
            (store, self.peers.clone()),
            tunnels,
            plans,
            self.accepting.clone(),
        ));
    }
}

impl ServerSetup {
    /// Determines the machine's identity, joins its cluster if necessary, and opens the store. If there are other
    /// servers, it returns when this one is a member.
    pub(super) async fn prepare(
        settings: &Settings,
        process: &RunningServices,
        port: u16,
        listener: &TcpListener,
    ) -> Result<Self, CommandError> {
        let tls = settings.node.data_dir.join("tls");
        let known = lost_keys::joined(&settings.node.data_dir)?;
        let token_key = TokenKey::find(&tls);
        let is_forced = settings.replication.is_some_and(|replication| replication.force_new_cluster);
        match (&known, &settings.join) {
            (Some(known), _) => check(known, settings)?,
            (None, Some(_)) if is_forced => {
                return Err(CommandError::new(
                    "--force-new-cluster needs the data directory of a server that has joined",
                ));
            }
            (None, Some(join)) => drop(Self::enroll(settings, join, port).await?),
            (None, None) => {}
        }
        let pki = Pki::load_or_create(&tls, names::serving(settings))
            .with_context(|| "failed to create certificates".to_owned())?;
        let opening = StoreOpener { settings, process, pki: Arc::new(pki), token_key, port, listener };
        match settings.replication {
            None => opening.open_standalone(&tls, known.is_some()).await,
            Some(replication) => opening.open_replicated(&tls, replication.force_new_cluster).await,
        }
    }

    async fn enroll(settings: &Settings, join: &Join, port: u16) -> Result<Joined, CommandError> {
        let data_dir = &settings.node.data_dir;
        if ["db/format", "db/state.redb"].iter().any(|name| data_dir.join(name).exists()) {
            return Err(CommandError::new(format!(
                "{} holds a cluster of its own; to join another, start with an empty directory (--data-dir)",
                data_dir.display()
            )));
        }
        let token = join.token.clone().ok_or_else(|| {
            CommandError::new("this machine has not joined yet: give it a token with --token; 'sampan token create --role server' on a server creates one")
        })?;
        let wanted = Enrollment {
            server: join.url.clone(),
            token,
            name: settings.node.name.clone(),
            roles: ROLES.to_vec(),
            addresses: names::for_machines(settings, port),
            dir: data_dir.join("tls"),
        };
        let outcome = enroll(&wanted).await;
        machine::clean_up_failed_join(&outcome, data_dir);
        outcome.with_context(|| format!("cannot join {}", join.url))
    }

    /// The store for parts that do not own it.
    pub(super) fn storage(&self) -> Arc<dyn sampan_store::Storage> {
        Arc::clone(&self.store) as Arc<dyn sampan_store::Storage>
    }

    /// The cluster's ranges of pod addresses.
    pub(super) fn pod_ranges(&self) -> PodRanges {
        PodRanges::new(self.storage(), self.cidrs.node_parts())
    }

    /// The address ranges for this server's node.
    pub(super) fn ranges(&self, settings: &Settings, port: u16) -> NodeRanges {
        let part = self.node_part.get();
        let extra = part.and_then(|part| part.range.as_ref()?.parse().ok());
        let prefix = if settings.mode == Mode::Dev { None } else { self.cidrs.node_prefix };
        NodeRanges {
            cluster_cidr: extra.unwrap_or(self.cidrs.cluster_cidr),
            service_cidr: self.cidrs.service_cidr,
            prefix,
            index: part.map_or(0, |part| part.index),
            api_port: port,
        }
    }

    /// Waits until this server was removed from the cluster; returns the error for that.
    pub(super) async fn removed(&self) -> CommandError {
        removed(&self.store).await
    }

    /// Stops in order: leadership is transferred to another server first.
    pub(super) async fn close(self) -> Result<(), CommandError> {
        let closed = self.store.close().await.with_context(|| "failed to close the database".to_owned());
        if let Some(machines) = &self.machines {
            machines.accepting.cancel();
            machines.clock.persist();
            machines.endpoint.close("the server stops").await;
            // A program that embeds the server may start it again while parts of the node still refer to the endpoint.
            // quinn keeps one former socket, so only the second move frees the port.
            for _ in 0..2 {
                drop(machines.endpoint.rebind((std::net::Ipv4Addr::LOCALHOST, 0).into()));
            }
        }
        closed
    }
}

/// Waits until this server has a vote according to its own state; a learner must still request it.
async fn has_vote(store: &RaftStore) {
    while !store.members().iter().any(|status| status.voter && status.member.id == store.id()) {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn removed(store: &RaftStore) -> CommandError {
    let mut removed = store.removed();
    if removed.wait_for(|removed| *removed).await.is_err() {
        std::future::pending::<()>().await;
    }
    CommandError::new(
        "this server was removed from its cluster and stops; to join again, start with an empty --data-dir",
    )
}

/// Checks that the machine is started in the role and with the name with which it joined.
fn check(known: &Joined, settings: &Settings) -> Result<(), CommandError> {
    if !known.roles.contains(&MachineRole::Server) {
        return Err(CommandError::new(format!(
            "{} is the data directory of an agent; run 'sampan agent', or name another directory with --data-dir",
            settings.node.data_dir.display()
        )));
    }
    if known.name != settings.node.name {
        return Err(CommandError::new(format!(
            "this server joined its cluster as {:?} and cannot be renamed; start it with --node-name {}",
            known.name, known.name
        )));
    }
    Ok(())
}

/// Whether a server that is started with options to join a cluster already has a different cluster of its own. That
/// is so if it is the only member there, and either has never joined another server or was given a token of another
/// certificate authority. Otherwise these options are those with which it joined its present cluster: it is one of
/// several members, or the other members have left.
fn has_own_cluster(store: &RaftStore, join: &Join, began: bool, pki: &Pki) -> bool {
    if store.members().len() != 1 {
        return false;
    }
    let token = join.token.as_ref().and_then(|token| token.parse::<JoinToken>().ok());
    let foreign = token.is_some_and(|token| !token.is_of(&pki.authorities()));
    began || foreign
}

/// The parameters for opening the store.
struct StoreOpener<'a> {
    settings: &'a Settings,
    process: &'a RunningServices,
    pki: Arc<Pki>,
    token_key: TokenKey,
    port: u16,
    listener: &'a TcpListener,
}

impl StoreOpener<'_> {
    fn config(&self, key: KeyId, sealing_keys: Option<PathBuf>) -> RaftConfig {
        let mut store = store::config(&self.settings.node.data_dir);
        store.level = self.settings.node.level;
        if let Some(keys) = sealing_keys {
            store.keys = keys;
        }
        let member = Member {
            id: key.member_id(),
            name: self.settings.node.name.clone(),
            addresses: names::for_machines(self.settings, self.port),
            key: key.0,
        };
        let mut config = RaftConfig::new(store, member);
        if let Some(replication) = self.settings.replication {
            let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
            config.timing = Timing {
                heartbeat: millis(replication.heartbeat),
                election_min: millis(replication.election),
                election_max: millis(replication.election) * 2,
            };
        }
        config
    }

    async fn open(
        &self,
        config: RaftConfig,
        start: Start,
        peers: Arc<dyn Peers>,
    ) -> Result<Arc<RaftStore>, CommandError> {
        Box::pin(store::open(self.settings, self.process, config, start, peers)).await
    }

    /// `sampan dev`: a store without other members.
    async fn open_standalone(self, tls: &Path, has_joined: bool) -> Result<ServerSetup, CommandError> {
        if has_joined {
            return Err(CommandError::new(format!(
                "{} is the data directory of a server; run 'sampan server', or name another directory with --data-dir",
                self.settings.node.data_dir.display()
            )));
        }
        let key = MachineKey::load_or_create(tls)
            .with_context(|| "this machine's key cannot be used".to_owned())?;
        sampan_util::kept::keep_with_copy(&tls.join(sampan_join::KEY_FILE), key.pem().as_bytes());
        let config = self.config(key.id(), None);
        let store = self.open(config, Start::Bootstrap, Arc::new(NoPeers)).await?;
        node_name::store(tls, &self.settings.node.name)?;
        let cidrs = ClusterCidrs::for_dev(&*store, self.settings, &self.process.loopback).await?;
        self.setup(store, cidrs, None)
    }

    async fn open_replicated(self, tls: &Path, force: bool) -> Result<ServerSetup, CommandError> {
        let joined = prepare_server(tls, &self.pki, &self.settings.node.name, &ROLES)
            .with_context(|| "failed to create this machine's certificates".to_owned())?;
        joined.keep_copies();
        let forced = ForceNewCluster::begin(&self.settings.node.data_dir, force)?;
        let start = match (forced.is_forcing(), joined.servers.is_empty()) {
            (true, _) => Start::ForceNew,
            (false, false) => Start::Join,
            (false, true) => Start::Bootstrap,
        };
        let config = self.config(joined.key.id(), joined.sealing_keys());
        let (sealing_keys, began) = (config.store.keys.clone(), joined.servers.is_empty());
        let machines = self.machines(joined, sealing_keys)?;
        // If all servers have new addresses, this one leads to the others.
        let given = self.settings.join.as_ref().and_then(|join| peers::address_of(&join.url));
        machines.peers.set_seed(given);
        let store = self.open(config, start, Arc::new(machines.peers.clone())).await?;
        if let Some(join) = &self.settings.join
            && !force
            && has_own_cluster(&store, join, began, &self.pki)
        {
            store.close().await.with_context(|| "failed to close the database".to_owned())?;
            return Err(CommandError::new(format!(
                "{} holds a cluster of its own, of which this server is the only one, so that it cannot join {}; to join, \
                 start with an empty directory (--data-dir); to continue alone, leave out --server",
                self.settings.node.data_dir.display(),
                join.url
            )));
        }
        if let Err(error) = self.token_key.check(tls, store.members().len()) {
            store.close().await.with_context(|| "failed to close the database".to_owned())?;
            return Err(error);
        }
        forced.opened(&store.cluster_id().to_string())?;
        machines.accept(&store);
        let waiting = StartupResponder::begin(self.listener, &self.pki, &store)
            .with_context(|| "failed to serve API clients during startup".to_owned())?;
        let settled = async {
            if start == Start::Join {
                self.become_member(&store, &machines).await?;
            }
            ClusterCidrs::agree(&*store, self.settings).await
        };
        let cidrs = tokio::select! {
            cidrs = settled => cidrs?,
            error = removed(&store) => return Err(error),
        };
        machines.peers.set_seed(None);
        let setup = self.setup(store, cidrs, Some(machines))?;
        *setup.waiting.lock() = Some(waiting);
        Ok(setup)
    }

    fn setup(
        self,
        store: Arc<RaftStore>,
        cidrs: ClusterCidrs,
        machines: Option<Machines>,
    ) -> Result<ServerSetup, CommandError> {
        let names = names::serving(&Settings { service_cidr: cidrs.service_cidr, ..self.settings.clone() });
        self.pki.set_names(names).with_context(|| "failed to issue the API's certificate".to_owned())?;
        Ok(ServerSetup {
            store,
            pki: self.pki,
            cidrs,
            machines,
            node_part: OnceLock::new(),
            waiting: Mutex::default(),
        })
    }

    /// Binds the endpoint for connections to and from other machines.
    fn machines(&self, joined: Joined, sealing_keys: PathBuf) -> Result<Machines, CommandError> {
        let data_dir = &self.settings.node.data_dir;
        let identity = machine::identity(&joined, MachineRole::Server)?;
        let clock = machine::clock(data_dir)?;
        self.pki.set_time(machine::time(&clock));
        let listen = std::net::SocketAddr::new(self.settings.bind_address, self.port);
        let config = EndpointConfig::new(
            listen,
            identity.clone(),
            machine::reset_key(data_dir)?,
            Arc::clone(&clock) as Arc<dyn Clock>,
        );
        let endpoint = Endpoint::bind(config).with_context(|| {
            format!("cannot listen on {listen} (UDP); choose another port with --https-listen-port")
        })?;
        Ok(Machines {
            peers: QuicPeers::new(endpoint.clone()),
            endpoint,
            identity,
            clock,
            key: joined.key.id(),
            addresses: names::for_machines(self.settings, self.port),
            sealing_keys,
            joined: Mutex::new(Some(joined)),
            tunnels: Late::default(),
            plans: self.process.plans.clone(),
            accepting: CancellationToken::new(),
        })
    }

    /// Asks the cluster to add this server as a member, until it has.
    async fn become_member(&self, store: &Arc<RaftStore>, machines: &Machines) -> Result<(), CommandError> {
        let joined = machines.joined.lock().take();
        let Some(joined) = joined else { return Ok(()) };
        let servers: Vec<String> = self.settings.join.iter().map(|join| join.url.clone()).collect();
        let known = joined.servers.iter().flat_map(|server| &server.addresses);
        let servers: Vec<String> =
            servers.into_iter().chain(known.map(|address| format!("https://{address}"))).collect();
        let outcome = loop {
            let asked = tokio::select! {
                // The leader contacts a server that is already a member, even if the servers
                // that it knew when it joined have other addresses now.
                biased;
                () = has_vote(store) => break Ok(()),
                asked = join_members(&joined, &servers, &machines.addresses) => asked,
            };
            match asked {
                Ok(_) => break Ok(()),
                Err(error) if error.may_pass() || machine::lags_behind(&error) => {
                    tracing::info!(why = %sampan_util::error::chain(&error), "this server is not a member yet; retrying");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(error) => {
                    break Err(error)
                        .with_context(|| "the cluster refused to add this server as a member".to_owned());
                }
            }
        };
        *machines.joined.lock() = Some(joined);
        outcome
    }
}
