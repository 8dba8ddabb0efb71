//! The addresses of a container's ports: the pod's own, and the node's for host
//! ports. A TCP host port of a handler is one more listening socket of the handler; for any other
//! the node has a socket that forwards connections or datagrams to the pod. The pod sees the node as their client, so the
//! network policies are applied here.
//!
//! The node's addresses are bound one by one: on a node without privileges, a socket on the wildcard address
//! would block the port for every pod.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use sampan_cri::{ContainerConfig, ContainerPort};
use sampan_http::buffers::copy::{IDLE_CONNECTION, copy_bidirectional};
use sampan_http::buffers::relayed::Relayed;
use sampan_http::buffers::{Allowance, Pools, datagrams, socket};
use sampan_resources::Consumer;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::Container;
use crate::net::{PodNet, Transport, bind};

/// The port of a handler that declares no ports.
const DEFAULT_PORT: u16 = 8080;
/// How long after a command's end its forwarded connections may take to deliver what it has sent.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// An address of the node that is forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Forward {
    pub transport: Transport,
    pub from: SocketAddr,
    pub to: SocketAddr,
}

/// A container has a host port with this protocol, which is neither TCP nor UDP.
#[derive(Debug, thiserror::Error)]
#[error("hostPort for {0} is not supported, only for TCP and UDP")]
pub(crate) struct UnsupportedProtocol(String);

/// Refuses host ports that are not supported.
///
/// # Errors
/// When a host port is neither for TCP nor for UDP.
pub(crate) fn check(config: &ContainerConfig) -> Result<(), UnsupportedProtocol> {
    let other = config.ports.iter().find(|port| port.host_port.is_some() && transport(port).is_none());
    match other {
        Some(port) => Err(UnsupportedProtocol(port.protocol.clone())),
        None => Ok(()),
    }
}

fn transport(port: &ContainerPort) -> Option<Transport> {
    match port.protocol.as_str() {
        "TCP" => Some(Transport::Tcp),
        "UDP" => Some(Transport::Udp),
        _ => None,
    }
}

/// The addresses on which a handler listens.
pub(crate) fn of_handler(ports: &[ContainerPort], net: &PodNet, node: &[IpAddr]) -> Vec<SocketAddr> {
    let tcp: Vec<_> = ports.iter().filter(|port| port.protocol == "TCP").collect();
    let mut own: Vec<u16> = tcp.iter().map(|port| port.container_port).collect();
    if own.is_empty() {
        own.push(DEFAULT_PORT);
    }
    if net.is_host_network() {
        return addresses(node, own);
    }
    let mut all = addresses(net.addresses(), own);
    all.extend(tcp.iter().flat_map(|port| on_node(port, node)));
    all
}

/// The node's addresses for a port's `hostPort`.
fn on_node(port: &ContainerPort, node: &[IpAddr]) -> Vec<SocketAddr> {
    addresses(port.host_ip.as_ref().map_or(node, std::slice::from_ref), port.host_port)
}

/// The container's port behind an address of its pod, or of the node.
pub(crate) fn container_port(ports: &[ContainerPort], net: &PodNet, by: Transport, at: SocketAddr) -> u16 {
    if net.addresses().contains(&at.ip()) {
        return at.port();
    }
    let leads_there =
        |port: &&ContainerPort| transport(port) == Some(by) && on_node(port, &[at.ip()]).contains(&at);
    let host_port = ports.iter().find(leads_there);
    host_port.map_or(at.port(), |port| port.container_port)
}

fn addresses(at: &[IpAddr], ports: impl IntoIterator<Item = u16>) -> Vec<SocketAddr> {
    ports.into_iter().flat_map(|port| at.iter().map(move |address| SocketAddr::new(*address, port))).collect()
}

/// The forwarded addresses of a command's host ports.
pub(crate) fn of_command(ports: &[ContainerPort], net: &PodNet, node: &[IpAddr]) -> Vec<Forward> {
    if net.is_host_network() {
        return vec![];
    }
    let Some(pod) = net.address() else { return vec![] };
    let mut forwards = Vec::new();
    for port in ports {
        let Some(transport) = transport(port) else { continue };
        let to = SocketAddr::new(pod, port.container_port);
        forwards.extend(on_node(port, node).into_iter().map(|from| Forward { transport, from, to }));
    }
    forwards
}

/// Those for UDP, which a handler does not listen on itself.
pub(crate) fn beside_handler(ports: &[ContainerPort], net: &PodNet, node: &[IpAddr]) -> Vec<Forward> {
    let mut forwards = of_command(ports, net, node);
    forwards.retain(|forward| forward.transport == Transport::Udp);
    forwards
}

/// The forwarded ports of a container.
#[derive(Clone)]
pub(crate) struct Forwards {
    stop_listening: CancellationToken,
    stop: CancellationToken,
    tasks: TaskTracker,
}

/// Starts forwarding. Must be called within the handlers' tokio runtime.
///
/// # Errors
/// When an address is not available; then nothing is forwarded.
pub(crate) fn forward(wanted: &[Forward], container: &Arc<Container>) -> io::Result<Forwards> {
    let stop = CancellationToken::new();
    let forwards = Forwards { stop_listening: stop.child_token(), stop, tasks: TaskTracker::new() };
    // All addresses are bound before the first task starts, so that an error leaves no port open.
    let mut servers = Vec::new();
    for &Forward { transport, from, to } in wanted {
        let port = container_port(&container.config.ports, &container.net, transport, from);
        servers.push(match transport {
            Transport::Tcp => accept(bind(from)?, to, port, container.clone(), forwards.clone()).boxed(),
            Transport::Udp => relay(bind_udp(from)?, to, port, container.clone()).boxed(),
        });
    }
    for server in servers {
        let server = container.account.cpu.clone().in_turns(server);
        forwards.tasks.spawn(forwards.stop_listening.clone().run_until_cancelled_owned(server));
    }
    Ok(forwards)
}

impl Forwards {
    /// Closes the ports, and gives the connections a moment to finish.
    pub(crate) async fn drain(&self) {
        self.stop_listening.cancel();
        self.tasks.close();
        // A client may keep its side open for any time.
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, self.tasks.wait()).await;
    }

    /// Closes sockets and connections; after it returns, the ports are free.
    pub(crate) async fn end(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    datagrams::bind(address)
        .map_err(|error| io::Error::new(error.kind(), format!("listen on {address} (UDP): {error}")))
}

async fn relay(socket: UdpSocket, target: SocketAddr, port: u16, container: Arc<Container>) {
    let allows = |client| std::future::ready(container.net.admits(client, Transport::Udp, port)).boxed();
    datagrams::relay(socket, target, container.account.node().share_for_connections(), &allows).await;
}

async fn accept(
    listener: TcpListener,
    target: SocketAddr,
    port: u16,
    container: Arc<Container>,
    forwards: Forwards,
) {
    let Forwards { stop, tasks, .. } = forwards;
    let allowance = Pools::of(Consumer::Traffic).allowance();
    socket::limit_clients(&listener);
    loop {
        match listener.accept().await {
            Ok((stream, client)) if !container.net.admits(client, Transport::Tcp, port) => {
                drop(stream.set_zero_linger())
            }
            Ok((stream, client)) => {
                // At the container's cap, the connection is closed.
                let Ok(sockets) = container.account.take_descriptors(2) else { continue };
                let Some(memory) = allowance.connections().take(IDLE_CONNECTION) else { continue };
                let stop = stop.clone();
                let net = container.net.clone();
                let allowance = allowance.clone();
                let forwarding = async move {
                    let _leases = (sockets, memory);
                    tokio::select! {
                        () = stop.cancelled() => {}
                        () = net.until_client_forbidden(client, port) => {}
                        carried = proxy_connection(stream, target, &allowance) => if let Err(error) = carried {
                            tracing::debug!(%target, %error, "a forwarded connection ended early");
                        },
                    }
                };
                tasks.spawn(container.account.cpu.clone().poll(forwarding.boxed()));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections to a host port");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn proxy_connection(stream: TcpStream, target: SocketAddr, allowance: &Allowance) -> io::Result<()> {
    let mut client = Relayed::client(stream);
    let mut pod = Relayed::server(socket::connect(target).await?);
    copy_bidirectional(&mut client, &mut pod, allowance).await
}

#[cfg(test)]
mod tests {
    use sampan_cri::{PodRef, SandboxConfig};

    use super::*;
    use crate::net::HostNetwork;

    fn net(host_network: bool) -> PodNet {
        let config = SandboxConfig {
            pod: PodRef { namespace: "default".into(), name: "web".into(), uid: "1".into() },
            attempt: 0,
            hostname: "web".into(),
            addresses: vec!["127.42.0.7".parse().unwrap()],
            host_network,
            log_directory: "/tmp".into(),
            host_aliases: vec![],
            dns: sampan_cri::DnsConfig::default(),
            linux: Default::default(),
        };
        PodNet::new(&config, Arc::new(HostNetwork::default()))
    }

    fn port(container_port: u16, host_port: Option<u16>, protocol: &str) -> ContainerPort {
        ContainerPort { name: None, container_port, host_port, host_ip: None, protocol: protocol.into() }
    }

    fn texts(addresses: &[SocketAddr]) -> Vec<String> {
        addresses.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_handler_listens_on_the_pod_and_for_host_ports_on_the_node() {
        let node: Vec<IpAddr> = vec!["127.0.0.1".parse().unwrap(), "192.0.2.1".parse().unwrap()];
        let ports = [port(80, Some(8000), "TCP"), port(53, None, "UDP"), port(81, None, "TCP")];
        assert_eq!(
            texts(&of_handler(&ports, &net(false), &node)),
            ["127.42.0.7:80", "127.42.0.7:81", "127.0.0.1:8000", "192.0.2.1:8000"]
        );
        assert_eq!(texts(&of_handler(&[], &net(false), &node)), ["127.42.0.7:8080"]);
        assert_eq!(
            texts(&of_handler(&[port(80, Some(80), "TCP")], &net(true), &node)),
            ["127.0.0.1:80", "192.0.2.1:80"]
        );
    }

    #[test]
    fn policies_see_the_containers_port_behind_a_host_port() {
        let ports = [port(80, Some(81), "TCP"), port(81, None, "TCP"), port(53, Some(82), "UDP")];
        for (at, expected) in [("192.0.2.1:81", 80), ("127.42.0.7:81", 81), ("192.0.2.1:82", 82)] {
            assert_eq!(
                container_port(&ports, &net(false), Transport::Tcp, at.parse().unwrap()),
                expected,
                "{at}"
            );
        }
    }

    #[test]
    fn a_commands_host_ports_lead_to_its_pod() {
        let node: Vec<IpAddr> = vec!["127.0.0.1".parse().unwrap()];
        let ports = [port(80, Some(8000), "TCP"), port(81, None, "TCP")];
        let forwarded = of_command(&ports, &net(false), &node);
        let from = "127.0.0.1:8000".parse().unwrap();
        let to = "127.42.0.7:80".parse().unwrap();
        assert_eq!(forwarded, [Forward { transport: Transport::Tcp, from, to }]);
        assert_eq!(of_command(&ports, &net(true), &node), []);
    }
}
