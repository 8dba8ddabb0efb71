//! The nodes are the cluster's load balancer: services of type `LoadBalancer` and ingresses answer on each of them,
//! and this controller writes the nodes' addresses into the statuses. If a range of addresses for services is
//! configured, each service gets an address of its own instead, and one node answers for it.
//!
//! An object of a site's namespace gets only that site's nodes, and every other object only central nodes. So no status
//! shows another site's addresses, or changes with them.

mod default_class;
mod plan;
mod range;

use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::api::{Api, Patch, PatchParams};
use parking_lot::Mutex;
pub use range::Addresses;
use sampan_api::ingress::BALANCER_NODE;
use sampan_api::sites::site_of;
use sampan_client::workqueue::{Next, run_workers};
use sampan_client::{Change, ObjectKey, Reader, SharedInformers, WorkQueue};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::{ControllerError, ignore_races};

/// The label by which a slice belongs to a service.
const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// What has a status.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Key {
    Service(ObjectKey),
    Ingress(ObjectKey),
    /// The addresses of a site's nodes, or of the central ones, have changed: the statuses that have them are checked.
    Site(Option<String>),
    /// An address has become free, or a namespace's site or an ingress class has changed: every status is checked.
    All,
}

/// The addresses of the nodes that accept connections from outside, by their site; `None` for central nodes.
pub(crate) fn addresses(nodes: &[Arc<Node>]) -> HashMap<Option<String>, BTreeSet<String>> {
    let mut all = HashMap::<_, BTreeSet<String>>::new();
    for node in nodes {
        all.entry(site(&**node).map(str::to_owned)).or_default().extend(plan::addresses(node));
    }
    all
}

/// Whether a change of a node may change the addresses in statuses. Most changes of a node are its heartbeats.
pub(crate) fn changes_addresses(change: &Change<Node>) -> bool {
    !matches!(change, Change::Updated { old, new }
        if plan::addresses(old) == plan::addresses(new) && site(&**old) == site(&**new))
}

/// The site of a Node or a Namespace.
fn site(object: &impl kube::Resource) -> Option<&str> {
    site_of(object.meta().labels.as_ref())
}

#[derive(Clone)]
struct Readers {
    services: Reader<Service>,
    slices: Reader<EndpointSlice>,
    nodes: Reader<Node>,
    namespaces: Reader<Namespace>,
    ingresses: Reader<Ingress>,
    classes: Reader<IngressClass>,
    addresses: Addresses,
    /// The addresses that were assigned since the controller started.
    given: Arc<Mutex<HashMap<ObjectKey, Vec<IpAddr>>>>,
}

/// Adds the controller's handlers; the future is the controller.
pub(crate) fn run(
    client: kube::Client,
    addresses: Addresses,
    informers: &mut SharedInformers,
    shutdown: CancellationToken,
) -> impl Future<Output = ()> + Send + 'static {
    let queue = WorkQueue::<Key>::new();
    watch(&queue, informers);
    let readers = Readers {
        services: informers.reader(),
        slices: informers.reader(),
        nodes: informers.reader(),
        namespaces: informers.reader(),
        ingresses: informers.reader(),
        classes: informers.reader(),
        addresses,
        given: Arc::default(),
    };
    async move {
        let synced = readers.services.synced().await
            && readers.slices.synced().await
            && readers.nodes.synced().await
            && readers.namespaces.synced().await
            && readers.ingresses.synced().await
            && readers.classes.synced().await;
        if !synced {
            return;
        }
        shutdown.run_until_cancelled(default_class::ensure(&client, &readers.classes)).await;
        let again = queue.clone();
        run_workers("load-balancer", queue, 1, shutdown, move |key: Key| {
            let (client, readers, again) = (client.clone(), readers.clone(), again.clone());
            async move {
                match key {
                    Key::Service(key) => readers.service(client, &key).await?,
                    Key::Ingress(key) => readers.ingress(client, &key).await?,
                    Key::Site(site) => {
                        readers.enqueue(&again, |namespace| readers.site_of(namespace) == site)
                    }
                    Key::All => readers.enqueue(&again, |_| true),
                }
                Ok::<_, ControllerError>(Next::Wait)
            }
        })
        .await;
    }
}

fn watch(queue: &WorkQueue<Key>, informers: &mut SharedInformers) {
    let sender = queue.clone();
    informers.on_change(move |change: &Change<Service>| {
        // A service that waits for an address can get that of the deleted one.
        if let Change::Deleted(_) = change {
            sender.add(Key::All);
        }
        if plan::is_balanced(change.object()) {
            sender.add(Key::Service(change.key()));
        }
    });
    let sender = queue.clone();
    informers.on_change(move |change: &Change<Ingress>| sender.add(Key::Ingress(change.key())));
    let sender = queue.clone();
    informers.on_change(move |_: &Change<IngressClass>| sender.add(Key::All));
    let sender = queue.clone();
    informers.on_change(move |change: &Change<Node>| {
        if changes_addresses(change) {
            let before = if let Change::Updated { old, .. } = change { Some(old) } else { None };
            for node in before.into_iter().chain([change.object()]) {
                sender.add(Key::Site(site(&**node).map(str::to_owned)));
            }
        }
    });
    let sender = queue.clone();
    informers.on_change(move |change: &Change<Namespace>| {
        let before = if let Change::Updated { old, .. } = change { site(&**old) } else { None };
        if before != site(&**change.object()) {
            sender.add(Key::All);
        }
    });
    let (sender, services) = (queue.clone(), informers.reader::<Service>());
    informers.on_change(move |change: &Change<EndpointSlice>| {
        let key = change.key();
        let labels = change.object().metadata.labels.as_ref();
        let Some(name) = labels.and_then(|labels| labels.get(SERVICE_NAME)) else { return };
        let key = ObjectKey::new(key.namespace, name.as_str());
        if services.get(&key).is_some_and(|service| plan::is_balanced(&service)) {
            sender.add(Key::Service(key));
        }
    });
}

impl Readers {
    fn site_of(&self, namespace: &str) -> Option<String> {
        site(&*self.namespaces.get(&ObjectKey::new("", namespace))?).map(str::to_owned)
    }

    /// The only site whose nodes serve a Service's address; `None` if central nodes do.
    fn serving_site(&self, service: &Service) -> Option<String> {
        let site = self.site_of(service.metadata.namespace.as_deref()?)?;
        (!sampan_api::sites::is_shared(service.metadata.labels.as_ref())).then_some(site)
    }

    /// The nodes whose addresses the objects of a namespace get.
    fn nodes_for(&self, namespace: &str) -> Vec<Arc<Node>> {
        let wanted = self.site_of(namespace);
        self.nodes.list_where(|node| site(node) == wanted.as_deref())
    }

    /// Queues the objects of the namespaces for which `is_wanted` holds.
    fn enqueue(&self, queue: &WorkQueue<Key>, is_wanted: impl Fn(&str) -> bool) {
        let services =
            self.services.list_where(plan::is_balanced).into_iter().map(|one| ObjectKey::of(&*one));
        services.filter(|key| is_wanted(&key.namespace)).for_each(|key| queue.add(Key::Service(key)));
        let ingresses = self.ingresses.list().into_iter().map(|one| ObjectKey::of(&*one));
        ingresses.filter(|key| is_wanted(&key.namespace)).for_each(|key| queue.add(Key::Ingress(key)));
    }

    async fn service(&self, client: kube::Client, key: &ObjectKey) -> Result<(), ControllerError> {
        let Some(service) = self.services.get(key).filter(|service| plan::is_balanced(service)) else {
            self.given.lock().remove(key);
            return Ok(());
        };
        let slices = self.slices.in_namespace(&key.namespace);
        let of_service = slices.into_iter().filter(|slice| {
            let labels = slice.metadata.labels.as_ref();
            labels.and_then(|labels| labels.get(SERVICE_NAME)) == Some(&key.name)
        });
        let (nodes, slices) = (self.nodes_for(&key.namespace), of_service.collect::<Vec<_>>());
        let api: Api<Service> = Api::namespaced(client, &key.namespace);
        let status = if self.addresses.is_empty() {
            self.annotate_node(&api, &service, None).await?;
            plan::service(&service, &nodes, &slices)
        } else {
            // Each site has a network of its own, so only the Services that the same nodes may serve compete for an address.
            let own = self.serving_site(&service);
            let competes = |other: &Service| {
                own.is_none() || self.serving_site(other).is_none_or(|site| Some(&site) == own.as_ref())
            };
            let mut services = self.services.list_where(plan::is_balanced);
            services.retain(|other| competes(other));
            let mut given = self.given.lock().clone();
            given.retain(|other, _| self.services.get(other).is_none_or(|other| competes(&other)));
            let assigned = range::assign(&service, &services, &given, &self.addresses, &nodes, &slices);
            self.given.lock().insert(key.clone(), assigned.addresses.clone());
            self.annotate_node(&api, &service, assigned.node.as_deref()).await?;
            plan::status(&service, assigned.addresses.iter().map(ToString::to_string).collect())
        };
        let Some(status) = status else { return Ok(()) };
        let patch = Patch::Merge(json!({"status": status}));
        let patched = api.patch_status(&key.name, &PatchParams::default(), &patch).await;
        ignore_races(patched).map_err(ControllerError::api(format!("writing the addresses of service {key}")))
    }

    /// Records in an annotation which node answers for a service's address.
    async fn annotate_node(
        &self,
        api: &Api<Service>,
        service: &Service,
        node: Option<&str>,
    ) -> Result<(), ControllerError> {
        if range::node_of(service) == node {
            return Ok(());
        }
        let key = ObjectKey::of(service);
        let patch = Patch::Merge(json!({"metadata": {"annotations": {BALANCER_NODE: node}}}));
        let patched = api.patch(&key.name, &PatchParams::default(), &patch).await;
        ignore_races(patched).map_err(ControllerError::api(format!(
            "assigning the load balancer address of service {key} to a node"
        )))
    }

    async fn ingress(&self, client: kube::Client, key: &ObjectKey) -> Result<(), ControllerError> {
        let Some(ingress) = self.ingresses.get(key) else { return Ok(()) };
        let Some(status) = plan::ingress(&ingress, &self.classes.list(), &self.nodes_for(&key.namespace))
        else {
            return Ok(());
        };
        let api: Api<Ingress> = Api::namespaced(client, &key.namespace);
        let patch = Patch::Merge(json!({"status": status}));
        let patched = api.patch_status(&key.name, &PatchParams::default(), &patch).await;
        ignore_races(patched).map_err(ControllerError::api(format!("writing the addresses of ingress {key}")))
    }
}
