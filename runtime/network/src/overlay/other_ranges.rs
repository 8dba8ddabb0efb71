//! The cluster's pod ranges other than the one of which this node has a part.
//!
//! A node uses such a range, and routes it, only once it knows a node in it, so that the machine's own networks lose as
//! few addresses as possible. Nodes write their pod CIDRs themselves, so the servers' list says which ranges are the
//! cluster's. That list is a `ConfigMap`, which a node reads when it first sees a node outside its own range. So a
//! small cluster takes one /16, and a large one grows without restarts.

use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use sampan_client::{Informer, ObjectKey, Reader};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::{Node, Nodes, Overlay};
use crate::rtnetlink::{Rtnetlink, Target};
use crate::{Cidrs, route};

/// Namespace and name of the ConfigMap in which the servers list the pod ranges, once more than one is in use.
pub const POD_CIDRS: (&str, &str) = ("kube-system", "sampan-pod-cidrs");
/// The key of its data, which has a range on each line.
pub const POD_CIDRS_KEY: &str = "ranges";

/// Reads the servers' list, from the first node on that needs it.
pub(super) struct RangeList {
    pub(super) client: kube::Client,
    pub(super) changed: Arc<Notify>,
    pub(super) shutdown: CancellationToken,
    pub(super) reader: Option<Reader<ConfigMap>>,
}

impl RangeList {
    fn ranges(&mut self) -> Vec<Cidrs> {
        let (namespace, name) = POD_CIDRS;
        let reader = self.reader.get_or_insert_with(|| {
            let api = Api::<ConfigMap>::namespaced(self.client.clone(), namespace);
            let mut informer = Informer::new(api, &format!("metadata.name={name}"));
            let (reader, changed) = (informer.reader(), Arc::clone(&self.changed));
            informer.on_change(move |_| changed.notify_one());
            sampan_util::spawn(informer.run(self.shutdown.clone()));
            reader
        });
        let map = reader.get(&ObjectKey::new(namespace, name));
        let text = map.as_ref().and_then(|map| map.data.as_ref()?.get(POD_CIDRS_KEY));
        text.into_iter().flat_map(|text| text.lines()).filter_map(|line| line.parse().ok()).collect()
    }
}

/// The nodes to which packets could be sent, but whose addresses are outside `own`.
fn outside(nodes: &Nodes, own: Cidrs) -> impl Iterator<Item = &Arc<Node>> {
    nodes.iter().filter(move |node| !own.overlaps(node.range) && !node.range.first().addr().is_loopback())
}

impl Overlay {
    /// Whether an address is in one of the cluster's other pod ranges that this node uses.
    pub fn is_in_other_range(&self, address: IpAddr) -> bool {
        self.0.other_ranges.borrow().iter().any(|range| range.contains(address))
    }

    /// Whether a node's pods are in a range that this node routes.
    pub(super) fn has_route_to(&self, node: &Node) -> bool {
        self.0.cluster.overlaps(node.range) || self.is_in_other_range(node.range.first().addr())
    }

    /// Begins to use the listed ranges in which there are known nodes.
    pub(super) fn add_other_ranges(&self, list: &mut RangeList) {
        let nodes = self.nodes();
        let lacking: Vec<&Arc<Node>> =
            outside(&nodes, self.0.cluster).filter(|node| !self.has_route_to(node)).collect();
        if lacking.is_empty() {
            return;
        }
        for range in list.ranges() {
            if !lacking.iter().any(|node| range.contains(node.range.first().addr())) {
                continue;
            }
            if route::is_within_own_network(range) {
                if self.0.conflicts.lock().insert(range.to_string()) {
                    tracing::warn!(%range, "a network of this machine contains a pod range; its pods are reached through Services only");
                }
                continue;
            }
            self.0.other_ranges.send_modify(|ranges| ranges.push(range));
        }
    }

    /// Routes the other ranges to the overlay's interface, for ever.
    pub(super) async fn route_other_ranges(&self, interface: u32) {
        let mut ranges = self.0.other_ranges.subscribe();
        loop {
            let all = ranges.borrow_and_update().clone();
            for (range, source) in all.into_iter().flat_map(|range| range.iter().zip(self.0.own.at(1))) {
                let add =
                    |kernel: Rtnetlink| kernel.add_route(range, Target::Interface(interface), Some(source));
                if let Err(error) = Rtnetlink::open().and_then(add) {
                    tracing::warn!(%range, %error, "failed to add a route to the pods of other nodes");
                }
            }
            // It cannot fail: `self` holds the sender.
            drop(ranges.changed().await);
        }
    }
}
