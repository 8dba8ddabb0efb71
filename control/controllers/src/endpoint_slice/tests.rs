use std::sync::Arc;

use k8s_openapi::api::core::v1::{Endpoints, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use sampan_client::CachedPod;
use serde_json::{Value, json};

use super::pack::Action;
use super::plan::{Observed, plan};
use super::{members, mirror};

fn service(spec: Value) -> Service {
    serde_json::from_value(json!({
        "metadata": {"name": "web", "namespace": "ns", "uid": "s", "labels": {"app": "web"}}, "spec": spec,
    }))
    .unwrap()
}

fn web() -> Service {
    service(json!({"clusterIP": "10.43.0.9", "selector": {"app": "web"},
        "ports": [{"name": "http", "port": 80, "targetPort": "web", "protocol": "TCP"}]}))
}

fn pod(number: usize, ready: bool) -> Value {
    json!({
        "metadata": {"name": format!("p{number:03}"), "namespace": "ns", "uid": format!("u{number}"),
            "labels": {"app": "web"}},
        "spec": {"nodeName": "n1", "containers": [{"name": "c", "ports":
            [{"name": "web", "containerPort": 8080, "protocol": "TCP"}]}]},
        "status": {"phase": "Running", "podIP": format!("10.42.{}.{}", number / 200, number % 200 + 1),
            "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}]},
    })
}

fn pods(all: impl IntoIterator<Item = Value>) -> Vec<Arc<CachedPod>> {
    all.into_iter().map(|pod| Arc::new(serde_json::from_value(pod).unwrap())).collect()
}

fn node(name: &str) -> Option<Arc<Node>> {
    (name == "n1").then(|| {
        let labels = json!({"topology.kubernetes.io/zone": "z1"});
        Arc::new(serde_json::from_value(json!({"metadata": {"name": name, "labels": labels}})).unwrap())
    })
}

/// The slices after one more look, and what was done.
fn step(
    service: &Service,
    pods: &[Arc<CachedPod>],
    slices: &[Arc<EndpointSlice>],
) -> (Vec<Arc<EndpointSlice>>, Vec<Action>) {
    let actions = plan(&Observed { service, pods, node: &node, nodes: &Vec::new, slices });
    (apply(slices, &actions), actions)
}

fn apply(slices: &[Arc<EndpointSlice>], actions: &[Action]) -> Vec<Arc<EndpointSlice>> {
    let mut after = slices.to_vec();
    for action in actions {
        match action {
            Action::Create(slice) => {
                let mut slice = (**slice).clone();
                let prefix = slice.metadata.generate_name.clone().unwrap();
                slice.metadata.name = Some(format!("{prefix}{}", after.len()));
                after.push(Arc::new(slice));
            }
            Action::Update(slice) => {
                let held = after.iter_mut().find(|held| held.metadata.name == slice.metadata.name).unwrap();
                *held = Arc::new((**slice).clone());
            }
            Action::Delete(name) => after.retain(|held| held.metadata.name.as_ref() != Some(name)),
        }
    }
    after
}

fn sizes(slices: &[Arc<EndpointSlice>]) -> Vec<usize> {
    let mut sizes: Vec<usize> = slices.iter().map(|slice| slice.endpoints.len()).collect();
    sizes.sort_unstable();
    sizes
}

#[test]
fn conditions_say_what_a_pod_can_do() {
    let ending = |mut pod: Value| {
        pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        pod
    };
    // ready, serving, terminating
    for (pod, publish, expected) in [
        (pod(1, true), false, [true, true, false]),
        (pod(1, false), false, [false, false, false]),
        (ending(pod(1, true)), false, [false, true, true]),
        (ending(pod(1, false)), false, [false, false, true]),
        (pod(1, false), true, [true, false, false]),
        (ending(pod(1, true)), true, [true, true, true]),
    ] {
        let mut service = web();
        service.spec.as_mut().unwrap().publish_not_ready_addresses = Some(publish);
        let (slices, _) = step(&service, &pods([pod.clone()]), &[]);
        let found = slices[0].endpoints[0].conditions.clone().unwrap();
        assert_eq!([found.ready, found.serving, found.terminating], expected.map(Some), "{pod}");
    }
}

#[test]
fn an_endpoint_names_its_pod_node_zone_and_port() {
    let (slices, _) = step(&web(), &pods([pod(1, true)]), &[]);
    let slice = serde_json::to_value(&*slices[0]).unwrap();
    assert_eq!(
        slice["metadata"]["labels"],
        json!({"app": "web", "kubernetes.io/service-name": "web",
            "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io"})
    );
    assert_eq!(slice["metadata"]["ownerReferences"][0]["uid"], "s");
    assert_eq!(slice["ports"], json!([{"name": "http", "port": 8080, "protocol": "TCP"}]));
    let endpoint = &slice["endpoints"][0];
    assert_eq!(endpoint["addresses"], json!(["10.42.0.2"]));
    assert_eq!((&endpoint["nodeName"], &endpoint["zone"]), (&json!("n1"), &json!("z1")));
    assert_eq!(endpoint["targetRef"], json!({"kind": "Pod", "namespace": "ns", "name": "p001", "uid": "u1"}));
}

#[test]
fn pods_that_cannot_be_reached_are_left_out() {
    let with = |path: &str, value: Value| {
        let mut pod = pod(1, true);
        *pod.pointer_mut(path).unwrap() = value;
        pod
    };
    for (pod, publish, listed) in [
        (with("/status/phase", json!("Succeeded")), false, 0),
        (with("/status/phase", json!("Failed")), true, 0),
        (with("/status/podIP", json!(null)), false, 0),
        (with("/spec/nodeName", json!("gone")), false, 0),
        (with("/spec/nodeName", json!("gone")), true, 1),
        (with("/status/podIP", json!("fd00::1")), false, 0),
    ] {
        let mut service = web();
        service.spec.as_mut().unwrap().publish_not_ready_addresses = Some(publish);
        let (slices, _) = step(&service, &pods([pod.clone()]), &[]);
        assert_eq!(sizes(&slices), [listed], "{pod}");
    }
}

#[test]
fn a_named_port_may_be_another_number_on_every_pod() {
    let mut other = pod(2, true);
    other["spec"]["containers"][0]["ports"][0]["containerPort"] = json!(9090);
    let mut without = pod(3, true);
    without["spec"]["containers"][0]["ports"][0]["name"] = json!("else");
    let (slices, _) = step(&web(), &pods([pod(1, true), other, without]), &[]);
    let mut ports: Vec<Option<i32>> =
        slices.iter().map(|slice| slice.ports.as_ref().unwrap().first().and_then(|port| port.port)).collect();
    ports.sort_unstable();
    assert_eq!(ports, [None, Some(8080), Some(9090)]);
}

#[test]
fn a_service_without_pods_has_one_empty_slice_which_is_used_later() {
    let (slices, actions) = step(&web(), &[], &[]);
    assert!(matches!(&actions[..], [Action::Create(slice)] if slice.endpoints.is_empty()));
    let (slices, actions) = step(&web(), &pods([pod(1, true)]), &slices);
    assert!(matches!(&actions[..], [Action::Update(_)]), "{actions:?}");
    assert_eq!(sizes(&slices), [1]);
    let (slices, actions) = step(&web(), &[], &slices);
    assert!(matches!(&actions[..], [Action::Update(_)]), "{actions:?}");
    assert_eq!(step(&web(), &[], &slices).1, []);
}

#[test]
fn slices_are_filled_without_needless_changes() {
    let all: Vec<Value> = (0..250).map(|n| pod(n, true)).collect();
    let (slices, actions) = step(&web(), &pods(all.clone()), &[]);
    assert_eq!((sizes(&slices), actions.len()), (vec![50, 100, 100], 3));
    assert_eq!(step(&web(), &pods(all.clone()), &slices).1, []);

    // A pod whose readiness changes affects its own slice alone.
    let mut changed = all.clone();
    changed[7] = pod(7, false);
    assert_eq!(step(&web(), &pods(changed), &slices).1.len(), 1);

    // New ones go where there is room.
    let more: Vec<Value> = (0..260).map(|n| pod(n, true)).collect();
    let (more_slices, actions) = step(&web(), &pods(more), &slices);
    assert_eq!((sizes(&more_slices), actions.len()), (vec![60, 100, 100], 1));

    // Replacements take the place of those that went.
    let replaced: Vec<Value> = (1..251).map(|n| pod(n, true)).collect();
    let (replaced_slices, actions) = step(&web(), &pods(replaced), &slices);
    assert_eq!((sizes(&replaced_slices), actions.len()), (vec![50, 100, 100], 1));

    let (last, actions) = step(&web(), &pods(all[..1].to_vec()), &slices);
    assert_eq!((sizes(&last), actions.len()), (vec![1], 3));
}

#[test]
fn slices_of_an_earlier_service_of_that_name_go() {
    let (slices, _) = step(&web(), &pods([pod(1, true)]), &[]);
    let mut again = web();
    again.metadata.uid = Some("other".into());
    let (_, actions) = step(&again, &pods([pod(1, true)]), &slices);
    assert!(matches!(&actions[..], [Action::Create(_), Action::Delete(_)]), "{actions:?}");
}

#[test]
fn headless_services_say_so_and_may_have_no_ports() {
    let service = service(json!({"clusterIP": "None", "selector": {"app": "web"}}));
    let mut named = pod(1, true);
    named["spec"]["hostname"] = json!("first");
    named["spec"]["subdomain"] = json!("web");
    let (slices, _) = step(&service, &pods([named]), &[]);
    assert_eq!(slices[0].metadata.labels.as_ref().unwrap()["service.kubernetes.io/headless"], "");
    assert_eq!(slices[0].endpoints[0].hostname.as_deref(), Some("first"));
    assert_eq!(slices[0].ports.as_deref(), Some(&[][..]));
}

#[test]
fn both_families_have_slices_of_their_own() {
    let service = service(json!({"clusterIP": "10.43.0.9", "ipFamilies": ["IPv4", "IPv6"],
        "selector": {"app": "web"}, "ports": [{"port": 80}]}));
    let mut pod = pod(1, true);
    pod["status"]["podIPs"] = json!([{"ip": "10.42.0.2"}, {"ip": "fd00::2"}]);
    let (slices, _) = step(&service, &pods([pod]), &[]);
    let found: Vec<_> = slices.iter().map(|s| (&*s.address_type, &*s.endpoints[0].addresses[0])).collect();
    assert_eq!(found, [("IPv4", "10.42.0.2"), ("IPv6", "fd00::2")]);
}

#[test]
fn services_without_a_selector_are_left_to_others() {
    for spec in
        [json!({"clusterIP": "10.43.0.9"}), json!({"type": "ExternalName", "selector": {"app": "web"}})]
    {
        assert!(members::selector(&service(spec)).is_none());
    }
    let (slices, _) = step(&web(), &pods([pod(1, true)]), &[]);
    let (left, _) = step(&service(json!({"clusterIP": "10.43.0.9"})), &[], &slices);
    assert_eq!(sizes(&left), [0usize; 0]);
}

#[test]
fn endpoints_made_by_hand_are_mirrored() {
    let endpoints = |labels: Value| -> Endpoints {
        serde_json::from_value(json!({
            "metadata": {"name": "web", "namespace": "ns", "uid": "e", "labels": labels},
            "subsets": [{"addresses": [{"ip": "192.0.2.1"}], "notReadyAddresses": [{"ip": "192.0.2.2"}],
                "ports": [{"name": "http", "port": 80, "protocol": "TCP"}]}],
        }))
        .unwrap()
    };
    let by_hand = service(json!({"clusterIP": "10.43.0.9", "ports": [{"port": 80}]}));
    let actions = mirror::plan(Some(&by_hand), Some(&endpoints(json!({}))), &[]);
    let slices = apply(&[], &actions);
    let ready: Vec<_> =
        slices[0].endpoints.iter().map(|e| e.conditions.as_ref().and_then(|c| c.ready)).collect();
    assert_eq!((slices.len(), ready), (1, vec![Some(true), Some(false)]));
    assert_eq!(mirror::plan(Some(&by_hand), Some(&endpoints(json!({}))), &slices), []);

    let skipped = endpoints(json!({"endpointslice.kubernetes.io/skip-mirror": "true"}));
    for (service, endpoints) in [
        (Some(&by_hand), Some(&skipped)),
        (Some(&by_hand), None),
        (None, Some(&endpoints(json!({})))),
        (Some(&web()), Some(&endpoints(json!({})))),
    ] {
        assert!(matches!(mirror::plan(service, endpoints, &slices)[..], [Action::Delete(_)]));
        assert_eq!(mirror::plan(service, endpoints, &[]), []);
    }
}
