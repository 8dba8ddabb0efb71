//! Network policies: which connections of this node's pods are allowed.
//!
//! A pure table ([`table`]) is rebuilt when a policy, a namespace or a pod of the cluster changes. The service
//! proxy checks every connection that it forwards, the pods' runtime checks those that pods open and accept
//! directly, and both check open connections again when the table has changed ([`Policies::until_forbidden`]). The
//! rules of both ends are checked where a connection begins, because a pod's node does not always see for which pod of another
//! node it is. A machine is exempt only from the policies of its own pods. Pods and namespaces are only watched while there is a policy.
//!
//! Nodes read all pods in the view `podaddresses`. The proxy forwards nothing before the policies have been read.
//! Whatever forwards for a client (proxy, ingress, host ports) checks first, because the pod then sees its own node,
//! which is exempt. The model in `proxy/access_tests.rs` judges these decisions.

pub mod guard;
mod neighbours;
mod pods;
mod rules;
mod scope;
pub mod sockets;
mod starting;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::Api;
use parking_lot::{Mutex, RwLock};
use sampan_client::{Informer, ObjectKey, Reader, SharedInformers};
use tokio::sync::{Notify, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::service::{Endpoint, Locality, Protocol};
use crate::{Cidrs, Family, StandIn};
use neighbours::NeighboursPods;
use pods::PodAddress;
use scope::Scope;
use starting::StartingPods;
use table::{ConnectionEnd, PolicyTable};

/// The time to wait for further changes before the table is rebuilt.
const DEBOUNCE: Duration = Duration::from_millis(20);

/// Whether a pod accepts a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acceptance {
    /// It does.
    Allowed,
    /// It does not.
    Denied,
    /// It does at some of the ports in question, and not at others.
    DependsOnPort,
}

/// Checks connections against the network policies. Cheap to clone.
#[derive(Clone)]
pub struct Policies(Arc<Inner>);

struct Inner {
    node: String,
    /// The range of this node's pods.
    own_pods: Cidrs,
    /// The machine's own addresses.
    addresses: watch::Receiver<BTreeSet<IpAddr>>,
    /// Those of them that the node reports.
    node_addresses: OnceLock<watch::Receiver<Vec<IpAddr>>>,
    /// The ports at which the machine serves ingresses.
    ingress_ports: RwLock<Vec<u16>>,
    /// The listeners of the machine's programs that serve services.
    local_services: RwLock<Vec<SocketAddr>>,
    /// Maps the pods' addresses to the loopback addresses that stand for them on some machines, and back.
    stand_in: StandIn,
    /// `None` while there is no policy.
    table: RwLock<Option<Arc<PolicyTable>>>,
    /// Increases with each new table.
    version: watch::Sender<u64>,
    /// Whether the cluster's policies have been read.
    known: watch::Sender<bool>,
    starting: Mutex<StartingPods>,
    neighbours_pods: Mutex<NeighboursPods>,
    /// Whether only those pods of other nodes are watched that can matter to a policy.
    is_narrow: AtomicBool,
    /// Notified when the table must be rebuilt.
    outdated: Arc<Notify>,
}

impl Policies {
    /// The policies of a node whose pods have the range `own_pods` of `cluster`. Nothing may be decided by them before
    /// [`Policies::known`] has returned.
    pub fn new(
        node: &str,
        cluster: Cidrs,
        own_pods: Cidrs,
        addresses: watch::Receiver<BTreeSet<IpAddr>>,
    ) -> Self {
        Self(Arc::new(Inner {
            stand_in: StandIn::new(cluster, own_pods),
            starting: Mutex::default(),
            neighbours_pods: Mutex::default(),
            is_narrow: AtomicBool::new(false),
            outdated: Arc::default(),
            node: node.to_owned(),
            own_pods,
            addresses,
            node_addresses: OnceLock::new(),
            ingress_ports: RwLock::default(),
            local_services: RwLock::default(),
            table: RwLock::new(None),
            version: watch::Sender::new(0),
            known: watch::Sender::new(false),
        }))
    }

    /// Names the addresses that the node reports, by which the policies of other nodes' pods know it. Only the first call
    /// has an effect.
    pub fn set_node_addresses(&self, addresses: watch::Receiver<Vec<IpAddr>>) {
        drop(self.0.node_addresses.set(addresses));
    }

    /// Names the ports at which this machine serves ingresses. They lead to other pods, so egress rules apply to them as
    /// to the ports of other machines.
    pub fn set_ingress_ports(&self, ports: Vec<u16>) {
        *self.0.ingress_ports.write() = ports;
    }

    /// Names a listener of this machine that serves a service. Egress rules apply to it as to an address outside.
    pub(crate) fn add_local_service(&self, listener: SocketAddr) {
        self.0.local_services.write().push(listener);
    }

    /// Watches only those pods of other nodes that can matter to a policy. A change of the policies then takes a request
    /// before it applies. Must be called before [`Policies::follow`].
    pub fn watch_few_pods(&self) {
        self.0.is_narrow.store(true, Relaxed);
    }

    /// As if the cluster's policies had been read.
    #[cfg(test)]
    pub(crate) fn set_known(&self) {
        self.0.known.send_replace(true);
    }

    /// As if the cluster had this policy and these pods.
    #[cfg(test)]
    pub(crate) fn set(&self, policy: serde_json::Value, pods: serde_json::Value) {
        let pods: Vec<PodAddress> = serde_json::from_value(pods).unwrap();
        let pods: Vec<_> = pods.into_iter().map(Arc::new).collect();
        let policy = Arc::new(serde_json::from_value(policy).unwrap());
        self.0.put(Some(Arc::new(PolicyTable::new(&[policy], &[], &pods))));
    }

    fn table(&self) -> Option<Arc<PolicyTable>> {
        self.0.table.read().clone()
    }

    /// Whether there is no policy.
    pub(crate) fn is_empty(&self) -> bool {
        self.table().is_none()
    }

    /// Whether an address is this machine's, and there are policies.
    pub(crate) fn is_machine(&self, address: IpAddr) -> bool {
        self.table().is_some_and(|table| matches!(self.0.party(&table, address), ConnectionEnd::Machine))
    }

    /// Whether a client's connection may be forwarded to an endpoint of a service, or to the pod behind a host port.
    pub fn may_pass(&self, client: IpAddr, to: &Endpoint, protocol: Protocol) -> bool {
        let Some(table) = self.table() else { return true };
        let (from, address) = (self.0.party(&table, client), to.address.ip());
        let (party, port) = match &to.locality {
            Locality::Node(node) => (
                table.pod_at(node, address).map_or(ConnectionEnd::Outside(address), ConnectionEnd::Pod),
                to.address.port(),
            ),
            Locality::Here | Locality::Unknown => self.0.destination(&table, to.address, protocol),
        };
        let family = Family::of(client.to_canonical());
        match (from, party) {
            (ConnectionEnd::Machine, ConnectionEnd::Pod(pod)) if pod.node != self.0.node => table.allows(
                ConnectionEnd::OtherNode(&self.0.public_addresses()),
                party,
                family,
                protocol,
                Some(port),
            ),
            _ => table.allows(from, party, family, protocol, Some(port)),
        }
    }

    /// Adds the node to an endpoint that names none, if it is a known pod of another node. That node accepts a
    /// connection that this one has checked only if it arrives by the machines' own connections.
    pub(crate) fn locate(&self, endpoint: Endpoint) -> Endpoint {
        let table = (endpoint.locality == Locality::Unknown).then(|| self.table()).flatten();
        let Some(table) = table else { return endpoint };
        let address = endpoint.address;
        match self.0.party(&table, address.ip()) {
            ConnectionEnd::Pod(pod) if pod.node != self.0.node && pod.addresses.contains(&address.ip()) => {
                Endpoint { address, locality: Locality::Node(pod.node.as_str().into()) }
            }
            _ => endpoint,
        }
    }

    /// Whether a pod of this node may connect to an address that is not a service's.
    pub fn may_connect(&self, pod: &ObjectKey, to: SocketAddr, protocol: Protocol) -> bool {
        let Some(table) = self.table() else { return true };
        let Some(from) = table.pod(pod) else { return true };
        let (party, port) = self.0.destination(&table, to, protocol);
        table.allows(ConnectionEnd::Pod(from), party, Family::of(to.ip()), protocol, Some(port))
    }

    /// Whether a pod of this node accepts a connection or a datagram that has arrived at one of these ports.
    pub fn may_accept(&self, pod: &ObjectKey, from: IpAddr, protocol: Protocol, ports: &[u16]) -> Acceptance {
        let Some(table) = self.table() else { return Acceptance::Allowed };
        let Some(to) = table.pod(pod) else { return Acceptance::Allowed };
        let (client, family) = (self.0.party(&table, from), Family::of(from.to_canonical()));
        let allows = |port: &u16| table.allows(client, ConnectionEnd::Pod(to), family, protocol, Some(*port));
        // Port 0 stands for those that the kernel chooses: only rules without port numbers match it.
        let ports = if ports.is_empty() { &[0] } else { ports };
        if !ports.iter().any(allows) {
            Acceptance::Denied
        } else if matches!(client, ConnectionEnd::Pod(_)) || ports.iter().all(allows) {
            // The node of a pod has checked the port.
            Acceptance::Allowed
        } else {
            Acceptance::DependsOnPort
        }
    }

    /// Returns when there is a table to decide by, or no need of one. Unlike [`Policies::known`], it does not wait while
    /// a table is being replaced.
    pub async fn usable(&self) {
        if self.is_empty() {
            self.known().await;
        }
    }

    /// Returns when the cluster's policies have been read. Before that, no pod may start and no connection may be
    /// forwarded.
    pub async fn known(&self) {
        // It cannot fail: `self` holds the sender.
        drop(self.0.known.subscribe().wait_for(|known| *known).await);
    }

    /// Whether the policies allow a connection between two addresses, which may belong to pods of any node. A port
    /// without a protocol is one of SCTP.
    pub fn may_travel(
        &self,
        from: IpAddr,
        to: IpAddr,
        protocol: Option<Protocol>,
        port: Option<u16>,
    ) -> bool {
        let Some(table) = self.table() else { return true };
        let (party, port) = match protocol.zip(port) {
            Some((protocol, port)) => {
                let (party, port) = self.0.destination(&table, SocketAddr::new(to, port), protocol);
                (party, Some(port))
            }
            None => (self.0.party(&table, to), port),
        };
        table.allows(self.0.party(&table, from), party, Family::of(to), protocol, port)
    }

    /// The pod of this node that has an address; `None` while there are no policies.
    pub fn own_pod(&self, address: IpAddr) -> Option<ObjectKey> {
        Some(self.table()?.pod_at(&self.0.node, address)?.key.clone())
    }

    /// Whether a policy restricts the connections to the pod of this node that has an address.
    pub(crate) fn isolates(&self, address: IpAddr) -> bool {
        self.table()
            .is_some_and(|table| table.pod_at(&self.0.node, address).is_some_and(|pod| table.isolates(pod)))
    }

    /// Whether it is known that no policy restricts the connections to a pod of any node.
    pub(crate) fn is_open(&self, address: IpAddr) -> bool {
        self.table().is_none_or(|table| table.pod_with(address).is_some_and(|pod| !table.isolates(pod)))
    }

    /// Notified when policies have changed.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.version.subscribe()
    }

    /// Returns when `allowed` is no longer true; it is called again whenever policies have changed.
    pub async fn until_forbidden(&self, allowed: impl Fn(&Self) -> bool + Send) {
        let mut version = self.0.version.subscribe();
        while allowed(self) {
            if version.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Gets policies from `informers`, and the pods and namespaces that they select through `client`; runs until `shutdown`.
    pub fn follow(
        self,
        client: kube::Client,
        informers: &mut SharedInformers,
        shutdown: CancellationToken,
    ) -> impl Future<Output = ()> + Send + 'static {
        let changed = Arc::clone(&self.0.outdated);
        let told = Arc::clone(&changed);
        informers.on_change::<NetworkPolicy>(move |_| told.notify_one());
        let policies = informers.reader::<NetworkPolicy>();
        async move {
            let mut known: Option<SelectableObjects> = None;
            let (mut scope, mut waiting) = (Scope::default(), Vec::new());
            let work = async {
                if !policies.synced().await {
                    return std::future::pending::<()>().await;
                }
                loop {
                    let policies = policies.list();
                    if policies.is_empty() {
                        (known, scope) = (None, Scope::default());
                        self.0.put(None);
                        waiting.clear();
                        *self.0.starting.lock() = StartingPods::default();
                        self.0.known.send_replace(true);
                    } else {
                        let parameters = self.0.view_parameters(&scope, &policies);
                        known = known.take().filter(|known| known.parameters == parameters);
                        let known = known.get_or_insert_with(|| {
                            self.0.known.send_replace(false);
                            SelectableObjects::watch(&client, &changed, parameters)
                        });
                        // Without all namespaces and pods, the table would forbid connections that are allowed.
                        if known.namespaces.synced().await && known.pods.synced().await {
                            let mut pods = known.pods.list();
                            waiting.extend(self.0.starting.lock().complete(&mut pods));
                            if self.0.is_narrow.load(Relaxed) {
                                scope.update(&policies, &self.0.node, &pods);
                            }
                            if self.0.view_parameters(&scope, &policies) != known.parameters {
                                // A policy selects a pod of this node for the first time, and its peers are needed.
                                continue;
                            }
                            neighbours::complete(&mut pods, &self.0.neighbours_pods.lock());
                            let table = PolicyTable::new(&policies, &known.namespaces.list(), &pods);
                            self.0.put(Some(Arc::new(table)));
                            waiting.clear();
                            self.0.known.send_replace(true);
                            tokio::time::sleep(DEBOUNCE).await;
                        }
                    }
                    changed.notified().await;
                }
            };
            shutdown.run_until_cancelled(work).await;
        }
    }
}

impl Inner {
    /// The query parameters that select the pods for these policies.
    fn view_parameters(&self, scope: &Scope, policies: &[Arc<NetworkPolicy>]) -> Vec<(&'static str, String)> {
        let mut parameters = vec![("sampanView", "policy".to_owned())];
        if self.is_narrow.load(Relaxed) {
            parameters.push(("sampanNode", self.node.clone()));
            parameters.extend(scope.pods(policies).map(|pods| ("sampanPods", pods)));
        }
        parameters
    }

    fn put(&self, table: Option<Arc<PolicyTable>>) {
        let mut held = self.table.write();
        if held.is_none() && table.is_none() {
            return;
        }
        *held = table;
        drop(held);
        self.version.send_modify(|version| *version += 1);
    }

    /// The addresses that stand for this machine at pods of other nodes: the node's, and the first of its range. Those of
    /// further interfaces do not: a rule for a local network must not admit all that the node forwards.
    fn public_addresses(&self) -> Vec<IpAddr> {
        let node = self.node_addresses.get().map(|node| node.borrow().clone()).unwrap_or_default();
        node.into_iter().filter(|address| !address.is_loopback()).chain(self.own_pods.at(1)).collect()
    }

    /// Who gets the connections to an address, and at which port. This machine's host ports and ingress ports are not the
    /// machine's own: they lead to pods.
    fn destination<'t>(
        &self,
        table: &'t PolicyTable,
        to: SocketAddr,
        protocol: Protocol,
    ) -> (ConnectionEnd<'t>, u16) {
        let to = SocketAddr::new(to.ip().to_canonical(), to.port());
        if protocol == Protocol::Tcp && self.local_services.read().contains(&to) {
            return (ConnectionEnd::Outside(to.ip()), to.port());
        }
        if self.addresses.borrow().contains(&to.ip()) {
            if let Some((pod, port)) = table.behind_host_port(&self.node, to, protocol) {
                return (ConnectionEnd::Pod(pod), port);
            }
            if protocol == Protocol::Tcp && self.ingress_ports.read().contains(&to.port()) {
                return (ConnectionEnd::Outside(to.ip()), to.port());
            }
        }
        (self.party(table, to.ip()), to.port())
    }

    /// The owner of an address, as seen from this node.
    fn party<'t>(&self, table: &'t PolicyTable, address: IpAddr) -> ConnectionEnd<'t> {
        let address = address.to_canonical();
        if let Some(pod) = table.pod_at(&self.node, address) {
            return ConnectionEnd::Pod(pod);
        }
        // An address in this node's range that no pod has is the machine's own address for its pods.
        if self.own_pods.contains(address) {
            return ConnectionEnd::Machine;
        }
        let other = match address {
            IpAddr::V4(ip) => self.stand_in.counterpart(ip).map(IpAddr::V4),
            IpAddr::V6(_) => None,
        };
        if let Some(pod) = [Some(address), other].into_iter().flatten().find_map(|ip| table.pod_with(ip)) {
            return ConnectionEnd::Pod(pod);
        }
        // Pods of nodes without privileges have loopback addresses outside 127.0.0.0/16, and may not be watched.
        let may_be_pod = matches!(address, IpAddr::V4(ip) if matches!(ip.octets(), [127, 1..=255, _, _]))
            && !other.is_some_and(|other| self.own_pods.contains(other));
        if may_be_pod && self.is_narrow.load(Relaxed) {
            return ConnectionEnd::Outside(address);
        }
        if address.is_loopback() || self.addresses.borrow().contains(&address) {
            return ConnectionEnd::Machine;
        }
        ConnectionEnd::Outside(address)
    }
}

/// The pods and namespaces that policies select, watched while there are policies.
struct SelectableObjects {
    namespaces: Reader<Namespace>,
    pods: Reader<PodAddress>,
    /// Those of the requests for pods.
    parameters: Vec<(&'static str, String)>,
    _watching: DropGuard,
}

impl SelectableObjects {
    fn watch(client: &kube::Client, changed: &Arc<Notify>, parameters: Vec<(&'static str, String)>) -> Self {
        let stop = CancellationToken::new();
        let mut namespaces = Informer::<Namespace>::new(Api::all(client.clone()), "");
        let mut pods = Informer::<PodAddress>::new(Api::all(client.clone()), "");
        for (name, value) in &parameters {
            pods.parameter(name, value);
        }
        let (by_namespace, by_pod) = (Arc::clone(changed), Arc::clone(changed));
        namespaces.on_change(move |_| by_namespace.notify_one());
        pods.on_change(move |_| by_pod.notify_one());
        let known = Self {
            namespaces: namespaces.reader(),
            pods: pods.reader(),
            parameters,
            _watching: stop.clone().drop_guard(),
        };
        sampan_util::spawn(namespaces.run(stop.clone()));
        sampan_util::spawn(pods.run(stop));
        known
    }
}
