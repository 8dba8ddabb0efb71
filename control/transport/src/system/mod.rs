//! What differs by system: the limit of a socket's buffer.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::net::UdpSocket;

sampan_util::by_system! {
    /// Sets the size of a socket's receive buffer, as far as this process may.
    pub(crate) fn set_receive_buffer(socket: &UdpSocket, bytes: usize) -> rustix::io::Result<()>;
}
