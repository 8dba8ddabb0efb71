//! The watches that all Releases with a selector of sites share. Their number does not depend on the number of sites.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kube::ResourceExt as _;
use kube::api::{Api, ApiResource, DynamicObject};
use kube::core::{GroupVersionKind, PartialObjectMeta};
use sampan_api::sites;
use sampan_client::list_watch::{Event, list_watch};
use sampan_rollout::mirror::{Mirrored, mirror};
use sampan_rollout::sites::SiteWatch;
use serde_json::Value;
use tokio::sync::{broadcast, watch};
use tokio_util::task::AbortOnDropHandle;

use super::decide::SiteNode;
use crate::api;
use crate::api::Permits;
use crate::model::hashes::node_state;
use crate::model::workloads::is;

/// The kinds whose changes wake a site, as group and kind.
const WORKLOADS: [(&str, &str); 5] =
    [("", "Pod"), ("apps", "Deployment"), ("apps", "DaemonSet"), ("apps", "StatefulSet"), ("batch", "Job")];
/// How many changes wait for a Release. If there are more, it wakes all its sites.
const BACKLOG: usize = 1024;

/// Where a workload has changed.
#[derive(Clone)]
pub(super) enum Change {
    AtSite(String),
    Anywhere,
}

pub(crate) struct Shared {
    pub(super) sites: SiteWatch,
    pub(super) nodes: watch::Receiver<Mirrored<SiteNode>>,
    pub(super) changes: broadcast::Sender<Change>,
    pub(super) permits: Arc<Permits>,
    _task: AbortOnDropHandle<()>,
}

impl Shared {
    pub(crate) fn start(client: &kube::Client) -> Arc<Self> {
        let ((sender, nodes), changes) = (watch::channel(None), broadcast::Sender::new(BACKLOG));
        let mut watches = Vec::from(WORKLOADS.map(|kind| watch_workloads(client, kind, changes.clone())));
        watches.push(mirror(api::resource(client, ("", "Node", "nodes"), None), "", sender, site_node));
        let task =
            AbortOnDropHandle::new(sampan_util::spawn(futures::future::join_all(watches).map(drop).boxed()));
        Arc::new(Self {
            sites: SiteWatch::start(client),
            nodes,
            changes,
            permits: Arc::default(),
            _task: task,
        })
    }
}

fn site_node(node: &DynamicObject) -> Option<SiteNode> {
    Some(SiteNode {
        site: sites::site_of(node.metadata.labels.as_ref())?.to_owned(),
        name: node.name_any(),
        is_ready: is(&node.data, "Ready"),
        is_cordoned: node.data.pointer("/spec/unschedulable") == Some(&Value::Bool(true)),
        is_at_data_cap: sampan_rollout::sites::is_at_data_cap(node),
        state: node_state(node),
    })
}

fn watch_workloads(
    client: &kube::Client,
    (group, kind): (&str, &str),
    changes: broadcast::Sender<Change>,
) -> BoxFuture<'static, ()> {
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind));
    let objects = Api::<PartialObjectMeta<DynamicObject>>::all_with(client.clone(), &resource);
    list_watch(objects, "", move |event: Event<PartialObjectMeta<DynamicObject>>| {
        let change = match event {
            Event::ListEnded => Some(Change::Anywhere),
            Event::Put(object) | Event::Deleted(object) => {
                let namespace = object.metadata.namespace.unwrap_or_default();
                namespace.strip_prefix(sites::NAMESPACE_PREFIX).map(|site| Change::AtSite(site.to_owned()))
            }
            _ => None,
        };
        drop(change.map(|change| changes.send(change)));
    })
}
