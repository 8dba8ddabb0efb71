//! All sockets of the proxy in one epoll descriptor: a service costs a socket, but no task and no
//! timer, while no client uses it.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::io::Errno;
use rustix::net::{AddressFamily, Shutdown, SocketFlags, SocketType, sockopt};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;

/// How many connections may wait to be accepted.
const BACKLOG: i32 = 4096;
/// How many ready sockets are handled in one step.
const BATCH: usize = 64;

/// Sockets with their purpose.
pub(super) struct Sockets<T> {
    epoll: AsyncFd<OwnedFd>,
    held: Mutex<Held<T>>,
}

struct Held<T> {
    next: u64,
    by_token: HashMap<u64, Arc<T>>,
}

/// The key of a socket, with which it is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Token(u64);

impl<T: AsFd> Sockets<T> {
    /// No sockets yet; `runtime` is the one that will wait for them.
    pub(super) fn new(runtime: &Handle) -> io::Result<Self> {
        let _entered = runtime.enter();
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        #[expect(deprecated, reason = "its descriptor must stay the same one, and an `OwnedFd` does")]
        let epoll = AsyncFd::with_interest(epoll, Interest::READABLE)?;
        Ok(Self { epoll, held: Mutex::new(Held { next: 0, by_token: HashMap::new() }) })
    }

    /// Watches a socket.
    pub(super) fn add(&self, socket: Arc<T>) -> io::Result<Token> {
        let mut held = self.held.lock();
        let token = held.next;
        held.next += 1;
        epoll::add(self.epoll.get_ref(), socket.as_ref(), EventData::new_u64(token), EventFlags::IN)?;
        held.by_token.insert(token, socket);
        Ok(Token(token))
    }

    /// Removes a socket; it is closed when no other part uses it. A listening one refuses clients and frees its port at once.
    pub(super) fn remove(&self, token: Token) -> Option<Arc<T>> {
        let socket = self.held.lock().by_token.remove(&token.0)?;
        // A client that uses the socket at this moment keeps it open a little longer, so it is removed from epoll explicitly.
        if let Err(error) = epoll::delete(self.epoll.get_ref(), socket.as_ref()) {
            tracing::debug!(%error, "failed to remove a socket from epoll");
        }
        if sockopt::socket_acceptconn(socket.as_ref()) == Ok(true)
            && let Err(error) = rustix::net::shutdown(socket.as_ref(), Shutdown::Read)
        {
            tracing::debug!(%error, "failed to shut down a listening socket");
        }
        Some(socket)
    }

    /// Waits until sockets have data, and returns them. A socket is returned again as long as it has more
    /// data.
    pub(super) async fn ready(&self) -> io::Result<Vec<(Token, Arc<T>)>> {
        loop {
            let mut guard = self.epoll.readable().await?;
            let mut events = Vec::<Event>::with_capacity(BATCH);
            match epoll::wait(
                self.epoll.get_ref(),
                rustix::buffer::spare_capacity(&mut events),
                Some(&Timespec::default()),
            ) {
                Ok(0) => guard.clear_ready(),
                Ok(_) => {
                    let held = self.held.lock();
                    let token = |event: &Event| {
                        let data = event.data;
                        data.u64()
                    };
                    let sockets = events.iter().map(token).filter_map(|token| {
                        held.by_token.get(&token).map(|socket| (Token(token), socket.clone()))
                    });
                    return Ok(sockets.collect());
                }
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// After this time without data TCP checks whether the client is still there.
const KEEP_ALIVE: Duration = Duration::from_mins(1);
/// A connection is closed if the client acknowledges no data for so long, in milliseconds.
const UNREAD_MS: u32 = 120_000;

/// Opens a non-blocking socket for connections.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket(address, SocketType::STREAM)?;
    // Connections of an earlier listener may still exist.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    // Accepted connections inherit these options. The first three close connections to vanished clients.
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, KEEP_ALIVE)?;
    sockopt::set_tcp_user_timeout(&socket, UNREAD_MS)?;
    sockopt::set_tcp_nodelay(&socket, true)?;
    rustix::net::bind(&socket, &address)?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

/// Opens a non-blocking socket for datagrams.
pub(super) fn datagrams(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = socket(address, SocketType::DGRAM)?;
    rustix::net::bind(&socket, &address)?;
    Ok(socket.into())
}

fn socket(address: SocketAddr, kind: SocketType) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    Ok(rustix::net::socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?)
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
        let (sockets, held) = (Sockets::new(&Handle::current()).unwrap(), Arc::new(listen(address).unwrap()));
        sockets.remove(sockets.add(Arc::clone(&held)).unwrap());
        assert_eq!(
            std::net::TcpStream::connect(address).unwrap_err().kind(),
            io::ErrorKind::ConnectionRefused
        );
        listen(address).unwrap();
        assert_eq!(held.accept().unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
