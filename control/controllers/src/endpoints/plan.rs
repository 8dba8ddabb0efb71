//! What the Endpoints object of a service should be. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Node, Service};
use kube::api::ObjectMeta;
use sampan_client::CachedPod;

use crate::endpoint_slice::members::{self, is_member};
use crate::endpoint_slice::plan::{HEADLESS, is_headless};

/// At most so many addresses are listed; slices have them all.
const MAX_ADDRESSES: usize = 1000;
/// Says that there are more.
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
/// Says that the object is this controller's.
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const CONTROLLER: &str = "endpoint-controller";
/// On Endpoints that are a leader election's lock, not a service's.
const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";

/// What to do to a service's Endpoints.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Make them.
    Create(Box<Endpoints>),
    /// Replace them.
    Update(Box<Endpoints>),
    /// Delete them: the service was deleted.
    Delete,
}

/// What to do, given the service, the pods that its selector picks, and what is there.
pub fn plan(
    service: Option<&Service>,
    pods: &[Arc<CachedPod>],
    node: &dyn Fn(&str) -> Option<Arc<Node>>,
    held: Option<&Endpoints>,
) -> Option<Action> {
    let Some(service) = service else {
        return held.filter(|held| !is_lock(held)).map(|_| Action::Delete);
    };
    members::selector(service)?;
    let (subsets, truncated) = truncate(subsets(service, pods, node));
    let subsets = (!subsets.is_empty()).then_some(subsets);
    let labels = labels(service);
    let Some(held) = held else {
        let metadata = ObjectMeta {
            namespace: service.metadata.namespace.clone(),
            name: service.metadata.name.clone(),
            labels: Some(labels),
            annotations: annotations(None, truncated),
            ..ObjectMeta::default()
        };
        return Some(Action::Create(Box::new(Endpoints { metadata, subsets })));
    };
    let mut wanted = held.clone();
    wanted.metadata.labels = Some(labels);
    wanted.metadata.annotations = annotations(held.metadata.annotations.clone(), truncated);
    wanted.subsets = subsets;
    // An empty list and none are the same.
    let same = wanted.subsets.as_deref().unwrap_or_default() == held.subsets.as_deref().unwrap_or_default()
        && wanted.metadata == held.metadata;
    (!same).then(|| Action::Update(Box::new(wanted)))
}

/// Whether this controller made the object.
pub(crate) fn is_own(endpoints: &Endpoints) -> bool {
    let label = endpoints.metadata.labels.as_ref().and_then(|labels| labels.get(MANAGED_BY));
    label.is_some_and(|by| by == CONTROLLER)
}

fn is_lock(endpoints: &Endpoints) -> bool {
    endpoints.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(LEADER))
}

fn labels(service: &Service) -> BTreeMap<String, String> {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.remove(HEADLESS);
    if is_headless(service) {
        labels.insert(HEADLESS.to_owned(), String::new());
    }
    labels.insert(MANAGED_BY.to_owned(), CONTROLLER.to_owned());
    labels
}

fn annotations(held: Option<BTreeMap<String, String>>, truncated: bool) -> Option<BTreeMap<String, String>> {
    let mut annotations = held.unwrap_or_default();
    annotations.remove(OVER_CAPACITY);
    if truncated {
        annotations.insert(OVER_CAPACITY.to_owned(), "truncated".to_owned());
    }
    (!annotations.is_empty()).then_some(annotations)
}

/// The addresses, those with the same ports together, in a fixed order.
fn subsets(
    service: &Service,
    pods: &[Arc<CachedPod>],
    node: &dyn Fn(&str) -> Option<Arc<Node>>,
) -> Vec<EndpointSubset> {
    let family = members::families(service).first().copied().unwrap_or(members::IPV4);
    let mut subsets: Vec<EndpointSubset> = Vec::new();
    for pod in pods.iter().filter(|pod| is_listed(service, pod)) {
        let node = members::node_name(pod).and_then(node);
        let address = members::addresses(pod).into_iter().find(|a| members::address_type(a) == family);
        let (Some(address), Some(ports)) = (address, ports(service, pod)) else { continue };
        if !members::is_reachable(service, pod, node.as_deref()) {
            continue;
        }
        let address = EndpointAddress {
            ip: address.to_owned(),
            hostname: members::hostname(service, pod),
            node_name: members::node_name(pod).map(str::to_owned),
            target_ref: Some(members::reference(pod)),
        };
        let ports = (!ports.is_empty()).then_some(ports);
        let at = subsets.iter().position(|subset| subset.ports == ports).unwrap_or(subsets.len());
        if at == subsets.len() {
            subsets.push(EndpointSubset { ports, ..EndpointSubset::default() });
        }
        let Some(subset) = subsets.get_mut(at) else { continue };
        let ready = members::publishes_unready(service) || members::is_ready(pod);
        let list = if ready { &mut subset.addresses } else { &mut subset.not_ready_addresses };
        list.get_or_insert_default().push(address);
    }
    for subset in &mut subsets {
        for list in [&mut subset.addresses, &mut subset.not_ready_addresses] {
            list.iter_mut().for_each(|list| list.sort_by(|a, b| a.ip.cmp(&b.ip)));
        }
    }
    let numbers = |subset: &EndpointSubset| -> Vec<i32> {
        subset.ports.iter().flatten().map(|port| port.port).collect()
    };
    subsets.sort_by_key(numbers);
    subsets
}

/// Pods that are ending are not listed, unless the service wants all of them.
fn is_listed(service: &Service, pod: &CachedPod) -> bool {
    is_member(pod) && (pod.metadata.deletion_timestamp.is_none() || members::publishes_unready(service))
}

/// The ports on a pod; `None` where it has none of those that the service wants.
fn ports(service: &Service, pod: &CachedPod) -> Option<Vec<EndpointPort>> {
    let wanted = service.spec.as_ref().and_then(|spec| spec.ports.as_deref()).unwrap_or_default();
    let ports: Vec<EndpointPort> = wanted
        .iter()
        .filter_map(|port| {
            Some(EndpointPort {
                name: port.name.clone().filter(|name| !name.is_empty()),
                port: members::target_port(pod, port)?,
                protocol: Some(port.protocol.clone().unwrap_or_else(|| "TCP".to_owned())),
                app_protocol: port.app_protocol.clone(),
            })
        })
        .collect();
    let portless = wanted.is_empty() && is_headless(service);
    (!ports.is_empty() || portless).then_some(ports)
}

/// Leaves out what is too much, first those that are not ready; whether something was.
fn truncate(mut subsets: Vec<EndpointSubset>) -> (Vec<EndpointSubset>, bool) {
    let mut room = MAX_ADDRESSES;
    let mut truncated = false;
    let mut cut = |list: &mut Option<Vec<EndpointAddress>>| {
        let held = list.as_ref().map_or(0, Vec::len);
        truncated |= held > room;
        if let Some(list) = list {
            list.truncate(room);
        }
        if list.as_ref().is_some_and(Vec::is_empty) {
            *list = None;
        }
        room -= held.min(room);
    };
    subsets.iter_mut().for_each(|subset| cut(&mut subset.addresses));
    subsets.iter_mut().for_each(|subset| cut(&mut subset.not_ready_addresses));
    subsets.retain(|subset| subset.addresses.is_some() || subset.not_ready_addresses.is_some());
    (subsets, truncated)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn web() -> Service {
        serde_json::from_value(json!({
            "metadata": {"name": "web", "namespace": "ns", "uid": "s"},
            "spec": {"clusterIP": "10.43.0.9", "selector": {"app": "web"},
                "ports": [{"port": 80, "targetPort": 8080, "protocol": "TCP"}]},
        }))
        .unwrap()
    }

    fn pods(ready: impl IntoIterator<Item = bool>) -> Vec<Arc<CachedPod>> {
        let pod = |(number, ready): (usize, bool)| {
            let status = if ready { "True" } else { "False" };
            let pod = json!({
                "metadata": {"name": format!("p{number}"), "namespace": "ns", "uid": format!("u{number}")},
                "spec": {"nodeName": "n1", "containers": []},
                "status": {"podIP": format!("10.42.{}.{}", number / 200, number % 200),
                    "conditions": [{"type": "Ready", "status": status}]},
            });
            Arc::new(serde_json::from_value(pod).unwrap())
        };
        ready.into_iter().enumerate().map(pod).collect()
    }

    fn node(_: &str) -> Option<Arc<Node>> {
        Some(Arc::default())
    }

    fn made(service: &Service, pods: &[Arc<CachedPod>]) -> Endpoints {
        match plan(Some(service), pods, &node, None) {
            Some(Action::Create(made)) => *made,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn ready_pods_and_others_are_listed_apart() {
        let made = made(&web(), &pods([true, false]));
        let subsets = serde_json::to_value(&made.subsets).unwrap();
        assert_eq!(subsets[0]["addresses"][0]["ip"], "10.42.0.0");
        assert_eq!(subsets[0]["notReadyAddresses"][0]["ip"], "10.42.0.1");
        assert_eq!(subsets[0]["ports"], json!([{"port": 8080, "protocol": "TCP"}]));
        assert_eq!(plan(Some(&web()), &pods([true, false]), &node, Some(&made)), None);
        let changed = plan(Some(&web()), &pods([true, true]), &node, Some(&made));
        assert!(matches!(changed, Some(Action::Update(_))), "{changed:?}");
    }

    #[test]
    fn a_pod_that_is_ending_is_not_listed() {
        let mut pods = pods([true]);
        Arc::make_mut(&mut pods[0]).metadata.deletion_timestamp = Some(jiff::Timestamp::UNIX_EPOCH.into());
        assert_eq!(made(&web(), &pods).subsets, None);
        let mut all = web();
        all.spec.as_mut().unwrap().publish_not_ready_addresses = Some(true);
        assert!(made(&all, &pods).subsets.is_some());
    }

    #[test]
    fn a_thousand_addresses_are_listed_and_an_annotation_says_that_there_are_more() {
        let made = made(&web(), &pods((0..1100).map(|n| n % 2 == 0)));
        let subset = &made.subsets.as_ref().unwrap()[0];
        let count = |list: &Option<Vec<EndpointAddress>>| list.as_ref().map_or(0, Vec::len);
        assert_eq!((count(&subset.addresses), count(&subset.not_ready_addresses)), (550, 450));
        assert_eq!(made.metadata.annotations.unwrap()[OVER_CAPACITY], "truncated");
    }

    #[test]
    fn endpoints_go_with_their_service_but_locks_stay() {
        let mut held = made(&web(), &[]);
        assert_eq!(plan(None, &[], &node, Some(&held)), Some(Action::Delete));
        held.metadata.annotations = Some(BTreeMap::from([(LEADER.to_owned(), String::new())]));
        assert_eq!(plan(None, &[], &node, Some(&held)), None);
    }

    #[test]
    fn services_without_a_selector_have_endpoints_made_by_hand() {
        let mut service = web();
        service.spec.as_mut().unwrap().selector = None;
        assert_eq!(plan(Some(&service), &pods([true]), &node, None), None);
    }
}
