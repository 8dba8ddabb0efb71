//! What pods contribute to a service's endpoints: whether they belong there, their addresses, the
//! ports that the service's ports mean on them, and how ready they are.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Node, ObjectReference, Service, ServicePort};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use sampan_api::sites;
use sampan_client::{CachedPod, Reader};

use super::pack::Group;

const ZONE: &str = "topology.kubernetes.io/zone";
pub(crate) const IPV4: &str = "IPv4";
pub(crate) const IPV6: &str = "IPv6";

/// The labels by which a service picks its pods; `None` where its endpoints are written by hand.
pub(crate) fn selector(service: &Service) -> Option<&BTreeMap<String, String>> {
    let spec = service.spec.as_ref()?;
    let external = spec.type_.as_deref() == Some("ExternalName");
    spec.selector.as_ref().filter(|selector| !selector.is_empty() && !external)
}

/// Whether a selector picks these labels.
pub fn selects(selector: &BTreeMap<String, String>, labels: Option<&BTreeMap<String, String>>) -> bool {
    labels.is_some_and(|labels| selector.iter().all(|(key, value)| labels.get(key) == Some(value)))
}

/// Whether a pod may be among a service's endpoints at all: it has an address and has not ended.
pub(crate) fn is_member(pod: &CachedPod) -> bool {
    let ended = matches!(phase(pod), "Succeeded" | "Failed");
    !ended && !addresses(pod).is_empty()
}

fn phase(pod: &CachedPod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// A pod's addresses.
pub(crate) fn addresses(pod: &CachedPod) -> Vec<&str> {
    let Some(status) = &pod.status else { return Vec::new() };
    let all: Vec<&str> = status.pod_ips.iter().flatten().map(|held| held.ip.as_str()).collect();
    let all = if all.is_empty() { status.pod_ip.as_deref().into_iter().collect() } else { all };
    all.into_iter().filter(|address| !address.is_empty()).collect()
}

/// Whether a pod says that it can take requests.
pub(crate) fn is_ready(pod: &CachedPod) -> bool {
    let conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.into_iter().any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// `IPv4` or `IPv6`.
pub(crate) fn address_type(address: &str) -> &'static str {
    if address.contains(':') { IPV6 } else { IPV4 }
}

/// The families in which a service has endpoints.
pub(crate) fn families(service: &Service) -> Vec<&'static str> {
    let Some(spec) = &service.spec else { return vec![IPV4] };
    let named = spec.ip_families.iter().flatten();
    let named: Vec<_> = named.map(|family| if family == IPV6 { IPV6 } else { IPV4 }).collect();
    if named.is_empty() { vec![address_type(spec.cluster_ip.as_deref().unwrap_or_default())] } else { named }
}

/// The number that a service's port means on a pod; a named one may differ from pod to pod.
pub(crate) fn target_port(pod: &CachedPod, port: &ServicePort) -> Option<i32> {
    let name = match &port.target_port {
        None | Some(IntOrString::Int(0)) => return Some(port.port),
        Some(IntOrString::Int(number)) => return Some(*number),
        Some(IntOrString::String(name)) => name,
    };
    let protocol = port.protocol.as_deref().unwrap_or("TCP");
    let spec = pod.spec.as_ref()?;
    // Init containers that go on running beside the others serve as well.
    let stays = |container: &&Container| container.restart_policy.as_deref() == Some("Always");
    let beside = spec.init_containers.iter().flatten().filter(stays);
    spec.containers
        .iter()
        .chain(beside)
        .flat_map(|container| container.ports.iter().flatten())
        .find(|held| {
            held.name.as_deref() == Some(name) && held.protocol.as_deref().unwrap_or("TCP") == protocol
        })
        .map(|held| held.container_port)
}

/// The ports of a service as a pod has them; those that it has not are left out.
fn ports(service: &Service, pod: &CachedPod) -> Vec<EndpointPort> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports
        .filter_map(|port| {
            Some(EndpointPort {
                name: Some(port.name.clone().unwrap_or_default()),
                port: Some(target_port(pod, port)?),
                protocol: Some(port.protocol.clone().unwrap_or_else(|| "TCP".to_owned())),
                app_protocol: port.app_protocol.clone(),
            })
        })
        .collect()
}

/// The name under which a pod can be found below a service's name, if it asks for one.
pub(crate) fn hostname(service: &Service, pod: &CachedPod) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    let below = spec.subdomain.is_some() && spec.subdomain == service.metadata.name;
    spec.hostname.clone().filter(|name| below && !name.is_empty())
}

/// The pod, as endpoints refer to it.
pub(crate) fn reference(pod: &CachedPod) -> ObjectReference {
    ObjectReference {
        kind: Some("Pod".to_owned()),
        namespace: pod.metadata.namespace.clone(),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
        ..ObjectReference::default()
    }
}

/// The zone of a node. A site counts as a zone, whatever other zone its nodes name.
pub(crate) fn zone(node: &Node) -> Option<&String> {
    let labels = node.metadata.labels.as_ref()?;
    labels.get(sites::LABEL).filter(|site| !site.is_empty()).or_else(|| labels.get(ZONE))
}

/// The pods that a service's selector picks.
pub(crate) fn pods(service: &Service, all: &Reader<CachedPod>) -> Vec<Arc<CachedPod>> {
    let Some(selector) = selector(service) else { return Vec::new() };
    let mut pods = all.in_namespace(service.metadata.namespace.as_deref().unwrap_or_default());
    pods.retain(|pod| selects(selector, pod.metadata.labels.as_ref()));
    pods
}

fn endpoint(service: &Service, pod: &CachedPod, address: &str, node: Option<&Node>) -> Endpoint {
    let publish = publishes_unready(service);
    let (serving, terminating) = (is_ready(pod), pod.metadata.deletion_timestamp.is_some());
    Endpoint {
        addresses: vec![address.to_owned()],
        conditions: Some(EndpointConditions {
            ready: Some(publish || (serving && !terminating)),
            serving: Some(serving),
            terminating: Some(terminating),
        }),
        hostname: hostname(service, pod),
        node_name: node_name(pod).map(str::to_owned),
        target_ref: Some(reference(pod)),
        zone: node.and_then(zone).cloned(),
        ..Endpoint::default()
    }
}

/// The node that has a pod.
pub(crate) fn node_name(pod: &CachedPod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|name| !name.is_empty())
}

/// Whether a service wants its pods listed before they are ready.
pub(crate) fn publishes_unready(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.publish_not_ready_addresses).unwrap_or_default()
}

/// Whether a pod's node is known, so that the pod can be reached; a service that publishes pods that are
/// not ready includes those of unknown nodes, too.
pub(crate) fn is_reachable(service: &Service, pod: &CachedPod, node: Option<&Node>) -> bool {
    node.is_some() || node_name(pod).is_none() || publishes_unready(service)
}

/// The endpoints of a service, grouped by family and ports: at least one group a family.
pub(crate) fn groups(
    service: &Service,
    pods: &[Arc<CachedPod>],
    node: &dyn Fn(&str) -> Option<Arc<Node>>,
) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    let families = families(service);
    for pod in pods.iter().filter(|pod| is_member(pod)) {
        let node = node_name(pod).and_then(node);
        if !is_reachable(service, pod, node.as_deref()) {
            continue;
        }
        let ports = ports(service, pod);
        for family in &families {
            let Some(address) = addresses(pod).into_iter().find(|a| address_type(a) == *family) else {
                continue;
            };
            let endpoint = endpoint(service, pod, address, node.as_deref());
            match groups.iter_mut().find(|group| group.address_type == *family && group.ports == ports) {
                Some(group) => group.endpoints.push(endpoint),
                None => groups.push(Group {
                    address_type: family,
                    ports: ports.clone(),
                    endpoints: vec![endpoint],
                }),
            }
        }
    }
    for family in families {
        if !groups.iter().any(|group| group.address_type == family) {
            groups.push(Group { address_type: family, ports: Vec::new(), endpoints: Vec::new() });
        }
    }
    groups
}
