//! All that the WebAssembly host does differently on Linux and on the portable side (`sampan_util::system`).
//!
//! The portable side refuses network namespaces, GPIO and I²C by name.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::OFlags;
use socket2::{Domain, Socket};

/// Whether file systems usually take names for the same that differ in case or in Unicode normalisation. It does not
/// depend on the side, so that both sides find the same data on one machine.
pub(crate) const FOLDS_FILE_NAMES: bool = cfg!(target_os = "macos");

/// Where a file system keeps its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Medium {
    Disk,
    Memory,
}

/// The bytes between two start conditions on an I²C bus.
pub(crate) struct I2cMessage {
    /// Whether the device fills the bytes.
    pub read: bool,
    pub bytes: Vec<u8>,
}

sampan_util::by_system! {
    /// Lowers the priority of the calling thread, and of no other that exists.
    pub(crate) fn lower_thread_priority() -> io::Result<()>;
    /// Whether the page with this address is in memory.
    pub(crate) fn is_resident(address: usize) -> bool;
    /// Takes its port from a UDP socket that has got it from the kernel, so that it can be bound again.
    pub(crate) fn unbind(socket: &socket2::Socket) -> io::Result<()>;
    /// The directory that lists this process's descriptors.
    pub(crate) fn descriptor_directory() -> &'static Path;
    /// Whether a directory is on a file system in memory.
    pub(crate) fn is_in_memory(directory: &Path) -> bool;

    /// Opens a directory to look up its entries. Fails if there is a link on its absolute path.
    pub(crate) fn open_without_links(directory: &Path) -> io::Result<File>;
    /// Opens a directory of a directory to look up its entries. Fails if the entry is a link.
    pub(crate) fn open_subdirectory(directory: &File, name: &OsStr) -> io::Result<File>;
    /// Opens an entry of a directory for its metadata and its entries, without following a link. Fails with `WouldBlock`
    /// unless the kernel needs neither a disk nor another file system for that.
    pub(crate) fn open_cached(directory: &File, name: &OsStr, flags: OFlags, medium: Medium) -> io::Result<File>;
    /// Reads as much as the kernel has in memory; fails if that is nothing, or if it cannot tell.
    pub(crate) fn read_cached(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// A file that does not block, and gives an event of inotify whenever a directory, or one in it, is listed.
    pub(crate) fn watch_listings(directory: &Path) -> io::Result<File>;
    /// Opens the network namespace of the calling thread.
    pub(crate) fn own_network_namespace() -> io::Result<File>;
    /// Moves the calling thread into a network namespace.
    pub(crate) fn enter_network_namespace(namespace: &File) -> io::Result<()>;
    /// Lets a UDP socket bind a port that others have, and receive the same broadcasts and multicasts.
    pub(crate) fn share_port(socket: &Socket) -> io::Result<()>;
    /// Restricts a socket to a network interface; returns the interface's index.
    pub(crate) fn bind_to_interface(socket: &Socket, domain: Domain, name: &str) -> io::Result<u32>;

    /// Reserves a line of a GPIO chip until the returned file is closed. `flags` are `GPIO_V2_LINE_FLAG_*`. Blocking.
    pub(crate) fn request_line(chip: &File, offset: u32, flags: u64, initial: bool, debounce_micros: u32) -> io::Result<File>;
    /// Whether a GPIO line is active. Blocking.
    pub(crate) fn get_line(line: &File) -> io::Result<bool>;
    /// Sets a GPIO line. Blocking.
    pub(crate) fn set_line(line: &File, active: bool) -> io::Result<()>;
    /// Whether an I²C adapter transfers any messages, not only the commands of SMBus. Blocking.
    pub(crate) fn is_plain_i2c(bus: &File) -> io::Result<bool>;
    /// Transfers messages on an I²C bus without a stop condition between them. Blocking.
    pub(crate) fn transfer_i2c(bus: &File, address: u16, messages: &mut [I2cMessage]) -> io::Result<()>;
    /// Whether an I²C transfer failed because the address or a byte was not acknowledged.
    pub(crate) fn is_unacknowledged(error: &io::Error) -> bool;
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use socket2::Type;

    use super::*;

    #[test]
    fn sockets_share_a_port() {
        for share in [share_port, portable::share_port] {
            let bind = |address: SocketAddr| {
                let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
                share(&socket).unwrap();
                socket.bind(&address.into()).unwrap();
                socket
            };
            let first = bind((Ipv4Addr::LOCALHOST, 0).into());
            bind(first.local_addr().unwrap().as_socket().unwrap());
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn both_sides_bind_a_socket_to_the_same_interface() {
        let bind_with = |bind: fn(&Socket, Domain, &str) -> io::Result<u32>| {
            let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
            assert!(bind(&socket, Domain::IPV4, "missing0").is_err());
            (bind(&socket, Domain::IPV4, "lo").unwrap(), socket.device().unwrap().unwrap())
        };
        let linux = bind_with(linux::bind_to_interface);
        let portable = bind_with(portable::bind_to_interface);
        assert_eq!(portable, linux);
        assert_eq!(portable.1, b"lo");
    }
}
