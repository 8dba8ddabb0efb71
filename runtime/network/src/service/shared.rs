//! [`SharedEndpoints`]: the ports of this node's pods that nodes of other sites may reach.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::RwLock;
use sampan_client::{Change, ObjectKey, SharedInformers};

use super::{CachedService, CachedSlice, Protocol, Slices};

type Ports = Vec<(Protocol, SocketAddr)>;

/// The endpoints on this node of the Services that are declared shared, ready or not. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct SharedEndpoints(Arc<RwLock<HashMap<ObjectKey, Ports>>>);

impl SharedEndpoints {
    /// Whether a pod's port is one of them.
    pub fn contains(&self, protocol: Protocol, address: SocketAddr) -> bool {
        self.0.read().values().any(|ports| ports.contains(&(protocol, address)))
    }

    /// Keeps them up to date with the Services of `informers`, and with `slices`.
    pub fn follow(&self, node: &str, slices: &Slices, informers: &mut SharedInformers) {
        let (services, current) = (informers.reader::<CachedService>(), slices.downgrade());
        let (shared, node) = (self.clone(), node.to_owned());
        let update = Arc::new(move |key: ObjectKey| {
            let Some(current) = current() else { return };
            // The lock comes first, so that the two handlers cannot store an older state last.
            let mut shared = shared.0.write();
            if services.get(&key).is_some_and(|service| service.options().is_shared) {
                let slices = current.of_service(&key);
                shared.insert(key, slices.iter().flat_map(|slice| ports_on(&node, slice)).collect());
            } else {
                shared.remove(&key);
            }
        });
        let by_service = Arc::clone(&update);
        informers.on_change(move |change: &Change<CachedService>| by_service(change.key()));
        slices.on_change(move |service, _| update(service.clone()));
    }

    /// As if a shared Service had these endpoints, and there were no other.
    #[cfg(test)]
    pub(crate) fn set(&self, ports: Ports) {
        *self.0.write() = HashMap::from([(ObjectKey::new("default", "shared"), ports)]);
    }
}

fn ports_on(node: &str, slice: &CachedSlice) -> Ports {
    let here = slice.endpoints.iter().filter(|endpoint| endpoint.node_name.as_deref() == Some(node));
    let mut ports = Ports::new();
    for address in here.filter_map(|endpoint| endpoint.addresses.first()) {
        ports.extend(slice.ports.iter().filter(|port| port.number != 0).filter_map(|port| {
            Some((Protocol::parse(Some(port.protocol))?, SocketAddr::new(*address, port.number)))
        }));
    }
    ports
}
