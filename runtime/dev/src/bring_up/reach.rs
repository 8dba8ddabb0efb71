//! How a service is reached from this machine.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use ipnet::Ipv4Net;
use sampan_network::LocalPorts;
use sampan_network::service::{PortName, Protocol};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::browser::{Client, Relays, is_refused};
use sampan_process::live::text;
use sampan_readiness::PartState;

/// How long to wait until a service's address is served: this may be shortly after its pods are ready.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(50);
/// Without the permission for ports below 1024, the service is served at the port plus this number.
const UNPRIVILEGED: u16 = 10_000;

/// The addresses at which this machine serves services.
#[derive(Clone, Debug)]
pub(crate) struct NodeAddresses {
    /// The address of node ports.
    pub(crate) own: IpAddr,
    /// The loopback range that has or replaces the services' addresses; `None` if they are routed.
    pub(crate) services: Option<Ipv4Net>,
    /// The ports that replace the services' addresses, on a system that lacks those.
    pub(crate) local_ports: Option<LocalPorts>,
    /// The port of ingresses for HTTP; 0 if there is none.
    pub(crate) ingress_port: u16,
}

/// A port of a service, and the addresses at which it may be served; the best first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Port {
    name: PortName,
    scheme: Option<&'static str>,
    protocol: String,
    number: u16,
    addresses: Vec<SocketAddr>,
}

/// The ports of a service on a machine with these addresses.
fn ports(service: &Value, node: &NodeAddresses) -> Vec<Port> {
    let cluster: Option<IpAddr> = text(service, "/spec/clusterIP").parse().ok();
    let ports = service.pointer("/spec/ports").and_then(Value::as_array);
    let one = |port: &Value| {
        let number = |name: &str| port.get(name)?.as_u64().and_then(|number| u16::try_from(number).ok());
        let own = number("port")?;
        let higher = (own < 1024).then_some(own + UNPRIVILEGED);
        let cluster = cluster.into_iter().map(|ip| served_at(ip, node.services));
        let cluster =
            cluster.flat_map(|ip| [Some(own), higher].into_iter().flatten().map(move |port| (ip, port)));
        let outside = number("nodePort").filter(|port| *port != 0).map(|port| (node.own, port));
        let protocol = match text(port, "/protocol") {
            "" => "TCP",
            protocol => protocol,
        };
        let name = PortName {
            namespace: text(service, "/metadata/namespace").to_owned(),
            service: text(service, "/metadata/name").to_owned(),
            port: text(port, "/name").to_owned(),
        };
        let addresses = match &node.local_ports {
            Some(ports) => ports.address(&name).into_iter().collect(),
            None => cluster.chain(outside).map(SocketAddr::from).collect(),
        };
        Some(Port {
            name,
            scheme: scheme(port, own).filter(|_| protocol == "TCP"),
            protocol: protocol.to_owned(),
            number: own,
            addresses,
        })
    };
    ports.into_iter().flatten().filter_map(one).collect()
}

/// The URL scheme of a port that serves HTTP. Its `appProtocol` decides; else its name or that of its target port; and
/// if it has no name, the usual numbers of HTTP.
fn scheme(port: &Value, number: u16) -> Option<&'static str> {
    let of_name = |name: &str| match name.to_ascii_lowercase().split('-').next()? {
        "https" | "websecure" | "kubernetes.io/wss" => Some("https"),
        "http" | "http2" | "web" | "www" | "kubernetes.io/h2c" | "kubernetes.io/ws" => Some("http"),
        _ => None,
    };
    let of_number = |number: u64| match number {
        443 | 8443 => Some("https"),
        80 | 3000 | 8000 | 8080 => Some("http"),
        _ => None,
    };
    let target = port.get("targetPort").and_then(Value::as_u64);
    match (text(port, "/appProtocol"), text(port, "/name"), text(port, "/targetPort")) {
        ("", "", "") => target.and_then(of_number).or_else(|| of_number(number.into())),
        ("", name, target) => of_name(name).or_else(|| of_name(target)),
        (protocol, ..) => of_name(protocol),
    }
}

/// Lines that say how a service is reached; waits until it can be connected. `backends` has an entry for each port, and
/// only a port that is served gets an address.
pub(super) async fn access_lines(
    service: &Value,
    backends: &[PartState],
    node: &NodeAddresses,
    relays: &mut Relays,
) -> Vec<String> {
    if text(service, "/spec/type") == "ExternalName" {
        return vec![format!("{} for pods", text(service, "/spec/externalName"))];
    }
    if !backends.contains(&PartState::Works) {
        return Vec::from_iter(backends.iter().find_map(|backend| match backend {
            PartState::Absent => Some("has no ready endpoints".to_owned()),
            PartState::Unproven => Some("its address follows when all workloads are ready".to_owned()),
            PartState::Works | PartState::Broken(_) => None,
        }));
    }
    if text(service, "/spec/clusterIP") == "None" {
        return vec![format!("{} for pods", dns_name(service))];
    }
    let mut lines = Vec::new();
    for (port, backend) in ports(service, node).iter().zip(backends) {
        if *backend == PartState::Works {
            lines.push(match for_this_machine(port, relays).await {
                Some(place) => port.at(place),
                None => port.indirect_access(service, &sampan_base::shell::api_client()),
            });
        }
    }
    lines
}

/// The addresses of a service's node ports and of its load balancer, unless these are on loopback.
pub(super) fn from_outside(service: &Value, backends: &[PartState], node: &NodeAddresses) -> Vec<String> {
    let mut places = Vec::new();
    for (port, backend) in ports(service, node).iter().zip(backends) {
        let balancer =
            (text(service, "/spec/type") == "LoadBalancer").then_some(SocketAddr::new(node.own, port.number));
        let addresses =
            balancer.iter().chain(&port.addresses).filter(|place| place.ip() == node.own && is_local(place));
        if *backend == PartState::Works && !node.own.is_loopback() {
            let opens = |place: &&SocketAddr| port.scheme.is_none() || !is_refused(place.port());
            places.extend(addresses.filter(opens).map(|place| port.at(*place)));
        }
    }
    places
}

/// The line with the URL at which ingresses answer.
pub(super) async fn ingress_line(node: &NodeAddresses, relays: &mut Relays) -> Option<String> {
    let number = std::num::NonZero::new(node.ingress_port)?.get();
    let numbers = [Some(number), (number < 1024).then(|| number + UNPRIVILEGED)];
    let addresses = numbers.into_iter().flatten().map(|number| SocketAddr::new(node.own, number)).collect();
    // No Service has this name.
    let name = PortName { namespace: String::new(), service: "ingress".to_owned(), port: String::new() };
    let port = Port { name, scheme: Some("http"), protocol: "TCP".to_owned(), number, addresses };
    let place = for_this_machine(&port, relays).await?;
    let others = match (node.own.is_loopback(), place.ip() == node.own) {
        (true, _) => "",
        (false, true) => ", also to other machines",
        (false, false) => "; for the browsers of other machines, pass --ingress-http-port 8080",
    };
    Some(format!("Ingresses are served at {}{others}", port.at(place)))
}

/// The address of a port that this machine's programs can open, and its browsers if it serves HTTP.
async fn for_this_machine(port: &Port, relays: &mut Relays) -> Option<SocketAddr> {
    let client = match (port.scheme, port.protocol.as_str()) {
        (Some(_), _) => Client::Browser,
        (None, "UDP") => Client::Other(Protocol::Udp),
        (None, _) => Client::Other(Protocol::Tcp),
    };
    relays.address(client, &port.name, first_reachable(port).await?).await
}

fn dns_name(service: &Value) -> String {
    format!("{}.{}.svc.cluster.local", text(service, "/metadata/name"), text(service, "/metadata/namespace"))
}

impl Port {
    /// The way to a port that has no address on this machine. Only TCP can be forwarded, and only to pods that a selector finds.
    fn indirect_access(&self, service: &Value, client: &str) -> String {
        let (namespace, name) = (text(service, "/metadata/namespace"), text(service, "/metadata/name"));
        let port = self.number;
        let local = if port < 1024 { port + UNPRIVILEGED } else { port };
        let local = if is_refused(local) { 8080 } else { local };
        if self.protocol == "TCP" && service.pointer("/spec/selector").is_some() {
            format!("{client} port-forward -n {namespace} service/{name} {local}:{port}")
        } else {
            format!("{}:{port} for pods", dns_name(service))
        }
    }

    /// The address in a form that can be pasted: `http://127.43.0.7:8080/`.
    fn at(&self, place: SocketAddr) -> String {
        match self.scheme {
            Some(scheme) => {
                let usual = matches!((scheme, place.port()), ("http", 80) | ("https", 443));
                let host = match place {
                    SocketAddr::V4(place) if usual => place.ip().to_string(),
                    SocketAddr::V6(place) if usual => format!("[{}]", place.ip()),
                    place => place.to_string(),
                };
                format!("{scheme}://{host}/")
            }
            None => format!("{place} ({})", self.protocol),
        }
    }
}

/// A service's address, or the one that replaces it in a loopback range.
fn served_at(ip: IpAddr, loopback: Option<Ipv4Net>) -> IpAddr {
    match (ip, loopback) {
        (IpAddr::V4(ip), Some(range)) => (range.network() | (ip & range.hostmask())).into(),
        _ => ip,
    }
}

/// Whether the machine has the address, and this user may open the port. Other addresses are not tried: a host that
/// responds there is another machine or another program.
fn is_local(place: &SocketAddr) -> bool {
    let port = if place.port() < 1024 { place.port() } else { 0 };
    match UdpSocket::bind((place.ip(), port)) {
        Err(error) => error.kind() == std::io::ErrorKind::AddrInUse,
        Ok(_) => true,
    }
}

/// The first address that accepts connections. For UDP this cannot be checked.
async fn first_reachable(port: &Port) -> Option<SocketAddr> {
    let mut addresses = port.addresses.iter().filter(|place| is_local(place));
    if port.protocol != "TCP" {
        return addresses.next().copied();
    }
    let addresses: Vec<_> = addresses.collect();
    let until = Instant::now() + ADDRESS_TIMEOUT;
    loop {
        for place in &addresses {
            let connected = tokio::time::timeout(ADDRESS_TIMEOUT, TcpStream::connect(place)).await;
            if matches!(connected, Ok(Ok(_))) {
                return Some(**place);
            }
        }
        if Instant::now() >= until {
            return None;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ports_are_printed_in_a_form_that_can_be_pasted() {
        let node = &NodeAddresses {
            own: [192, 0, 2, 1].into(),
            services: "127.43.0.0/16".parse().ok(),
            local_ports: None,
            ingress_port: 0,
        };
        for (cluster, port, expected) in [
            ("127.43.0.7", json!({"port": 8080}), &["http://127.43.0.7:8080/"][..]),
            ("127.43.0.7", json!({"port": 80}), &["http://127.43.0.7/", "http://127.43.0.7:10080/"]),
            (
                "10.43.0.7",
                json!({"port": 8080, "nodePort": 30080}),
                &["http://127.43.0.7:8080/", "http://192.0.2.1:30080/"],
            ),
            ("127.45.0.7", json!({"port": 8080}), &["http://127.43.0.7:8080/"]),
            ("127.43.0.7", json!({"port": 8443}), &["https://127.43.0.7:8443/"]),
            ("127.43.0.7", json!({"port": 5432, "name": "sql"}), &["127.43.0.7:5432 (TCP)"]),
            ("127.43.0.7", json!({"port": 5353, "protocol": "UDP"}), &["127.43.0.7:5353 (UDP)"]),
            (
                "127.43.0.7",
                json!({"port": 2000, "name": "x", "appProtocol": "https"}),
                &["https://127.43.0.7:2000/"],
            ),
        ] {
            let service = json!({"spec": {"clusterIP": cluster, "ports": [port]}});
            let found = ports(&service, node);
            let shown: Vec<_> = found[0].addresses.iter().map(|place| found[0].at(*place)).collect();
            assert_eq!(shown, expected, "{service}");
        }
    }

    #[test]
    fn only_http_gets_a_url() {
        for (port, number, expected) in [
            (json!({}), 1883, None),
            (json!({"targetPort": "redis"}), 8080, None),
            (json!({"name": "webhook"}), 9443, None),
            (json!({"name": "http", "appProtocol": "mqtt"}), 80, None),
            (json!({"name": "api", "targetPort": "http"}), 9000, Some("http")),
            (json!({"name": "http-metrics"}), 9000, Some("http")),
            (json!({"targetPort": 8080}), 9000, Some("http")),
        ] {
            assert_eq!(scheme(&port, number), expected, "{port}");
        }
    }

    fn web(port: u16) -> Value {
        let spec = json!({"clusterIP": "127.0.0.1", "selector": {"a": "b"}, "ports": [{"name": "http", "port": port}]});
        json!({"metadata": {"name": "web", "namespace": "shop"}, "spec": spec})
    }

    fn localhost() -> NodeAddresses {
        NodeAddresses { own: [127, 0, 0, 1].into(), services: None, local_ports: None, ingress_port: 0 }
    }

    #[tokio::test]
    async fn only_a_port_that_is_served_gets_an_address() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        for (backend, expected) in [
            (PartState::Works, vec![format!("http://127.0.0.1:{port}/")]),
            (PartState::Absent, vec!["has no ready endpoints".to_owned()]),
            (PartState::Unproven, vec!["its address follows when all workloads are ready".to_owned()]),
            (PartState::Broken(String::new()), vec![]),
        ] {
            assert_eq!(
                access_lines(&web(port), &[backend], &localhost(), &mut Relays::default()).await,
                expected
            );
        }
    }

    #[test]
    fn a_service_that_cannot_be_connected_is_reached_through_the_api_if_it_has_a_selector() {
        let port = &ports(&web(80), &localhost())[0];
        assert_eq!(
            port.indirect_access(&web(80), "sampan"),
            "sampan port-forward -n shop service/web 8080:80"
        );
        let mut external = web(80);
        external["spec"].as_object_mut().unwrap().remove("selector");
        assert_eq!(port.indirect_access(&external, "sampan"), "web.shop.svc.cluster.local:80 for pods");
    }
}
