//! `sampan:lan/udp`: sockets of the machine's network that can broadcast and join multicast groups.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

use rustix::net::sockopt;
use sampan_resources::Lease;
use socket2::{Domain, Type};
use tokio::net::UdpSocket;
use wasmtime::Result;
use wasmtime::component::Resource;
use wasmtime_wasi::sockets::SocketAddrUse;

use self::bindings::sampan::lan::udp::{self, Datagram, Settings};
use super::{delete, push_resource, wit_error};
use crate::guest::Guest;
use crate::system;

/// The types and traits that wasmtime generates.
#[allow(unreachable_pub, dead_code, reason = "generated code")]
pub(super) mod bindings {
    wasmtime::component::bindgen!({
        path: "../../sdk/wit",
        interfaces: "import sampan:lan/udp@0.1.0;",
        imports: { default: async | trappable },
        with: {
            "sampan:lan/udp.socket": crate::interfaces::lan::Socket,
        },
    });
}

/// The most bytes of a datagram.
const MAX_BYTES: usize = 65_535;

/// An open socket.
#[allow(unreachable_pub, reason = "the generated bindings export it")]
pub struct Socket {
    socket: UdpSocket,
    _descriptor: Lease,
}

fn parse<T: FromStr>(address: &str) -> io::Result<T> {
    address.parse().map_err(|_| io::Error::other(format!("invalid address {address:?}")))
}

fn open(guest: &Guest, settings: &Settings) -> io::Result<Socket> {
    if !guest.net().is_host_network() {
        return Err(io::Error::other("broadcast and multicast need hostNetwork: true in the pod's spec"));
    }
    let descriptor = guest.container().account.take_descriptors(1).map_err(io::Error::other)?;
    let local: SocketAddr = parse(&settings.local)?;
    let domain = Domain::for_address(local);
    let socket = socket2::Socket::new(domain, Type::DGRAM, None)?;
    socket.set_nonblocking(true)?;
    system::share_port(&socket)?;
    if local.is_ipv4() {
        sockopt::set_socket_broadcast(&socket, true)?;
        sockopt::set_ip_multicast_ttl(&socket, settings.hops.into())?;
    } else {
        sockopt::set_ipv6_v6only(&socket, true)?;
        sockopt::set_ipv6_multicast_hops(&socket, settings.hops.into())?;
    }
    let mut index = 0;
    if let Some(name) = &settings.interface {
        let named =
            |error: io::Error| io::Error::other(format!("the interface {name:?} cannot be used: {error}"));
        index = system::bind_to_interface(&socket, domain, name).map_err(named)?;
    }
    socket.bind(&local.into())?;
    for group in &settings.groups {
        match parse(group)? {
            IpAddr::V4(group) => {
                sockopt::set_ip_add_membership_with_ifindex(&socket, &group, &Ipv4Addr::UNSPECIFIED, index)?;
            }
            IpAddr::V6(group) => socket.join_multicast_v6(&group, index)?,
        }
    }
    Ok(Socket { socket: UdpSocket::from_std(socket.into())?, _descriptor: descriptor })
}

impl udp::Host for Guest {}

impl udp::HostSocket for Guest {
    async fn open(&mut self, settings: Settings) -> Result<Result<Resource<Socket>, String>> {
        let opened = open(self, &settings).map_err(wit_error);
        push_resource(self, opened)
    }

    async fn send(
        &mut self,
        socket: Resource<Socket>,
        to: String,
        payload: Vec<u8>,
    ) -> Result<Result<(), String>> {
        let grants = self.launch.grants.clone();
        let net = self.net().clone();
        let socket = &self.table().get(&socket)?.socket;
        let sent = async {
            let to = parse(&to)?;
            if grants.is_some_and(|grants| !grants.allows_socket(to, SocketAddrUse::UdpSend))
                || !net.permits(to, SocketAddrUse::UdpSend)
            {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            socket.send_to(&payload, to).await
        };
        Ok(sent.await.map(drop).map_err(wit_error))
    }

    async fn receive(
        &mut self,
        socket: Resource<Socket>,
        timeout: u32,
    ) -> Result<Result<Option<Datagram>, String>> {
        let socket = &self.table().get(&socket)?.socket;
        let mut payload = Vec::with_capacity(MAX_BYTES);
        let timeout = Duration::from_millis(timeout.into());
        let received = tokio::time::timeout(timeout, socket.recv_buf_from(&mut payload)).await;
        Ok(match received {
            Ok(Ok((_, sender))) => Ok(Some(Datagram { sender: sender.to_string(), payload })),
            Ok(Err(error)) => Err(wit_error(error)),
            Err(_elapsed) => Ok(None),
        })
    }

    async fn drop(&mut self, socket: Resource<Socket>) -> Result<()> {
        delete(self, socket)
    }
}
