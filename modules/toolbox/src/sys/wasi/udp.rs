//! UDP to one server.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use wasip2::sockets::instance_network::instance_network;
use wasip2::sockets::udp::{IncomingDatagramStream, OutgoingDatagram, OutgoingDatagramStream, UdpSocket};
use wasip2::sockets::udp_create_socket::create_udp_socket;

use super::Event;
use super::net::{error, family, finish, socket_address};
use crate::reactor;

/// A connected socket. The streams must be dropped before it.
pub struct Datagrams {
    incoming: IncomingDatagramStream,
    outgoing: OutgoingDatagramStream,
    _socket: UdpSocket,
}

impl Datagrams {
    pub async fn connect(server: SocketAddr) -> io::Result<Self> {
        let socket = create_udp_socket(family(server)).map_err(error)?;
        let any = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        socket.start_bind(&instance_network(), socket_address(SocketAddr::new(any, 0))).map_err(error)?;
        finish(|| Event(socket.subscribe()), || socket.finish_bind()).await?;
        let (incoming, outgoing) = socket.stream(Some(socket_address(server))).map_err(error)?;
        Ok(Self { incoming, outgoing, _socket: socket })
    }

    pub async fn send(&self, bytes: &[u8]) -> io::Result<()> {
        let datagram = [OutgoingDatagram { data: bytes.to_vec(), remote_address: None }];
        while self.outgoing.check_send().map_err(error)? == 0
            || self.outgoing.send(&datagram).map_err(error)? == 0
        {
            reactor::wait(Event(self.outgoing.subscribe())).await;
        }
        Ok(())
    }

    pub async fn receive(&self) -> io::Result<Vec<u8>> {
        loop {
            if let Some(datagram) = self.incoming.receive(1).map_err(error)?.pop() {
                return Ok(datagram.data);
            }
            reactor::wait(Event(self.incoming.subscribe())).await;
        }
    }
}
