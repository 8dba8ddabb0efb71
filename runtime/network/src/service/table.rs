//! [`ServiceTable`]: all services of the cluster as one node sees them, updated by changes.

use std::collections::HashMap;
use std::collections::hash_map::Entry as Slot;
use std::net::SocketAddr;
use std::sync::Arc;

use sampan_client::ObjectKey;

use super::build::{Port, ServiceInputs};
use super::{CachedService, CachedSlice, Frontend, FrontendKind, PortName, Protocol, ServicePort};
use crate::service::PortRef;

/// The effects of a change.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Frontends that have endpoints now and had none before.
    pub opened: Vec<Frontend>,
    /// Frontends that have no endpoints any more.
    pub closed: Vec<Frontend>,
    /// Frontends whose endpoints have changed.
    pub altered: Vec<Frontend>,
    /// Frontends that belong to another service already: these ports are not served there.
    pub refused: Vec<(PortName, Frontend)>,
}

impl Changes {
    /// Whether nothing changed for clients.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The services of the cluster. The task that watches the API writes it; the proxy and the pods read it.
#[derive(Debug, Default)]
pub struct ServiceTable {
    node: String,
    zone: Option<String>,
    /// Whether slices come only when they are asked for.
    on_demand: bool,
    services: HashMap<ObjectKey, Entry>,
    /// The services that a program of this machine serves, with its listeners.
    local: HashMap<ObjectKey, SocketAddr>,
    frontends: HashMap<Frontend, Arc<ServicePort>>,
    /// The ports whose frontend belongs to another service.
    refused: Vec<(Frontend, Arc<ServicePort>)>,
}

#[derive(Debug, Default)]
struct Entry {
    service: Option<Arc<CachedService>>,
    slices: Vec<Arc<CachedSlice>>,
    /// Whether the slices that were asked for have come.
    is_fetched: bool,
    ports: Box<[Port]>,
    frontends: Box<[Frontend]>,
}

impl ServiceTable {
    /// An empty table for this node.
    pub fn new(node: &str) -> Self {
        Self { node: node.to_owned(), ..Self::default() }
    }

    /// Whether it has no services.
    pub fn is_empty(&self) -> bool {
        self.services.is_empty() && self.refused.is_empty()
    }

    /// The port that is served at a frontend.
    pub fn find(&self, frontend: &Frontend) -> Option<&Arc<ServicePort>> {
        self.frontends.get(frontend)
    }

    /// The cluster address of the same service and port, for a frontend at one of the service's `externalIPs`.
    pub(crate) fn cluster_address(&self, frontend: &Frontend) -> Option<SocketAddr> {
        let FrontendKind::External(external) = frontend.at else { return None };
        let name = &self.find(frontend)?.name;
        let entry = self.services.get(&ObjectKey::new(name.namespace.as_str(), name.service.as_str()))?;
        let service = entry
            .service
            .as_ref()
            .filter(|service| service.options().external_ips.contains(&external.ip()))?;
        let address = service.addresses.iter().find(|address| address.is_ipv4() == external.is_ipv4())?;
        Some(SocketAddr::new(*address, external.port()))
    }

    /// A service's port, by number or name.
    pub fn port(&self, service: &ObjectKey, port: &PortRef) -> Option<&Arc<ServicePort>> {
        let ports = &self.services.get(service)?.ports;
        let mut ports = ports.iter().filter(|candidate| candidate.port.protocol == Protocol::Tcp);
        let found = ports.find(|candidate| match port {
            PortRef::Number(number) => candidate.number == *number,
            PortRef::Name(name) => candidate.port.name.port == *name,
        });
        found.map(|found| &found.port)
    }

    /// The host name of an `ExternalName` service, and the number of its port.
    pub fn alias(&self, service: &ObjectKey, port: &PortRef) -> Option<(String, u16)> {
        let service = self.services.get(service)?.service.as_ref()?;
        let name = service.options().external_name.clone()?;
        let number = match port {
            PortRef::Number(number) => *number,
            PortRef::Name(wanted) => service.ports.iter().find(|port| *port.name == **wanted)?.number,
        };
        Some((name, number))
    }

    /// All frontends that have endpoints.
    pub fn frontends(&self) -> impl Iterator<Item = (&Frontend, &Arc<ServicePort>)> {
        self.frontends.iter()
    }

    /// This node's zone has changed.
    pub fn set_zone(&mut self, zone: Option<&str>) -> Changes {
        let mut changes = Changes::default();
        if self.zone.as_deref() != zone {
            self.zone = zone.map(str::to_owned);
            let services: Vec<ObjectKey> = self.services.keys().cloned().collect();
            services.iter().for_each(|key| merge(&mut changes, self.rebuild(key)));
        }
        changes
    }

    /// Clients of services that are added from now on wait until [`ServiceTable::set_fetched`], if they can.
    pub(crate) fn fetch_on_demand(&mut self) {
        self.on_demand = true;
    }

    /// Leads all TCP ports of a service to a listener of this machine, whatever endpoints the service has.
    pub(crate) fn serve_locally(&mut self, key: &ObjectKey, listener: SocketAddr) -> Changes {
        self.local.insert(key.clone(), listener);
        self.rebuild(key)
    }

    /// The table has the slices of a service.
    pub(crate) fn set_fetched(&mut self, key: &ObjectKey) -> Changes {
        if let Some(entry) = self.services.get_mut(key) {
            entry.is_fetched = true;
        }
        self.rebuild(key)
    }

    /// Adds or replaces a service.
    pub fn put_service(&mut self, service: Arc<CachedService>) -> Changes {
        let key = ObjectKey::of(service.as_ref());
        self.services.entry(key.clone()).or_default().service = Some(service);
        self.rebuild(&key)
    }

    /// A service was deleted.
    pub fn remove_service(&mut self, key: &ObjectKey) -> Changes {
        if let Some(entry) = self.services.get_mut(key) {
            entry.service = None;
            entry.is_fetched = false;
        }
        self.rebuild(key)
    }

    /// Replaces all endpoint slices of a service.
    pub fn set_slices(&mut self, service: &ObjectKey, slices: &[Arc<CachedSlice>]) -> Changes {
        self.services.entry(service.clone()).or_default().slices = slices.to_vec();
        self.rebuild(service)
    }

    /// Rebuilds the entry of one service.
    fn rebuild(&mut self, key: &ObjectKey) -> Changes {
        let Some(entry) = self.services.get_mut(key) else { return Changes::default() };
        let (ports, frontends) = match &entry.service {
            Some(service) => {
                let (node, zone) = (&self.node, self.zone.as_deref());
                let local = self.local.get(key).copied();
                // The slices of a headless service always come, for DNS.
                let is_on_demand = self.on_demand && local.is_none() && !service.addresses.is_empty();
                let is_unfetched = is_on_demand && !entry.is_fetched && service.clients_can_wait();
                // Pods would connect to the nearby endpoints directly, and the others would never be fetched.
                let slices = if is_unfetched { &[] } else { entry.slices.as_slice() };
                let known = ServiceInputs { key, service, slices, node, zone, is_unfetched, local };
                let ports = known.ports(&entry.ports);
                let frontends = known.frontends(&ports);
                (ports, frontends)
            }
            None => Default::default(),
        };
        entry.ports = ports;
        let old = std::mem::replace(
            &mut entry.frontends,
            frontends.iter().map(|(frontend, _)| *frontend).collect(),
        );
        if entry.service.is_none() && entry.slices.is_empty() {
            self.services.remove(key);
        }
        let mut changes = Changes::default();
        let is_own =
            |port: &ServicePort| port.name.namespace == key.namespace && port.name.service == key.name;
        let told: Vec<_> =
            self.refused.extract_if(.., |(_, port)| is_own(port)).map(|(frontend, _)| frontend).collect();
        for frontend in &old {
            let stays = frontends.iter().any(|(other, _)| other == frontend);
            if !stays && self.frontends.get(frontend).is_some_and(|port| is_own(port)) {
                self.frontends.remove(frontend);
                match self.refused.iter().position(|(wanted, _)| wanted == frontend) {
                    Some(heir) => {
                        self.frontends.insert(*frontend, self.refused.remove(heir).1);
                        changes.altered.push(*frontend);
                    }
                    None => changes.closed.push(*frontend),
                }
            }
        }
        for (frontend, port) in frontends {
            match self.frontends.entry(frontend) {
                Slot::Vacant(free) => {
                    free.insert(port);
                    changes.opened.push(frontend);
                }
                Slot::Occupied(mut held) if is_own(held.get()) => {
                    let before = held.insert(port.clone());
                    if before.all != port.all
                        || before.inside != port.inside
                        || before.outside != port.outside
                        || before.clients != port.clients
                        || before.affinity != port.affinity
                    {
                        changes.altered.push(frontend);
                    }
                }
                Slot::Occupied(_) => {
                    changes
                        .refused
                        .extend((!told.contains(&frontend)).then(|| (port.name.clone(), frontend)));
                    self.refused.push((frontend, port));
                }
            }
        }
        changes
    }
}

fn merge(into: &mut Changes, more: Changes) {
    into.opened.extend(more.opened);
    into.closed.extend(more.closed);
    into.altered.extend(more.altered);
    into.refused.extend(more.refused);
}
