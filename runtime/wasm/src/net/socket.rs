//! The state of one socket of a guest, and the check of the addresses that the socket uses.
//!
//! wasmtime's check gets only an address and its use. But a socket keeps the check with which it was created, so each gets
//! one of its own.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use sampan_resources::ports;
use wasmtime_wasi::WasiCtxBuilder;
use wasmtime_wasi::sockets::{SocketAddrUse, WasiSocketsCtx};

use super::loopback::{ExpectedClient, SenderLease, TcpBinding};
use super::{PodNet, Transport, descriptors, is_any, is_localhost};

/// A guest's socket in its pod's network. It lives until wasmtime has closed the socket, and the connections that it has
/// accepted.
pub(crate) struct PodSocket {
    net: Arc<PodNet>,
    tcp: Mutex<TcpState>,
    udp: Mutex<UdpState>,
}

#[derive(Default)]
struct TcpState {
    binding: Option<Arc<TcpBinding>>,
    /// Its connection to a loopback port, between the start and the finish of a connect of WASI 0.2.
    connecting: Option<ExpectedClient>,
}

#[derive(Default)]
struct UdpState {
    /// Whether the guest has bound it to the pod's loopback address.
    is_private: bool,
    /// Whether the guest has left its address and port open, and it still has the pod's address.
    is_movable: bool,
    /// Whether it is being connected. wasmtime then checks the peer as if that had sent a datagram.
    is_connecting: bool,
    /// Its address in the kernel.
    bound: Option<SocketAddr>,
    /// Set from its first datagram to its own pod on.
    sender: Option<SenderLease>,
}

impl PodSocket {
    /// The state of a new socket.
    pub(crate) fn new(net: Arc<PodNet>) -> Arc<Self> {
        Arc::new(Self { net, tcp: Mutex::default(), udp: Mutex::default() })
    }

    /// The context in which wasmtime must create the socket. Incoming connections are reset unless `has_room` allows them.
    pub(crate) fn context(
        self: Arc<Self>,
        has_room: impl Fn() -> bool + Send + Sync + 'static,
        is_granted: impl Fn(SocketAddr, SocketAddrUse) -> bool + Send + Sync + 'static,
    ) -> WasiSocketsCtx {
        let mut builder = WasiCtxBuilder::new();
        builder.allow_tcp(true).allow_udp(true).socket_addr_check(move |address, use_| {
            let permitted = self.check(address, use_, &is_granted)
                && (!matches!(use_, SocketAddrUse::TcpAccept) || has_room());
            Box::pin(std::future::ready(permitted))
        });
        builder.build().sockets().clone()
    }

    /// The guest has bound the socket to `named`, and the kernel has given it `bound`.
    pub(crate) fn record_bind(&self, named: SocketAddr, bound: SocketAddr, transport: Transport) {
        match transport {
            Transport::Tcp => self.tcp.lock().binding = self.net.record_tcp_binding(named, bound),
            Transport::Udp => {
                let mut udp = self.udp.lock();
                udp.is_private = !self.net.host_network && is_localhost(named.ip());
                udp.is_movable =
                    is_any(named) && !bound.ip().is_unspecified() && !ports::has_only_localhost();
                drop(udp);
                self.set_udp_address(Some(bound));
            }
        }
    }

    /// Keeps the registration of a connection until [`PodSocket::finish_tcp_connect`].
    pub(crate) fn start_tcp_connect(&self, expected: ExpectedClient) {
        self.tcp.lock().connecting = Some(expected);
    }

    /// Returns the registration of a connection that has been established or has failed.
    pub(crate) fn finish_tcp_connect(&self) -> Option<ExpectedClient> {
        self.tcp.lock().connecting.take()
    }

    /// A UDP socket is about to send or connect to `remote`, which the guest has named `named`. If the guest has left its address open and `remote` cannot reply
    /// to the pod's, the socket gets the wildcard address, with which the kernel chooses one of the machine's.
    ///
    /// # Errors
    /// When the kernel refuses the change.
    pub(crate) fn prepare_udp_send(&self, named: SocketAddr, remote: SocketAddr) -> io::Result<()> {
        let mut udp = self.udp.lock();
        let (Some(bound), true) = (udp.bound, udp.is_movable) else { return Ok(()) };
        if self.net.is_own(remote.ip()) {
            // As on Linux, the receiver sees the address that the sender has named.
            self.net.record_bind(named.ip(), bound);
        } else if self.net.source_address(remote).is_none() {
            let moved = descriptors::move_to_wildcard(bound)?;
            self.net.network.record_datagram_socket(moved.port());
            *udp = UdpState { bound: Some(moved), ..UdpState::default() };
        }
        Ok(())
    }

    /// A UDP socket is about to be connected. [`PodSocket::set_udp_address`] must follow.
    pub(crate) fn start_udp_connect(&self) {
        self.udp.lock().is_connecting = true;
    }

    /// Records a UDP socket's address in the kernel, which connecting, disconnecting and the first datagram may change.
    pub(crate) fn set_udp_address(&self, bound: Option<SocketAddr>) {
        let bound = bound.filter(|bound| bound.port() != 0);
        let mut udp = self.udp.lock();
        udp.is_connecting = false;
        if udp.bound != bound {
            udp.bound = bound;
            udp.sender = None;
        }
    }

    /// Whether the socket may use an address of the kernel in this way.
    pub(super) fn check(
        &self,
        end: SocketAddr,
        use_: SocketAddrUse,
        is_granted: impl Fn(SocketAddr, SocketAddrUse) -> bool,
    ) -> bool {
        let transport = match use_ {
            SocketAddrUse::UdpBind | SocketAddrUse::UdpSend | SocketAddrUse::UdpReceive => Transport::Udp,
            _ => Transport::Tcp,
        };
        let mut address = self.net.cluster_address(end, transport);
        let is_permitted =
            self.check_private_peer(end, address, use_).unwrap_or_else(|| self.net.permits(address, use_));
        if matches!(use_, SocketAddrUse::TcpConnect)
            && let Some(port) = self.net.tcp_bindings.named_port(address)
        {
            // A grant names the port that the guest sees.
            address.set_port(port);
        }
        if !is_permitted || !is_granted(address, use_) {
            return false;
        }
        match use_ {
            SocketAddrUse::TcpListen => self.record_listener(address),
            SocketAddrUse::UdpSend if !self.net.host_network && self.net.is_own(address.ip()) => {
                self.register_sender(end)
            }
            _ => true,
        }
    }

    /// Whether a socket on the loopback address serves a peer, which is `end` in the kernel and `address` in the cluster.
    /// `None` for other sockets and uses.
    fn check_private_peer(&self, end: SocketAddr, address: SocketAddr, use_: SocketAddrUse) -> Option<bool> {
        let source = SocketAddr::new(end.ip(), end.port());
        match use_ {
            SocketAddrUse::TcpAccept => {
                let tcp = self.tcp.lock();
                let binding = tcp.binding.as_ref().filter(|binding| binding.is_private())?;
                Some(binding.take_client(source))
            }
            SocketAddrUse::UdpReceive => {
                let udp = self.udp.lock();
                if !udp.is_private {
                    return None;
                }
                if udp.is_connecting && self.net.is_own(address.ip()) {
                    return Some(true);
                }
                Some(self.net.udp_senders.contains(source, Instant::now()))
            }
            _ => None,
        }
    }

    /// Records that the socket listens. Returns `false` if another one has begun to listen at its port since its bind.
    fn record_listener(&self, address: SocketAddr) -> bool {
        if self.net.host_network {
            return true;
        }
        if let Some(binding) = &self.tcp.lock().binding {
            if self.net.tcp_bindings.listen(binding).is_err() {
                return false;
            }
            if binding.is_private() {
                return true;
            }
        }
        self.net.tcp_ports.add(self.net.network.public_address(address).port());
        true
    }

    /// Registers the socket as a sender to its own pod. Returns `false` after a failure, so that no datagram is lost silently.
    fn register_sender(&self, remote: SocketAddr) -> bool {
        let mut udp = self.udp.lock();
        let Some(bound) = udp.bound else { return true };
        if udp.sender.is_none() {
            udp.sender = self.net.register_sender(bound, remote).ok();
        }
        udp.sender.is_some()
    }
}
