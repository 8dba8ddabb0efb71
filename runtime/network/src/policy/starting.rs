//! This node's pods whose addresses the API does not show yet. A WebAssembly pod can open its first connection before
//! its status is written, so the table must have it earlier.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Pod, PodIP, PodStatus};
use tokio::sync::oneshot;

use super::Policies;
use super::pods::PodAddress;

/// How long other nodes may take to learn an address after this node has seen it in the API.
const PROPAGATION_DELAY: Duration = Duration::from_secs(3);

/// See the module's description.
#[derive(Default)]
pub(super) struct StartingPods {
    /// By UID.
    pods: HashMap<String, Arc<PodAddress>>,
    /// When the API showed those that it did recently.
    shown: Vec<(Instant, Arc<PodAddress>)>,
    /// Dropped when the next table is in use.
    waiting: Vec<oneshot::Sender<()>>,
}

impl StartingPods {
    /// Appends the pods that `listed` lacks, and forgets the others. The result must be dropped when the table of
    /// these pods is in use.
    pub(super) fn complete(&mut self, listed: &mut Vec<Arc<PodAddress>>) -> Vec<oneshot::Sender<()>> {
        for pod in listed.iter() {
            let uid = pod.metadata.uid.as_deref().unwrap_or_default();
            if self.pods.get(uid).is_some_and(|own| addresses(own) == addresses(pod)) {
                self.shown.extend(self.pods.remove(uid).map(|pod| (Instant::now(), pod)));
            }
        }
        self.shown.retain(|(at, _)| at.elapsed() < PROPAGATION_DELAY);
        listed.extend(self.pods.values().cloned());
        std::mem::take(&mut self.waiting)
    }
}

fn addresses(pod: &PodAddress) -> Option<&Vec<PodIP>> {
    pod.status.as_ref()?.pod_ips.as_ref()
}

impl Policies {
    /// Returns when the policies hold for a pod of this node with these addresses; its containers may start then.
    pub async fn pod_starts(&self, pod: &Pod, addresses: &[IpAddr]) {
        self.known().await;
        if self.table().is_none() {
            return;
        }
        let pod_ips = Some(addresses.iter().map(|ip| PodIP { ip: ip.to_string() }).collect());
        let status = Some(PodStatus { pod_ips, ..PodStatus::default() });
        let view = Arc::new(PodAddress { metadata: pod.metadata.clone(), spec: pod.spec.clone(), status });
        let (waiting, in_use) = oneshot::channel();
        {
            let mut starting = self.0.starting.lock();
            starting.pods.insert(pod.metadata.uid.clone().unwrap_or_default(), view);
            starting.waiting.push(waiting);
        }
        self.0.outdated.notify_one();
        drop(in_use.await);
    }

    /// Whether the node of the pod `to` knows, as far as its policies need it, which pod of this node `client` is.
    pub(crate) fn is_recognised(&self, client: IpAddr, to: IpAddr) -> bool {
        if self.is_open(to) {
            return true;
        }
        let Some(table) = self.table() else { return true };
        let starting = self.0.starting.lock();
        let recent =
            starting.shown.iter().filter(|(at, _)| at.elapsed() < PROPAGATION_DELAY).map(|(_, pod)| pod);
        let mut new = starting.pods.values().chain(recent).filter_map(|pod| addresses(pod)).flatten();
        table.pod_at(&self.0.node, client).is_some() && !new.any(|new| new.ip.parse() == Ok(client))
    }

    /// A pod of this node has released its addresses.
    pub fn pod_ended(&self, uid: &str) {
        if self.0.starting.lock().pods.remove(uid).is_some() {
            self.0.outdated.notify_one();
        }
    }
}
