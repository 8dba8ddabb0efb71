//! The Linux side.

mod epoll;
mod neighbours;
mod tun;

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd, RawFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use ipnet::Ipv4Net;
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use rustix::thread::{CapabilitySet, LinkNameSpaceType, capabilities, move_into_link_name_space};
use socket2::Socket;

use super::{CannotRoute, Device, DeviceError, Netlink, Poller, Reservation};
use crate::Cidrs;
pub(super) use neighbours::{announce, is_address_in_use};

pub(super) fn can_route() -> Result<(), CannotRoute> {
    match capabilities(None) {
        Ok(sets) if sets.effective.contains(CapabilitySet::NET_ADMIN) => Ok(()),
        Ok(_) => Err(CannotRoute::NotPermitted),
        Err(error) => Err(CannotRoute::Capabilities(error.into())),
    }
}

pub(super) fn netlink(subsystem: Netlink) -> io::Result<OwnedFd> {
    let protocol = matches!(subsystem, Netlink::Netfilter).then_some(NETFILTER);
    Ok(rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?)
}

pub(super) fn subscribe(socket: &OwnedFd, groups: u32) -> io::Result<()> {
    Ok(rustix::net::bind(socket, &SocketAddrNetlink::new(0, groups))?)
}

pub(super) fn make_room_to_send(socket: &OwnedFd, length: usize) -> io::Result<()> {
    // In a user namespace, the machine's limit cannot be exceeded.
    Ok(sockopt::set_socket_send_buffer_size_force(socket, length)
        .or_else(|_| sockopt::set_socket_send_buffer_size(socket, length))?)
}

/// A socket stays in the namespace in which it was opened.
pub(super) fn netlink_in(namespace: &File) -> io::Result<OwnedFd> {
    let kind = Some(LinkNameSpaceType::Network);
    let home = File::open("/proc/thread-self/ns/net")?;
    move_into_link_name_space(namespace.as_fd(), kind)?;
    let opened = netlink(Netlink::Route);
    move_into_link_name_space(home.as_fd(), kind)?;
    opened
}

pub(super) fn device(cluster: Cidrs, own: Cidrs, mtu: u16) -> Result<Box<dyn Device>, DeviceError> {
    Ok(Box::new(tun::Tun::open(cluster, own, mtu)?))
}

/// The reservation is a Unix socket with an abstract name: like loopback addresses, such names belong to the network
/// namespace and are shared by all users. Binding one is atomic, and the kernel releases it when the process ends.
pub(super) fn reserve(range: Ipv4Net) -> Option<Reservation> {
    let name = SocketAddr::from_abstract_name(format!("sampan/loopback/{range}"));
    match name.and_then(|name| UnixDatagram::bind_addr(&name)) {
        Ok(socket) => Some(Box::new(socket)),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => None,
        Err(error) => {
            tracing::warn!(%range, %error, "failed to reserve the loopback range: another node on this machine may use it too");
            Some(Box::new(()))
        }
    }
}

pub(super) fn descriptors() -> io::Result<Vec<RawFd>> {
    let sockets = std::fs::read_dir("/proc/self/fd")?.flatten().filter(|entry| {
        std::fs::read_link(entry.path()).is_ok_and(|to| to.to_string_lossy().starts_with("socket:"))
    });
    Ok(sockets.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
}

pub(super) fn is_listening(socket: &OwnedFd) -> bool {
    sockopt::socket_acceptconn(socket) == Ok(true)
}

pub(super) fn poller() -> io::Result<Box<dyn Poller>> {
    Ok(Box::new(epoll::Epoll::new()?))
}

pub(super) fn set_user_timeout(socket: &Socket, timeout: Duration) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(timeout))
}
