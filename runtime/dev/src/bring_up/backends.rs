//! Whether something serves the ports of a Service.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use http::Method;
use sampan_api::selector::LabelSelector;
use sampan_manifests::{Applier, ApplyError};
use serde_json::Value;
use tokio::time::Instant;

use sampan_process::live::{items, text};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(50);
/// Where workloads have the labels of the pods that they may create.
const TEMPLATE_LABELS: [&str; 2] =
    ["/spec/template/metadata/labels", "/spec/jobTemplate/spec/template/metadata/labels"];

/// What is behind a port of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Backend {
    /// Clients are served, as far as can be seen.
    Serves,
    /// It has no ready endpoint now, which may be intended.
    Absent,
    /// Its ready pods may be ready only for a moment.
    Unproven,
    /// It cannot work, for this reason.
    Broken(String),
}

/// What the objects alone tell about a port.
#[derive(Debug, PartialEq, Eq)]
enum PortCheck {
    Decided(Backend),
    /// It works if one of these addresses of ready pods accepts connections.
    Probe(Vec<SocketAddr>),
}

/// The backend of each port of a Service, in their order; one for a Service without ports. `applied` are the live objects of
/// the manifests. Pods whose UIDs are in `unproven` do not count as ready; the others get until `deadline` to open their ports.
pub(super) async fn of(
    api: &Applier,
    service: &Value,
    applied: &[&Value],
    unproven: &[&str],
    deadline: Instant,
) -> Result<Vec<Backend>, ApplyError> {
    let (namespace, name) = (text(service, "/metadata/namespace"), text(service, "/metadata/name"));
    let ports = match items(service, "/spec/ports") {
        [] => &[Value::Null],
        ports => ports,
    };
    // A client of a Service that scales from zero starts its pods.
    let scales =
        service.pointer("/metadata/annotations").and_then(|all| all.get(sampan_api::from_zero::ANNOTATION));
    if text(service, "/spec/type") == "ExternalName" || scales.is_some() {
        return Ok(vec![Backend::Serves; ports.len()]);
    }
    let Some(selector) = selector(service) else {
        let path = format!(
            "/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices?labelSelector=kubernetes.io/service-name%3D{name}"
        );
        let slices = api.request(Method::GET, &path, None).await?;
        let mut endpoints = items(&slices, "/items").iter().flat_map(|slice| items(slice, "/endpoints"));
        let has_one = endpoints.any(|it| it.pointer("/conditions/ready") != Some(&Value::Bool(false)));
        return Ok(vec![if has_one { Backend::Serves } else { Backend::Absent }; ports.len()]);
    };
    let pods = api.list(namespace, "pods", "labelSelector", &selector.to_string()).await?;
    let mut backends = Vec::new();
    for port in ports {
        backends.push(match examine(service, port, &pods, applied, unproven) {
            PortCheck::Decided(backend) => backend,
            PortCheck::Probe(addresses) => probe(&addresses, deadline).await,
        });
    }
    Ok(backends)
}

fn selector(service: &Value) -> Option<LabelSelector> {
    let labels = service.pointer("/spec/selector")?.as_object().filter(|labels| !labels.is_empty())?;
    Some(LabelSelector::from_set(
        labels.iter().filter_map(|(key, value)| Some((key.as_str(), value.as_str()?))),
    ))
}

/// `pods` are those that the Service selects.
fn examine(
    service: &Value,
    port: &Value,
    pods: &[Value],
    applied: &[&Value],
    unproven: &[&str],
) -> PortCheck {
    let selector = selector(service).unwrap_or_else(LabelSelector::nothing);
    let may_create_pods = |object: &&Value| {
        let mut labels = TEMPLATE_LABELS.iter().filter_map(|pointer| object.pointer(pointer)?.as_object());
        text(object, "/metadata/namespace") == text(service, "/metadata/namespace")
            && labels.any(|labels| selector.matches(labels))
    };
    if pods.is_empty() && !applied.iter().any(may_create_pods) {
        return PortCheck::Decided(Backend::Broken(format!("its selector {selector} matches no pod")));
    }
    let is_ready = |pod: &&Value| {
        text(pod, "/status/phase") == "Running" && sampan_readiness::runtime_readiness(pod).is_ready()
    };
    let (doubtful, ready): (Vec<_>, Vec<_>) =
        pods.iter().filter(is_ready).partition(|pod| unproven.contains(&text(pod, "/metadata/uid")));
    if ready.is_empty() {
        return PortCheck::Decided(if doubtful.is_empty() { Backend::Absent } else { Backend::Unproven });
    }
    let (name, protocol) = (text(port, "/targetPort"), port.get("protocol"));
    let address = |pod: &&Value| {
        let number = if name.is_empty() {
            port.get("targetPort").or(port.get("port"))?
        } else {
            let mut ports = declared_ports(pod);
            ports
                .find(|it| text(it, "/name") == name && it.get("protocol") == protocol)?
                .get("containerPort")?
        };
        pod_address(pod, number)
    };
    let addresses: Vec<_> = ready.iter().filter_map(address).collect();
    if addresses.is_empty() && !name.is_empty() {
        PortCheck::Decided(Backend::Broken(format!(
            "none of its pods has a port named {name}, its targetPort"
        )))
    } else if addresses.is_empty() || !is_tcp(port) {
        PortCheck::Decided(Backend::Serves)
    } else {
        PortCheck::Probe(addresses)
    }
}

async fn probe(addresses: &[SocketAddr], deadline: Instant) -> Backend {
    loop {
        for address in addresses {
            if connect(*address).await != Some(false) {
                return Backend::Serves;
            }
        }
        if Instant::now() >= deadline {
            let port = addresses.first().map(SocketAddr::port).unwrap_or_default();
            return Backend::Broken(format!(
                "none of its pods accepts connections at port {port}, its targetPort"
            ));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Whether each container of a pod declares a TCP port, and `has_handler` is true of the address of its first one.
pub(super) fn has_only_handlers(pod: &Value, has_handler: impl Fn(SocketAddr) -> bool) -> bool {
    items(pod, "/spec/containers").iter().all(|container| {
        let port = items(container, "/ports").iter().find(|port| is_tcp(port));
        port.and_then(|port| pod_address(pod, port.get("containerPort")?)).is_some_and(&has_handler)
    })
}

/// Whether a pod accepts or refuses a connection; `None` if neither was seen.
async fn connect(address: SocketAddr) -> Option<bool> {
    match tokio::time::timeout(CONNECT_TIMEOUT, sampan_resources::ports::connect(address)).await.ok()? {
        Ok(_) => Some(true),
        Err(error) => (error.kind() == std::io::ErrorKind::ConnectionRefused).then_some(false),
    }
}

fn is_tcp(port: &Value) -> bool {
    ["", "TCP"].contains(&text(port, "/protocol"))
}

fn declared_ports(pod: &Value) -> impl Iterator<Item = &Value> {
    let containers = items(pod, "/spec/containers").iter().chain(items(pod, "/spec/initContainers"));
    containers.flat_map(|container| items(container, "/ports"))
}

fn pod_address(pod: &Value, port: &Value) -> Option<SocketAddr> {
    let ip: IpAddr = text(pod, "/status/podIP").parse().ok()?;
    Some(SocketAddr::new(ip, port.as_u64()?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_port_needs_a_ready_pod_that_has_its_target() {
        let service = json!({"spec": {"selector": {"app": "web"}}});
        let pod = |ready: &str| {
            let status = json!({"phase": "Running", "podIP": "10.0.0.1", "conditions": [{"type": "Ready", "status": ready}]});
            vec![
                json!({"spec": {"containers": [{"ports": [{"name": "http", "containerPort": 8080}]}]}, "status": status}),
            ]
        };
        let broken = |why: &str| PortCheck::Decided(Backend::Broken(why.to_owned()));
        let probe = |port| PortCheck::Probe(vec![SocketAddr::from(([10, 0, 0, 1], port))]);
        for (port, pods, template, expected) in [
            (json!({"port": 80}), vec![], "wbe", broken("its selector app=web matches no pod")),
            (json!({"port": 80}), vec![], "web", PortCheck::Decided(Backend::Absent)),
            (json!({"port": 80}), pod("False"), "web", PortCheck::Decided(Backend::Absent)),
            (json!({"port": 80}), pod("True"), "web", probe(80)),
            (json!({"port": 80, "targetPort": 9000}), pod("True"), "web", probe(9000)),
            (json!({"port": 80, "targetPort": "http"}), pod("True"), "web", probe(8080)),
            (
                json!({"port": 80, "targetPort": "www"}),
                pod("True"),
                "web",
                broken("none of its pods has a port named www, its targetPort"),
            ),
            (json!({"port": 53, "protocol": "UDP"}), pod("True"), "web", PortCheck::Decided(Backend::Serves)),
            (Value::Null, pod("True"), "web", PortCheck::Decided(Backend::Serves)),
        ] {
            let workload = json!({"spec": {"template": {"metadata": {"labels": {"app": template}}}}});
            assert_eq!(examine(&service, &port, &pods, &[&workload], &[]), expected, "{port}");
        }
        let mut crashing = pod("True");
        crashing[0]["metadata"] = json!({"uid": "1"});
        assert_eq!(
            examine(&service, &json!({"port": 80}), &crashing, &[], &["1"]),
            PortCheck::Decided(Backend::Unproven)
        );
    }
}
