//! All sockets of the proxy in one poller: a service costs a socket, but no task and no
//! timer, while no client uses it.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::sockopt;
use socket2::{Domain, Socket, Type};
use tokio::runtime::Handle;

use crate::system::{self, Poller};

/// How many connections may wait to be accepted.
const BACKLOG: i32 = 4096;

/// Sockets with their purpose.
pub(super) struct Sockets<T> {
    poller: Box<dyn Poller>,
    registry: Mutex<Registry<T>>,
}

struct Registry<T> {
    next: u64,
    by_token: HashMap<u64, Arc<T>>,
}

/// The key of a socket, with which it is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Token(u64);

impl<T: AsFd + Send + Sync + 'static> Sockets<T> {
    /// No sockets yet; `runtime` is the one that will wait for them.
    pub(super) fn new(runtime: &Handle) -> io::Result<Self> {
        let _entered = runtime.enter();
        Ok(Self {
            poller: system::poller()?,
            registry: Mutex::new(Registry { next: 0, by_token: HashMap::new() }),
        })
    }

    /// Watches a socket.
    pub(super) fn add(&self, socket: Arc<T>) -> io::Result<Token> {
        let mut registry = self.registry.lock();
        let token = registry.next;
        registry.next += 1;
        self.poller.add(token, socket.clone())?;
        registry.by_token.insert(token, socket);
        Ok(Token(token))
    }

    /// Removes a socket; it is closed when no other part uses it.
    pub(super) fn remove(&self, token: Token) -> Option<Arc<T>> {
        let socket = self.registry.lock().by_token.remove(&token.0)?;
        if let Err(error) = self.poller.remove(token.0, socket.as_fd()) {
            tracing::debug!(%error, "failed to stop watching a socket");
        }
        Some(socket)
    }

    /// Waits until sockets have data, and returns them. A socket is returned again as long as it has more
    /// data.
    pub(super) async fn ready(&self) -> io::Result<Vec<(Token, Arc<T>)>> {
        let tokens = std::future::poll_fn(|cx| self.poller.poll_ready(cx)).await?;
        let registry = self.registry.lock();
        Ok(tokens
            .into_iter()
            .filter_map(|token| Some((Token(token), registry.by_token.get(&token)?.clone())))
            .collect())
    }
}

/// Opens a non-blocking socket for connections.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket(address, Type::STREAM)?;
    // Connections of an earlier listener may still exist.
    socket.set_reuse_address(true)?;
    // Accepted connections inherit these options.
    socket.set_tcp_nodelay(true)?;
    sampan_http::buffers::socket::limit_clients(&socket);
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Opens a non-blocking socket for datagrams.
pub(super) fn datagrams(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = socket(address, Type::DGRAM)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

fn socket(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Makes the kernel send a reset when the socket is closed: the client's endpoint does not exist.
pub(crate) fn reset_on_close(socket: BorrowedFd<'_>) {
    if let Err(error) = sockopt::set_socket_linger(socket, Some(Duration::ZERO)) {
        tracing::debug!(%error, "failed to set SO_LINGER: the connection is closed without a reset");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_removed_socket_frees_its_port_while_another_thread_holds_it() {
        let address = "127.43.2.1:4100".parse().unwrap();
        let (sockets, listener) =
            (Sockets::new(&Handle::current()).unwrap(), Arc::new(listen(address).unwrap()));
        sockets.remove(sockets.add(Arc::clone(&listener)).unwrap());
        assert_eq!(
            std::net::TcpStream::connect(address).unwrap_err().kind(),
            io::ErrorKind::ConnectionRefused
        );
        listen(address).unwrap();
        assert_eq!(listener.accept().unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
