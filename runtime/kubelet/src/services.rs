//! The services as the node's pods see them: their environment variables, and whether an ending pod
//! is still one of their endpoints.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, Service};
use sampan_client::Reader;
use sampan_network::service::{CachedEndpoint, CachedService, CachedSlice, PodSummary, Slices};
use tokio::sync::watch;

use crate::pod::spec;
use crate::pod::state::EndpointState;

/// The service of the API server. Every pod gets its variables.
const API: (&str, &str) = ("default", "kubernetes");
/// How long a container's start waits at most until the node has read the cluster's services.
const SERVICES_TIMEOUT: Duration = Duration::from_secs(5);

/// The node's pods that have an address and have not ended, by their UIDs.
pub type OwnPods = watch::Sender<BTreeMap<String, Arc<PodSummary>>>;

/// The node's view of services. Without readers, only the API server's own service is known.
#[derive(Clone, Debug, Default)]
pub struct Services {
    /// All services.
    pub services: Option<Reader<CachedService>>,
    /// Their endpoints as the servers have them, and so as distant nodes use them.
    pub slices: Option<Reader<CachedSlice>>,
    /// Their endpoints as this node uses them.
    pub own_slices: Option<Slices>,
    /// Where the kubelet publishes its pods, from which the node computes their endpoints.
    pub own_pods: OwnPods,
}

impl Services {
    /// The variables for a pod's containers; `api` is the API server's address if its service does not exist.
    pub async fn variables(&self, pod: &Pod, api: Option<&(String, u16)>) -> Vec<(String, String)> {
        let mut wanted = BTreeMap::new();
        if let Some((host, port)) = api {
            wanted.insert(API.1.to_owned(), Arc::new(api_service(host, *port)));
        }
        if let Some(services) = &self.services {
            if tokio::time::timeout(SERVICES_TIMEOUT, services.synced()).await.is_err() {
                tracing::warn!(
                    pod = spec::format(pod),
                    "a pod is started before the node has read the cluster's services"
                );
            }
            let links = spec::spec(pod).and_then(|spec| spec.enable_service_links).unwrap_or(true);
            let of_pod = services.list_where(|service| is_for(service, spec::namespace(pod), links));
            for service in of_pod {
                let name = service.metadata.name.clone().unwrap_or_default();
                // A service with the same name in the pod's namespace does not replace the API server's.
                if name != API.1 || service.metadata.namespace.as_deref() == Some(API.0) {
                    wanted.insert(name, service);
                }
            }
        }
        wanted.iter().flat_map(|(name, service)| variables(name, service)).collect()
    }

    /// Whether a pod is an endpoint of a service, at the servers or on this node.
    pub fn endpoint_state(&self, pod: &Pod) -> EndpointState {
        let (namespace, uid) = (spec::namespace(pod), spec::uid(pod));
        let mut slices =
            self.slices.as_ref().map(|slices| slices.in_namespace(namespace)).unwrap_or_default();
        slices.extend(self.own_slices.iter().flat_map(|slices| slices.in_namespace(namespace)));
        let endpoints = slices.iter().flat_map(|slice| &slice.endpoints).filter(|one| is_of(one, uid));
        let states: Vec<EndpointState> = endpoints.map(endpoint_condition).collect();
        let mut by_precedence = [EndpointState::Ready, EndpointState::Terminating].into_iter();
        by_precedence.find(|state| states.contains(state)).unwrap_or(EndpointState::Absent)
    }
}

fn is_of(endpoint: &CachedEndpoint, uid: &str) -> bool {
    endpoint.uid.as_deref() == Some(uid)
}

fn endpoint_condition(endpoint: &CachedEndpoint) -> EndpointState {
    match endpoint.terminating {
        true if endpoint.ready || endpoint.serving => EndpointState::Terminating,
        false if endpoint.ready => EndpointState::Ready,
        _ => EndpointState::Absent,
    }
}

fn is_for(service: &CachedService, namespace: &str, links: bool) -> bool {
    let of = service.metadata.namespace.as_deref().unwrap_or_default();
    let is_api = (of, service.metadata.name.as_deref().unwrap_or_default()) == API;
    !service.addresses.is_empty() && (is_api || (links && of == namespace))
}

fn api_service(host: &str, port: u16) -> CachedService {
    use k8s_openapi::api::core::v1::{ServicePort, ServiceSpec};
    let port = ServicePort { name: Some("https".into()), port: port.into(), ..Default::default() };
    let spec = ServiceSpec { cluster_ip: Some(host.into()), ports: Some(vec![port]), ..Default::default() };
    Service { spec: Some(spec), ..Default::default() }.into()
}

/// The variables of one service, in Docker's and in Kubernetes' form.
fn variables(name: &str, service: &CachedService) -> Vec<(String, String)> {
    let shout = |text: &str| text.replace('-', "_").to_ascii_uppercase();
    let (prefix, Some(host)) = (shout(name), service.addresses.first()) else { return Vec::new() };
    let ports = service.ports.iter();
    let bracketed = if host.is_ipv6() { format!("[{host}]") } else { host.to_string() };
    let mut all = vec![(format!("{prefix}_SERVICE_HOST"), host.to_string())];
    for (index, port) in ports.clone().enumerate() {
        if index == 0 {
            all.push((format!("{prefix}_SERVICE_PORT"), port.number.to_string()));
        }
        if !port.name.is_empty() {
            all.push((format!("{prefix}_SERVICE_PORT_{}", shout(&port.name)), port.number.to_string()));
        }
    }
    for (index, port) in ports.enumerate() {
        let protocol = port.protocol;
        let url = format!("{}://{bracketed}:{}", protocol.to_ascii_lowercase(), port.number);
        if index == 0 {
            all.push((format!("{prefix}_PORT"), url.clone()));
        }
        let link = format!("{prefix}_PORT_{}_{}", port.number, protocol.to_ascii_uppercase());
        all.push((format!("{link}_PROTO"), protocol.to_ascii_lowercase()));
        all.push((format!("{link}_PORT"), port.number.to_string()));
        all.push((format!("{link}_ADDR"), host.to_string()));
        all.push((link, url));
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn service(value: Value) -> CachedService {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn a_service_has_the_variables_that_programs_look_for() {
        let web = service(json!({ "spec": { "clusterIP": "10.43.0.9", "ports": [
            { "name": "http", "port": 80 }, { "name": "dns-udp", "port": 53, "protocol": "UDP" }
        ] } }));
        let all: Vec<String> =
            variables("my-web", &web).into_iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(
            all,
            [
                "MY_WEB_SERVICE_HOST=10.43.0.9",
                "MY_WEB_SERVICE_PORT=80",
                "MY_WEB_SERVICE_PORT_HTTP=80",
                "MY_WEB_SERVICE_PORT_DNS_UDP=53",
                "MY_WEB_PORT=tcp://10.43.0.9:80",
                "MY_WEB_PORT_80_TCP_PROTO=tcp",
                "MY_WEB_PORT_80_TCP_PORT=80",
                "MY_WEB_PORT_80_TCP_ADDR=10.43.0.9",
                "MY_WEB_PORT_80_TCP=tcp://10.43.0.9:80",
                "MY_WEB_PORT_53_UDP_PROTO=udp",
                "MY_WEB_PORT_53_UDP_PORT=53",
                "MY_WEB_PORT_53_UDP_ADDR=10.43.0.9",
                "MY_WEB_PORT_53_UDP=udp://10.43.0.9:53",
            ]
        );
        for headless in [json!("None"), json!(""), Value::Null] {
            assert!(variables("web", &service(json!({ "spec": { "clusterIP": headless } }))).is_empty());
        }
    }

    #[test]
    fn pods_see_services_of_their_namespace_and_always_the_api() {
        let of = |namespace: &str, name: &str| {
            service(json!({
                "metadata": { "namespace": namespace, "name": name }, "spec": { "clusterIP": "10.43.0.9" }
            }))
        };
        for (namespace, name, links, seen) in [
            ("ns", "web", true, true),
            ("ns", "web", false, false),
            ("other", "web", true, false),
            ("default", "kubernetes", false, true),
            ("default", "web", true, false),
        ] {
            assert_eq!(is_for(&of(namespace, name), "ns", links), seen, "{namespace}/{name} {links}");
        }
    }

    #[test]
    fn an_endpoints_conditions_say_whether_its_pod_receives_connections() {
        for (conditions, endpoint_state) in [
            (json!({}), EndpointState::Ready),
            (json!({ "ready": true }), EndpointState::Ready),
            (json!({ "ready": false, "serving": false }), EndpointState::Absent),
            (json!({ "ready": false, "serving": true, "terminating": true }), EndpointState::Terminating),
            (json!({ "ready": true, "serving": true, "terminating": true }), EndpointState::Terminating),
            (json!({ "ready": false, "serving": false, "terminating": true }), EndpointState::Absent),
        ] {
            let endpoint = json!({ "addresses": [], "conditions": conditions });
            assert_eq!(
                endpoint_condition(&serde_json::from_value(endpoint).unwrap()),
                endpoint_state,
                "{conditions}"
            );
        }
    }
}
