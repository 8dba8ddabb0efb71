//! A pod's network as its guests see it.
//!
//! A pod has addresses but no network namespace: its sockets are among the node's. So every
//! address that a guest names is translated here. When the guest binds, the wildcard and the loopback address
//! become the pod's own address; when it connects, the loopback address does,
//! and connections within the cluster use the pod's own address as their source. For connections to the outside the
//! kernel chooses the source, because responses could not reach a pod's address. A service's address is replaced by
//! that of one of its pods. [`view`] translates the addresses that a guest reads. Guests of host-network pods use the
//! node's addresses. Where the machine lacks the pods' addresses, [`ports`] translates them once more, next to the
//! socket. [`loopback`] keeps the ports that a guest binds to the loopback address private to its pod.
//!
//! A pod that also has Linux containers does have a network namespace; see [`namespace`].

mod descriptors;
pub(crate) mod exchanges;
mod loopback;
mod names;
mod namespace;
mod resolve;
mod socket;
#[cfg(test)]
mod tests;
pub(crate) mod traffic;
mod udp_flows;
mod view;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use async_trait::async_trait;
use sampan_cri::{DnsConfig, PodRef, SandboxConfig};
use sampan_resources::ports;
pub use sampan_resources::ports::Transport;
use tokio::net::{TcpListener, TcpSocket};
use wasmtime_wasi::sockets::SocketAddrUse;

pub(crate) use self::loopback::TcpBinding;
use self::names::{host_names, own_names};
pub use self::resolve::{HostNetwork, ResolveError};
pub(crate) use self::socket::PodSocket;

/// How many connections may wait to be accepted.
const BACKLOG: u32 = 1024;

/// The node's network for pods: resolves names, and allows or forbids connections. The default is
/// [`HostNetwork`].
#[async_trait]
pub trait PodConnectivity: Send + Sync + 'static {
    /// The addresses of a name that is not the pod's own. A name that ends in a dot is fully qualified.
    ///
    /// # Errors
    /// When the name does not resolve.
    async fn resolve(&self, pod: &PodRef, dns: &DnsConfig, name: &str) -> Result<Vec<IpAddr>, ResolveError>;

    /// The endpoint for a pod's connection to `remote`, if `remote` is a service with endpoints on
    /// this node's table; `None`: the connection goes to `remote` itself.
    fn endpoint(&self, _pod: &PodRef, _own: Option<IpAddr>, _remote: SocketAddr) -> Option<SocketAddr> {
        None
    }

    /// The local address on which this machine serves a service's address; any other address is returned unchanged.
    fn here(&self, remote: SocketAddr) -> SocketAddr {
        remote
    }

    /// The address that a pod's socket must bind in order to be reached at `public`.
    ///
    /// # Errors
    /// When the node has no port for it.
    fn socket_address(&self, public: SocketAddr) -> io::Result<SocketAddr> {
        Ok(public)
    }

    /// The address at which clients reach a pod's socket that is bound to `bound`.
    fn public_address(&self, bound: SocketAddr) -> SocketAddr {
        bound
    }

    /// A local address of the other family than a pod's only address, which no other pod can use. It stands for the pod's
    /// loopback address in that family.
    fn loopback_stand_in(&self, _pod: IpAddr) -> Option<IpAddr> {
        None
    }

    /// A datagram that may have a pod's address as its source is about to leave the cluster. Called for each one.
    fn masquerade(&self) {}

    /// Whether an address is one of the cluster's, for a pod or a service.
    fn is_cluster(&self, address: IpAddr) -> bool;

    /// Whether a pod may connect or send datagrams to an address that is not its own.
    fn may_connect(&self, pod: &PodRef, remote: SocketAddr, by: Transport) -> bool;

    /// The same for a pod in the host's network.
    fn may_connect_from_host(&self, _remote: SocketAddr, _by: Transport) -> bool {
        true
    }

    /// A pod has bound a datagram socket to a port of the machine.
    fn record_datagram_socket(&self, _port: u16) {}

    /// Whether a pod accepts a connection or a datagram from an address, which has arrived at one of these ports.
    fn may_accept(&self, pod: &PodRef, remote: SocketAddr, by: Transport, ports: &[u16]) -> bool;

    /// Returns when the connection that a pod has opened to `remote` is no longer allowed.
    async fn until_forbidden(&self, _pod: &PodRef, _remote: SocketAddr) {
        std::future::pending().await
    }

    /// Returns when the connection that `remote` has opened to a pod's port is no longer allowed.
    async fn until_client_forbidden(&self, _pod: &PodRef, _remote: SocketAddr, _port: u16) {
        std::future::pending().await
    }
}

/// The side that began an exchange of datagrams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Initiator {
    /// The pod.
    Pod,
    /// The other side.
    Remote,
}

/// One pod's network.
pub(crate) struct PodNet {
    pod: PodRef,
    hostname: String,
    /// The names of the pod's addresses.
    host_names: Vec<String>,
    addresses: Vec<IpAddr>,
    host_network: bool,
    host_aliases: Vec<(IpAddr, Vec<String>)>,
    dns: DnsConfig,
    network: Arc<dyn PodConnectivity>,
    /// The network namespace of the pod's Linux containers, if the guest runs beside some.
    namespace: Option<namespace::Namespace>,
    udp_flows: udp_flows::UdpFlows,
    /// See [`PodConnectivity::loopback_stand_in`]; set at its first use.
    stand_in: OnceLock<Option<IpAddr>>,
    loopback_ports: view::LoopbackPorts,
    named_peers: view::NamedPeers,
    tcp_bindings: loopback::TcpBindings,
    udp_senders: loopback::UdpSenders,
    /// The ports at which guests have listened. WASI's check of a client does not say at which one it has arrived.
    tcp_ports: view::ServedPorts,
    udp_ports: view::ServedPorts,
    /// Whether a datagram socket has been bound to one of the pod's addresses for good.
    sends_from_own_address: AtomicBool,
}

impl PodNet {
    /// The network of a sandbox.
    #[must_use]
    pub(crate) fn new(config: &SandboxConfig, network: Arc<dyn PodConnectivity>) -> Self {
        Self {
            pod: config.pod.clone(),
            hostname: config.hostname.clone(),
            host_names: host_names(config),
            addresses: config.addresses.clone(),
            host_network: config.host_network,
            host_aliases: config.host_aliases.clone(),
            dns: config.dns.clone(),
            network,
            namespace: None,
            udp_flows: udp_flows::UdpFlows::default(),
            stand_in: OnceLock::new(),
            loopback_ports: view::LoopbackPorts::default(),
            named_peers: view::NamedPeers::default(),
            tcp_bindings: loopback::TcpBindings::default(),
            udp_senders: loopback::UdpSenders::default(),
            tcp_ports: view::ServedPorts::default(),
            udp_ports: view::ServedPorts::default(),
            sends_from_own_address: AtomicBool::new(false),
        }
    }

    /// The pod's host name.
    #[must_use]
    pub(crate) fn hostname(&self) -> &str {
        &self.hostname
    }

    /// The pod's primary address.
    #[must_use]
    pub(crate) fn address(&self) -> Option<IpAddr> {
        self.addresses.first().copied()
    }

    /// The pod's addresses: one, or one of each family.
    #[must_use]
    pub(crate) fn addresses(&self) -> &[IpAddr] {
        &self.addresses
    }

    /// Whether the pod shares the node's network.
    #[must_use]
    pub(crate) fn is_host_network(&self) -> bool {
        self.host_network && self.namespace.is_none()
    }

    /// The pod's own address of the same family.
    fn own(&self, like: IpAddr) -> Option<IpAddr> {
        self.addresses.iter().copied().find(|own| own.is_ipv4() == like.is_ipv4())
    }

    /// The address behind the pod's loopback address of the same family.
    fn loopback(&self, like: IpAddr) -> Option<IpAddr> {
        self.own(like)
            .or_else(|| *self.stand_in.get_or_init(|| self.network.loopback_stand_in(self.address()?)))
    }

    /// Whether an address is the pod's, or stands for its loopback address.
    fn is_own(&self, ip: IpAddr) -> bool {
        self.addresses.contains(&ip) || self.stand_in.get() == Some(&Some(ip))
    }

    /// The address for a guest's bind; `None` if the guest names an address that is not the pod's.
    #[must_use]
    pub(crate) fn bind_address(&self, wanted: SocketAddr) -> Option<SocketAddr> {
        let ip = wanted.ip();
        if self.host_network || self.addresses.contains(&ip) || is_never_bindable(ip) {
            return Some(wanted);
        }
        // Without an address of this family the wildcard is refused, so that a server falls back to the other family.
        let own = if is_localhost(ip) {
            self.loopback(ip)?
        } else if ip.is_unspecified() {
            self.own(ip)?
        } else {
            return None;
        };
        Some(SocketAddr::new(own, wanted.port()))
    }

    /// The same for datagram sockets. A guest that binds to the wildcard address and port 0 is a client, perhaps of a
    /// server outside the cluster. Its socket has the pod's address until it sends there ([`PodSocket::prepare_udp_send`]).
    #[must_use]
    pub(crate) fn datagram_bind_address(&self, wanted: SocketAddr) -> Option<SocketAddr> {
        if is_any(wanted) && self.own(wanted.ip()).is_none_or(ports::is_translated) {
            return Some(wanted);
        }
        self.bind_address(wanted)
    }

    /// The address for a guest's connection: a pod's if the guest names a service.
    #[must_use]
    pub(crate) fn connection_target(&self, wanted: SocketAddr) -> SocketAddr {
        let wanted = destination(wanted);
        if !self.host_network
            && let Some(endpoint) = self.network.endpoint(&self.pod, self.own(wanted.ip()), wanted)
        {
            return endpoint;
        }
        self.connect_address(wanted)
    }

    /// The destination of a guest's datagrams or connection, without replacing services.
    #[must_use]
    pub(crate) fn connect_address(&self, wanted: SocketAddr) -> SocketAddr {
        let wanted = destination(wanted);
        if self.namespace.is_some() {
            return wanted;
        }
        if self.host_network || !is_localhost(wanted.ip()) {
            return self.network.here(wanted);
        }
        // If the pod has nothing behind it, the loopback address stays, and is denied.
        SocketAddr::new(self.loopback(wanted.ip()).unwrap_or(wanted.ip()), wanted.port())
    }

    /// The destination for an address that a guest passes to a socket. One that WASI forbids stays, and is refused.
    pub(crate) fn socket_target(&self, named: SocketAddr, transport: Transport) -> SocketAddr {
        if named.ip().is_unspecified() || named.ip() != named.ip().to_canonical() || named.port() == 0 {
            return named;
        }
        if transport == Transport::Tcp
            && let Some(hidden) = self.hidden_address(named)
        {
            return hidden;
        }
        self.record_destination(named);
        if transport == Transport::Tcp {
            return self.connection_target(named);
        }
        let target = self.connect_address(named);
        if target != named {
            self.named_peers.record(target, named);
        }
        target
    }

    /// The address for a socket that listens without a bind; `None`: the kernel chooses.
    pub(crate) fn implicit_listen_address(&self, wildcard: IpAddr) -> Option<SocketAddr> {
        if self.host_network { None } else { Some(SocketAddr::new(self.loopback(wildcard)?, 0)) }
    }

    /// The source address for a connection to `remote`; `None`: the kernel chooses.
    #[must_use]
    pub(crate) fn source_address(&self, remote: SocketAddr) -> Option<SocketAddr> {
        if !self.host_network && self.is_own(remote.ip()) {
            return Some(SocketAddr::new(remote.ip(), 0));
        }
        if self.host_network || !self.network.is_cluster(remote.ip()) {
            return ports::machine_source(remote);
        }
        let own = self.own(remote.ip())?;
        // A loopback address cannot be the source for destinations outside the machine.
        if own.is_loopback() && !remote.ip().is_loopback() {
            return None;
        }
        Some(SocketAddr::new(own, 0))
    }

    /// Whether a guest may use an address in this way.
    #[must_use]
    pub(crate) fn permits(&self, address: SocketAddr, use_: SocketAddrUse) -> bool {
        if self.host_network {
            let may_connect =
                |by| self.namespace.is_some() || self.network.may_connect_from_host(address, by);
            return match use_ {
                SocketAddrUse::TcpConnect => may_connect(Transport::Tcp),
                SocketAddrUse::UdpSend => may_connect(Transport::Udp),
                _ => true,
            };
        }
        let may_accept =
            |by, ports: &view::ServedPorts| self.network.may_accept(&self.pod, address, by, &ports.list());
        let own = self.is_own(address.ip());
        match use_ {
            // A socket that only connects or sends gets its address from the kernel.
            SocketAddrUse::TcpBind | SocketAddrUse::UdpBind => {
                own || is_any(address) || is_translated_any(address)
            }
            SocketAddrUse::TcpListen => own,
            SocketAddrUse::TcpConnect => own || self.network.may_connect(&self.pod, address, Transport::Tcp),
            SocketAddrUse::TcpAccept => own || may_accept(Transport::Tcp, &self.tcp_ports),
            SocketAddrUse::UdpSend | SocketAddrUse::UdpReceive if own => true,
            SocketAddrUse::UdpSend | SocketAddrUse::UdpReceive => {
                let sender =
                    if matches!(use_, SocketAddrUse::UdpSend) { Initiator::Pod } else { Initiator::Remote };
                if sender == Initiator::Pod
                    && self.sends_from_own_address.load(Relaxed)
                    && !self.network.is_cluster(address.ip())
                {
                    self.network.masquerade();
                }
                self.udp_flows.permits(address, sender, Instant::now(), |by| match by {
                    Initiator::Pod => self.network.may_connect(&self.pod, address, Transport::Udp),
                    Initiator::Remote => may_accept(Transport::Udp, &self.udp_ports),
                })
            }
        }
    }

    /// Whether the node may serve a client at a port of the pod, or forward it there from a host port. This holds for a
    /// pod with a network namespace too, because its host ports are outside of that.
    pub(crate) fn admits(&self, remote: SocketAddr, by: Transport, port: u16) -> bool {
        self.is_host_network()
            || self.is_own(remote.ip())
            || self.network.may_accept(&self.pod, remote, by, &[port])
    }

    /// Returns when [`PodNet::admits`] is no longer true.
    pub(crate) async fn until_client_forbidden(&self, remote: SocketAddr, port: u16) {
        if self.is_host_network() || self.is_own(remote.ip()) {
            return std::future::pending().await;
        }
        self.network.until_client_forbidden(&self.pod, remote, port).await;
    }

    /// Returns when a connection that the pod has opened is no longer allowed.
    pub(crate) async fn until_forbidden(&self, remote: SocketAddr) {
        if self.host_network || self.is_own(remote.ip()) {
            return std::future::pending().await;
        }
        self.network.until_forbidden(&self.pod, remote).await;
    }

    /// Resolves a name: address literals, then the pod's own names, then the node's resolver.
    ///
    /// # Errors
    /// When the name does not resolve.
    pub(crate) async fn resolve(&self, name: &str) -> Result<Vec<IpAddr>, ResolveError> {
        let full = name.to_ascii_lowercase();
        let name = full.trim_end_matches('.');
        if let Ok(address) = name.trim_start_matches('[').trim_end_matches(']').parse() {
            return Ok(vec![address]);
        }
        // A DNS name has at most 253 characters.
        if name.is_empty() || name.len() > 253 || name.contains(|c: char| c.is_whitespace() || c == '/') {
            return Err(ResolveError::Invalid);
        }
        let own = own_names(name, &self.host_names, &self.addresses, &self.host_aliases);
        if !own.is_empty() {
            return Ok(own);
        }
        self.network.resolve(&self.pod, &self.dns, &full).await
    }
}

/// Listens on an address.
///
/// # Errors
/// When the address is not available; the error names it.
pub(crate) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let bound = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    bound().map_err(|error| io::Error::new(error.kind(), format!("listen on {address}: {error}")))
}

/// The wildcard address of the same family.
fn wildcard(like: IpAddr) -> IpAddr {
    if like.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// Whether the address is the wildcard address with port 0.
fn is_any(address: SocketAddr) -> bool {
    address.ip().is_unspecified() && address.port() == 0
}

/// Whether a socket binds this address in order to get a port that stands for one of the pod's.
fn is_translated_any(address: SocketAddr) -> bool {
    ports::has_only_localhost() && address == (Ipv4Addr::LOCALHOST, 0).into()
}

/// Whether a bind to an address is refused whoever asks. The standard functions have the right error codes for these.
fn is_never_bindable(ip: IpAddr) -> bool {
    ip.is_multicast() || ip == IpAddr::V4(Ipv4Addr::BROADCAST) || ip != ip.to_canonical()
}

/// Where the kernel connects to for an address: the wildcard stands for the loopback address, and an IPv4-mapped address
/// for its IPv4 address.
fn destination(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(match address.ip().to_canonical() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        other => other,
    });
    address
}

/// Whether this is the usual loopback address; others in 127.0.0.0/8 may belong to pods.
fn is_localhost(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip == Ipv4Addr::LOCALHOST,
        IpAddr::V6(ip) => ip.is_loopback(),
    }
}
