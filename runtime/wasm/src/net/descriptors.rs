//! Changes guests' sockets in ways that WASI does not offer. wasmtime does not give access to its sockets, so they are found
//! among the descriptors of this process.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{FromRawFd as _, OwnedFd, RawFd};

use socket2::{SockAddr, SockRef, Socket, Type};

/// The most descriptors that [`set_no_delay`] examines, so that a bind stays cheap however many are open.
const MAX_DESCRIPTORS: usize = 4096;

/// Turns Nagle's algorithm off for this process's TCP sockets with this local port; the connections that a listener accepts
/// inherit that. WASI has no `TCP_NODELAY`, so a server's second small write would wait up to 40 ms for the client's delayed
/// ACK. A socket that is missed works too, only slower.
pub(super) fn set_no_delay(port: u16) {
    for socket in find(Type::STREAM, MAX_DESCRIPTORS, |bound| bound.port() == port) {
        drop(socket.set_tcp_nodelay(true));
    }
}

/// Moves the UDP socket at `bound`, whose port the kernel has chosen, to the wildcard address. It keeps its port unless
/// another socket has that. Returns its new address.
pub(super) fn move_to_wildcard(bound: SocketAddr) -> io::Result<SocketAddr> {
    let socket =
        find(Type::DGRAM, usize::MAX, |other| other == bound).next().ok_or(io::ErrorKind::NotFound)?;
    crate::system::unbind(&socket)?;
    let wildcard = |port| SockAddr::from(SocketAddr::new(super::wildcard(bound.ip()), port));
    socket.bind(&wildcard(bound.port())).or_else(|_| socket.bind(&wildcard(0)))?;
    socket.local_addr()?.as_socket().ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Copies of the sockets of a type whose local address is wanted, among the first `most` descriptors.
fn find(kind: Type, most: usize, is_wanted: impl Fn(SocketAddr) -> bool) -> impl Iterator<Item = Socket> {
    let entries = std::fs::read_dir(crate::system::descriptor_directory()).into_iter().flatten().flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<RawFd>().ok());
    numbers.take(most).filter_map(move |number| {
        // Only a likely descriptor is copied: closing the copy of a file would release the process's locks on it.
        if !is_wanted(local_address(number)?) {
            return None;
        }
        let copy = duplicate(number)?;
        // The number may have been reused meanwhile.
        let socket = SockRef::from(&copy);
        let is_match = socket.r#type().ok()? == kind && is_wanted(socket.local_addr().ok()?.as_socket()?);
        is_match.then(|| Socket::from(copy))
    })
}

#[allow(unsafe_code, reason = "the safe calls need a descriptor that is owned or borrowed")]
fn local_address(number: RawFd) -> Option<SocketAddr> {
    // SAFETY: the call writes at most `length` bytes, and fails for a descriptor that is closed or no socket.
    let read = unsafe {
        SockAddr::try_init(|address, length| match libc::getsockname(number, address.cast(), length) {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        })
    };
    read.ok()?.1.as_socket()
}

#[allow(unsafe_code, reason = "the safe calls need a descriptor that is owned or borrowed")]
fn duplicate(number: RawFd) -> Option<OwnedFd> {
    // SAFETY: the call accesses no memory, does not change the descriptor, and fails if that is closed.
    let copy = unsafe { libc::fcntl(number, libc::F_DUPFD_CLOEXEC, 0) };
    // SAFETY: the copy is new, so nothing else owns it.
    (copy >= 0).then(|| unsafe { OwnedFd::from_raw_fd(copy) })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use super::*;

    #[test]
    fn connections_inherit_the_option_from_their_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        set_no_delay(address.port());
        let client = TcpStream::connect(address).unwrap();
        assert!(listener.accept().unwrap().0.nodelay().unwrap());
        assert!(!client.nodelay().unwrap());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_moved_socket_keeps_its_datagrams_and_receives_at_every_address() {
        let socket = UdpSocket::bind("127.42.0.7:0").unwrap();
        let bound = socket.local_addr().unwrap();
        let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
        sender.send_to(b"before", bound).unwrap();
        let moved = move_to_wildcard(bound).unwrap();
        assert!(moved.ip().is_unspecified());
        sender.send_to(b"after", ("127.0.0.1", moved.port())).unwrap();
        assert_eq!([(); 2].map(|()| socket.recv(&mut [0; 9]).unwrap()), [6, 5]);
    }
}
