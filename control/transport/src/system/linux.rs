//! Only a privileged process may exceed the machine's limit; others get as much as the limit allows.

use std::net::UdpSocket;

pub(super) fn set_receive_buffer(socket: &UdpSocket, bytes: usize) -> rustix::io::Result<()> {
    rustix::net::sockopt::set_socket_recv_buffer_size_force(socket, bytes)
        .or_else(|_| super::portable::set_receive_buffer(socket, bytes))
}
