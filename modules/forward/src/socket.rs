//! TCP over `wasi:sockets`, with or without TLS. No call waits: each type names the pollables for the loop.
//!
//! The node's `wasi:http` is not used, because it has neither a CA nor a client certificate for a single server.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};

use sampan_guest::net::{Pollable, Streams, TlsSession};
use wasip2::io::streams::StreamError;
use wasip2::sockets::instance_network::instance_network;
use wasip2::sockets::ip_name_lookup::{ResolveAddressStream, resolve_addresses};
use wasip2::sockets::network::{
    ErrorCode, IpAddress, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress, Ipv6SocketAddress,
};
use wasip2::sockets::tcp::TcpSocket;
use wasip2::sockets::tcp_create_socket::create_tcp_socket;

/// The most bytes of one read or write.
const CHUNK_BYTES: usize = 16 << 10;

pub struct Socket {
    streams: Streams,
    pub tls: Option<TlsSession>,
    /// The bytes that the stream has not taken yet.
    unsent: Vec<u8>,
}

pub struct Listener(TcpSocket);

/// A connection that is being opened.
pub struct Connecting {
    lookup: Option<ResolveAddressStream>,
    untried: VecDeque<IpAddr>,
    port: u16,
    attempt: Option<TcpSocket>,
    failure: ErrorCode,
}

/// Why a connection has ended.
#[derive(Debug)]
pub enum Ended {
    Closed,
    Tls(io::Error),
}

impl From<StreamError> for Ended {
    fn from(_: StreamError) -> Self {
        Self::Closed
    }
}

impl Socket {
    fn new(streams: Streams) -> Self {
        Self { streams, tls: None, unsent: Vec::new() }
    }

    /// The bytes that have arrived.
    pub fn read(&mut self) -> Result<Vec<u8>, Ended> {
        let bytes = self.streams.input.read(CHUNK_BYTES as u64)?;
        match &mut self.tls {
            Some(tls) if !bytes.is_empty() => tls.receive(&bytes).map_err(Ended::Tls),
            _ => Ok(bytes),
        }
    }

    /// Writes what TLS has to say, and as many of the bytes as the stream takes. Returns their number.
    pub fn write(&mut self, bytes: &[u8]) -> Result<usize, Ended> {
        let mut taken = 0;
        for chunk in bytes.chunks(CHUNK_BYTES) {
            if !self.flush()? {
                break;
            }
            match &mut self.tls {
                Some(tls) if !tls.is_established() => break,
                Some(tls) => tls.send(chunk).map_err(Ended::Tls)?,
                None => self.unsent.extend_from_slice(chunk),
            }
            taken += chunk.len();
        }
        self.flush()?;
        Ok(taken)
    }

    /// Returns whether the stream has passed everything on.
    pub fn flush(&mut self) -> Result<bool, Ended> {
        if let Some(tls) = &mut self.tls {
            self.unsent.extend(tls.take_output());
        }
        // A peer that makes TLS respond, and reads nothing, must not fill the memory.
        if self.unsent.len() > 4 * CHUNK_BYTES {
            return Err(Ended::Closed);
        }
        loop {
            let room = self.streams.output.check_write()?;
            if room == 0 || self.unsent.is_empty() {
                return Ok(room > 0);
            }
            let count = room.min(self.unsent.len() as u64) as usize;
            self.streams.output.write(self.unsent.drain(..count).as_slice())?;
        }
    }

    pub fn readable(&self) -> Pollable {
        self.streams.input.subscribe()
    }

    /// What to wait for before the next write. `has_more` says whether the caller has bytes left.
    pub fn writable(&self, has_more: bool) -> Option<Pollable> {
        let is_in_handshake = self.tls.as_ref().is_some_and(|tls| !tls.is_established());
        (!self.unsent.is_empty() || (has_more && !is_in_handshake)).then(|| self.streams.output.subscribe())
    }
}

impl Listener {
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let bind = || {
            let (socket, address) = create(address)?;
            socket.start_bind(&instance_network(), address)?;
            socket.subscribe().block();
            socket.finish_bind()?;
            socket.start_listen()?;
            socket.subscribe().block();
            socket.finish_listen()?;
            Ok(Self(socket))
        };
        bind().map_err(failure)
    }

    /// A new connection and its peer's address, if one waits.
    pub fn accept(&self) -> Option<(Socket, IpAddr)> {
        let (socket, input, output) = self.0.accept().ok()?;
        let streams = Streams::new(socket, input, output);
        let peer = match streams.socket.remote_address().ok()? {
            IpSocketAddress::Ipv4(peer) => IpAddress::Ipv4(peer.address),
            IpSocketAddress::Ipv6(peer) => IpAddress::Ipv6(peer.address),
        };
        Some((Socket::new(streams), from_wasi(peer)))
    }

    pub fn ready(&self) -> Pollable {
        self.0.subscribe()
    }
}

impl Connecting {
    pub fn start(host: &str, port: u16) -> io::Result<Self> {
        let lookup = Some(resolve_addresses(&instance_network(), host).map_err(failure)?);
        Ok(Self {
            lookup,
            untried: VecDeque::new(),
            port,
            attempt: None,
            failure: ErrorCode::NameUnresolvable,
        })
    }

    pub fn ready(&self) -> Option<Pollable> {
        let lookup = self.lookup.as_ref().map(ResolveAddressStream::subscribe);
        lookup.or_else(|| self.attempt.as_ref().map(TcpSocket::subscribe))
    }

    /// Gives up an address that stays silent, if the host has another. Returns whether it has.
    pub fn skip_address(&mut self) -> bool {
        !self.untried.is_empty() && self.attempt.take().is_some()
    }

    /// The socket, once it is connected.
    pub fn advance(&mut self) -> io::Result<Option<Socket>> {
        while let Some(lookup) = &self.lookup {
            match lookup.resolve_next_address() {
                Ok(Some(address)) => self.untried.push_back(from_wasi(address)),
                Ok(None) => self.lookup = None,
                Err(ErrorCode::WouldBlock) => return Ok(None),
                Err(code) => return Err(failure(code)),
            }
        }
        loop {
            let Some(socket) = self.attempt.take() else {
                let address = self.untried.pop_front().ok_or_else(|| failure(self.failure))?;
                match connect((address, self.port).into()) {
                    Ok(socket) => self.attempt = Some(socket),
                    Err(code) => self.failure = code,
                }
                continue;
            };
            match socket.finish_connect() {
                Ok((input, output)) => return Ok(Some(Socket::new(Streams::new(socket, input, output)))),
                Err(ErrorCode::WouldBlock) => {
                    self.attempt = Some(socket);
                    return Ok(None);
                }
                Err(code) => self.failure = code,
            }
        }
    }
}

fn connect(address: SocketAddr) -> Result<TcpSocket, ErrorCode> {
    let (socket, address) = create(address)?;
    socket.start_connect(&instance_network(), address)?;
    Ok(socket)
}

fn create(address: SocketAddr) -> Result<(TcpSocket, IpSocketAddress), ErrorCode> {
    let port = address.port();
    let (family, address) = match address.ip() {
        IpAddr::V4(ip) => {
            let address = Ipv4SocketAddress { port, address: ip.octets().into() };
            (IpAddressFamily::Ipv4, IpSocketAddress::Ipv4(address))
        }
        IpAddr::V6(ip) => {
            let address =
                Ipv6SocketAddress { port, flow_info: 0, address: ip.segments().into(), scope_id: 0 };
            (IpAddressFamily::Ipv6, IpSocketAddress::Ipv6(address))
        }
    };
    Ok((create_tcp_socket(family)?, address))
}

fn from_wasi(address: IpAddress) -> IpAddr {
    match address {
        IpAddress::Ipv4(address) => <[u8; 4]>::from(address).into(),
        IpAddress::Ipv6(address) => <[u16; 8]>::from(address).into(),
    }
}

fn failure(code: ErrorCode) -> io::Error {
    io::Error::new(ErrorKind::NotConnected, code.name().replace('-', " "))
}
