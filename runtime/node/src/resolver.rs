//! Creates the node's resolver: in process for guests, and over UDP and TCP at the address of the
//! cluster's DNS for all other programs on the machine.

use std::net::SocketAddr;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use sampan_client::{Change, Informer, SharedInformers};
use sampan_network::dns::server::Sockets;
use sampan_network::dns::{self, Custom, Machine, NodeDns, Resolver, WatchedObjects, Zone};
use sampan_network::service::Slices;
use sampan_network::{PodNetwork, ServiceRange, StandIn};

use crate::ranges::NodeRanges;
use sampan_base::error::CommandError;
use sampan_config::settings::NodeSettings;
use sampan_process::components::Components;

/// How long the server may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before the address is tried again if another program uses it.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The resolver of a node with these ranges, and its address for pods.
pub(crate) fn new(
    ranges: &NodeRanges,
    network: &PodNetwork,
    settings: &NodeSettings,
    informers: &mut SharedInformers,
    slices: Slices,
) -> Result<(Arc<Resolver>, NodeDns), CommandError> {
    let own_pods = network.net();
    let objects = WatchedObjects { services: informers.reader(), slices, watched_slices: informers.reader() };
    let server = dns::address(ranges.service_cidr);
    let machine = Arc::new(Machine::new(&settings.resolv_conf, Path::new("/etc/hosts")));
    let cidrs = ranges.cluster_cidr.iter().chain(ranges.service_cidr.iter());
    let cidrs = cidrs.chain([StandIn::new(ranges.cluster_cidr, own_pods).range().into()]).collect();
    let serial = u32::try_from(Timestamp::now().as_second()).unwrap_or_default();
    let domain = dns::CLUSTER_DOMAIN;
    let zone = Zone::new(domain, server, cidrs, serial)
        .ok_or_else(|| CommandError::new(format!("invalid cluster domain {domain:?}")))?;
    let host = settings
        .opens_host
        .then(|| settings.outer_loopback.map_or_else(|| host_address(network), IpAddr::from));
    let resolver = Arc::new(Resolver::new(zone, server, Arc::new(objects), machine.clone()).with_host(host));
    Ok((resolver, NodeDns { server, domain: domain.to_owned(), machine }))
}

/// The address by which pods reach the machine itself: the gateway of Linux pods, or else one that no pod gets.
fn host_address(network: &PodNetwork) -> IpAddr {
    let gateway = network.reserve_gateway().into_iter().flatten().find(IpAddr::is_ipv4);
    gateway.unwrap_or(Ipv4Addr::new(127, 255, 255, 254).into())
}

/// Watches the ConfigMap with the users' additions to the cluster's DNS, and applies them.
pub(crate) fn follow(components: &mut Components, client: kube::Client, resolver: Arc<Resolver>) {
    let (namespace, name) = dns::custom::CONFIG_MAP;
    let only = &format!("metadata.name={name}");
    let mut entries = Informer::<ConfigMap>::new(Api::namespaced(client, namespace), only);
    entries.on_change(move |change| {
        let data = match change {
            Change::Added(map) | Change::Updated { new: map, .. } => map.data.clone(),
            Change::Deleted(_) => None,
        };
        let custom = Custom::parse(&data.unwrap_or_default());
        custom.complaints.iter().for_each(|what| tracing::warn!("ConfigMap {namespace}/{name}: {what}"));
        resolver.customise(custom);
    });
    components.start("additions to DNS", STOP_TIMEOUT, |shutdown| entries.run(shutdown));
}

/// Where this machine serves the cluster's DNS. Without root, that is not the usual port.
#[derive(Clone, Default)]
pub(crate) struct DnsSocket(Arc<OnceLock<DnsAddresses>>);

struct DnsAddresses {
    wanted: SocketAddr,
    bound: SocketAddr,
}

impl DnsSocket {
    /// The bound address for the one that pods know. Any other address is returned unchanged.
    pub(crate) fn here(&self, address: SocketAddr) -> SocketAddr {
        self.0.get().filter(|served| served.wanted == address).map_or(address, |served| served.bound)
    }
}

/// Serves DNS at the cluster's DNS address, or at the local address that replaces it.
pub(crate) fn serve(
    components: &mut Components,
    services: &ServiceRange,
    socket: &DnsSocket,
    dns: &NodeDns,
    resolver: Arc<Resolver>,
) {
    let Some(server) = dns.server else { return };
    let address = services.local_address(SocketAddr::new(server, dns::PORT));
    let (socket, services) = (socket.clone(), services.clone());
    components.start("DNS", STOP_TIMEOUT, |shutdown| async move {
        let sockets = tokio::select! {
            sockets = sockets(address, &services) => sockets,
            () = shutdown.cancelled() => return,
        };
        let bound = sockets.address().map_or(address, |bound| services.public_address(bound));
        tracing::info!(address = %bound, "the cluster's DNS is served for other programs on this machine");
        socket.0.get_or_init(|| DnsAddresses { wanted: address, bound });
        dns::server::run(resolver, sockets, shutdown).await;
    });
}

/// Binds the address as soon as it is free.
async fn sockets(address: SocketAddr, services: &ServiceRange) -> Sockets {
    let mut logged = false;
    loop {
        let usual = async { Sockets::bind(services.socket_address(address)?).await };
        let bound = match usual.await {
            // As for services, a higher port is used if this user may not open the usual one.
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                Sockets::bind(SocketAddr::new(address.ip(), dns::PORT + 10_000)).await
            }
            bound => bound,
        };
        match bound {
            Ok(sockets) => return sockets,
            // WebAssembly pods use the resolver in process, so this is only a warning.
            Err(error) if !logged => {
                tracing::warn!(%address, %error, "the cluster's DNS cannot be served for other programs on this machine yet");
                logged = true;
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
