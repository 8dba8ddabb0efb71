//! Name resolution and TCP.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::rc::Rc;

use wasip2::sockets::instance_network::instance_network;
use wasip2::sockets::ip_name_lookup::resolve_addresses;
use wasip2::sockets::network::{
    ErrorCode, IpAddress, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress, Ipv6SocketAddress,
};
use wasip2::sockets::tcp::TcpSocket;
use wasip2::sockets::tcp_create_socket::create_tcp_socket;

use super::{Event, Input, Output, Owner};
use crate::reactor;

pub(super) fn error(code: ErrorCode) -> io::Error {
    use io::ErrorKind as K;
    let kind = match code {
        ErrorCode::ConnectionRefused => K::ConnectionRefused,
        ErrorCode::ConnectionReset => K::ConnectionReset,
        ErrorCode::ConnectionAborted => K::ConnectionAborted,
        ErrorCode::RemoteUnreachable => K::HostUnreachable,
        ErrorCode::Timeout => K::TimedOut,
        ErrorCode::AddressInUse => K::AddrInUse,
        ErrorCode::AddressNotBindable => K::AddrNotAvailable,
        ErrorCode::AccessDenied => K::PermissionDenied,
        ErrorCode::NameUnresolvable => return io::Error::new(K::NotFound, "unknown host"),
        ErrorCode::TemporaryResolverFailure => return io::Error::other("the name server does not answer"),
        other => return io::Error::other(other.message()),
    };
    kind.into()
}

pub(super) fn socket_address(address: SocketAddr) -> IpSocketAddress {
    match address {
        SocketAddr::V4(v4) => {
            let [a, b, c, d] = v4.ip().octets();
            IpSocketAddress::Ipv4(Ipv4SocketAddress { port: v4.port(), address: (a, b, c, d) })
        }
        SocketAddr::V6(v6) => {
            let [a, b, c, d, e, f, g, h] = v6.ip().segments();
            IpSocketAddress::Ipv6(Ipv6SocketAddress {
                port: v6.port(),
                flow_info: v6.flowinfo(),
                address: (a, b, c, d, e, f, g, h),
                scope_id: v6.scope_id(),
            })
        }
    }
}

pub(super) fn family(address: SocketAddr) -> IpAddressFamily {
    if address.is_ipv4() { IpAddressFamily::Ipv4 } else { IpAddressFamily::Ipv6 }
}

/// Repeats a call until its result is not "would block".
pub(super) async fn finish<T>(
    event: impl Fn() -> Event,
    mut call: impl FnMut() -> Result<T, ErrorCode>,
) -> io::Result<T> {
    loop {
        match call() {
            Err(ErrorCode::WouldBlock) => reactor::wait(event()).await,
            done => return done.map_err(error),
        }
    }
}

/// The addresses of a host.
pub async fn resolve(host: &str) -> io::Result<Vec<IpAddr>> {
    if let Ok(address) = host.parse() {
        return Ok(vec![address]);
    }
    let answers = resolve_addresses(&instance_network(), host).map_err(error)?;
    let mut addresses = Vec::new();
    while let Some(address) = finish(|| Event(answers.subscribe()), || answers.resolve_next_address()).await?
    {
        addresses.push(match address {
            IpAddress::Ipv4((a, b, c, d)) => Ipv4Addr::new(a, b, c, d).into(),
            IpAddress::Ipv6((a, b, c, d, e, f, g, h)) => Ipv6Addr::new(a, b, c, d, e, f, g, h).into(),
        });
    }
    Ok(addresses)
}

pub async fn connect(address: SocketAddr) -> io::Result<(Input, Output)> {
    let socket = Rc::new(create_tcp_socket(family(address)).map_err(error)?);
    socket.start_connect(&instance_network(), socket_address(address)).map_err(error)?;
    let (input, output) = finish(|| Event(socket.subscribe()), || socket.finish_connect()).await?;
    Ok(halves(socket, input, output))
}

fn halves(
    socket: Rc<TcpSocket>,
    input: wasip2::io::streams::InputStream,
    output: wasip2::io::streams::OutputStream,
) -> (Input, Output) {
    let input = Input { stream: input, _owner: Owner::Socket(socket.clone()) };
    (input, Output { stream: output, socket: Some(socket) })
}

/// A listening socket.
pub struct Listener(TcpSocket);

impl Listener {
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = create_tcp_socket(family(address)).map_err(error)?;
        socket.start_bind(&instance_network(), socket_address(address)).map_err(error)?;
        finish(|| Event(socket.subscribe()), || socket.finish_bind()).await?;
        socket.start_listen().map_err(error)?;
        finish(|| Event(socket.subscribe()), || socket.finish_listen()).await?;
        Ok(Self(socket))
    }

    /// The next connection; `None` if there is none yet.
    pub fn accept(&self) -> io::Result<Option<(Input, Output)>> {
        match self.0.accept() {
            Ok((socket, input, output)) => Ok(Some(halves(Rc::new(socket), input, output))),
            Err(ErrorCode::WouldBlock) => Ok(None),
            Err(code) => Err(error(code)),
        }
    }

    pub fn event(&self) -> Event {
        Event(self.0.subscribe())
    }
}
