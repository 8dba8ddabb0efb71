//! TCP over `wasi:sockets`.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::time::Duration;

use wasip2::sockets::instance_network::instance_network;
use wasip2::sockets::ip_name_lookup::{ResolveAddressStream, resolve_addresses};
use wasip2::sockets::network::{
    ErrorCode, IpAddress, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress, Ipv6SocketAddress,
};
use wasip2::sockets::tcp::TcpSocket;
use wasip2::sockets::tcp_create_socket::create_tcp_socket;

use super::{Dial, Link, Pollable, Streams};
use crate::host::{self, Deadline};

struct Connecting {
    lookup: Option<ResolveAddressStream>,
    untried: VecDeque<IpAddress>,
    port: u16,
    per_address: Duration,
    attempt: Option<(TcpSocket, Deadline)>,
    failure: ErrorCode,
}

pub(super) fn dial(name: &str, port: u16, per_address: Duration) -> io::Result<Dial> {
    let lookup = Some(resolve_addresses(&instance_network(), name).map_err(error)?);
    let failure = ErrorCode::NameUnresolvable;
    let mut connecting =
        Connecting { lookup, untried: VecDeque::new(), port, per_address, attempt: None, failure };
    Ok(Box::new(move |timeout, others| connecting.advance(Deadline::after(timeout), others).map_err(error)))
}

impl Connecting {
    fn advance(
        &mut self,
        deadline: Deadline,
        others: &[&Pollable],
    ) -> Result<Option<Box<dyn Link>>, ErrorCode> {
        while let Some(lookup) = &self.lookup {
            if !host::wait_with(&lookup.subscribe(), deadline.left(), others) {
                return Ok(None);
            }
            match lookup.resolve_next_address()? {
                Some(address) => self.untried.push_back(address),
                None => self.lookup = None,
            }
        }
        loop {
            let Some((socket, limit)) = self.attempt.take() else {
                match start(self.untried.pop_front().ok_or(self.failure)?, self.port) {
                    Ok(socket) if self.untried.is_empty() => {
                        self.attempt = Some((socket, Deadline::after(Duration::MAX)))
                    }
                    Ok(socket) => self.attempt = Some((socket, Deadline::after(self.per_address))),
                    Err(code) => self.failure = code,
                }
                continue;
            };
            host::wait_with(&socket.subscribe(), deadline.left().min(limit.left()), others);
            match socket.finish_connect() {
                Ok((input, output)) => {
                    return Ok(Some(Box::new(Streams::new(socket, input, output))));
                }
                Err(ErrorCode::WouldBlock) if limit.passed() => {}
                Err(ErrorCode::WouldBlock) => self.attempt = Some((socket, limit)),
                Err(code) => self.failure = code,
            }
            if self.attempt.is_some() && (deadline.passed() || host::is_any_ready(others)) {
                return Ok(None);
            }
        }
    }
}

fn start(address: IpAddress, port: u16) -> Result<TcpSocket, ErrorCode> {
    let (family, address) = match address {
        IpAddress::Ipv4(address) => {
            (IpAddressFamily::Ipv4, IpSocketAddress::Ipv4(Ipv4SocketAddress { port, address }))
        }
        IpAddress::Ipv6(address) => {
            let address = Ipv6SocketAddress { port, flow_info: 0, address, scope_id: 0 };
            (IpAddressFamily::Ipv6, IpSocketAddress::Ipv6(address))
        }
    };
    let socket = create_tcp_socket(family)?;
    socket.start_connect(&instance_network(), address)?;
    Ok(socket)
}

fn error(code: ErrorCode) -> io::Error {
    match code {
        ErrorCode::ConnectionRefused => ErrorKind::ConnectionRefused.into(),
        ErrorCode::Timeout => ErrorKind::TimedOut.into(),
        ErrorCode::AccessDenied => ErrorKind::PermissionDenied.into(),
        other => io::Error::other(other.name().replace('-', " ")),
    }
}

impl Link for Streams {
    fn send(&mut self, bytes: &[u8], timeout: Duration) -> io::Result<()> {
        host::send(&self.output, bytes, timeout)
    }

    fn receive(&mut self, timeout: Duration) -> io::Result<Vec<u8>> {
        host::receive(&self.input, timeout)
    }

    fn receive_with(&mut self, timeout: Duration, others: &[&Pollable]) -> io::Result<Vec<u8>> {
        host::receive_with(&self.input, timeout, others)
    }
}
