//! Endpoints on demand, for nodes on metered links: the proxy watches the endpoints of a service from its first client on.
//! That client waits like one of a service without pods ([`super::waiting`]). Services whose clients cannot wait are
//! watched from the start.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kube::Api;
use parking_lot::Mutex;
use sampan_client::{Change, Informer, ObjectKey};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Inner, Proxy};
use crate::service::{CachedService, CachedSlice, FrontendKind};

/// How long clients wait for a server before they get the endpoints on this node and its neighbours.
const SERVER_TIMEOUT: Duration = Duration::from_secs(1);

/// The services whose endpoints are watched.
#[derive(Default)]
pub(super) struct Demand {
    /// Empty if the proxy gets all endpoints.
    client: OnceLock<kube::Client>,
    watched: Mutex<HashMap<ObjectKey, DropGuard>>,
}

impl Demand {
    pub(super) fn end_all(&self) {
        self.watched.lock().clear();
    }
}

impl Proxy {
    /// Lets the proxy fetch endpoints itself. [`Proxy::slice_changed`] then needs only the slices of headless services.
    /// Must be called before the first service is added.
    pub fn fetch_endpoints_on_demand(&self, client: kube::Client) {
        self.0.demand.client.get_or_init(|| client);
        self.0.table.write().fetch_on_demand();
    }
}

impl Inner {
    /// Starts or ends the watch of a service's endpoints, as a change of the service requires.
    pub(super) fn update_demand(self: &Arc<Self>, change: &Change<CachedService>) {
        let key = change.key();
        if let Change::Deleted(_) = change {
            let watch = self.demand.watched.lock().remove(&key);
            if watch.is_some() {
                drop(watch);
                self.config.slices.set_fetched(&key, None);
            }
        } else if !change.object().clients_can_wait() {
            self.watch_endpoints(key);
        } else {
            self.watch_endpoints_for_policies();
        }
    }

    /// While there are policies, watches the services with an address outside the cluster's: [`Proxy::may_enter`] cannot
    /// wait for their endpoints.
    pub(super) fn watch_endpoints_for_policies(self: &Arc<Self>) {
        if self.demand.client.get().is_none() || self.config.policies.is_empty() {
            return;
        }
        let mut services = Vec::new();
        for (frontend, port) in self.table.read().frontends() {
            if port.is_unfetched && !matches!(frontend.at, FrontendKind::Cluster(_)) {
                services.push(ObjectKey::new(port.name.namespace.as_str(), port.name.service.as_str()));
            }
        }
        for service in services {
            self.watch_endpoints(service);
        }
    }

    /// Watches the endpoints of a service from now on.
    pub(super) fn watch_endpoints(self: &Arc<Self>, service: ObjectKey) {
        let Some(client) = self.demand.client.get() else { return };
        let mut watched = self.demand.watched.lock();
        if watched.contains_key(&service) {
            return;
        }
        let stop = CancellationToken::new();
        watched.insert(service.clone(), stop.clone().drop_guard());
        // The caller may be on one of the proxy's threads.
        let _home = self.home.enter();
        sampan_util::spawn(follow(Arc::clone(self), client.clone(), service, stop));
    }
}

async fn follow(proxy: Arc<Inner>, client: kube::Client, service: ObjectKey, stop: CancellationToken) {
    let mut informer = Informer::<CachedSlice>::new(Api::namespaced(client, &service.namespace), "");
    informer.parameter("labelSelector", &format!("kubernetes.io/service-name={}", service.name));
    informer.parameter("sampanView", "service");
    let (reader, slices) = (informer.reader(), &proxy.config.slices);
    let (held, told, key) = (reader.clone(), slices.clone(), service.clone());
    informer.on_change(move |_| told.set_fetched(&key, Some(held.list())));
    let has_nearby_endpoints = async {
        tokio::time::sleep(SERVER_TIMEOUT).await;
        let mut changes = proxy.changes.subscribe();
        while slices.of_service(&service).iter().all(|slice| slice.endpoints.is_empty()) {
            // It cannot fail: `proxy` holds the sender.
            drop(changes.changed().await);
        }
    };
    let first_list = async {
        tokio::select! {
            _ = reader.synced() => {}
            () = has_nearby_endpoints => {}
        }
        proxy.change(|table| table.set_fetched(&service));
    };
    stop.run_until_cancelled(futures::future::join(informer.run(stop.clone()), first_list)).await;
}
