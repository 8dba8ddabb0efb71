//! The machine's limit holds for every process.

use std::net::UdpSocket;

pub(super) fn set_receive_buffer(socket: &UdpSocket, bytes: usize) -> rustix::io::Result<()> {
    rustix::net::sockopt::set_socket_recv_buffer_size(socket, bytes)
}
