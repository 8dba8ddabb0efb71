//! Bounds the kernel's buffers of TCP sockets. They are the machine's memory too, and a peer that does not read fills
//! megabytes of them.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;

use sampan_resources::ports;
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};

use super::Sizes;

/// Bounds the buffers of the connections that a listening socket accepts from now on.
pub fn limit_clients(listener: &impl AsFd) {
    let sizes = Sizes::of_this_machine();
    limit(&SockRef::from(listener), sizes.client_receive(), sizes.unsent());
}

/// Bounds the buffers of a socket to a backend. It should not be connected yet: the handshake announces a window.
pub fn limit_backend(socket: &impl AsFd) {
    let sizes = Sizes::of_this_machine();
    limit(&SockRef::from(socket), sizes.backend_receive(), sizes.unsent());
}

/// Connects from the machine itself to a backend, with bounded buffers.
///
/// # Errors
/// Those of the kernel.
pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    limit_backend(&socket);
    ports::connect_from(socket, ports::machine_source(address), address).await
}

fn limit(socket: &SockRef<'_>, received: Option<usize>, unsent: Option<usize>) {
    // Linux doubles the size, for its own bookkeeping.
    let limited = received.map_or(Ok(()), |size| socket.set_recv_buffer_size(size / 2));
    if let Err(error) = limited.and_then(|()| unsent.map_or(Ok(()), |size| limit_unsent(socket, size))) {
        tracing::debug!(%error, "failed to limit a socket's buffers");
    }
}

/// Unlike a fixed send buffer, this leaves room for all that is in flight, so it costs no speed on long paths.
#[cfg(target_os = "linux")]
fn limit_unsent(socket: &SockRef<'_>, size: usize) -> io::Result<()> {
    socket.set_tcp_notsent_lowat(u32::try_from(size).unwrap_or(u32::MAX))
}

#[cfg(not(target_os = "linux"))]
fn limit_unsent(socket: &SockRef<'_>, size: usize) -> io::Result<()> {
    socket.set_send_buffer_size(4 * size)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn sockets_hold_little_for_a_peer_that_does_not_read() {
        let (listener, sizes) = (TcpListener::bind("127.0.0.1:0").unwrap(), Sizes::new(8 << 20));
        limit(&SockRef::from(&listener), sizes.client_receive(), sizes.unsent());
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        limit(&SockRef::from(&sender), sizes.backend_receive(), sizes.unsent());
        sender.set_nonblocking(true).unwrap();
        let held: usize = std::iter::from_fn(|| sender.write(&[0; 16 << 10]).ok()).sum();
        assert!(held <= sizes.stalled_copy(), "{held}");
    }
}
