//! Starts the control plane: the API, joining, nodes' connections, and the leader's tasks.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;
use sampan_agent::NodeRouter;
use sampan_apiserver::{ApiServer, NodeConnector, UserInfo};
use sampan_client::SharedInformers;
use sampan_controllers::api_service::ApiService;
use sampan_controllers::{ControllersConfig, NodeLifecycleConfig, Signer};
use sampan_join::{JoinConfig, JoinService, RenewFrom, Renewer};
use sampan_pki::{Identity, MachineRole, Pki};
use sampan_scheduler::Scheduler;
use sampan_transport::{ALPN, Clock};
use sampan_tunnel::TunnelServer;
use sampan_util::kept;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::admin_access::AdminAccess;
use super::group::{self, Directory, Group};
use super::peers::{OtherServers, OverTcp};
use super::problems::Problems;
use super::setup::{Machines, ServerSetup};
use super::waiting::with_quorum;
use super::{STOP_TIMEOUT, api_service, extra_cidrs, look_up, pod_cidrs, snapshots};
use crate::machine;
use sampan_base::error::{CommandError, WithContext};
use sampan_config::settings::Settings;
use sampan_manifests::DirectorySync;
use sampan_process::components::Components;
use sampan_process::health::{Health, Reporter};
use sampan_process::leading::while_leading;
use sampan_process::running::RunningServices;

/// How often a server checks whether its address has changed.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before it sends its new address again after a failure: until then the others cannot reach it.
const ADDRESS_RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The parts of the running control plane that other modules need.
pub(super) struct ControlPlane {
    pub(super) api: ApiServer,
    pub(super) join: Option<JoinService>,
    pub(super) admin_access: AdminAccess,
}

impl ControlPlane {
    pub(super) async fn start(
        components: &mut Components,
        settings: &Settings,
        process: &RunningServices,
        setup: &ServerSetup,
        listener: TcpListener,
        port: u16,
        local: NodeRouter,
    ) -> Result<Self, CommandError> {
        let (leading, router) = (group::leading(&setup.store), local.clone());
        let own = settings.clone();
        let advertised = move || std::net::SocketAddr::new(super::names::advertised(&own), port);
        let mut config =
            sampan_apiserver::Config::new(setup.storage(), Arc::clone(&setup.pki), advertised().to_string());
        configure(&mut config, settings, setup, advertised.clone(), &leading);
        let problems = Problems::new(Reporter::new(&settings.node, &process.health, &process.supervisor));
        config.figures = Some(figures(setup, problems.clone()));
        let admin_access = AdminAccess::default();
        config.health_checks =
            vec![super::store_faults::health_check(&setup.store), admin_access.health_check()];
        let revocations = super::revocations::start(components, setup).await?;
        let (mut join, mut tunnels) = (None, None);
        let site_gate = super::releases::SiteGate::default();
        match &setup.machines {
            None => config.nodes = Some(Arc::new(local.clone())),
            Some(machines) => {
                extra_cidrs::apply(&setup.pod_ranges(), &setup.cidrs, &settings.extra_cluster_cidrs).await?;
                pod_cidrs::report_health(components, &process.health, setup.pod_ranges());
                // Each start records this server's addresses, which may be new although its disk is read-only.
                let service =
                    sampan_store::reproducible(start_join_service(settings, setup, machines)).await?;
                config.extension = Some(service.router().merge(site_gate.router()));
                config.revocations = Some(service.revocations());
                config.handover = Some(Arc::new(OverTcp(machines.endpoint.clone())));
                local.set_endpoint(machines.endpoint.clone());
                let nodes = start_tunnels(components, setup, machines);
                local.set_upstream(nodes.upstream());
                nodes.connect_local(Arc::new(local));
                nodes.set_revocations(service.revocations());
                config.nodes = Some(Arc::new(nodes.clone()) as Arc<dyn NodeConnector>);
                (join, tunnels) = (Some(service), Some(nodes));
            }
        }
        let upload = super::upload::UploadRoute::default();
        config.extension =
            Some(revocations.router(config.extension.take()).merge(upload.router()).merge(problems.router()));
        let api = ApiServer::new(config).await.with_context(|| "the API server cannot start".to_owned())?;
        if let (Some(machines), Some(tunnels)) = (&setup.machines, tunnels) {
            let content = super::content::serve(&settings.node, process, &api, &tunnels);
            super::releases::share(components, &content, &settings.node, &api);
            site_gate.attach(&api);
            tunnels.attach(api.clone());
            tunnels.open_api(
                listener.local_addr().with_context(|| "the API's address cannot be read".to_owned())?,
            );
            machines.tunnels.set(tunnels);
        }
        upload.attach(&api, super::releases::uploads(&settings.node, &api));
        super::releases::doubt_after_restart(&api).await;
        super::restored::start(components, settings, &api);
        drop(setup.waiting.lock().take());
        serve(components, &api, listener);
        start_machine_tasks(components, settings, setup, join.clone(), port);
        let service = setup.cidrs.service_cidr.at(1).next().unwrap_or(IpAddr::from([0; 4]));
        let service = api_service::of(&setup.store, service, advertised);
        start_leader_tasks(components, settings, &api, setup, service, &leading);
        manifests(components, settings, &api, &process.health);
        sampan_process::diagnosis::start_events(components, &api, &leading);
        super::releases::start(components, &settings.node, &process.meter, &api, leading.clone());
        super::plans::start(
            components,
            settings,
            process.plans.clone(),
            &api,
            (&setup.store, &router),
            &leading,
        );
        #[cfg(feature = "acme")]
        super::acme::start(components, &api, leading.clone());
        super::last_good::start(components, settings, &api, &setup.store);
        snapshots::start(components, settings, setup, (&api, &process.meter), leading)?;
        #[cfg(feature = "etcd")]
        super::etcd::start(components, settings, setup, &api).await?;
        Ok(Self { api, join, admin_access })
    }
}

/// Copies the API server's settings from the command line and the store. `present` returns the advertised address.
fn configure(
    config: &mut sampan_apiserver::Config,
    settings: &Settings,
    setup: &ServerSetup,
    present: impl Fn() -> std::net::SocketAddr + Send + Sync + 'static,
    leading: &watch::Receiver<bool>,
) {
    config.present_address = Some(Arc::new(move || present().to_string()));
    config.audit.clone_from(&settings.audit_log);
    config.pages = settings.ui.then(crate::ui::pages);
    config.page_data = settings.ui.then(|| crate::ui::data(settings.title.clone()));
    config.audit_policy.clone_from(&settings.audit_policy);
    config.encryption.clone_from(&settings.encryption);
    config.is_wasm = Some(look_up::on_own_node(&settings.node));
    config.quota = settings.quota;
    config.oidc.clone_from(&settings.oidc);
    config.static_tokens.clone_from(&settings.static_tokens);
    config.leading = Some(leading.clone());
    config.service_ranges = setup.cidrs.service_cidr.iter().collect();
}

/// Starts what a server does as one of several machines: its certificate, joining, its address and its clock.
fn start_machine_tasks(
    components: &mut Components,
    settings: &Settings,
    setup: &ServerSetup,
    join: Option<JoinService>,
    port: u16,
) {
    start_certificate_renewal(components, setup);
    if let Some(join) = join {
        components.start("joining", STOP_TIMEOUT, |shutdown| async move { join.run(shutdown).await });
        publish_address_changes(components, settings, setup, port);
    }
    if let Some(machines) = &setup.machines {
        let clock = Arc::clone(&machines.clock);
        components.start("clock", STOP_TIMEOUT, |shutdown| super::clock::watch(clock, shutdown));
        super::clock::follow_others(components, setup, &machines.clock);
    }
}

/// Applies the manifests in this server's directory.
fn manifests(components: &mut Components, settings: &Settings, api: &ApiServer, health: &Health) {
    let client = kube::Client::new(api.service(UserInfo::admin("sampan:manifests")), "default");
    let folder = DirectorySync::new(&settings.node.data_dir, &settings.node.name, client);
    health.set_failed_manifests(folder.failures());
    components.start("manifests", STOP_TIMEOUT, |shutdown| folder.run(shutdown));
}

fn serve(components: &mut Components, api: &ApiServer, listener: TcpListener) {
    let server = api.clone();
    components.start("API server", STOP_TIMEOUT, |shutdown| async move {
        if let Err(error) = server.serve(listener, shutdown).await {
            tracing::error!(error = %sampan_util::error::chain(&error), "the API server failed");
        }
    });
}

/// The server's side of joining; also records this server's own names.
async fn start_join_service(
    settings: &Settings,
    setup: &ServerSetup,
    machines: &Machines,
) -> Result<JoinService, CommandError> {
    let membership = Arc::new(Group(Arc::clone(&setup.store)));
    let name = &settings.node.name;
    let cluster_id = setup.store.cluster_id().to_string();
    let mut config =
        JoinConfig::new(setup.storage(), Arc::clone(&setup.pki), membership, cluster_id, name.as_str());
    config.settings = setup.cidrs.to_map();
    config.node_parts = setup.cidrs.node_parts();
    let keys = machines.sealing_keys.clone();
    config.time = machine::time(&machines.clock);
    config.sealing_keys = Some(Arc::new(move || {
        // A newcomer cannot check the keys.
        let content = kept::read_as_kept(&keys)?.ok_or(std::io::ErrorKind::NotFound)?;
        String::from_utf8(content).map_err(std::io::Error::other)
    }));
    let service = JoinService::new(config);
    with_quorum(|| service.share_authorities())
        .await
        .with_context(|| "failed to read the cluster's CAs".to_owned())?;
    let joined = machines.joined.lock().take();
    if let Some(joined) = joined {
        let recorded = with_quorum(|| service.record_self(&joined, &machines.addresses)).await;
        *machines.joined.lock() = Some(joined);
        recorded.with_context(|| format!("failed to register this server as {name:?}"))?;
        let part = with_quorum(|| service.node_part(name))
            .await
            .with_context(|| "failed to allocate this node's pod CIDR".to_owned())?;
        // This runs only once, so the value is not set yet.
        drop(setup.node_part.set(part));
    }
    let own = machines.joined.lock().as_ref().and_then(|joined| joined.identity(MachineRole::Server));
    if let Some(own) = own {
        set_tcp_identity(&setup.pki, &own);
    }
    Ok(service)
}

/// Uses the same certificate for machines that connect over TCP as for those over QUIC.
fn set_tcp_identity(pki: &Pki, own: &Identity) {
    if let Err(error) = pki.set_machine(ALPN, own) {
        tracing::error!(error = %sampan_util::error::chain(&error), "machines cannot connect over TCP");
    }
}

/// The server's side of nodes' connections.
fn start_tunnels(components: &mut Components, setup: &ServerSetup, machines: &Machines) -> TunnelServer {
    let leader = setup.store.leadership().borrow().leader;
    let (view, seen) = watch::channel(group::servers_view(&setup.store, leader));
    let directory = Directory::new(seen, OtherServers::new(machines.endpoint.clone()));
    let store = Arc::clone(&setup.store);
    components.start("view of the servers", STOP_TIMEOUT, |shutdown| group::follow(store, view, shutdown));
    let key = sampan_transport::KeyId(machines.key.0);
    TunnelServer::new(key, Arc::new(directory))
}

/// Renders the metrics of the database, of each node's traffic, and of problems.
fn figures(
    setup: &ServerSetup,
    problems: Problems,
) -> Arc<dyn Fn() -> BoxFuture<'static, String> + Send + Sync> {
    let store = Arc::clone(&setup.store);
    let endpoint = setup.machines.as_ref().map(|machines| machines.endpoint.clone());
    Arc::new(move || {
        let traffic = endpoint.as_ref().map(sampan_tunnel::traffic_metrics).unwrap_or_default();
        let text = super::metrics::text(&store) + &traffic;
        let problems = problems.clone();
        Box::pin(async move { text + &problems.metric().await })
    })
}

/// Renews this machine's certificate before it expires; the API server renews its own.
fn start_certificate_renewal(components: &mut Components, setup: &ServerSetup) {
    let Some(machines) = &setup.machines else { return };
    let Some(joined) = machines.joined.lock().take() else { return };
    let (identity, pki) = (machines.identity.clone(), Arc::clone(&setup.pki));
    let addresses = machines.addresses.clone();
    let clock = Arc::clone(&machines.clock);
    let now = move || Timestamp::try_from(clock.likely()).unwrap_or_else(|_| Timestamp::now());
    let own = Arc::clone(&setup.pki);
    let renewer = Renewer::new(
        joined,
        RenewFrom::Own(own),
        Arc::new(move || addresses.clone()),
        Arc::new(now),
        move |renewal| {
            machine::install(&identity, MachineRole::Server, &renewal);
            if let Some((_, own)) = renewal.identities.iter().find(|(role, _)| *role == MachineRole::Server) {
                set_tcp_identity(&pki, own);
            }
        },
    );
    components.start("machine certificate", STOP_TIMEOUT, |shutdown| renewer.run(shutdown));
}

/// Tells the other servers when this server's address has changed, which may happen while it
/// runs.
fn publish_address_changes(components: &mut Components, settings: &Settings, setup: &ServerSetup, port: u16) {
    let (store, pki) = (Arc::clone(&setup.store), Arc::clone(&setup.pki));
    let settings = Settings { service_cidr: setup.cidrs.service_cidr, ..settings.clone() };
    components.start("addresses", STOP_TIMEOUT, |shutdown| async move {
        // The store returns new addresses only after the leader's next entries.
        let mut told = Vec::new();
        let mut claims = CloneDetector::default();
        let mut pause = ADDRESS_CHECK_INTERVAL;
        while tokio::time::timeout(pause, shutdown.cancelled()).await.is_err() {
            pause = ADDRESS_CHECK_INTERVAL;
            let addresses = super::names::for_machines(&settings, port);
            let own = store.members().into_iter().find(|status| status.member.id == store.id());
            let Some(own) = own else { continue };
            if claims.detects_clone(&addresses, &own.member.addresses) {
                tracing::error!(
                    here = ?addresses,
                    elsewhere = ?own.member.addresses,
                    "another machine claims to be this server, as after a data directory was copied: stop one of them, \
                     and have it join with an empty --data-dir and a new token"
                );
            }
            if own.member.addresses == addresses {
                continue;
            }
            if let Err(error) = pki.set_names(super::names::serving(&settings)) {
                tracing::error!(error = %sampan_util::error::chain(&error), "failed to issue the API's certificate for the new address");
            }
            let member = sampan_raft::Member { addresses: addresses.clone(), ..own.member };
            match store.update_member(member).await {
                Ok(()) if told == addresses => {}
                Ok(()) => {
                    tracing::info!(?addresses, "sent this server's new address to the other servers");
                    told = addresses;
                }
                Err(error) => {
                    tracing::debug!(error = %sampan_util::error::chain(&error), "failed to send this server's new address; retrying");
                    pause = ADDRESS_RETRY_PAUSE;
                }
            }
        }
    });
}

/// Detects another machine with a copy of this server's data directory: the address that the cluster has for this
/// server then changes repeatedly, although this server's own address does not.
#[derive(Default)]
struct CloneDetector {
    /// This server's addresses when the cluster last had the correct ones.
    known: Vec<String>,
    /// How often the cluster's entry was changed since then.
    changes: usize,
}

impl CloneDetector {
    /// Compares this server's addresses (`here`) with those that the cluster has for it (`group`). Returns true after
    /// several changes, which cannot be a coincidence.
    fn detects_clone(&mut self, here: &[String], group: &[String]) -> bool {
        const MANY: usize = 3;
        if here == group {
            self.known = here.to_vec();
        } else if self.known == here {
            self.known.clear();
            self.changes += 1;
            return self.changes.is_multiple_of(MANY);
        }
        false
    }
}

/// Controllers and scheduler: one of each in the whole cluster, with shared informers.
fn start_leader_tasks(
    components: &mut Components,
    settings: &Settings,
    api: &ApiServer,
    setup: &ServerSetup,
    service: ApiService,
    leading: &watch::Receiver<bool>,
) {
    let client = |name| kube::Client::new(api.service(UserInfo::component(name)), "default");
    // On a read-only disk, Services must go on following the pods of this server's node.
    let endpoints = |path: &str| {
        path.starts_with("/apis/discovery.k8s.io/")
            || path.starts_with("/api/v1/") && path.split('/').nth(5) == Some("endpoints")
    };
    let for_controllers = api.service(UserInfo::component("system:kube-controller-manager"));
    let for_controllers = kube::Client::new(for_controllers.with_reproducible(endpoints), "default");
    let for_scheduler = client("system:kube-scheduler");
    let (root_ca, leading) = (root_ca(&setup.pki), leading.clone());
    let dns = sampan_network::dns::address(setup.cidrs.service_cidr);
    let signer = signer(Arc::clone(&setup.pki));
    let (profiles, load_balancers) = (settings.scheduler.clone(), settings.load_balancers.clone());
    if !profiles.ignored.is_empty() {
        tracing::warn!("--scheduler-config: {} has no effect here", profiles.ignored.join(", "));
    }
    let images = settings.node.data_dir.join("images");
    let images = Arc::new(look_up::Images::new(images, &settings.node.registries));
    let nodes = NodeLifecycleConfig {
        grace: settings.node_grace,
        own_node: settings.agent.then(|| settings.node.name.clone()),
    };
    let pod_cidrs = setup.machines.as_ref().map(|_| pod_cidrs::Monitor {
        ranges: setup.pod_ranges(),
        first: setup.cidrs.cluster_cidr,
        client: for_controllers.clone(),
        server: settings.node.name.clone(),
    });
    components.start("controllers and scheduler", STOP_TIMEOUT, |shutdown| {
        while_leading(leading, shutdown, move |leadership| {
            let config = ControllersConfig {
                root_ca: root_ca.clone(),
                api: service.clone(),
                dns,
                signer: Some(signer.clone()),
                nodes: nodes.clone(),
                load_balancers: load_balancers.clone(),
            };
            let mut informers = SharedInformers::new(for_controllers.clone());
            let scheduler = Scheduler::new(profiles.clone(), for_scheduler.clone(), &mut informers);
            let scheduler = scheduler.with_look_up(images.clone());
            let controllers = sampan_controllers::run(&for_controllers, config, &mut informers, &leadership);
            let mut tasks = JoinSet::new();
            tasks.spawn(scheduler.run(leadership.clone()));
            tasks.spawn(controllers);
            if let Some(monitor) = pod_cidrs.clone() {
                tasks.spawn(monitor.run(&mut informers, leadership.clone()));
            }
            tasks.spawn(informers.run(leadership.clone()));
            async move {
                // If one of them fails, all are restarted.
                if let Some(Err(error)) = tasks.join_next().await {
                    tracing::error!(%error, "controllers or scheduler failed");
                }
                leadership.cancel();
                while tasks.join_next().await.is_some() {}
            }
        })
    });
}

/// Signs certificate requests that administrators have approved.
fn signer(pki: Arc<Pki>) -> Signer {
    Arc::new(move |request: &str, life: Option<Duration>| {
        let life = life.and_then(|life| life.try_into().ok());
        Ok(pki.issue_requested(request, life)?)
    })
}

/// The certificates of the servers' authorities in PEM, updated when they change.
fn root_ca(pki: &Pki) -> watch::Receiver<String> {
    let mut trust = pki.trust();
    let (text, told) = watch::channel(trust.borrow_and_update().server_pem.clone());
    sampan_util::spawn(async move {
        while trust.changed().await.is_ok() {
            let now = trust.borrow_and_update().server_pem.clone();
            text.send_if_modified(|held| {
                let changed = *held != now;
                *held = now;
                changed
            });
        }
    });
    told
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_is_said_to_be_elsewhere_again_and_again_has_a_copy() {
        let at = |address: &str| vec![address.to_owned()];
        let (here, there) = (at("a:1"), at("b:1"));
        let mut claims = CloneDetector::default();
        // The server's own address changes, and the cluster's entry is updated later.
        for place in [&here, &there, &here, &there] {
            assert!(!claims.detects_clone(place, &here) && !claims.detects_clone(place, place));
        }
        let mut claims = CloneDetector::default();
        let mut found = 0;
        for _ in 0..3 {
            found += usize::from(claims.detects_clone(&here, &here));
            found += usize::from(claims.detects_clone(&here, &there));
            found += usize::from(claims.detects_clone(&here, &there));
        }
        assert_eq!(found, 1);
    }
}
