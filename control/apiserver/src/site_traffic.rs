//! Which nodes may send pod traffic to which, according to the watch cache. The relay asks for each stream.
//!
//! Central nodes reach every node, and a site's nodes reach each other. Outside its site, a site's node reaches only the
//! endpoints of shared Services.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use sampan_api::sites;
use sampan_kinds::validation::view::{int, list, text, texts};
use serde_json::Value;

use crate::cacher::{Cacher, Caches, Object, Page, Selection};

/// The label of a slice with its Service's name.
const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// The boundary between a node that sends and one that receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Boundary {
    /// There is none: the sender is central, or at the receiver's site.
    None,
    /// The sender is at a site, and the receiver is central.
    ToCentral,
    /// The receiver is at another site, or the site of one of them is not known.
    ToOtherSite,
}

/// A port of a pod on a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PodPort {
    /// The pod's node.
    pub node: String,
    /// `TCP` or `UDP`.
    pub protocol: String,
    /// The pod's address and port.
    pub address: SocketAddr,
}

/// See the module's description.
pub struct SiteTraffic {
    caches: Arc<Caches>,
    shared: Mutex<SharedEndpoints>,
}

/// The endpoints of all shared Services. They are collected again at the first question after a change.
#[derive(Default)]
struct SharedEndpoints {
    /// The revisions of the Services and of the slices from which they were collected.
    revisions: [u64; 2],
    ports: HashSet<PodPort>,
}

impl SiteTraffic {
    pub(crate) fn new(caches: Arc<Caches>) -> Self {
        Self { caches, shared: Mutex::default() }
    }

    /// The boundary that traffic from one node to another crosses.
    pub fn boundary(&self, from: &str, to: &str) -> Boundary {
        let Some(nodes) = self.caches.cacher("core/nodes") else { return Boundary::None };
        let Some(from) = nodes.get(from) else {
            // A site's machine must not become central by having no Node.
            let has_sites = all(&nodes, "").iter().any(|node| site(node).is_some());
            return if has_sites { Boundary::ToOtherSite } else { Boundary::None };
        };
        let Some(own) = site(&from) else { return Boundary::None };
        match nodes.get(to).as_deref().map(site) {
            Some(Some(other)) if other == own => Boundary::None,
            Some(None) => Boundary::ToCentral,
            Some(Some(_)) | None => Boundary::ToOtherSite,
        }
    }

    /// Whether a port is an endpoint of a shared Service, ready or not.
    pub fn is_shared(&self, port: &PodPort) -> bool {
        let services = self.caches.cacher("core/services");
        let slices = self.caches.cacher("discovery.k8s.io/endpointslices");
        let Some((services, slices)) = services.zip(slices) else { return false };
        let mut shared = self.shared.lock();
        let revisions = [services.changed(), slices.changed()];
        if shared.revisions != revisions {
            *shared = SharedEndpoints { revisions, ports: shared_ports(&services, &slices) };
        }
        shared.ports.contains(port)
    }
}

fn site(node: &Object) -> Option<&str> {
    node.label(sites::LABEL).filter(|site| !site.is_empty())
}

/// The objects of a namespace, or of all if it is empty.
fn all(cacher: &Cacher, namespace: &str) -> Vec<Arc<Object>> {
    let selection = Selection { namespace: namespace.to_owned(), ..Selection::default() };
    cacher.list(&selection, Page::default()).objects
}

fn shared_ports(services: &Cacher, slices: &Cacher) -> HashSet<PodPort> {
    let mut ports = HashSet::new();
    for service in all(services, "").iter().filter(|one| one.label(sites::SHARED_LABEL) == Some("true")) {
        let slices = all(slices, service.namespace());
        for slice in slices.iter().filter(|slice| slice.label(SERVICE_NAME) == Some(service.name())) {
            ports.extend(ports_of(&slice.to_value(None, slice.revision())));
        }
    }
    ports
}

fn ports_of(slice: &Value) -> Vec<PodPort> {
    let port_of = |endpoint: &Value, port: &Value| {
        let address = texts(endpoint, "addresses").next()?.parse().ok()?;
        Some(PodPort {
            node: text(endpoint, "nodeName").to_owned(),
            protocol: text(port, "protocol").to_owned(),
            address: SocketAddr::new(address, int(port, "port")?.try_into().ok()?),
        })
    };
    let mut ports = Vec::new();
    for endpoint in list(slice, "endpoints") {
        ports.extend(list(slice, "ports").iter().filter_map(|port| port_of(endpoint, port)));
    }
    ports
}
