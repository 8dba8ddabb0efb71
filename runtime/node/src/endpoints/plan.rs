//! The endpoints that follow from the pods which this node and its neighbours state, by the decision of the servers'
//! EndpointSlice controller. Pure.

use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use sampan_client::CachedPod;
use sampan_controllers::endpoint_slice::{self, Action, Observed};
use sampan_network::overlay;
use sampan_network::service::{CachedService, PodSummary, StatedSlices};

/// The pods that each node states, by the node's name.
pub(super) type Statements = BTreeMap<String, Vec<Arc<PodSummary>>>;

/// The pods in a neighbour's note, without those that have an address which is not that node's: one outside its pod range,
/// unless it is the machine's own, which pods with `hostNetwork` have. `None` if the note cannot be read.
pub(super) fn read_note(note: &[u8], node: &overlay::Node, heard_at: IpAddr) -> Option<Vec<Arc<PodSummary>>> {
    let is_its_own = |address: &IpAddr| {
        node.range.contains(*address) || node.addresses.contains(address) || heard_at == *address
    };
    let pods: Vec<PodSummary> = serde_json::from_slice(note).ok()?;
    Some(pods.into_iter().filter(|pod| pod.addresses.iter().all(is_its_own)).map(Arc::new).collect())
}

/// The pods that are in only one of two states. A changed pod is returned twice.
pub(super) fn changed_pods<'a>(before: &'a Statements, now: &'a Statements) -> Vec<&'a PodSummary> {
    let mut changed = Vec::new();
    for (one, other) in [(before, now), (now, before)] {
        for (node, pods) in one {
            let others: HashSet<_> = other.get(node).into_iter().flatten().collect();
            changed.extend(pods.iter().filter(|pod| !others.contains(pod)).map(Arc::as_ref));
        }
    }
    changed
}

/// Tells which pods a Service selects.
pub(super) fn selection(service: &CachedService) -> impl Fn(&PodSummary) -> bool {
    let selector = service.selector();
    move |pod| {
        service.metadata.namespace.as_ref() == Some(&pod.namespace)
            && !selector.is_empty()
            && endpoint_slice::selects(&selector, Some(&pod.labels))
    }
}

/// The slices of a Service. `own_node` stands for the neighbours too: only its zone is read, and a site is one zone.
pub(super) fn slices(service: &CachedService, statements: &Statements, own_node: &Arc<Node>) -> StatedSlices {
    let selects = selection(service);
    let mut pods = Vec::new();
    for (node, stated) in statements {
        let selected = stated.iter().filter(|pod| selects(pod));
        pods.extend(selected.map(|pod| Arc::new(CachedPod::from(pod.to_pod(node)))));
    }
    if pods.is_empty() {
        return StatedSlices::default();
    }
    let actions = endpoint_slice::plan(&Observed {
        service: &service.to_service(),
        pods: &pods,
        node: &|_| Some(Arc::clone(own_node)),
        // Hints that depend on all nodes are taken from the servers' slices.
        nodes: &Vec::new,
        slices: &[],
    });
    let created = actions.into_iter().filter_map(|action| match action {
        Action::Create(slice) => Some(Arc::new((*slice).into())),
        Action::Update(_) | Action::Delete(_) => None,
    });
    StatedSlices { slices: created.collect(), is_shared: service.is_shared() }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Service;
    use sampan_network::service::{CachedSlice, NamedPort};
    use serde_json::{Value, from_value, json};

    use super::*;

    fn pod(name: &str, addresses: &[&str]) -> PodSummary {
        PodSummary {
            namespace: "shop".to_owned(),
            name: name.to_owned(),
            uid: name.to_owned(),
            labels: [("app".to_owned(), "till".to_owned())].into(),
            hostname: Some(name.to_owned()),
            subdomain: Some("till".to_owned()),
            ports: vec![NamedPort { name: "web".to_owned(), protocol: None, number: 8080 }],
            addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
            is_ready: true,
            is_terminating: false,
        }
    }

    /// What the servers compute from whole objects.
    fn at_the_servers(service: &Service, node: &Arc<Node>) -> Vec<Arc<CachedSlice>> {
        let whole = |name: &str, number: u8, ready: &str, deleted: Value| {
            let object = json!({
                "metadata": {"namespace": "shop", "name": name, "uid": name, "deletionTimestamp": deleted},
                "spec": {"nodeName": "own", "hostname": name, "subdomain": "till",
                    "containers": [{"name": "c", "ports": [{"name": "web", "containerPort": 8080}]}]},
                "status": {"podIPs": [{"ip": format!("10.42.0.{number}")}, {"ip": format!("fd42::{number}")}],
                    "conditions": [{"type": "Ready", "status": ready}]},
            });
            Arc::new(from_value(object).unwrap())
        };
        let pods = [
            whole("ready", 1, "True", Value::Null),
            whole("unready", 2, "False", Value::Null),
            whole("ending", 3, "True", json!("2026-01-01T00:00:00Z")),
        ];
        let node = &|_: &str| Some(Arc::clone(node));
        let actions =
            endpoint_slice::plan(&Observed { service, pods: &pods, node, nodes: &Vec::new, slices: &[] });
        let slice = |action| match action {
            Action::Create(slice) => Arc::new(CachedSlice::from(*slice)),
            other => panic!("{other:?}"),
        };
        actions.into_iter().map(slice).collect()
    }

    #[test]
    fn a_node_computes_the_same_endpoints_as_the_servers() {
        let node: Arc<Node> =
            Arc::new(from_value(json!({"metadata": {"labels": {"sampan.dev/site": "a"}}})).unwrap());
        let pods = [
            pod("ready", &["10.42.0.1", "fd42::1"]),
            PodSummary { is_ready: false, ..pod("unready", &["10.42.0.2", "fd42::2"]) },
            PodSummary { is_terminating: true, ..pod("ending", &["10.42.0.3", "fd42::3"]) },
            PodSummary { namespace: "office".to_owned(), ..pod("foreign", &["10.42.0.4"]) },
            PodSummary { labels: BTreeMap::new(), ..pod("unselected", &["10.42.0.5"]) },
        ];
        let statements = [("own".to_owned(), pods.map(Arc::new).into())].into();
        let auto = json!({"service.kubernetes.io/topology-mode": "Auto"});
        for (fields, annotations, count) in [
            (json!({}), json!({}), 1),
            (
                json!({"ports": [{"name": "a", "port": 80, "targetPort": "web"}, {"name": "b", "port": 53, "protocol": "UDP"}]}),
                json!({}),
                1,
            ),
            (
                json!({"clusterIP": "None", "publishNotReadyAddresses": true, "ipFamilies": ["IPv6"]}),
                json!({}),
                1,
            ),
            (json!({"ipFamilies": ["IPv4", "IPv6"], "trafficDistribution": "PreferSameNode"}), json!({}), 2),
            (json!({"trafficDistribution": "PreferSameNode"}), auto, 1),
            (json!({"selector": null}), json!({}), 0),
            (json!({"type": "ExternalName"}), json!({}), 0),
        ] {
            let mut spec = json!({"clusterIP": "10.43.0.7", "selector": {"app": "till"}, "ports": [{"port": 80, "targetPort": 81}]});
            spec.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
            let metadata = json!({"namespace": "shop", "name": "till", "annotations": annotations});
            let service: Service = from_value(json!({"metadata": metadata, "spec": spec})).unwrap();
            let stated = slices(&service.clone().into(), &statements, &node).slices;
            assert_eq!(stated.len(), count, "{fields}");
            assert_eq!(format!("{stated:?}"), format!("{:?}", at_the_servers(&service, &node)), "{fields}");
        }
    }

    #[test]
    fn a_neighbour_states_only_its_own_addresses() {
        let node = overlay::Node {
            name: "near".to_owned(),
            range: "10.42.1.0/24".parse().unwrap(),
            addresses: vec![[192, 0, 2, 3].into()],
            machine: None,
            is_routed: true,
        };
        let note = serde_json::to_vec(&[
            pod("own", &["10.42.1.2"]),
            pod("stolen", &["10.42.0.2"]),
            pod("half", &["10.42.1.3", "fd42::3"]),
            pod("host", &["192.0.2.3"]),
            pod("moved", &["192.0.2.4"]),
            pod("router", &["192.0.2.1"]),
        ]);
        let pods = read_note(&note.unwrap(), &node, [192, 0, 2, 4].into()).unwrap();
        assert_eq!(pods.iter().map(|pod| pod.name.as_str()).collect::<Vec<_>>(), ["own", "host", "moved"]);
        assert_eq!(read_note(b"[{}]", &node, [192, 0, 2, 4].into()), None);
    }

    #[test]
    fn a_pod_counts_as_changed_with_its_old_and_its_new_labels() {
        let (same, old) = (pod("same", &[]), pod("relabelled", &[]));
        let new = PodSummary { labels: BTreeMap::new(), ..old.clone() };
        let state = |pod: &PodSummary| {
            [("own".to_owned(), vec![Arc::new(same.clone()), Arc::new(pod.clone())])].into()
        };
        assert_eq!(changed_pods(&state(&old), &state(&new)), [&old, &new]);
    }
}
