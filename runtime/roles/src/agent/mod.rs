//! `sampan agent`: this machine as a node of a cluster whose servers are on other machines. After it has
//! joined, it can start without them.

mod data_plan;
mod enrollment;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::RwLock;
use sampan_agent::{Agent, AgentConfig, LinkState};
use sampan_join::{Joined, RenewFrom, Renewer, joined};
use sampan_pki::MachineRole;
use sampan_transport::{Clock, Endpoint, EndpointConfig, FloorFile, Identity};
use sampan_util::backoff::Backoff;
use tokio::sync::watch;

use self::data_plan::JoinBackoff;
use self::enrollment::{forget_removed, join, server_urls};
use crate::cluster_cidrs::ClusterCidrs;
use crate::machine;
use sampan_base::data_dir;
use sampan_base::error::{CommandError, WithContext};
use sampan_base::mode::Mode;
use sampan_config::node_name;
use sampan_config::settings::{AgentSettings, NodeSettings};
use sampan_node::node;
use sampan_node::ranges::NodeRanges;
use sampan_process::components::Components;
use sampan_process::running::RunningServices;
use sampan_process::stop::Stop;
use sampan_process::supervisor::Supervisor;
use sampan_process::watchdog::Watchdog;
use sampan_process::{disk, mounts};

/// How long a component may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The first pause between the checks of a node that a server refuses, whether it was removed from the cluster.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Runs an agent until it is stopped or fails.
pub fn run(settings: &AgentSettings, supervisor: Supervisor) -> Result<ExitCode, CommandError> {
    let process = RunningServices::new(Mode::Agent, &settings.node, supervisor);
    process.run(&settings.node, Box::pin(serve(settings, &process)))
}

async fn serve(settings: &AgentSettings, process: &RunningServices) -> Result<ExitCode, CommandError> {
    let mut stop = process.supervisor.stop_requests()?;
    let _watchdog = Watchdog::start(&process.health.liveness(), &process.supervisor);
    if mounts::wait(&settings.node, &process.supervisor, &mut stop).await? == mounts::WaitOutcome::Stopped {
        return Ok(ExitCode::SUCCESS);
    }
    crate::factory_reset::finish_at_start(&settings.node).await?;
    data_dir::prepare(&settings.node.data_dir)?;
    crate::factory_files::record_once(&settings.node.data_dir);
    crate::stored_bundles::migrate(&settings.node.data_dir);
    // This machine's own clock does not begin a month.
    process.meter.set_clock(|| None);
    process.start(&settings.node);
    let _control =
        sampan_process::health::ControlSocket::start(&settings.node, &process.health, &process.supervisor);
    let manifests = settings.node.data_dir.join(sampan_manifests::DIRECTORY);
    if manifests.exists() {
        tracing::warn!(path = %manifests.display(), "manifests are ignored: only servers apply them");
    }
    let backoff = JoinBackoff::new(process, settings);
    loop {
        let joined = tokio::select! {
            joined = join(settings, &process.supervisor, &backoff) => joined?,
            () = stop.requested() => return Ok(ExitCode::SUCCESS),
        };
        // The name may have got an ID.
        let mut named = Box::new(settings.clone());
        named.node.name.clone_from(&joined.name);
        sampan_process::diagnosis::set_node(&named.node, &process.supervisor);
        let ranges = node_ranges(&joined)?;
        match run_as(&named, process, joined, ranges, Role::Agent, &mut stop).await? {
            Exit::Stopped(code) => return Ok(code),
            Exit::Removed(why) => forget_removed(settings, &why).inspect_err(|_| backoff.refused())?,
        }
    }
}

/// Runs the node of a server whose disk is read-only as an agent of `joined.servers`.
pub(crate) async fn stand_in(
    node: &NodeSettings,
    process: &RunningServices,
    joined: Joined,
    ranges: NodeRanges,
    stop: &mut Stop,
) -> Result<ExitCode, CommandError> {
    let unique_name = node_name::unique(Some(&node.name), false);
    let settings = Box::new(AgentSettings {
        node: node.clone(),
        join: None,
        unique_name,
        local_port: 0,
        keep_alive: None,
    });
    match Box::pin(run_as(&settings, process, joined, ranges, Role::StandIn, stop)).await? {
        Exit::Stopped(code) => Ok(code),
        Exit::Removed(why) => Err(CommandError::new(why)),
    }
}

/// What the machine is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Agent,
    /// A server for the time that its disk is read-only. It has no local API, and leaves its certificates as they are.
    StandIn,
}

/// Why an agent ended.
enum Exit {
    /// It received a signal to stop, or one of its components ended.
    Stopped(ExitCode),
    /// The node was removed from the cluster; with the server's message.
    Removed(String),
}

/// Runs the node with the identity and settings that it received when it joined the cluster.
async fn run_as(
    settings: &AgentSettings,
    process: &RunningServices,
    joined: Joined,
    ranges: NodeRanges,
    role: Role,
    stop: &mut Stop,
) -> Result<Exit, CommandError> {
    let machine = Machine::new(settings, &joined)?;
    let mut config = machine.config(settings, &joined);
    config.local_port = (role == Role::Agent).then_some(settings.local_port);
    let kubeconfig = settings.node.data_dir.join("kubeconfig.yaml");
    config.kubeconfig_copy = Some(kubeconfig.clone());
    let pause = data_plan::start_pause(&process.meter);
    (config.retries, config.first_pause) = (process.meter.retries().clone(), pause);
    let agent = Agent::start(config).await.with_context(|| "the agent cannot start".to_owned())?;
    if let Some((address, _)) = agent.local_api() {
        tracing::info!(%address, kubeconfig = %kubeconfig.display(), "serving the local API for this node's pods");
    }
    process.health.set_link(agent.link());
    let mut components = Components::default();
    process.supervisor.start_components(&mut components, process.health.liveness());
    if role == Role::Agent {
        data_plan::attach(&process.meter, &machine.endpoint, agent.link());
        data_plan::record_start(&mut components, &process.meter, pause);
        machine.follow_clocks(&mut components, &joined, agent.link());
        machine.renew(&mut components, joined, &agent, pause);
    }
    let api = node::Api::remote(&agent);
    let router = agent.router().clone();
    router.set_endpoint(machine.endpoint.clone());
    components.start("connections of other nodes", STOP_TIMEOUT, |shutdown| async move {
        shutdown.run_until_cancelled(router.accept()).await;
    });
    let started = node::start(&mut components, &settings.node, process, &ranges, api, agent.router()).await;
    let ended = match started {
        Ok(()) => {
            tracing::info!(node = settings.node.name, "ready");
            process.supervisor.ready();
            tokio::select! {
                () = stop.requested() => Ok(Exit::Stopped(ExitCode::SUCCESS)),
                why = machine.removed(settings, agent.link()) => Ok(Exit::Removed(why)),
                never = disk::follow(&settings.node.data_dir, || role == Role::StandIn, || false) => never,
                name = components.failed() => {
                    tracing::error!(component = name, "component ended unexpectedly; stopping");
                    Ok(Exit::Stopped(ExitCode::FAILURE))
                }
            }
        }
        Err(error) => Err(error),
    };
    if matches!(ended, Ok(Exit::Stopped(code)) if code == ExitCode::SUCCESS) {
        data_plan::record_stop(&process.meter);
    }
    process.supervisor.stopping();
    let ending = async {
        components.stop().await;
        agent.stop().await;
        machine.clock.persist();
        machine.endpoint.close("the node stops").await;
    };
    tokio::select! {
        () = ending => ended,
        () = stop.requested() => Err(CommandError::new("forced shutdown: received a second stop signal")),
    }
}

/// The node's address ranges, which the server sent when the node joined.
fn node_ranges(joined: &Joined) -> Result<NodeRanges, CommandError> {
    let lacking =
        || CommandError::new("the server did not send this node's pod CIDR; its version is too old");
    let cidrs = ClusterCidrs::from_map(&joined.settings).ok_or_else(lacking)?;
    let index = joined.settings.get(sampan_join::NODE_INDEX).and_then(|text| text.parse().ok());
    let port = joined
        .servers
        .iter()
        .flat_map(|server| &server.addresses)
        .find_map(|address| address.rsplit_once(':')?.1.parse().ok());
    Ok(NodeRanges {
        cluster_cidr: cidrs.cluster_cidr,
        service_cidr: cidrs.service_cidr,
        prefix: cidrs.node_prefix,
        index: index.ok_or_else(lacking)?,
        api_port: port.unwrap_or(6443),
    })
}

/// This machine's endpoint for its connections to servers.
struct Machine {
    identity: Identity,
    endpoint: Endpoint,
    clock: Arc<FloorFile>,
    /// The servers' addresses, `https://HOST:PORT` each, as received when this machine joined or last renewed its
    /// certificate.
    servers: Arc<RwLock<Vec<String>>>,
    /// The URLs of `--server`, from this start or an earlier one.
    given: Vec<String>,
}

impl Machine {
    fn new(settings: &AgentSettings, joined: &Joined) -> Result<Self, CommandError> {
        let data_dir = &settings.node.data_dir;
        let identity = machine::identity(joined, MachineRole::Node)?;
        let clock = machine::clock(data_dir)?;
        let any = if Path::new("/proc/net/if_inet6").exists() {
            SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), 0)
        } else {
            SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0)
        };
        let mut config = EndpointConfig::new(
            any,
            identity.clone(),
            machine::reset_key(data_dir)?,
            Arc::clone(&clock) as Arc<dyn Clock>,
        );
        let given = server_urls::remember(settings);
        config.proxy = Some(server_urls::proxy_route(&given));
        if settings.node.metered {
            config.set_metered(settings.keep_alive);
        }
        let endpoint = Endpoint::bind(config).with_context(|| format!("failed to bind UDP socket {any}"))?;
        let servers: Vec<String> = addresses(joined).map(|address| format!("https://{address}")).collect();
        Ok(Self { identity, endpoint, clock, servers: Arc::new(RwLock::new(servers)), given })
    }

    fn config(&self, settings: &AgentSettings, joined: &Joined) -> AgentConfig {
        let mut servers = server_urls::addresses(&self.given);
        servers.extend(addresses(joined).cloned());
        AgentConfig::new(
            &settings.node.name,
            settings.node.data_dir.join("agent"),
            self.endpoint.clone(),
            servers,
        )
    }

    /// Keeps the time of the server to which this machine is connected current.
    fn follow_clocks(&self, components: &mut Components, joined: &Joined, link: watch::Receiver<LinkState>) {
        let (clock, given, dir) = (Arc::clone(&self.clock), self.given.clone(), joined.dir.clone());
        let servers = move || {
            let link = link.borrow().clone();
            let urls = server_urls::with_given(&given, &link, renewal_urls(&link, &[]));
            // The file has the CAs as they were last renewed.
            let ca_pem = sampan_util::bounded::read_small_string(dir.join("server-ca.crt")).ok()?;
            Some(crate::peer_clocks::Servers { urls: vec![(link.connected?.key, urls)], ca_pem })
        };
        let follow = |shutdown| crate::peer_clocks::follow(clock, servers, shutdown);
        components.start("servers' clocks", STOP_TIMEOUT, follow);
    }

    /// Renews the machine's certificate: servers issue it after a proof of the machine's key. The first check
    /// follows `pause`.
    fn renew(&self, components: &mut Components, joined: Joined, agent: &Agent, pause: Duration) {
        let link = agent.link();
        let (asked, learned) = (Arc::clone(&self.servers), Arc::clone(&self.servers));
        let identity = self.identity.clone();
        let clock = Arc::clone(&self.clock);
        let now =
            move || Timestamp::try_from(clock.now().max(clock.floor())).unwrap_or_else(|_| Timestamp::now());
        let given = self.given.clone();
        let servers = move || {
            let link = link.borrow();
            server_urls::with_given(&given, &link, renewal_urls(&link, &asked.read()))
        };
        let renewer = Renewer::new(
            joined,
            RenewFrom::Servers(Arc::new(servers)),
            Arc::new(Vec::new),
            Arc::new(now),
            move |renewal| {
                machine::install(&identity, MachineRole::Node, &renewal);
                let addresses = renewal.servers.iter().flat_map(|server| &server.addresses);
                let servers: Vec<String> = addresses.map(|address| format!("https://{address}")).collect();
                if !servers.is_empty() {
                    *learned.write() = servers;
                }
            },
        );
        let renewer = if self.endpoint.is_metered() { renewer.metered() } else { renewer };
        let site = agent.follow_site(renewer.site());
        components.start("machine certificate", STOP_TIMEOUT, |shutdown| async move {
            sampan_util::spawn(shutdown.clone().run_until_cancelled_owned(site));
            if shutdown.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
                Box::pin(renewer.run(shutdown)).await;
            }
        });
    }

    /// Waits until the cluster confirms that this machine was removed, and returns the server's message. A refusal by
    /// one server is not enough: its copy of the database may be older than that of the majority.
    async fn removed(&self, settings: &AgentSettings, mut link: watch::Receiver<LinkState>) -> String {
        let longest = Duration::from_secs(if self.endpoint.is_metered() { 3600 } else { 60 });
        let mut backoff = Backoff::new(REMOVAL_CHECK_INTERVAL, longest);
        loop {
            if link.wait_for(|state| state.turned_away.is_some()).await.is_err() {
                return std::future::pending().await;
            }
            let servers = renewal_urls(&link.borrow(), &self.servers.read());
            let servers = server_urls::with_given(&self.given, &link.borrow(), servers);
            if let Ok(Some(own)) = joined(&settings.node.data_dir.join("tls"))
                && let Some(why) = sampan_join::removal(&own, &servers).await
            {
                return why;
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}

/// The addresses at which to request a certificate, in the order in which they are tried: the server that this node
/// is connected to, then the addresses that servers last sent, which may have changed since the node joined, then the
/// earlier ones.
fn renewal_urls(link: &LinkState, before: &[String]) -> Vec<String> {
    let canonical = |at: SocketAddr| SocketAddr::new(at.ip().to_canonical(), at.port()).to_string();
    let connected = link.connected.iter().map(|connected| canonical(connected.remote));
    let told = link.servers.servers.iter().flat_map(|server| server.addresses.iter().cloned());
    let urls = connected.chain(told).map(|address| format!("https://{address}"));
    let mut servers: Vec<String> = Vec::new();
    for url in urls.chain(before.iter().cloned()) {
        if !servers.contains(&url) {
            servers.push(url);
        }
    }
    servers
}

fn addresses(joined: &Joined) -> impl Iterator<Item = &String> {
    joined.servers.iter().flat_map(|server| &server.addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_come_from_where_the_servers_are_now() {
        let server = |name: &str, key, address: &str| sampan_tunnel::ServerInfo {
            name: name.to_owned(),
            key: sampan_transport::KeyId([key; 32]),
            addresses: vec![address.to_owned()],
        };
        let mut link = LinkState::default();
        let before = ["https://old:6443".to_owned()];
        assert_eq!(renewal_urls(&link, &before), before);
        link.servers.servers = vec![server("a", 1, "10.0.0.7:6443"), server("b", 2, "old:6443")];
        assert_eq!(renewal_urls(&link, &before), ["https://10.0.0.7:6443", "https://old:6443"]);
        link.connected = Some(sampan_agent::Connected {
            server: "a".to_owned(),
            version: String::new(),
            key: sampan_transport::KeyId([1; 32]),
            remote: "192.0.2.1:6443".parse().unwrap(),
            quic: true,
            since: Timestamp::now(),
        });
        assert_eq!(
            renewal_urls(&link, &before),
            ["https://192.0.2.1:6443", "https://10.0.0.7:6443", "https://old:6443"]
        );
    }
}
