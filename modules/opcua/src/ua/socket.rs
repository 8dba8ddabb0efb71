//! A task's TCP connection and timer, neither of which blocks.
//!
//! A task is a future that its loop polls at every turn, without a waker. It suspends only in [`Socket::pause`], and the
//! loop then waits for [`Socket::pollables`] or until [`Socket::wake_at`]. So one thread serves all servers and the broker.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::Poll;
use std::time::Instant;

use sampan_guest::net::{Pollable, Streams};
use wasip2::io::streams::StreamError;
use wasip2::sockets::instance_network::instance_network;
use wasip2::sockets::ip_name_lookup::{ResolveAddressStream, resolve_addresses};
use wasip2::sockets::network::{
    ErrorCode, IpAddress, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress, Ipv6SocketAddress,
};
use wasip2::sockets::tcp::TcpSocket;
use wasip2::sockets::tcp_create_socket::create_tcp_socket;

use super::{Error, Result};

/// The most bytes that a task reads in one turn.
const READ_BYTES: u64 = 64 << 10;

#[derive(Default)]
pub struct Socket {
    state: RefCell<State>,
    unsent: RefCell<Vec<u8>>,
    wake_at: Cell<Option<Instant>>,
}

#[derive(Default)]
enum State {
    #[default]
    Closed,
    Resolving(ResolveAddressStream),
    Connecting(TcpSocket),
    Open(Streams),
}

impl Socket {
    /// What the task waits for. They must be dropped before it is polled again.
    pub fn pollables(&self) -> Vec<Pollable> {
        match &*self.state.borrow() {
            State::Closed => Vec::new(),
            State::Resolving(lookup) => vec![lookup.subscribe()],
            State::Connecting(socket) => vec![socket.subscribe()],
            State::Open(streams) if self.unsent.borrow().is_empty() => vec![streams.input.subscribe()],
            State::Open(streams) => vec![streams.input.subscribe(), streams.output.subscribe()],
        }
    }

    pub fn wake_at(&self) -> Option<Instant> {
        self.wake_at.get()
    }

    /// Suspends the task until the loop's next turn, which is at the deadline or earlier.
    pub async fn pause(&self, deadline: Instant) {
        self.wake_at.set(Some(deadline));
        let mut has_paused = false;
        poll_fn(|_| if std::mem::replace(&mut has_paused, true) { Poll::Ready(()) } else { Poll::Pending })
            .await;
    }

    pub fn close(&self) {
        self.state.take();
        self.unsent.take();
    }

    pub(super) async fn connect(&self, host: &str, port: u16, deadline: Instant) -> Result<()> {
        self.close();
        let addresses = self.resolve(host, deadline).await;
        let addresses = addresses.map_err(|code| failure("failed to resolve the host name", code))?;
        let mut last = ErrorCode::NameUnresolvable;
        for (index, address) in addresses.iter().enumerate() {
            // An address that does not respond must leave time for the others.
            let now = Instant::now();
            let share = deadline.saturating_duration_since(now) / (addresses.len() - index) as u32;
            match self.connect_to(*address, port, now + share).await {
                Ok(()) => return Ok(()),
                Err(code) => last = code,
            }
        }
        Err(failure("failed to connect", last))
    }

    async fn resolve(&self, host: &str, deadline: Instant) -> std::result::Result<Vec<IpAddress>, ErrorCode> {
        self.state.replace(State::Resolving(resolve_addresses(&instance_network(), host)?));
        let mut addresses = Vec::new();
        loop {
            let next = match &*self.state.borrow() {
                State::Resolving(lookup) => lookup.resolve_next_address(),
                _ => Err(ErrorCode::InvalidState),
            };
            match next {
                Ok(Some(address)) => addresses.push(address),
                Ok(None) => return Ok(addresses),
                Err(ErrorCode::WouldBlock) if Instant::now() < deadline => self.pause(deadline).await,
                Err(ErrorCode::WouldBlock) => return Err(ErrorCode::Timeout),
                Err(code) => return Err(code),
            }
        }
    }

    async fn connect_to(
        &self,
        address: IpAddress,
        port: u16,
        deadline: Instant,
    ) -> std::result::Result<(), ErrorCode> {
        let (family, address) = match address {
            IpAddress::Ipv4(address) => {
                (IpAddressFamily::Ipv4, IpSocketAddress::Ipv4(Ipv4SocketAddress { port, address }))
            }
            IpAddress::Ipv6(address) => {
                let address = Ipv6SocketAddress { port, flow_info: 0, address, scope_id: 0 };
                (IpAddressFamily::Ipv6, IpSocketAddress::Ipv6(address))
            }
        };
        let mut socket = create_tcp_socket(family)?;
        socket.start_connect(&instance_network(), address)?;
        loop {
            match socket.finish_connect() {
                Ok((input, output)) => {
                    self.state.replace(State::Open(Streams::new(socket, input, output)));
                    return Ok(());
                }
                Err(ErrorCode::WouldBlock) if Instant::now() < deadline => {}
                Err(ErrorCode::WouldBlock) => return Err(ErrorCode::Timeout),
                Err(code) => return Err(code),
            }
            self.state.replace(State::Connecting(socket));
            self.pause(deadline).await;
            let State::Connecting(same) = self.state.take() else { return Err(ErrorCode::InvalidState) };
            socket = same;
        }
    }

    /// Sends what the connection takes at once. The rest follows at later calls, and at those of [`Socket::receive`].
    pub(super) fn send(&self, bytes: &[u8]) -> Result<()> {
        let State::Open(streams) = &*self.state.borrow() else { return Err(closed(StreamError::Closed)) };
        let mut unsent = self.unsent.borrow_mut();
        unsent.extend(bytes);
        while !unsent.is_empty() {
            let room = streams.output.check_write().map_err(closed)?.min(unsent.len() as u64) as usize;
            if room == 0 {
                break;
            }
            streams.output.write(unsent.drain(..room).as_slice()).map_err(closed)?;
        }
        Ok(())
    }

    /// The bytes that have arrived.
    pub(super) fn receive(&self) -> Result<Vec<u8>> {
        let State::Open(streams) = &*self.state.borrow() else { return Err(closed(StreamError::Closed)) };
        let bytes = streams.input.read(READ_BYTES).map_err(closed)?;
        // The server's last message tells more than the failure to send.
        if bytes.is_empty() {
            self.send(&[])?;
        }
        Ok(bytes)
    }
}

fn failure(what: &str, code: ErrorCode) -> Error {
    Error::Broken(format!("{what}: {}", code.name().replace('-', " ")))
}

fn closed(error: StreamError) -> Error {
    Error::Broken(match error {
        StreamError::Closed => "the connection was closed".into(),
        StreamError::LastOperationFailed(error) => error.to_debug_string(),
    })
}
