//! [`ServiceTable`]: all services of the cluster as one node sees them, updated by changes.

use std::collections::HashMap;
use std::collections::hash_map::Entry as Slot;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use sampan_client::ObjectKey;

use super::build::{Known, Memory, Port};
use super::{At, Front, PortName, Protocol, ServicePort};
use crate::ingress::PortRef;

/// The label of a slice with its service's name.
const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// The effects of a change.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Fronts that have endpoints now and had none before.
    pub opened: Vec<Front>,
    /// Fronts that have no endpoints any more.
    pub closed: Vec<Front>,
    /// Fronts whose endpoints have changed.
    pub altered: Vec<Front>,
    /// Fronts that belong to another service already: these ports are not served there.
    pub refused: Vec<(PortName, Front)>,
    /// Addresses that are in no slice any more: their pods were deleted.
    pub gone: Vec<IpAddr>,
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
    services: HashMap<ObjectKey, Entry>,
    /// The service of each slice.
    slices: HashMap<ObjectKey, ObjectKey>,
    fronts: HashMap<Front, (ObjectKey, Arc<ServicePort>)>,
    /// The number of slices that contain each address.
    addresses: HashMap<IpAddr, usize>,
}

#[derive(Debug, Default)]
struct Entry {
    service: Option<Arc<Service>>,
    slices: Vec<Arc<EndpointSlice>>,
    ports: Vec<Port>,
    fronts: Vec<(Front, Arc<ServicePort>)>,
    /// The fronts that belong to another service.
    refused: Vec<Front>,
    memory: Memory,
}

impl ServiceTable {
    /// An empty table for this node.
    pub fn new(node: &str) -> Self {
        Self { node: node.to_owned(), ..Self::default() }
    }

    /// Whether it has no services.
    pub fn is_empty(&self) -> bool {
        self.services.is_empty() && self.slices.is_empty() && self.addresses.is_empty()
    }

    /// The port that is served at a front.
    pub fn find(&self, front: &Front) -> Option<&Arc<ServicePort>> {
        self.fronts.get(front).map(|(_, port)| port)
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
        let spec = self.services.get(service)?.service.as_ref()?.spec.as_ref()?;
        let name = spec.external_name.clone().filter(|_| spec.type_.as_deref() == Some("ExternalName"))?;
        let named = |wanted: &str| {
            let mut ports = spec.ports.iter().flatten();
            let found = ports.find(|port| port.name.as_deref().unwrap_or_default() == wanted)?;
            u16::try_from(found.port).ok()
        };
        let number = match port {
            PortRef::Number(number) => *number,
            PortRef::Name(wanted) => named(wanted)?,
        };
        Some((name, number))
    }

    /// All fronts that have endpoints.
    pub fn fronts(&self) -> impl Iterator<Item = (&Front, &Arc<ServicePort>)> {
        self.fronts.iter().map(|(front, (_, port))| (front, port))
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

    /// Adds or replaces a service.
    pub fn put_service(&mut self, service: Arc<Service>) -> Changes {
        let key = ObjectKey::of(service.as_ref());
        self.services.entry(key.clone()).or_default().service = Some(service);
        self.rebuild(&key)
    }

    /// A service was deleted.
    pub fn remove_service(&mut self, key: &ObjectKey) -> Changes {
        if let Some(entry) = self.services.get_mut(key) {
            entry.service = None;
        }
        self.rebuild(key)
    }

    /// Adds or replaces an endpoint slice.
    pub fn put_slice(&mut self, slice: Arc<EndpointSlice>) -> Changes {
        let name = ObjectKey::of(slice.as_ref());
        let labels = slice.metadata.labels.as_ref();
        let Some(service) = labels.and_then(|labels| labels.get(SERVICE_NAME)) else {
            return self.remove_slice(&name);
        };
        let service = ObjectKey::new(name.namespace.clone(), service.as_str());
        let mut changes = match self.slices.get(&name) {
            Some(other) if *other != service => self.remove_slice(&name),
            _ => Changes::default(),
        };
        self.count(&slice, true);
        self.slices.insert(name.clone(), service.clone());
        let entry = self.services.entry(service.clone()).or_default();
        let old = entry.slices.iter().position(|held| ObjectKey::of(held.as_ref()) == name);
        let old = old.map(|at| entry.slices.swap_remove(at));
        entry.slices.reserve_exact(1);
        entry.slices.push(slice);
        if let Some(old) = old {
            changes.gone.extend(self.count(&old, false));
        }
        merge(&mut changes, self.rebuild(&service));
        changes
    }

    /// An endpoint slice was deleted.
    pub fn remove_slice(&mut self, name: &ObjectKey) -> Changes {
        let Some(service) = self.slices.remove(name) else { return Changes::default() };
        let Some(entry) = self.services.get_mut(&service) else { return Changes::default() };
        let at = entry.slices.iter().position(|held| ObjectKey::of(held.as_ref()) == *name);
        let old = at.map(|at| entry.slices.swap_remove(at));
        let gone = old.map(|old| self.count(&old, false)).unwrap_or_default();
        let mut changes = self.rebuild(&service);
        changes.gone = gone;
        changes
    }

    /// Adds or removes a slice's addresses in the count; returns those that are in no slice any more.
    fn count(&mut self, slice: &EndpointSlice, comes: bool) -> Vec<IpAddr> {
        let mut gone = Vec::new();
        let addresses = slice.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
        for address in addresses.filter_map(|address| address.parse().ok()) {
            match self.addresses.entry(address) {
                Slot::Occupied(mut held) if comes => *held.get_mut() += 1,
                Slot::Occupied(mut held) if *held.get() > 1 => *held.get_mut() -= 1,
                Slot::Occupied(held) => {
                    held.remove();
                    gone.push(address);
                }
                Slot::Vacant(free) if comes => drop(free.insert(1)),
                Slot::Vacant(_) => {}
            }
        }
        gone
    }

    /// Rebuilds the entry of one service.
    fn rebuild(&mut self, key: &ObjectKey) -> Changes {
        let Some(entry) = self.services.get_mut(key) else { return Changes::default() };
        let (ports, fronts) = match &entry.service {
            Some(service) => {
                let (node, zone) = (&self.node, self.zone.as_deref());
                let known = Known { key, service, slices: &entry.slices, node, zone };
                let ports = known.ports(&mut entry.memory);
                let fronts = known.fronts(&ports);
                (ports, fronts)
            }
            None => (Vec::new(), Vec::new()),
        };
        entry.ports = ports;
        entry.ports.shrink_to_fit();
        let old = std::mem::replace(&mut entry.fronts, fronts.clone());
        if entry.service.is_none() && entry.slices.is_empty() {
            self.services.remove(key);
        }
        let mut changes = Changes::default();
        for (front, _) in &old {
            let stays = fronts.iter().any(|(other, _)| other == front);
            if !stays && self.fronts.get(front).is_some_and(|(owner, _)| owner == key) {
                self.fronts.remove(front);
                match self.heir(front) {
                    Some(heir) => {
                        self.fronts.insert(*front, heir);
                        changes.altered.push(*front);
                    }
                    None => changes.closed.push(*front),
                }
            }
        }
        let mut refused = Vec::new();
        for (front, port) in fronts {
            match self.fronts.entry(front) {
                Slot::Vacant(free) => {
                    free.insert((key.clone(), port));
                    changes.opened.push(front);
                }
                Slot::Occupied(mut held) if held.get().0 == *key => {
                    let before = std::mem::replace(&mut held.get_mut().1, port.clone());
                    if before.all != port.all
                        || before.inside != port.inside
                        || before.outside != port.outside
                        || before.clients != port.clients
                        || before.is_local != port.is_local
                        || before.affinity != port.affinity
                    {
                        changes.altered.push(front);
                    }
                }
                Slot::Occupied(_) => refused.push((port.name.clone(), front)),
            }
        }
        if let Some(entry) = self.services.get_mut(key) {
            let fronts = refused.iter().map(|(_, front)| *front).collect();
            let told = std::mem::replace(&mut entry.refused, fronts);
            changes.refused = refused.into_iter().filter(|(_, front)| !told.contains(front)).collect();
        }
        changes
    }

    /// Another service that waits for a front which became free; only addresses that users choose can conflict.
    fn heir(&self, front: &Front) -> Option<(ObjectKey, Arc<ServicePort>)> {
        let (At::External(_) | At::Balancer(_)) = front.at else { return None };
        self.services.iter().find_map(|(key, entry)| {
            let (_, port) = entry.fronts.iter().find(|(other, _)| other == front)?;
            Some((key.clone(), port.clone()))
        })
    }
}

fn merge(into: &mut Changes, more: Changes) {
    into.opened.extend(more.opened);
    into.closed.extend(more.closed);
    into.altered.extend(more.altered);
    into.refused.extend(more.refused);
    into.gone.extend(more.gone);
}
