//! This machine's node: creates its network, images, WebAssembly runtime and kubelet.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use sampan_agent::{NodeRouter, StandIn};
use sampan_client::{ApiLink, SharedInformers};
use sampan_ingress::Counts;
use sampan_kubelet::LogStorage;
use sampan_kubelet::disk::Overflow;
use sampan_kubelet::paths::Paths;
use sampan_kubelet::{ClockSkew, Kubelet};
use sampan_network::policy::guard;
use sampan_network::service::Slices;
use sampan_network::{PodNetwork, Policies, RangeConfig, RemotePodForwarder, ServiceRange, SetUp, upkeep};
use sampan_util::kept;
use sampan_wasm::ImageStore;
use sampan_wasm::WasmRuntime;
use sampan_wasm::engine::Engines;
use tokio::sync::watch;

use crate::paced_images::PacedImages;
use crate::ranges::NodeRanges;
use crate::releases::WasmParts;
use crate::services::{self, ClusterNetwork};
use crate::{linux, resolver, stand_in, static_pods};
use sampan_base::error::{CommandError, WithContext};
use sampan_config::pod_settings;
use sampan_config::settings::NodeSettings;
use sampan_process::components::Components;
use sampan_process::running::RunningServices;

/// How long a watch may take to stop.
const WATCH_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How much longer than its pods' end the kubelet may take, to report their last states.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);

/// The node's connection to the API.
pub struct Api {
    client: kube::Client,
    link: Option<watch::Receiver<ApiLink>>,
    clock_skew: Option<ClockSkew>,
    stand_in: Option<StandIn>,
}

impl Api {
    /// The API in this process.
    pub fn local(client: kube::Client) -> Self {
        Self { client, link: None, clock_skew: None, stand_in: None }
    }

    /// For the API server in the same process, which may not be ready yet.
    pub fn own(node: &sampan_agent::OwnNode, clock_skew: ClockSkew) -> Self {
        Self {
            client: node.client(),
            link: Some(node.api_link()),
            clock_skew: Some(clock_skew),
            stand_in: Some(node.stand_in().clone()),
        }
    }

    /// The API on another machine.
    pub fn remote(agent: &sampan_agent::Agent) -> Self {
        Self {
            client: agent.client(),
            link: Some(agent.api_link()),
            clock_skew: Some(agent.clock_skew()),
            stand_in: Some(agent.stand_in().clone()),
        }
    }
}

/// Starts the node. Connections from other nodes to this one and its pods, and in the other direction, use `node_router`.
pub fn start<'a>(
    components: &'a mut Components,
    settings: &'a NodeSettings,
    process: &'a RunningServices,
    ranges: &'a NodeRanges,
    api: Api,
    node_router: &'a NodeRouter,
) -> BoxFuture<'a, Result<(), CommandError>> {
    // Boxed, so that the future is compiled in this crate, and not again in each that awaits it.
    Box::pin(async move {
        let parts = start_infrastructure(components, settings, process, ranges, &api, node_router)?;
        start_runtimes_and_kubelet(components, settings, process, ranges, api, node_router, parts).await
    })
}

/// The network and the WebAssembly runtime, which run before the kubelet starts.
struct Infrastructure {
    network: Arc<PodNetwork>,
    cluster: Arc<ClusterNetwork>,
    policies: Policies,
    dns: sampan_network::dns::NodeDns,
    overflow: Arc<Overflow>,
    wasm: WasmParts,
    counts: Counts,
    handlers: Arc<services::Handlers>,
    service_cache: sampan_kubelet::services::Services,
}

fn start_infrastructure(
    components: &mut Components,
    settings: &NodeSettings,
    process: &RunningServices,
    ranges: &NodeRanges,
    api: &Api,
    node_router: &NodeRouter,
) -> Result<Infrastructure, CommandError> {
    check_pod_cidr_size(settings, ranges)?;
    if settings.pods.is_cramped {
        tracing::warn!(
            "this machine has so little memory that a busy node reads its own code from the disk again and again; \
             a server needs 64 MiB, an agent 48 MiB"
        );
    }
    let network = pod_network(settings, process, ranges)?;
    let services = service_range(components, process, ranges, &network)?;
    let mut informers = SharedInformers::new(api.client.clone());
    let slices = Slices::new(&settings.name);
    let (names, dns) = resolver::new(ranges, &network, settings, &mut informers, slices.clone())?;
    resolver::follow(components, api.client.clone(), names.clone());
    let addresses = watch::channel(BTreeSet::from_iter(network.node_addresses()));
    let policies = Policies::new(&settings.name, ranges.cluster_cidr, network.net(), addresses.1.clone());
    policies.set_node_addresses(network.host_port_addresses());
    let cluster = Arc::new(ClusterNetwork::new(
        &settings.name,
        ranges,
        &network,
        services,
        names.clone(),
        policies.clone(),
    ));
    resolver::serve(components, cluster.services(), &cluster.dns, &dns, names);
    let overflow = Arc::new(Overflow::new(&settings.data_dir.join("kubelet")));
    let wasm = wasm_runtime(settings, process, &network, cluster.clone(), node_router, &overflow)?;
    let (counts, handlers) = (Counts::default(), Arc::new(services::Handlers(wasm.runtime.clone())));
    let around = services::ProxyInputs {
        node: &settings.name,
        ranges,
        pods: &network,
        network: &cluster,
        handlers: handlers.clone(),
        client: api.client.clone(),
        addresses,
        settings,
        process,
        counts: counts.clone(),
        router: node_router,
        slices: slices.clone(),
    };
    services::start(components, &mut informers, around)?;
    crate::mdns::start(components, settings);
    if api.link.is_some() {
        start_overlay(components, &cluster, ranges, &network, api.client.clone(), node_router);
    }
    let service_cache = services::start_endpoints(components, &mut informers, &cluster, node_router, slices);
    components.start("watches", WATCH_STOP_TIMEOUT, |shutdown| informers.run(shutdown));
    Ok(Infrastructure { network, cluster, policies, dns, overflow, wasm, counts, handlers, service_cache })
}

/// Adds the runtime for Linux containers, and starts the kubelet on both runtimes.
async fn start_runtimes_and_kubelet(
    components: &mut Components,
    settings: &NodeSettings,
    process: &RunningServices,
    ranges: &NodeRanges,
    api: Api,
    node_router: &NodeRouter,
    parts: Infrastructure,
) -> Result<(), CommandError> {
    let Infrastructure { network, cluster, policies, dns, overflow, wasm, counts, handlers, service_cache } =
        parts;
    let (runtime, images) = (wasm.runtime.clone(), Arc::clone(&wasm.wasm));
    let max_pods = effective_max_pods(settings, &runtime);
    let (runtime, images) = linux::with_linux_runtime(
        (Arc::new(runtime), images),
        settings,
        &network,
        ranges.cluster_cidr,
        &policies,
        &wasm.journal,
    )
    .await?;
    let images = settings.registries.require_signatures(images, &settings.data_dir, &process.meter);
    let images: Arc<dyn sampan_cri::ImageService> = Arc::new(PacedImages::new(images, process.meter.clone()));
    if images.has_linux() {
        guard_linux_pods(components, &policies, &cluster);
    }
    let mut config = sampan_kubelet::Config::new(
        &settings.name,
        settings.data_dir.join("kubelet"),
        api.client,
        runtime,
        images,
        network.clone(),
    );
    configure(&mut config, settings, process, node_router);
    config.dns = dns;
    config.overflow = Some(overflow);
    config.journal = wasm.journal.clone();
    config.max_pods = max_pods;
    config.static_pods = Some(static_pods::follow(components, &settings.pods.manifests));
    config.api_service = ranges.service_cidr.at(1).next().map(|ip| (ip.to_string(), ranges.api_port));
    config.services = service_cache;
    config.link = api.link;
    config.clock_skew = api.clock_skew;
    config.ingress = counts;
    config.local_pods = Some(handlers);
    config.policies = Some(policies.clone());
    let versions = crate::releases::versions_file(settings);
    let guard = api.stand_in.map(|stand_in| {
        stand_in::connect(components, process, &mut config, (stand_in, versions), node_router)
    });
    start_kubelet(components, settings, process, config, (network, policies, wasm, guard), node_router).await
}

/// Whether the logs of short runs may go to the journal. Logs in memory must never reach the disk, and the exporter pauses
/// for longer than a collector does.
fn spares_log_files(settings: &NodeSettings) -> bool {
    settings.pods.log_storage == LogStorage::Disk
        && !settings.pods.log_flush_interval.is_zero()
        && !sampan_process::diagnosis::exports_pod_logs()
}

/// Starts the kubelet, and connects it with the other nodes.
async fn start_kubelet(
    components: &mut Components,
    settings: &NodeSettings,
    process: &RunningServices,
    config: sampan_kubelet::Config,
    (network, policies, releases, guard): (
        Arc<PodNetwork>,
        Policies,
        WasmParts,
        Option<Arc<sampan_releases::Guard>>,
    ),
    node_router: &NodeRouter,
) -> Result<(), CommandError> {
    let runtime = releases.runtime.clone();
    let releases = releases.routes(settings, config.images.clone());
    config.local_pods.iter().for_each(|handlers| process.health.set_handlers(handlers));
    let slices = config.services.own_slices.clone();
    let kubelet = Kubelet::new(config).await.with_context(|| "the node cannot start".to_owned())?;
    if spares_log_files(settings) {
        runtime.spare_log_files(Paths::new(&settings.data_dir.join("kubelet")).logs());
    } else {
        runtime.restore_log_files();
    }
    if let Err(error) = process.loopback.record() {
        tracing::warn!(%error, "failed to record the node's loopback ranges: they may change at the next start");
    }
    let readiness = kubelet.readiness();
    let ready_pods =
        move || Some(readiness.pods()?.into_iter().filter(|pod| pod.is_ready).map(|pod| pod.uid).collect());
    let releases = releases.merge(sampan_releases::confirm_route(ready_pods));
    let releases = releases.merge(sampan_releases::probe_route(kubelet.is_pod()));
    let guard = guard.map(|guard| {
        guard.set_claims(settings.name.clone(), kubelet.claim_data());
        guard.route()
    });
    node_router.connect(
        kubelet
            .server()
            .merge(releases)
            .merge(guard.unwrap_or_else(sampan_releases::Guard::absent_route))
            .merge(process.plans.route()),
    );
    // An endpoint may also be an unlisted port of a pod in the host's network, or a device that only this node reaches.
    let is_pod = kubelet.is_pod();
    node_router.open_pods(Arc::new(move |address| {
        is_pod(address) || slices.as_ref().is_some_and(|slices| slices.has_own_endpoint(address))
    }));
    sampan_process::diagnosis::start_metrics(components, settings, &kubelet);
    process.health.set_node(kubelet.readiness());
    components.start("node", time_to_stop(settings), |shutdown| async move {
        // Pods start only after the node has read the network policies: before, connections that these forbid would
        // be possible.
        shutdown.run_until_cancelled(policies.known()).await;
        if let Err(error) = kubelet.run(shutdown).await {
            tracing::error!(error = %sampan_util::error::chain(&error), "the node failed");
        }
        runtime.close();
        network.tear_down();
    });
    Ok(())
}

/// Sets up the node's part of the range of pod addresses.
fn pod_network(
    settings: &NodeSettings,
    process: &RunningServices,
    ranges: &NodeRanges,
) -> Result<Arc<PodNetwork>, CommandError> {
    let range = RangeConfig {
        cluster: ranges.cluster_cidr,
        loopback: Some(process.loopback.clone()),
        max_pods: settings.max_pods,
        node_addresses: settings.ips.clone(),
        node_index: ranges.index,
        node_prefix: ranges.prefix,
        ..RangeConfig::default()
    };
    let network = PodNetwork::set_up(&range).with_context(|| "pod addresses cannot be set up".to_owned())?;
    let network = Arc::new(network);
    // The machine itself uses the first address for connections with pods of other nodes and with pods in network
    // namespaces.
    network.reserve_gateway();
    Ok(network)
}

/// Sets up the range of service addresses, and keeps the machine's network as both ranges need it.
fn service_range(
    components: &mut Components,
    process: &RunningServices,
    ranges: &NodeRanges,
    pods: &Arc<PodNetwork>,
) -> Result<ServiceRange, CommandError> {
    let services = ServiceRange::set_up(ranges.service_cidr, pods.how()).with_own_ports(pods.net());
    let services = services
        .reserved(&process.loopback)
        .with_context(|| "failed to set up the service CIDR".to_owned())?;
    let (pods, kept) = (Arc::clone(pods), services.clone());
    components
        .start("the machine's network", WATCH_STOP_TIMEOUT, |shutdown| upkeep::run(pods, kept, shutdown));
    Ok(services)
}

/// Copies the kubelet's settings from the command line.
fn configure(
    config: &mut sampan_kubelet::Config,
    settings: &NodeSettings,
    process: &RunningServices,
    node_router: &NodeRouter,
) {
    config.storage_dir.clone_from(&settings.storage_dir);
    config.log_storage = settings.pods.log_storage;
    config.node_labels.clone_from(&settings.labels);
    config.node_taints.clone_from(&settings.taints);
    let machine = node_router.machine().and_then(|machine| serde_json::to_string(&machine).ok());
    let machine = machine.map(|machine| (sampan_network::overlay::MACHINE.to_owned(), machine));
    let autonomy =
        settings.pods.autonomy.clone().map(|value| (sampan_api::autonomy::ANNOTATION.to_owned(), value));
    config
        .node_annotations
        .extend(machine.into_iter().chain(autonomy).chain([settings.ingress.annotation()]));
    config.stand_ins = settings.stand_ins;
    let liveness = process.health.liveness();
    config.stall = Some(Arc::new(move || liveness.stuck()));
    config.server_port = settings.kubelet_port.filter(|port| *port != 0);
    config.server_certificate = Some(node_router.serving_certificate());
    let router = node_router.clone();
    config.certificate_expiry = Some(Arc::new(move || router.certificate_expiry()));
    config.periods.lease = settings.heartbeat;
    config.metered = settings.metered;
    config.meter = process.meter.clone();
    config.lease_delegate = Some(node_router.lease_delegate());
    let router = node_router.clone();
    config.link_traffic = Some(Arc::new(move || router.traffic().map(|bytes| (bytes.sent, bytes.received))));
    config.shutdown_grace = settings.pods.shutdown_grace;
    config.shutdown_grace_critical = settings.pods.shutdown_grace_critical;
    config.devices.clone_from(&settings.pods.devices);
    let usual = config.images.has_linux().then(|| linux::DEVICE_PLUGINS.into());
    config.device_plugin_dir = settings.pods.device_plugin_dir.clone().or(usual);
    config.eviction = settings.pods.eviction.clone();
    config.reserved = settings.pods.reserved;
    let data_dir = settings.data_dir.clone();
    config.damage = Some(Arc::new(move || kept::findings(&data_dir, kept::Outcome::Lost)));
    config.has_compiler_paged = Some(sampan_wasm::artifact::has_compiler_paged);
    config.image_dir = settings.data_dir.join("images");
    let others = [
        ("the database", "db"),
        ("snapshots", "snapshots"),
        ("releases", "runtime/bundles"),
        ("sampan's log", "logs"),
    ];
    config.kept_directories = vec![
        (sampan_volumes::directory::Role::Database, settings.data_dir.join("db"), "damaged-"),
        (
            sampan_volumes::directory::Role::Keys,
            settings.data_dir.clone(),
            sampan_base::data_dir::REPLACED_PREFIX,
        ),
    ];
    config.other_directories = others.map(|(name, path)| (name, settings.data_dir.join(path))).into();
}

/// Enforces network policies for Linux pods as well.
fn guard_linux_pods(components: &mut Components, policies: &Policies, cluster: &ClusterNetwork) {
    let (policies, services) = (policies.clone(), cluster.services().clone());
    components.start("policies of Linux pods", WATCH_STOP_TIMEOUT, |shutdown| {
        guard::run(policies, services, shutdown)
    });
}

/// Connects this node's pods with the pods of other nodes.
fn start_overlay(
    components: &mut Components,
    cluster: &ClusterNetwork,
    ranges: &NodeRanges,
    network: &PodNetwork,
    client: kube::Client,
    node_router: &NodeRouter,
) {
    let overlay = cluster.overlay.clone();
    let links = node_router.carry_packets(overlay.clone());
    let routed = *network.how() == SetUp::Routed;
    let running = overlay.clone();
    components.start("other nodes' pods", WATCH_STOP_TIMEOUT, |shutdown| {
        running.run(client, links, routed, shutdown)
    });
    let (router, nodes) = (node_router.clone(), overlay.clone());
    components.start("the site's other nodes", WATCH_STOP_TIMEOUT, |shutdown| async move {
        shutdown.run_until_cancelled(router.follow_neighbours(&nodes)).await;
    });
    cluster.set_remote_pods(RemotePodForwarder::new(
        ranges.cluster_cidr,
        network.net(),
        overlay,
        node_router.elsewhere(),
    ));
}

/// The largest number of pods: the configured one, or less if the machine's limits are lower.
fn effective_max_pods(settings: &NodeSettings, runtime: &WasmRuntime) -> u32 {
    let facts = runtime.facts();
    let bearable = u32::try_from(facts.max_pods).unwrap_or(u32::MAX);
    if bearable < settings.max_pods {
        facts.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    }
    settings.max_pods.min(bearable)
}

/// How long the node may take to stop.
pub fn time_to_stop(settings: &NodeSettings) -> Duration {
    settings.pods.shutdown_grace + REPORT_TIMEOUT
}

/// Checks that this node's pods fit into its part of the range: all nodes of a cluster have parts of the same length.
fn check_pod_cidr_size(settings: &NodeSettings, ranges: &NodeRanges) -> Result<(), CommandError> {
    let needed = sampan_network::plan::node_prefix(settings.max_pods);
    match ranges.prefix {
        Some(prefix) if prefix > needed => Err(CommandError::new(format!(
            "a node of this cluster has a /{prefix} of pod addresses, and --max-pods {} needs a /{needed}; \
             use a lower number, or create the cluster with --node-cidr-mask-size {needed}",
            settings.max_pods
        ))),
        _ => Ok(()),
    }
}

/// The runtime and the images, which share the engines.
fn wasm_runtime(
    settings: &NodeSettings,
    process: &RunningServices,
    pods: &PodNetwork,
    network: Arc<ClusterNetwork>,
    node_router: &NodeRouter,
    overflow: &Arc<Overflow>,
) -> Result<WasmParts, CommandError> {
    let engines = Engines::new()
        .with_context(|| "WebAssembly cannot run here; 'sampan check' tells more".to_owned())?;
    let images =
        ImageStore::open(&settings.data_dir.join("images"), engines.clone(), settings.compiler.clone())
            .with_context(|| "the images cannot be used".to_owned())?;
    images.library().set_spare_blobs(sampan_releases::store(&settings.data_dir).blobs());
    let servers = crate::content::client(settings, node_router, &process.meter)?;
    images.set_code_source(servers.clone());
    process.plans.set_client(&servers);
    let registry = settings.registries.client().with_meter(process.meter.clone());
    let images = Arc::new(images.with_registry(registry).with_cluster(servers.clone()));
    let mut config = sampan_wasm::RuntimeConfig::new(settings.data_dir.join("runtime"));
    let journal = Paths::journal(&settings.data_dir.join("kubelet"));
    config.journal = journal.clone();
    config.network = network;
    let shared = Arc::clone(overflow);
    config.overflow = overflow.root().map(|root| sampan_wasm::Overflow {
        directory: root.join("runtime"),
        logs: root.join("logs"),
        is_in_use: Arc::new(move || shared.is_in_use()),
    });
    config.budget = pod_settings::budget(&settings.pods.reserved, &settings.pods.eviction);
    if !sampan_wasm::has_counting_allocator() {
        tracing::warn!(
            "the global allocator is not sampan::CountingAllocator: memory limits do not include the host's buffers"
        );
    }
    config.optimise_after = settings.optimise_after;
    config.interfaces = settings.interfaces.clone();
    config.rotation = settings.pods.logs;
    config.log_flush_interval = sampan_process::diagnosis::log_flush_interval(settings);
    config.tracing = sampan_process::diagnosis::span_export();
    config.host_addresses = pods.host_port_addresses();
    let runtime = WasmRuntime::new(config, engines, images.clone())
        .with_context(|| "the WebAssembly runtime cannot start".to_owned())?;
    for (name, threads) in runtime.threads() {
        process.health.liveness().watch_blocking(name, threads, || ());
    }
    Ok(WasmParts { runtime, wasm: images, servers, journal })
}
