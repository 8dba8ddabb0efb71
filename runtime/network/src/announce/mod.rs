//! Addresses of load balancers: one node answers ARP and NDP for a service's load balancer address on the local network.
//!
//! The node adds the address to the interface whose network contains it, so that the kernel answers the requests.
//! The address has a short lifetime there, so the kernel removes it when this program ends, before another node takes
//! the address over. After adding an address, the node announces it to its neighbours, because their caches may still hold
//! another machine's hardware address.
//!
//! A central node has the addresses of the services whose annotation names it, while it can reach an API server. The
//! nodes of a site need no server: they decide among themselves ([`election`]).

mod election;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::node::v1::RuntimeClass;
use kube::Api;
use parking_lot::Mutex;
use sampan_api::sites;
use sampan_client::{Change, ObjectKey, Reader, SharedInformers};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use self::election::{Claims, Decision, Observed};
use crate::lan::Presence;
use crate::rtnetlink::Rtnetlink;
use crate::service::{CachedService, Slices};
use crate::system;

/// The lifetime of an address on the interface, unless it is renewed: shorter than the time after which a node counts
/// as lost.
const ADDRESS_LIFETIME: Duration = Duration::from_secs(20);
/// The time between two renewals.
const RENEW_INTERVAL: Duration = Duration::from_secs(6);
/// The pauses before the announcements that follow a new address: there are several because a neighbour may miss the
/// first.
const ANNOUNCEMENT_PAUSES: [Duration; 3] =
    [Duration::ZERO, Duration::from_millis(500), Duration::from_secs(2)];
/// The `RuntimeClass` that is requested to test the connection; it need not exist.
const ANY: &str = "wasm";
/// A node with this label has no load balancer's address.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// How many addresses are probed at a time, each on a thread.
const CONCURRENT_PROBES: usize = 8;

/// The exchange of notes about addresses with the other nodes of the site.
pub struct SiteChannels {
    /// Sends this node's note.
    pub post: Box<dyn Fn(Bytes) + Send + Sync>,
    /// The neighbours' notes, by their names.
    pub notes: watch::Receiver<BTreeMap<String, Bytes>>,
    /// All neighbours.
    pub presence: watch::Receiver<BTreeMap<String, Presence>>,
}

/// See the module's description.
pub struct Announcer {
    node: String,
    client: kube::Client,
    services: Reader<CachedService>,
    own_node: Reader<Node>,
    slices: Slices,
    site: SiteChannels,
    changed: Arc<Notify>,
    announced: watch::Sender<BTreeSet<IpAddr>>,
    /// The addresses that the last probes found on other machines.
    in_use: Mutex<BTreeSet<IpAddr>>,
}

impl Announcer {
    /// Reads from `informers` for which addresses this node answers. The receiver has those that are on an interface
    /// now.
    pub fn new(
        node: &str,
        client: kube::Client,
        informers: &mut SharedInformers,
        slices: Slices,
        site: SiteChannels,
    ) -> (Self, watch::Receiver<BTreeSet<IpAddr>>) {
        let changed = Arc::new(Notify::new());
        let told = Arc::clone(&changed);
        informers.on_change::<CachedService>(move |change| {
            if is_announced(change.object())
                || matches!(change, Change::Updated { old, .. } if is_announced(old))
            {
                told.notify_one();
            }
        });
        let (told, services) = (Arc::clone(&changed), informers.reader::<CachedService>());
        slices.on_change(move |service, _| {
            if services
                .get(service)
                .is_some_and(|service| is_announced(&service) && service.options().is_local_outside)
            {
                told.notify_one();
            }
        });
        let (services, told) = (informers.reader(), Arc::clone(&changed));
        let own_node = informers.informer::<Node>(&format!("metadata.name={node}"));
        own_node.on_change(move |change| {
            if !matches!(change, Change::Updated { old, new } if old.metadata.labels == new.metadata.labels) {
                told.notify_one();
            }
        });
        let (announced, published) = watch::channel(BTreeSet::new());
        let (node, own_node) = (node.to_owned(), own_node.reader());
        (
            Self {
                node,
                client,
                services,
                own_node,
                slices,
                site,
                changed,
                announced,
                in_use: Mutex::default(),
            },
            published,
        )
    }

    /// Keeps the addresses on the interfaces until `shutdown`, and then removes them.
    pub async fn run(self, shutdown: CancellationToken) {
        let (mut notes, mut presence) = (self.site.notes.clone(), self.site.presence.clone());
        let work = async {
            // The node's labels say whether it is at a site.
            self.own_node.synced().await;
            loop {
                let has_work = self.step().await;
                tokio::select! {
                    () = self.changed.notified() => {}
                    Ok(()) = notes.changed() => {}
                    Ok(()) = presence.changed() => {}
                    () = tokio::time::sleep(RENEW_INTERVAL), if has_work => {}
                }
            }
        };
        shutdown.run_until_cancelled(work).await;
        self.reconcile(BTreeSet::new());
        self.post(&Claims::default());
    }

    /// Adds, renews and removes addresses. Returns whether there are any that this node may have.
    async fn step(&self) -> bool {
        let services = self.services.list_where(is_announced);
        let node = self.own_node.get(&ObjectKey::new("", self.node.as_str()));
        let labels = node.as_ref().and_then(|node| node.metadata.labels.as_ref());
        if sites::site_of(labels).is_some() {
            let is_excluded = labels.is_some_and(|labels| labels.contains_key(EXCLUDED));
            self.elect(if is_excluded { BTreeMap::new() } else { self.offers(&services) }).await;
            return !services.is_empty();
        }
        let wanted = desired_addresses(&services, &self.node);
        let has_work = !wanted.is_empty();
        // Without a connection to a server, another node may have taken the addresses over.
        self.reconcile(if has_work && self.is_connected().await { wanted } else { BTreeSet::new() });
        has_work
    }

    /// The addresses that this node can serve, each with the node that the servers named for it.
    fn offers(&self, services: &[Arc<CachedService>]) -> BTreeMap<IpAddr, String> {
        let mut offers = BTreeMap::new();
        if system::can_route().is_err() {
            return offers;
        }
        for service in services {
            let options = service.options();
            let slices = self.slices.of_service(&ObjectKey::of(service.as_ref()));
            let mut endpoints = slices.iter().flat_map(|slice| &slice.endpoints);
            if options.is_local_outside && !endpoints.any(|one| one.ready && one.node() == self.node) {
                continue;
            }
            let named = options.balancer_node.clone().unwrap_or_default();
            for &address in &options.balancers {
                match interface_for(address) {
                    Ok(_) => drop(offers.insert(address, named.clone())),
                    Err(why) if named == self.node => {
                        tracing::warn!(%address, %why, "failed to add load balancer address");
                    }
                    Err(_) => {}
                }
            }
        }
        offers
    }

    /// Takes those of the offered addresses that the election gives this node, and releases the others.
    async fn elect(&self, offered: BTreeMap<IpAddr, String>) {
        let mut own = Claims { held: self.announced.borrow().clone(), offered };
        self.post(&own);
        let mut to_probe = self.decide(&own);
        to_probe.retain(|_, decision| *decision == Decision::Probe);
        let free = self.probe(to_probe.into_keys().collect()).await;
        // Neighbours may have made claims meanwhile.
        let mut wanted = self.decide(&own);
        wanted.retain(|address, decision| match decision {
            Decision::Keep => true,
            Decision::Probe => free.contains(address),
            Decision::Leave => false,
        });
        self.reconcile(wanted.into_keys().collect());
        own.held = self.announced.borrow().clone();
        self.post(&own);
    }

    /// Those of the addresses that no other machine has.
    async fn probe(&self, addresses: BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
        let probe = |address| async move { is_in_use(address).await.then_some(address) };
        let probes = futures::stream::iter(addresses.clone()).map(probe).buffer_unordered(CONCURRENT_PROBES);
        let in_use: BTreeSet<IpAddr> = probes.filter_map(std::future::ready).collect().await;
        let before = std::mem::replace(&mut *self.in_use.lock(), in_use.clone());
        for address in in_use.difference(&before) {
            tracing::warn!(%address, "another machine has the load balancer address; leaving it there");
        }
        &addresses - &in_use
    }

    fn decide(&self, own: &Claims) -> BTreeMap<IpAddr, Decision> {
        let notes = self.site.notes.borrow().clone();
        let claims = |(name, note): (String, Bytes)| Some((name, serde_json::from_slice(&note).ok()?));
        let others = notes.into_iter().filter_map(claims).collect();
        let presence = self.site.presence.borrow().clone();
        let observed = Observed { node: &self.node, own, others: &others, presence: &presence };
        own.offered.keys().map(|address| (*address, election::decide(&observed, *address))).collect()
    }

    fn post(&self, claims: &Claims) {
        (self.site.post)(serde_json::to_vec(claims).unwrap_or_default().into());
    }

    /// Whether an API server responds. The request is for a `RuntimeClass` because the node's own copy of the API has
    /// none and cannot respond in the server's place.
    async fn is_connected(&self) -> bool {
        let classes: Api<RuntimeClass> = Api::all(self.client.clone());
        matches!(tokio::time::timeout(RENEW_INTERVAL, classes.get_opt(ANY)).await, Ok(Ok(_)))
    }

    fn reconcile(&self, wanted: BTreeSet<IpAddr>) {
        let announced = self.announced.borrow().clone();
        let mut now = BTreeSet::new();
        let gone: Vec<IpAddr> = announced.difference(&wanted).copied().collect();
        for address in gone {
            match Rtnetlink::open().and_then(|kernel| kernel.remove_extra_address(address)) {
                Ok(()) => tracing::info!(%address, "released load balancer address to another node"),
                Err(why) => {
                    tracing::warn!(%address, %why, "failed to remove load balancer address")
                }
            }
        }
        for address in wanted {
            let is_new = !announced.contains(&address);
            match add_or_renew(address) {
                Ok(interface) => {
                    now.insert(address);
                    if is_new {
                        tracing::info!(%address, interface, "announcing load balancer address");
                        sampan_util::spawn(send_announcements(interface, address));
                    }
                }
                Err(why) => tracing::warn!(%address, %why, "failed to add load balancer address"),
            }
        }
        self.announced.send_if_modified(|announced| {
            let changed = *announced != now;
            *announced = now;
            changed
        });
    }
}

/// Whether a service has a load balancer address of its own.
fn is_announced(service: &CachedService) -> bool {
    service.options().balancer_node.is_some()
}

/// Whether another machine of the local network has an address.
async fn is_in_use(address: IpAddr) -> bool {
    let probing = move || system::is_address_in_use(&interface_for(address)?.1, address);
    let result = tokio::task::spawn_blocking(probing).await.unwrap_or_else(|error| Err(error.into()));
    result.unwrap_or_else(|error| {
        tracing::debug!(%address, %error, "failed to probe for a load balancer address; it counts as free");
        false
    })
}

/// The load balancer addresses of the services whose annotation names this node.
fn desired_addresses(services: &[Arc<CachedService>], node: &str) -> BTreeSet<IpAddr> {
    let named = services
        .iter()
        .map(|service| service.options())
        .filter(|options| options.balancer_node.as_deref() == Some(node));
    named.flat_map(|options| &options.balancers).copied().collect()
}

/// Renews an address, or adds it to the interface whose network contains it. Returns the interface's name.
fn add_or_renew(address: IpAddr) -> io::Result<String> {
    let (index, name) = interface_for(address)?;
    Rtnetlink::open()?.add_extra_address(index, address, ADDRESS_LIFETIME)?;
    Ok(name)
}

/// The index and the name of the interface whose network contains an address.
fn interface_for(address: IpAddr) -> io::Result<(u32, String)> {
    let kernel = Rtnetlink::open()?;
    let mut known = kernel.addresses()?;
    known.retain(|own| own.is_own && own.network.contains(&address) && !own.network.addr().is_loopback());
    let nearest = known.iter().max_by_key(|own| own.network.prefix_len());
    let index = nearest
        .ok_or_else(|| io::Error::other("no interface of this machine is in the network of the address"))?
        .interface;
    Ok((index, kernel.link_by_index(index)?.name))
}

/// Tells the neighbours that this machine has an address.
async fn send_announcements(interface: String, address: IpAddr) {
    for pause in ANNOUNCEMENT_PAUSES {
        tokio::time::sleep(pause).await;
        if let Err(error) = system::announce(&interface, address) {
            return tracing::warn!(%address, %error, "failed to announce load balancer address; neighbours' caches may be stale for a while");
        }
    }
}

#[cfg(test)]
mod tests {
    use sampan_api::ingress::BALANCER_NODE;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_answers_for_the_services_that_name_it() {
        let service = |node: &str, ip: &str| -> Arc<CachedService> {
            let object = json!({"metadata": {"name": "s", "annotations": {BALANCER_NODE: node}},
                "status": {"loadBalancer": {"ingress": [{"ip": ip}]}}});
            Arc::new(serde_json::from_value(object).unwrap())
        };
        let all = [service("a", "192.0.2.1"), service("b", "192.0.2.2"), service("a", "no address")];
        assert_eq!(desired_addresses(&all, "a"), BTreeSet::from(["192.0.2.1".parse().unwrap()]));
    }
}
