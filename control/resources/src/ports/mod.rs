//! Ports of 127.0.0.1 that stand for the addresses of pods and services, on a system without other loopback addresses.
//!
//! There, an address such as 127.42.0.7:8080 exists only inside this process. Whatever binds or dials such an address,
//! or reads one from a socket, translates it here. On the Linux side only the [`privileged`] ports of pods are translated,
//! and only without root.

mod privileged;
mod table;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::sync::{Arc, LazyLock, Weak};

use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::net::{TcpSocket, TcpStream};

use privileged::Substitutes;
use table::Table;

/// A transport protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// A connection.
    Tcp,
    /// Datagrams.
    Udp,
}

/// Keeps addresses open. It is dropped with their sockets, after which another program may get the ports.
#[derive(Debug, Default)]
pub struct Owner(Arc<()>);

/// Whether the machine has no address for pods and services but 127.0.0.1.
#[must_use]
pub fn has_only_localhost() -> bool {
    sampan_util::system::is_portable()
}

/// Whether ports of 127.0.0.1 stand for those of an address.
#[must_use]
pub fn is_translated(ip: IpAddr) -> bool {
    has_only_localhost() && matches!(ip, IpAddr::V4(ip) if ip.is_loopback() && ip != Ipv4Addr::LOCALHOST)
}

static SUBSTITUTES: RwLock<Substitutes> = RwLock::new(Substitutes::new());

/// Lets the pods in the loopback /16 of an address use privileged ports, if this process may not open them.
pub fn substitute_privileged_ports(pods: Ipv4Addr) {
    let is_denied = |port: &u16| {
        UdpSocket::bind((pods, *port)).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
    };
    // A setting of the kernel names the first port that all users may open.
    let ports: Vec<u16> = (1..privileged::MAX_END).collect();
    let denied = u16::try_from(ports.partition_point(is_denied)).unwrap_or(privileged::MAX_END);
    SUBSTITUTES.write().add_range(pods, denied + 1);
}

fn with_substitute(public: SocketAddr) -> SocketAddr {
    if privileged::concerns(public.port()) { SUBSTITUTES.read().socket_address(public) } else { public }
}

fn without_substitute(end: SocketAddr) -> SocketAddr {
    if privileged::concerns(end.port()) { SUBSTITUTES.read().public_address(end) } else { end }
}

/// Ports belong to the process, so all its nodes share these tables.
fn table(transport: Transport) -> MutexGuard<'static, Table> {
    static TCP: LazyLock<Mutex<Table>> = LazyLock::new(Mutex::default);
    static UDP: LazyLock<Mutex<Table>> = LazyLock::new(Mutex::default);
    match transport {
        Transport::Tcp => TCP.lock(),
        Transport::Udp => UDP.lock(),
    }
}

fn localhost(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// The port of an address for datagrams. It stays the same if it can, because a sender may have connected its socket
/// before the receiver was started or restarted.
fn datagram_port(address: SocketAddr, owner: Weak<()>) -> io::Result<u16> {
    let mut table = table(Transport::Udp);
    if let Some(port) = table.open_port(address) {
        return Ok(port);
    }
    let former = UdpSocket::bind(localhost(table.port(address).unwrap_or(0)));
    let port = former.or_else(|_| UdpSocket::bind(localhost(0)))?.local_addr()?.port();
    table.insert(port, address, owner);
    Ok(port)
}

/// What a socket must bind in order to have `address`. [`record`] must follow the bind. For an address that is open, it is
/// the present port, so that the kernel decides whether that is still in use.
///
/// # Errors
/// When the machine has no free port.
pub fn bind_address(transport: Transport, address: SocketAddr, owner: &Owner) -> io::Result<SocketAddr> {
    if !is_translated(address.ip()) {
        return Ok(with_substitute(address));
    }
    Ok(localhost(match transport {
        _ if address.port() == 0 => 0,
        Transport::Tcp => table(transport).open_port(address).unwrap_or(0),
        Transport::Udp => datagram_port(address, Arc::downgrade(&owner.0))?,
    }))
}

/// A socket that is to have `address` was bound to `bound`. Returns the address that it has now. Without an owner, it is
/// only a source, to which nothing can connect.
pub fn record(
    transport: Transport,
    mut address: SocketAddr,
    bound: SocketAddr,
    owner: Option<&Owner>,
) -> SocketAddr {
    if is_translated(address.ip()) {
        if address.port() == 0 {
            address.set_port(bound.port());
        }
        table(transport).insert(
            bound.port(),
            address,
            owner.map_or_else(Weak::new, |owner| Arc::downgrade(&owner.0)),
        );
        return address;
    }
    if has_only_localhost() && (bound.ip() == Ipv4Addr::LOCALHOST || bound.ip() == Ipv4Addr::UNSPECIFIED) {
        table(transport).remove(bound.port());
    }
    if privileged::concerns(bound.port()) {
        SUBSTITUTES.write().record(address, bound);
    }
    without_substitute(bound)
}

/// Opens a socket that has `address`; `open` binds it.
///
/// # Errors
/// Those of `open`.
pub fn bind<S: AsFd>(
    transport: Transport,
    address: SocketAddr,
    owner: &Owner,
    open: impl FnOnce(SocketAddr) -> io::Result<S>,
) -> io::Result<S> {
    let socket = open(bind_address(transport, address, owner)?)?;
    record(transport, address, local_address(&socket)?, Some(owner));
    Ok(socket)
}

fn local_address(socket: &impl AsFd) -> io::Result<SocketAddr> {
    Ok(rustix::net::getsockname(socket)?.try_into()?)
}

/// Where a socket must connect or send to in order to reach `address`.
///
/// # Errors
/// `ConnectionRefused` if nothing listens there for connections.
pub fn destination(transport: Transport, address: SocketAddr) -> io::Result<SocketAddr> {
    if !is_translated(address.ip()) || address.port() == 0 {
        return Ok(with_substitute(address));
    }
    Ok(localhost(match transport {
        Transport::Tcp => table(transport).open_port(address).ok_or(rustix::io::Errno::CONNREFUSED)?,
        Transport::Udp => datagram_port(address, Weak::new())?,
    }))
}

/// The address that one end of a socket stands for, if the socket is a pod's or a service's.
#[must_use]
pub fn cluster_address(transport: Transport, end: SocketAddr) -> SocketAddr {
    let is_local = has_only_localhost() && end.ip() == Ipv4Addr::LOCALHOST;
    is_local
        .then(|| table(transport).address(end.port()))
        .flatten()
        .unwrap_or_else(|| without_substitute(end))
}

/// The same for any socket: only ports that are open count, because other programs may have the others.
#[must_use]
pub fn open_address(transport: Transport, end: SocketAddr) -> SocketAddr {
    let address = cluster_address(transport, end);
    // A substitute is at the pod's own address, where no other program listens.
    let is_open = || address.ip() == end.ip() || table(transport).is_open(end.port());
    if address != end && is_open() { address } else { end }
}

/// The address of a server socket's client. Only a socket with a translated address has pods among its clients.
#[must_use]
pub fn client_address(transport: Transport, server: &impl AsFd, client: SocketAddr) -> SocketAddr {
    let address = cluster_address(transport, client);
    let is_translated = || local_address(server).is_ok_and(|bound| open_address(transport, bound) != bound);
    if address != client && is_translated() { address } else { client }
}

/// The source for a connection of the machine itself; `None`: the kernel chooses. The socket is bound before it connects, so
/// that the server does not take it for the pod that had its port before.
#[must_use]
pub fn machine_source(destination: SocketAddr) -> Option<SocketAddr> {
    is_translated(destination.ip()).then(|| localhost(0))
}

/// Connects from the machine itself to any address.
///
/// # Errors
/// Those of the kernel.
pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    connect_from(socket, machine_source(address), address).await
}

/// Connects a new socket, from `source` if there is one.
///
/// # Errors
/// Those of the kernel.
pub async fn connect_from(
    socket: TcpSocket,
    source: Option<SocketAddr>,
    address: SocketAddr,
) -> io::Result<TcpStream> {
    if let Some(source) = source {
        socket.bind(source_bind_address(source))?;
        record(Transport::Tcp, source, socket.local_addr()?, None);
    }
    socket.connect(destination(Transport::Tcp, address)?).await
}

/// What a socket must bind in order to send from `source`, whose port is 0. [`record`] must follow the bind.
#[must_use]
pub fn source_bind_address(source: SocketAddr) -> SocketAddr {
    if is_translated(source.ip()) { localhost(0) } else { source }
}
