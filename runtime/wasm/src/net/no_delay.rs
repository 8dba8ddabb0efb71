//! Turns Nagle's algorithm off for the TCP sockets that guests bind; the connections that a listener accepts inherit that.
//!
//! WASI has no `TCP_NODELAY`, so a server's second small write would wait up to 40 ms for the client's delayed ACK.
//! wasmtime does not give access to its sockets, so they are found among the descriptors of this process.

use std::os::fd::RawFd;

/// The most descriptors that are examined, so that a bind stays cheap however many are open.
const MAX_DESCRIPTORS: usize = 4096;

/// Sets `TCP_NODELAY` on this process's TCP sockets with this local port. A socket that is missed works too, only slower.
pub(super) fn set(port: u16) {
    let Ok(entries) = std::fs::read_dir(crate::system::descriptor_directory()) else {
        return;
    };
    let numbers = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    for number in numbers.take(MAX_DESCRIPTORS) {
        set_if_bound(number, port);
    }
}

#[allow(unsafe_code, reason = "the safe calls need a descriptor that is owned or borrowed")]
fn set_if_bound(number: RawFd, port: u16) {
    // SAFETY: zeros are a valid value of this C structure. In the one for IPv4, family and port have the same places.
    let mut address: libc::sockaddr_in6 = unsafe { std::mem::zeroed() };
    let size = |bytes: usize| libc::socklen_t::try_from(bytes).unwrap_or(0);
    let mut length = size(size_of_val(&address));
    // SAFETY: the call writes at most `length` bytes, and fails for a descriptor that is closed or no socket.
    let is_socket = unsafe { libc::getsockname(number, (&raw mut address).cast(), &raw mut length) } == 0;
    let is_ip = [libc::AF_INET, libc::AF_INET6].contains(&address.sin6_family.into());
    if is_socket && is_ip && u16::from_be(address.sin6_port) == port {
        let on: libc::c_int = 1;
        // SAFETY: the call only reads `on`. If the number has been reused, it fails or speeds up another TCP socket.
        unsafe {
            libc::setsockopt(
                number,
                libc::IPPROTO_TCP,
                libc::TCP_NODELAY,
                (&raw const on).cast(),
                size(size_of_val(&on)),
            )
        };
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn connections_inherit_the_option_from_their_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        super::set(address.port());
        let client = TcpStream::connect(address).unwrap();
        assert!(listener.accept().unwrap().0.nodelay().unwrap());
        assert!(!client.nodelay().unwrap());
    }
}
