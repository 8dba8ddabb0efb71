//! Finds out between which nodes packets arrive, so that pods can connect to the endpoints of services themselves.
//! Each node says in an annotation whether it has its interface and no firewall. Endpoints on other nodes, on those
//! that stopped responding, at other sites and in other ranges of pod addresses are left to the service proxy, which can try
//! one after the other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::json;
use tokio::sync::watch;

use super::{Node, Overlay};
use crate::{Cidrs, netfilter};

/// The annotation of a node whose pods get the packets of other nodes' pods.
pub(super) const ROUTED: &str = "sampan.dev/routed";
/// How often a node checks whether its annotation is right.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The ranges of the nodes that packets reach, by their names.
pub type Routed = BTreeMap<String, Cidrs>;

/// What this node knows beyond the annotations.
#[derive(Default)]
pub(super) struct Reachability {
    has_interface: bool,
    /// Whether it has no firewall either.
    is_open: bool,
    /// The nodes that do not respond.
    lost: BTreeSet<String>,
}

impl Reachability {
    fn routed(&self, overlay: &Overlay) -> Routed {
        let nodes = overlay.nodes();
        let is_near = |node: &Node| {
            nodes.site(&node.name) == nodes.site(&overlay.0.node) && overlay.0.cluster.overlaps(node.range)
        };
        let reached = nodes.iter().filter(|node| {
            self.is_open && node.is_routed && !self.lost.contains(&node.name) && is_near(node)
        });
        reached.map(|node| (node.name.clone(), node.range)).collect()
    }
}

impl Overlay {
    /// The nodes that packets reach.
    pub fn routed(&self) -> watch::Receiver<Routed> {
        self.0.routed.subscribe()
    }

    /// A node responds on none of its links.
    pub fn lose(&self, node: &str) {
        self.update_routed(|reach| reach.lost.extend([node.to_owned()]));
    }

    /// A lost node responds again, or may be tried again.
    pub fn regain(&self, node: &str) {
        self.update_routed(|reach| reach.lost.retain(|lost| lost != node));
    }

    pub(super) fn update_routed(&self, change: impl FnOnce(&mut Reachability)) {
        let mut reach = self.0.reach.lock();
        change(&mut reach);
        let now = reach.routed(self);
        self.0.routed.send_if_modified(|held| std::mem::replace(held, now) != *held);
    }

    pub(super) fn set_has_interface(&self, has: bool) {
        self.0.reach.lock().has_interface = has;
        self.0.interface_changed.notify_one();
    }

    /// Keeps this node's annotation up to date, for ever.
    pub(super) async fn publish(&self, client: kube::Client) {
        loop {
            drop(tokio::time::timeout(CHECK_INTERVAL, self.0.interface_changed.notified()).await);
            let has_firewall = || netfilter::has_firewall(&netfilter::open()?);
            let is_open = self.0.reach.lock().has_interface && has_firewall().is_ok_and(|has| !has);
            self.update_routed(|reach| reach.is_open = is_open);
            if self.nodes().get(&self.0.node).is_none_or(|own| own.is_routed == is_open) {
                continue;
            }
            let patch = json!({"metadata": {"annotations": {ROUTED: is_open.then_some("true")}}});
            let request = http::Request::patch(format!("/api/v1/nodes/{}", self.0.node))
                .header(http::header::CONTENT_TYPE, "application/merge-patch+json")
                .body(patch.to_string().into_bytes());
            if let Ok(request) = request
                && let Ok(Err(error)) =
                    tokio::time::timeout(CHECK_INTERVAL, client.request_text(request)).await
            {
                tracing::debug!(%error, "failed to publish whether overlay packets reach this node; retrying");
            }
        }
    }
}
