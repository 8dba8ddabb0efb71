//! What the slices of a service should be, from the service and its pods. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use sampan_client::CachedPod;

use super::pack::{Action, Template, pack};
use super::{hints, members};

/// At most so many endpoints are in a slice.
pub const MAX_ENDPOINTS: usize = 100;
/// The label that says whose endpoints a slice has.
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// The label with the controller that manages a slice.
pub const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// Says that a service has no address of its own.
pub const HEADLESS: &str = "service.kubernetes.io/headless";
/// The value of [`MANAGED_BY`] on slices made from pods.
pub const CONTROLLER: &str = "endpointslice-controller.k8s.io";

/// What is known about a service.
pub struct Observed<'a> {
    /// The service.
    pub service: &'a Service,
    /// The pods that its selector picks.
    pub pods: &'a [Arc<CachedPod>],
    /// Finds a node.
    pub node: &'a dyn Fn(&str) -> Option<Arc<Node>>,
    /// Lists all nodes.
    pub nodes: &'a dyn Fn() -> Vec<Arc<Node>>,
    /// Its slices that this controller made.
    pub slices: &'a [Arc<EndpointSlice>],
}

/// What to do so that a service's slices match its endpoints.
pub fn plan(observed: &Observed<'_>) -> Vec<Action> {
    let service = observed.service;
    let mut groups = match members::selector(service) {
        Some(_) => members::groups(service, observed.pods, observed.node),
        None => Vec::new(),
    };
    hints::add(service, &mut groups, observed.nodes);
    pack(&template(service), &groups, observed.slices, MAX_ENDPOINTS)
}

fn template(service: &Service) -> Template {
    let meta = &service.metadata;
    let name = meta.name.clone().unwrap_or_default();
    Template {
        namespace: meta.namespace.clone().unwrap_or_default(),
        prefix: format!("{name}-"),
        labels: labels(service, &name),
        owner: OwnerReference {
            api_version: "v1".to_owned(),
            kind: "Service".to_owned(),
            name,
            uid: meta.uid.clone().unwrap_or_default(),
            controller: Some(true),
            block_owner_deletion: Some(true),
        },
    }
}

/// The service's own labels, and those by which slices are found.
fn labels(service: &Service, name: &str) -> BTreeMap<String, String> {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.remove(HEADLESS);
    if is_headless(service) {
        labels.insert(HEADLESS.to_owned(), String::new());
    }
    labels.insert(SERVICE_NAME.to_owned(), name.to_owned());
    labels.insert(MANAGED_BY.to_owned(), CONTROLLER.to_owned());
    labels
}

/// Whether a service has no address of its own.
pub(crate) fn is_headless(service: &Service) -> bool {
    let address = service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref());
    matches!(address, None | Some("" | "None"))
}
