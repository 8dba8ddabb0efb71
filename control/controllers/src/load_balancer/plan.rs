//! Where services of type `LoadBalancer` and ingresses are reached: at the addresses of the nodes. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{LoadBalancerIngress, LoadBalancerStatus, Node, Service, ServiceStatus};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{
    Ingress, IngressClass, IngressLoadBalancerIngress, IngressLoadBalancerStatus, IngressStatus,
};
use sampan_api::ingress::{CLASS_ANNOTATION, Class, is_served};

use crate::endpoint_slice::members;

/// A node with this label takes nothing from outside.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Whether a node takes nothing from outside.
pub(super) fn is_excluded(node: &Node) -> bool {
    node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(EXCLUDED))
}

/// The addresses at which a node is reached from outside; none where it is excluded. External addresses
/// come before the node's own.
pub(super) fn addresses(node: &Node) -> Vec<String> {
    if is_excluded(node) {
        return Vec::new();
    }
    let Some(status) = &node.status else { return Vec::new() };
    let mut conditions = status.conditions.iter().flatten();
    if !conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True") {
        return Vec::new();
    }
    let of_type = |kind: &str| -> Vec<String> {
        let all = status.addresses.iter().flatten();
        all.filter(|address| address.type_ == kind).map(|address| address.address.clone()).collect()
    };
    let outside = of_type("ExternalIP");
    if outside.is_empty() { of_type("InternalIP") } else { outside }
}

/// Whether the nodes are a service's load balancer. One with a class is another program's.
pub(super) fn is_balanced(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    spec.is_some_and(|spec| {
        spec.type_.as_deref() == Some("LoadBalancer") && spec.load_balancer_class.is_none()
    }) && service.metadata.deletion_timestamp.is_none()
}

/// The status that a service is to have, if it has another. With `externalTrafficPolicy: Local` only nodes with
/// endpoints take connections.
pub(super) fn service(
    service: &Service,
    nodes: &[Arc<Node>],
    slices: &[Arc<EndpointSlice>],
) -> Option<ServiceStatus> {
    if !is_balanced(service) {
        return None;
    }
    let with_endpoints = nodes_with_endpoints(service, slices);
    let takes = |node: &Node| {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        with_endpoints.as_ref().is_none_or(|names| names.contains(name))
    };
    let mut all = all_addresses(nodes.iter().map(|node| &**node).filter(|node| takes(node)));
    let families = members::families(service);
    let fits = |address: &String| families.contains(&members::address_type(address));
    // Nodes without an address of the service's families serve it at those that they have.
    if all.iter().any(fits) {
        all.retain(fits);
    }
    status(service, all)
}

/// The nodes that accept a service's connections: with `externalTrafficPolicy: Local`, those with ready endpoints.
/// `None`: all nodes.
pub(super) fn nodes_with_endpoints<'a>(
    service: &Service,
    slices: &'a [Arc<EndpointSlice>],
) -> Option<BTreeSet<&'a str>> {
    let policy = service.spec.as_ref().and_then(|spec| spec.external_traffic_policy.as_deref());
    (policy == Some("Local")).then(|| {
        let endpoints = slices.iter().flat_map(|slice| &slice.endpoints);
        let ready = endpoints.filter(|endpoint| {
            endpoint.conditions.as_ref().and_then(|conditions| conditions.ready).unwrap_or(true)
        });
        ready.filter_map(|endpoint| endpoint.node_name.as_deref()).collect()
    })
}

/// The status of a service with these addresses; `None` if the service has this status already.
pub(super) fn status(service: &Service, wanted: BTreeSet<String>) -> Option<ServiceStatus> {
    let held = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let held = held.and_then(|balancer| balancer.ingress.as_deref()).unwrap_or_default();
    if held.iter().filter_map(|point| point.ip.as_ref()).eq(&wanted) {
        return None;
    }
    let point =
        |ip| LoadBalancerIngress { ip: Some(ip), ip_mode: Some("VIP".to_owned()), ..Default::default() };
    let ingress = Some(wanted.into_iter().map(point).collect());
    Some(ServiceStatus { load_balancer: Some(LoadBalancerStatus { ingress }), ..Default::default() })
}

/// The same for an ingress.
pub(super) fn ingress(
    ingress: &Ingress,
    classes: &[Arc<IngressClass>],
    nodes: &[Arc<Node>],
) -> Option<IngressStatus> {
    let classes: Vec<Class> = classes.iter().map(|class| view(class)).collect();
    let field = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_ref());
    let annotation = || ingress.metadata.annotations.as_ref()?.get(CLASS_ANNOTATION);
    if !is_served(field.or_else(annotation).map(String::as_str), &classes) {
        return None;
    }
    let wanted = all_addresses(nodes.iter().map(|node| &**node));
    let held = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let held = held.and_then(|balancer| balancer.ingress.as_deref()).unwrap_or_default();
    if held.iter().filter_map(|point| point.ip.as_ref()).eq(&wanted) {
        return None;
    }
    let point = |ip| IngressLoadBalancerIngress { ip: Some(ip), ..Default::default() };
    let ingress = Some(wanted.into_iter().map(point).collect());
    Some(IngressStatus { load_balancer: Some(IngressLoadBalancerStatus { ingress }) })
}

fn all_addresses<'a>(nodes: impl Iterator<Item = &'a Node>) -> BTreeSet<String> {
    nodes.flat_map(addresses).collect()
}

/// The parts of a class that decide which ingresses are served.
pub(super) fn view(class: &IngressClass) -> Class {
    let (meta, spec) = (&class.metadata, class.spec.as_ref());
    let controller = spec.and_then(|spec| spec.controller.as_deref());
    Class::new(meta.name.as_deref(), meta.annotations.as_ref(), controller)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn node(name: &str, ready: &str, addresses: &[(&str, &str)]) -> Arc<Node> {
        let addresses: Vec<Value> =
            addresses.iter().map(|(kind, address)| json!({"type": kind, "address": address})).collect();
        let status = json!({"conditions": [{"type": "Ready", "status": ready}], "addresses": addresses});
        Arc::new(serde_json::from_value(json!({"metadata": {"name": name}, "status": status})).unwrap())
    }

    fn balanced(spec: Value) -> Service {
        let mut object = json!({"spec": {"type": "LoadBalancer"}});
        for (name, value) in spec.as_object().unwrap() {
            object["spec"][name] = value.clone();
        }
        serde_json::from_value(object).unwrap()
    }

    fn nodes() -> Vec<Arc<Node>> {
        vec![
            node("b", "True", &[("InternalIP", "192.0.2.2"), ("Hostname", "b")]),
            node("a", "True", &[("InternalIP", "10.0.0.1"), ("ExternalIP", "192.0.2.1")]),
            node("c", "Unknown", &[("InternalIP", "192.0.2.3")]),
        ]
    }

    fn addresses_of(status: &ServiceStatus) -> Vec<&str> {
        let points = status.load_balancer.as_ref().unwrap().ingress.as_ref().unwrap();
        points.iter().map(|point| point.ip.as_deref().unwrap()).collect()
    }

    #[test]
    fn a_service_is_reached_at_the_nodes_that_are_ready() {
        let mut web = balanced(json!({}));
        let status = service(&web, &nodes(), &[]).unwrap();
        assert_eq!(addresses_of(&status), ["192.0.2.1", "192.0.2.2"]);
        web.status = Some(status);
        assert_eq!(service(&web, &nodes(), &[]), None);
        assert_eq!(addresses_of(&service(&web, &nodes()[..1], &[]).unwrap()), ["192.0.2.2"]);
        assert_eq!(service(&balanced(json!({"loadBalancerClass": "a.b/c"})), &nodes(), &[]), None);
        assert_eq!(service(&balanced(json!({"type": "NodePort"})), &nodes(), &[]), None);
    }

    #[test]
    fn a_local_policy_names_nodes_with_endpoints_only() {
        let endpoint = |node: &str, ready: bool| json!({"addresses": ["10.42.0.9"], "nodeName": node, "conditions": {"ready": ready}});
        let slice = json!({"addressType": "IPv4", "endpoints": [endpoint("a", false), endpoint("b", true)]});
        let web = balanced(json!({"externalTrafficPolicy": "Local"}));
        let status = service(&web, &nodes(), &[Arc::new(serde_json::from_value(slice).unwrap())]).unwrap();
        assert_eq!(addresses_of(&status), ["192.0.2.2"]);
    }

    #[test]
    fn ingresses_of_others_are_left_alone() {
        let of = |class: &str| -> Ingress {
            serde_json::from_value(json!({"spec": {"ingressClassName": class}})).unwrap()
        };
        let status = ingress(&of("sampan"), &[], &nodes()).unwrap();
        assert_eq!(status.load_balancer.unwrap().ingress.unwrap().len(), 2);
        assert_eq!(ingress(&of("nginx"), &[], &nodes()), None);
    }
}
