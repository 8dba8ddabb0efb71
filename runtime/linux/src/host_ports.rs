//! Ports of the machine that lead to containers (`hostPort`). The node listens on sockets, and forwards connections
//! and datagrams to the pod. The sockets are open while the container runs; the node opens them again after its own
//! restart. The pod sees the node as its client, so the network policies are applied here ([`HostPortPolicy`]).
//!
//! The machine's addresses are bound one by one: a socket on the wildcard address would block the port for pods whose
//! addresses are local to the machine.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use sampan_cri::{ContainerConfig, RuntimeError, SandboxConfig};
use sampan_http::buffers::copy::{IDLE_CONNECTION, copy_bidirectional};
use sampan_http::buffers::relayed::Relayed;
use sampan_http::buffers::{Allowance, Pools, Reservation, datagrams, socket};
use sampan_resources::ports::Transport;
use sampan_resources::{Consumer, Lease};
use sampan_util::backoff::Backoff;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;

/// Decides which clients may use host ports.
#[async_trait]
pub trait HostPortPolicy: std::fmt::Debug + Send + Sync + 'static {
    /// Whether a client may reach a pod's address and port.
    async fn allows(&self, client: IpAddr, pod: SocketAddr, by: Transport) -> bool;

    /// Returns when that is no longer so.
    async fn until_forbidden(&self, client: IpAddr, pod: SocketAddr, by: Transport);
}

/// Refuses all clients: for a runtime that is not used to serve pods.
#[derive(Debug)]
pub struct NoClients;

#[async_trait]
impl HostPortPolicy for NoClients {
    async fn allows(&self, _: IpAddr, _: SocketAddr, _: Transport) -> bool {
        false
    }

    async fn until_forbidden(&self, _: IpAddr, _: SocketAddr, _: Transport) {}
}

type Policy = Arc<dyn HostPortPolicy>;

/// A port of the machine, its target, and its `hostIP`, which containers of earlier versions do not record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PortMapping(u16, SocketAddr, #[serde(default)] Option<IpAddr>);

impl PortMapping {
    /// The addresses to listen on, each with the target.
    fn pairs(self, machine: &[IpAddr]) -> BTreeSet<(SocketAddr, SocketAddr)> {
        let Self(port, pod, only) = self;
        let at = only.as_ref().map_or(machine, std::slice::from_ref);
        at.iter().map(|address| (SocketAddr::new(*address, port), pod)).collect()
    }
}

/// The host ports of a container, and the container's ports to which they lead.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PortMappings {
    /// The TCP ports.
    pub(crate) tcp: Vec<PortMapping>,
    /// The UDP ports.
    pub(crate) udp: Vec<PortMapping>,
}

/// The sockets of running containers, by container ID. Dropping them closes them with their connections.
#[derive(Default)]
pub(crate) struct HostPorts {
    open: Mutex<HashMap<String, Sockets>>,
}

/// The tasks that serve a container's ports, and the machine's addresses for which they were started.
struct Sockets {
    at: Vec<IpAddr>,
    tasks: JoinSet<()>,
}

/// The targets of a container's host ports.
///
/// # Errors
/// For protocols that are not supported.
pub(crate) fn of(sandbox: &SandboxConfig, config: &ContainerConfig) -> Result<PortMappings, RuntimeError> {
    let Some(pod) = sandbox.addresses.first().filter(|_| !sandbox.host_network) else {
        return Ok(PortMappings::default());
    };
    let mut port_mappings = PortMappings::default();
    for port in &config.ports {
        let Some(host_port) = port.host_port else { continue };
        let lead = PortMapping(host_port, SocketAddr::new(*pod, port.container_port), port.host_ip);
        match port.protocol.as_str() {
            "TCP" => port_mappings.tcp.push(lead),
            "UDP" => port_mappings.udp.push(lead),
            other => {
                let why = format!("hostPort for {other} is not supported, only for TCP and UDP");
                return Err(RuntimeError::Invalid { why });
            }
        }
    }
    Ok(port_mappings)
}

impl HostPorts {
    /// Opens the missing ports of running containers, and closes those of others. If the machine's addresses have
    /// changed, all ports are opened anew.
    pub(crate) fn set(&self, at: &[IpAddr], running: Vec<(String, PortMappings)>, policy: &Policy) {
        let mut open = self.open.lock();
        open.retain(|id, sockets| sockets.at == at && running.iter().any(|(other, _)| other == id));
        for (id, port_mappings) in running {
            if port_mappings == PortMappings::default() || open.contains_key(&id) {
                continue;
            }
            let sockets =
                &mut open.entry(id).or_insert(Sockets { at: at.to_vec(), tasks: JoinSet::new() }).tasks;
            for (from, pod) in port_mappings.tcp.iter().flat_map(|lead| lead.pairs(at)) {
                let policy = policy.clone();
                sockets.spawn(async move { serve(bound(from, TcpListener::bind).await, pod, policy).await });
            }
            for (from, pod) in port_mappings.udp.iter().flat_map(|lead| lead.pairs(at)) {
                let policy = policy.clone();
                sockets.spawn(async move { relay(bound(from, UdpSocket::bind).await, pod, policy).await });
            }
        }
    }
}

/// Binds a socket as soon as its port is free: the container's predecessor may still have it.
async fn bound<S, F: Future<Output = std::io::Result<S>>>(
    address: SocketAddr,
    bind: fn(SocketAddr) -> F,
) -> S {
    let mut pauses = Backoff::new(Duration::from_millis(100), Duration::from_secs(60));
    loop {
        match bind(address).await {
            Ok(socket) => return socket,
            Err(error) => {
                tracing::warn!(%address, %error, "failed to open a pod's host port; retrying")
            }
        }
        tokio::time::sleep(pauses.next_delay()).await;
    }
}

async fn serve(listener: TcpListener, pod: SocketAddr, policy: Policy) {
    let (mut connections, share) = (JoinSet::new(), sampan_resources::limits::descriptors().share());
    let allowance = Pools::of(Consumer::Traffic).allowance();
    socket::limit_clients(&listener);
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((client, from)) if !policy.allows(from.ip(), pod, Transport::Tcp).await => {
                    drop(client.set_zero_linger());
                }
                Ok((client, from)) => match share.take(2).zip(allowance.connections().take(IDLE_CONNECTION)) {
                    Some(leases) => {
                        connections.spawn(forward_connection(client, from.ip(), pod, policy.clone(), allowance.clone(), leases));
                    }
                    None if share.is_report_due() => {
                        tracing::warn!(%pod, "a host port refuses clients: it has used up its share of open files or memory");
                    }
                    None => {}
                },
                Err(error) => {
                    tracing::warn!(%error, "cannot accept connections to a host port");
                    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
                }
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn forward_connection(
    client: TcpStream,
    from: IpAddr,
    pod: SocketAddr,
    policy: Policy,
    allowance: Allowance,
    _leases: (Lease, Reservation),
) {
    let mut client = Relayed::client(client);
    let carried = async {
        let mut to = Relayed::server(socket::connect(pod).await?);
        copy_bidirectional(&mut client, &mut to, &allowance).await
    };
    tokio::select! {
        () = policy.until_forbidden(from, pod, Transport::Tcp) => {}
        carried = carried => if let Err(error) = carried {
            tracing::debug!(%pod, %error, "a connection to a host port ended early");
        },
    }
}

/// Forwards datagrams to the pod, and its responses back.
async fn relay(socket: UdpSocket, pod: SocketAddr, policy: Policy) {
    let allows = |client: SocketAddr| policy.allows(client.ip(), pod, Transport::Udp);
    datagrams::relay(socket, pod, sampan_resources::limits::descriptors().share(), &allows).await;
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::sync::watch;

    use super::*;

    /// Allows all clients while its value is true.
    #[derive(Debug)]
    struct Switch(watch::Receiver<bool>);

    #[async_trait]
    impl HostPortPolicy for Switch {
        async fn allows(&self, _: IpAddr, _: SocketAddr, _: Transport) -> bool {
            *self.0.borrow()
        }

        async fn until_forbidden(&self, _: IpAddr, _: SocketAddr, _: Transport) {
            drop(self.0.clone().wait_for(|open| !open).await);
        }
    }

    fn switch() -> (watch::Sender<bool>, Policy) {
        let (open, is_open) = watch::channel(true);
        (open, Arc::new(Switch(is_open)))
    }

    #[tokio::test]
    async fn a_policy_ends_connections_and_refuses_new_ones() {
        let (pod, port) = (
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
        );
        let (at, (open, policy)) = (port.local_addr().unwrap(), switch());
        tokio::spawn(serve(port, pod.local_addr().unwrap(), policy));
        let mut client = TcpStream::connect(at).await.unwrap();
        let _accepted = pod.accept().await.unwrap();
        open.send_replace(false);
        assert!(client.read_u8().await.is_err());
        let refused = async { TcpStream::connect(at).await?.read_u8().await };
        assert_eq!(refused.await.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    }

    #[test]
    fn the_ports_of_an_earlier_versions_container_are_read() {
        let found: PortMapping = serde_json::from_str(r#"[80,"10.42.0.7:8080"]"#).unwrap();
        assert_eq!(found, PortMapping(80, "10.42.0.7:8080".parse().unwrap(), None));
    }

    #[tokio::test]
    async fn a_port_leads_to_the_pod_while_its_container_runs() {
        let pod = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let lead = pod.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = pod.accept().await {
                client.write_all(b"hello").await.unwrap();
            }
        });
        let free = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let (ports, at, (_open, policy)) = (HostPorts::default(), [free.ip()], switch());
        for _ in 0..2 {
            let port_mappings =
                PortMappings { tcp: vec![PortMapping(free.port(), lead, None)], ..PortMappings::default() };
            ports.set(&at, vec![("a".into(), port_mappings)], &policy);
            // The task that opens the port runs next.
            tokio::task::yield_now().await;
            let mut text = String::new();
            TcpStream::connect(free).await.unwrap().read_to_string(&mut text).await.unwrap();
            assert_eq!(text, "hello");
        }
        ports.set(&at, vec![], &policy);
        // The task that closes the port may run a little later.
        while TcpStream::connect(free).await.is_ok() {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn datagrams_come_back_to_who_sent_them() {
        let pod = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let lead = pod.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 100];
            while let Ok((length, from)) = pod.recv_from(&mut buffer).await {
                pod.send_to(&[&buffer[..length], b" heard"].concat(), from).await.unwrap();
            }
        });
        let free = UdpSocket::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let (ports, (_open, policy)) = (HostPorts::default(), switch());
        let port_mappings =
            PortMappings { udp: vec![PortMapping(free.port(), lead, None)], ..PortMappings::default() };
        ports.set(&[free.ip()], vec![("a".into(), port_mappings)], &policy);
        tokio::task::yield_now().await;
        let clients =
            [UdpSocket::bind("127.0.0.1:0").await.unwrap(), UdpSocket::bind("127.0.0.1:0").await.unwrap()];
        for (client, text) in clients.iter().zip(["one", "two"]) {
            client.send_to(text.as_bytes(), free).await.unwrap();
        }
        for (client, text) in clients.iter().zip(["one heard", "two heard"]) {
            let mut buffer = [0; 100];
            let length = client.recv(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..length], text.as_bytes());
        }
    }
}
