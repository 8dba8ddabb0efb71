//! The overlay network, over which pods reach pods of other nodes at their own addresses: the route to the cluster's
//! pods leads to an interface of this process, and the packets travel over the connections between the machines.
//!
//! [`PacketLinks`] transports the packets. This module decides to which node a packet is sent, and whether a packet
//! from another node is accepted: it must come from an address of that node's pods, and go to one of this node's
//! pods, and one from another site must pass [`site_filter`]. Where the machine cannot have such an interface, TCP connections are forwarded instead (see
//! [`crate::remote`]).

mod nodes;
mod other_ranges;
mod routed;
mod site_filter;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use kube::Api;
use parking_lot::RwLock;
use sampan_client::Informer;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::rtnetlink::Rtnetlink;
use crate::service::{Protocol, SharedEndpoints};
use crate::system::{self, Device};
use crate::{Cidrs, StandIn, packet};
pub use nodes::{MACHINE, Machine, Node, NodeObject, Nodes};
use other_ranges::RangeList;
pub use other_ranges::{POD_CIDRS, POD_CIDRS_KEY};
use routed::Reachability;
pub use routed::Routed;
use site_filter::SiteFilter;

/// The first MTU of the interface in bytes: on most networks, the connection between two machines can carry packets
/// of this length.
pub const MTU: u16 = 1400;
/// The lowest MTU in bytes: every connection between machines can carry packets of this length.
const MIN_MTU: u16 = 1100;
/// The lowest MTU in bytes with which an interface keeps IPv6.
const MIN_IPV6_MTU: u16 = 1280;
/// The largest number of packets from other nodes that wait to be written to the interface.
const QUEUE_LENGTH: usize = 4096;
/// The pause before the next attempt to create the interface.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Transports packets to other nodes.
pub trait PacketLinks: Send + Sync + 'static {
    /// Sends packets to a node. Like any IP packet, they may be lost.
    fn send(&self, node: &str, packets: Vec<Bytes>);

    /// The greatest length of packets in bytes. Longer packets are transported as well, but slowly.
    fn mtu(&self) -> watch::Receiver<u16>;
}

/// See the module's description. Cheap to clone.
#[derive(Clone)]
pub struct Overlay(Arc<Inner>);

struct Inner {
    /// This node's name.
    node: String,
    /// The range of which this node has a part.
    cluster: Cidrs,
    /// The cluster's other ranges that this node uses.
    other_ranges: watch::Sender<Vec<Cidrs>>,
    /// Those that it cannot use, which were reported.
    conflicts: parking_lot::Mutex<BTreeSet<String>>,
    own: Cidrs,
    filter: SiteFilter,
    stand_in: StandIn,
    nodes: RwLock<Arc<Nodes>>,
    nodes_changed: watch::Sender<()>,
    reach: parking_lot::Mutex<Reachability>,
    routed: watch::Sender<Routed>,
    interface_changed: Notify,
    arrived: mpsc::Sender<Bytes>,
    waiting: parking_lot::Mutex<Option<mpsc::Receiver<Bytes>>>,
}

impl Overlay {
    /// The overlay network for a node whose pods have the range `own`, a part of `cluster`.
    pub fn new(node: &str, cluster: Cidrs, own: Cidrs) -> Self {
        let (arrived, waiting) = mpsc::channel(QUEUE_LENGTH);
        Self(Arc::new(Inner {
            node: node.to_owned(),
            cluster,
            other_ranges: watch::Sender::default(),
            conflicts: parking_lot::Mutex::default(),
            own,
            filter: SiteFilter::new(Instant::now()),
            stand_in: StandIn::new(cluster, own),
            nodes: RwLock::default(),
            nodes_changed: watch::Sender::default(),
            reach: parking_lot::Mutex::default(),
            routed: watch::Sender::default(),
            interface_changed: Notify::new(),
            arrived,
            waiting: parking_lot::Mutex::new(Some(waiting)),
        }))
    }

    /// The nodes that are known now.
    pub fn nodes(&self) -> Arc<Nodes> {
        Arc::clone(&self.0.nodes.read())
    }

    /// Notified when [`Overlay::nodes`] has changed.
    pub fn node_changes(&self) -> watch::Receiver<()> {
        self.0.nodes_changed.subscribe()
    }

    /// The other node that has the pod with this address. The address may also be the loopback address that stands
    /// for the pod's.
    pub fn node_of(&self, address: Ipv4Addr) -> Option<String> {
        let nodes = self.0.nodes.read();
        let found =
            nodes.of(address.into()).or_else(|| nodes.of(self.0.stand_in.counterpart(address)?.into()))?;
        Some(found.name.clone()).filter(|name| *name != self.0.node)
    }

    /// The loopback address that stands on this machine for the address of a pod of another node; `None` if `pod` is
    /// not a pod of `node`.
    pub fn stand_in(&self, node: &str, pod: IpAddr) -> Option<Ipv4Addr> {
        let IpAddr::V4(pod) = pod else { return None };
        self.node_of(pod).filter(|owner| owner == node)?;
        self.0.stand_in.local_address(pod)
    }

    /// The endpoints that other sites may reach. The caller keeps them up to date.
    pub fn shared_endpoints(&self) -> &SharedEndpoints {
        &self.0.filter.shared
    }

    /// Whether this node and another one are at two different sites. No packets pass between such nodes.
    pub fn is_at_another_site(&self, node: &str) -> bool {
        let nodes = self.0.nodes.read();
        nodes.leaves_site(node, &self.0.node) && nodes.leaves_site(&self.0.node, node)
    }

    /// Whether another node is told which of this node's pods has an address. A site is not told so of the pods outside it.
    pub fn shows_pods_to(&self, node: &str) -> bool {
        !self.0.nodes.read().leaves_site(node, &self.0.node)
    }

    /// Whether the site of another node lets it open or keep a stream to a port of this node's pods.
    pub fn accepts_stream(&self, from: &str, protocol: Protocol, to: SocketAddr) -> bool {
        let nodes = self.nodes();
        // A site does not see the nodes of other sites, so one that has moved there is no longer known.
        let is_unseen = nodes.site(&self.0.node).is_some() && nodes.get(from).is_none();
        let is_foreign = is_unseen || nodes.leaves_site(from, &self.0.node);
        !is_foreign || self.shared_endpoints().contains(protocol, to)
    }

    /// Accepts a packet from another node. It is dropped unless it is from one of that node's pods to one of this
    /// node's, and the sites of the two nodes allow it.
    pub fn receive(&self, from: &str, packet: Bytes) {
        if !self.0.is_allowed_source(from, &packet) {
            return tracing::debug!(
                node = from,
                "dropped a packet that this node does not accept from that one"
            );
        }
        // If the machine reads packets too slowly, they are dropped, as on any network.
        drop(self.0.arrived.try_send(packet));
    }

    /// Watches the nodes, and transports packets as soon as there are other nodes, until `shutdown`. If this node's
    /// pods have addresses that only this machine can use (`routed` is false), no packets are transported.
    pub async fn run(
        self,
        client: kube::Client,
        links: Arc<dyn PacketLinks>,
        routed: bool,
        shutdown: CancellationToken,
    ) {
        let publishing = shutdown.run_until_cancelled(self.publish(client.clone()));
        let changed = Arc::new(Notify::new());
        let notify = Arc::clone(&changed);
        let mut ranges = RangeList {
            client: client.clone(),
            changed: Arc::clone(&changed),
            shutdown: shutdown.clone(),
            reader: None,
        };
        let mut informer = Informer::<NodeObject>::new(Api::all(client), "");
        informer.parameter("sampanView", "overlay");
        informer.on_change(move |_| notify.notify_one());
        let reader = informer.reader();
        let following = async {
            loop {
                changed.notified().await;
                *self.0.nodes.write() = Arc::new(Nodes::new(&reader.list()));
                self.0.nodes_changed.send_replace(());
                if routed {
                    self.add_other_ranges(&mut ranges);
                }
                self.update_routed(|_| {});
                if routed
                    && self.has_others()
                    && let Some(waiting) = self.0.waiting.lock().take()
                {
                    sampan_util::spawn(self.clone().forward_packets(
                        Arc::clone(&links),
                        waiting,
                        shutdown.clone(),
                    ));
                }
            }
        };
        tokio::join!(informer.run(shutdown.clone()), shutdown.run_until_cancelled(following), publishing);
    }

    /// Transports packets between the machine's interface and the links to other nodes.
    fn forward_packets(
        self,
        links: Arc<dyn PacketLinks>,
        waiting: mpsc::Receiver<Bytes>,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut warned = false;
            let device = loop {
                match system::device(self.0.cluster, self.0.own, MTU) {
                    Ok(device) => break device,
                    Err(error) if !warned => {
                        tracing::warn!(
                            why = sampan_util::error::chain(&error),
                            "no overlay interface: pods of other nodes are reached through Services only"
                        );
                        warned = true;
                    }
                    Err(_) => {}
                }
                if tokio::time::timeout(RETRY_INTERVAL, shutdown.cancelled()).await.is_ok() {
                    return;
                }
            };
            self.set_has_interface(true);
            let mut take = |packets: Vec<Bytes>| {
                if let Some(node) = packets.first().and_then(|first| self.next_hop(first)) {
                    links.send(&node.name, packets);
                }
            };
            let least = if self.0.own.has_ipv6() { MIN_IPV6_MTU } else { MIN_MTU };
            tokio::select! {
                error = device.read(&mut take) => tracing::error!(%error, "the overlay interface was deleted"),
                () = device.write(waiting) => {}
                () = follow_mtu(device.as_ref(), least, links.mtu()) => {}
                () = self.route_other_ranges(device.index()) => {}
                () = shutdown.cancelled() => {}
            }
            self.set_has_interface(false);
        })
    }

    /// The node to which a packet from this machine is sent; its replies are accepted from then on.
    fn next_hop(&self, packet: &[u8]) -> Option<Arc<Node>> {
        // Only packets from this node's own pods are sent; this machine is no router for other senders.
        let ends = packet::complete(packet).filter(|ends| self.0.own.contains(ends.from))?;
        let nodes = self.nodes();
        let node = nodes.of(ends.to).filter(|node| !self.is_at_another_site(&node.name))?;
        if nodes.leaves_site(&node.name, &self.0.node) {
            self.0.filter.record(packet, Instant::now());
        }
        Some(Arc::clone(node))
    }

    /// Whether this node has registered, and is not the only one.
    fn has_others(&self) -> bool {
        let nodes = self.nodes();
        nodes.get(&self.0.node).is_some()
            && nodes.iter().any(|node| node.name != self.0.node && self.has_route_to(node))
    }
}

async fn follow_mtu(device: &dyn Device, least: u16, mut mtu: watch::Receiver<u16>) {
    while mtu.changed().await.is_ok() {
        let now = (*mtu.borrow_and_update()).clamp(least, MTU);
        match Rtnetlink::open().and_then(|kernel| kernel.set_mtu(device.index(), now.into())) {
            Ok(()) => tracing::info!(mtu = now, "changed the overlay interface's MTU"),
            Err(error) => tracing::warn!(%error, "failed to change the overlay interface's MTU"),
        }
    }
    std::future::pending().await
}

impl Inner {
    fn is_allowed_source(&self, from: &str, packet: &[u8]) -> bool {
        let Some(ends) = packet::complete(packet) else { return false };
        let nodes = self.nodes.read();
        let its_own = nodes.get(from).is_some_and(|node| node.range.contains(ends.from));
        let is_allowed =
            || !nodes.leaves_site(from, &self.node) || self.filter.accepts(packet, Instant::now());
        its_own && from != self.node && self.own.contains(ends.to) && is_allowed()
    }
}

#[cfg(test)]
mod tests {
    use super::nodes::tests::{at_site, node};
    use super::*;
    use crate::packet::tests::packet;

    /// The overlay of one of four nodes: a central one, two of the site "x", and one of the site "y".
    fn among_sites(own: &str) -> Overlay {
        let all = [
            node("central", "10.42.0.0/24", 1),
            at_site("x", node("x1", "10.42.1.0/24", 2)),
            at_site("x", node("x2", "10.42.2.0/24", 3)),
            at_site("y", node("y1", "10.42.3.0/24", 4)),
        ];
        let nodes = Nodes::new(&all);
        let overlay = Overlay::new(own, "10.42.0.0/16".parse().unwrap(), nodes.get(own).unwrap().range);
        *overlay.0.nodes.write() = Arc::new(nodes);
        overlay
    }

    fn pod_of(overlay: &Overlay, node: &str) -> String {
        overlay.nodes().get(node).unwrap().range.at(9).next().unwrap().to_string()
    }

    #[test]
    fn what_leaves_a_site_is_accepted_only_for_a_shared_endpoint() {
        for (from, to, is_free) in
            [("central", "x1", true), ("x2", "x1", true), ("y1", "x1", false), ("x1", "central", false)]
        {
            let overlay = among_sites(to);
            let (client, pod) = (pod_of(&overlay, from), pod_of(&overlay, to));
            let port = SocketAddr::new(pod.parse().unwrap(), 80);
            let accepts = || {
                let by_packet = overlay.0.is_allowed_source(from, &packet(&client, &pod, 17));
                [by_packet, overlay.accepts_stream(from, Protocol::Udp, port)]
            };
            assert_eq!(accepts(), [is_free; 2], "{from} to {to}");
            overlay.shared_endpoints().set(vec![(Protocol::Udp, port)]);
            assert_eq!(accepts(), [true; 2], "{from} to {to}");
        }
    }

    #[test]
    fn a_site_takes_a_node_that_it_does_not_see_for_one_of_another_site() {
        for (own, is_free) in [("x1", false), ("central", true)] {
            let overlay = among_sites(own);
            let port = SocketAddr::new(pod_of(&overlay, own).parse().unwrap(), 80);
            assert_eq!(overlay.accepts_stream("moved", Protocol::Tcp, port), is_free, "{own}");
            overlay.shared_endpoints().set(vec![(Protocol::Tcp, port)]);
            assert!(overlay.accepts_stream("moved", Protocol::Tcp, port), "{own}");
        }
    }

    #[test]
    fn a_site_is_not_shown_the_pods_outside_it() {
        for (own, to, is_shown) in
            [("x1", "x2", true), ("x1", "central", true), ("x1", "y1", false), ("central", "x1", false)]
        {
            assert_eq!(among_sites(own).shows_pods_to(to), is_shown, "{own} to {to}");
        }
    }

    #[test]
    fn no_packets_are_sent_from_one_site_to_another() {
        let overlay = among_sites("x1");
        for (to, is_sent) in [("central", true), ("x2", true), ("y1", false)] {
            let packet = packet(&pod_of(&overlay, "x1"), &pod_of(&overlay, to), 17);
            assert_eq!(overlay.next_hop(&packet).is_some(), is_sent, "{to}");
        }
    }

    #[test]
    fn a_node_speaks_for_its_own_pods_only_and_to_this_nodes() {
        let net = |text: &str| text.parse::<Cidrs>().unwrap();
        let overlay = Overlay::new("own", net("10.42.0.0/16,fd42::/56"), net("10.42.0.0/24,fd42::/64"));
        let all = [
            node("own", "10.42.0.0/24", 1),
            node("a", "10.42.1.0/24,fd42:0:0:1::/64", 2),
            node("b", "10.42.2.0/24", 3),
        ];
        *overlay.0.nodes.write() = Arc::new(Nodes::new(&all));
        for (by, from, to, may) in [
            ("a", "10.42.1.5", "10.42.0.9", true),
            ("a", "10.42.2.5", "10.42.0.9", false),
            ("a", "10.42.0.5", "10.42.0.9", false),
            ("a", "192.0.2.1", "10.42.0.9", false),
            ("a", "10.42.1.5", "10.42.2.9", false),
            ("a", "10.42.1.5", "192.0.2.1", false),
            ("b", "10.42.2.5", "10.42.0.9", true),
            ("a", "fd42:0:0:1::5", "fd42::9", true),
            ("b", "fd42:0:0:1::5", "fd42::9", false),
            ("a", "::ffff:10.42.1.5", "fd42::9", false),
            ("own", "10.42.0.5", "10.42.0.9", false),
            ("unknown", "10.42.1.5", "10.42.0.9", false),
        ] {
            assert_eq!(overlay.0.is_allowed_source(by, &packet(from, to, 4)), may, "{by}: {from} to {to}");
        }
    }
}
