//! A pod's TCP ports on its loopback address.
//!
//! A socket for 127.0.0.1:P binds a hidden port of the pod's address, which the kernel chooses. So port P of the pod's address
//! refuses connections, or belongs to another socket. The pod's connections to 127.0.0.1:P go to the hidden port, which resets
//! all others.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustix::io::Errno;
use sampan_resources::ports;
use tokio::net::{TcpSocket, TcpStream};

use super::localhost;
use crate::net::{PodNet, Transport, destination, is_localhost};

/// The clients for which a socket was bound. Both kinds occupy their port of the loopback address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    Loopback,
    Wildcard,
}

/// A socket's port on the pod's loopback address. The connections that the socket has accepted share it, so it may outlive
/// the socket.
pub(crate) struct TcpBinding {
    scope: Scope,
    /// The loopback address, with the port that the guest sees.
    named: SocketAddr,
    /// The address of the pod at which the socket is reached.
    public: SocketAddr,
    /// The socket's address in the kernel.
    bound: SocketAddr,
    /// How many connections of the pod from each source have not been accepted yet.
    clients: Mutex<HashMap<SocketAddr, usize>>,
}

/// A connection of the pod to one of its loopback ports that is being opened. Dropping it withdraws its registration.
pub(crate) struct ExpectedClient {
    listener: Weak<TcpBinding>,
    source: SocketAddr,
}

/// The bindings of a pod.
#[derive(Default)]
pub(in crate::net) struct TcpBindings {
    /// The last one that has listened, by its named address.
    listeners: Mutex<HashMap<SocketAddr, Weak<TcpBinding>>>,
    /// Those with a hidden port, by their public address.
    hidden: Mutex<HashMap<SocketAddr, Weak<TcpBinding>>>,
}

impl TcpBinding {
    /// Whether only the pod may connect.
    pub(in crate::net) fn is_private(&self) -> bool {
        self.scope == Scope::Loopback
    }

    /// Removes one registration of a source, and returns whether there was one.
    pub(in crate::net) fn take_client(&self, source: SocketAddr) -> bool {
        let mut clients = self.clients.lock();
        let Some(count) = clients.get_mut(&source) else { return false };
        *count -= 1;
        if *count == 0 {
            clients.remove(&source);
        }
        true
    }

    /// Whether the socket still listens. wasmtime does not report when it closes one, so the kernel is probed.
    fn is_listening(&self) -> bool {
        let probe = || {
            let socket = new_socket(self.bound)?;
            socket.set_reuseaddr(true)?;
            socket.bind(self.bound)
        };
        probe().is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
    }

    /// Whether the port is unavailable to another socket. The kernel decides between two wildcard sockets.
    fn conflicts_with(&self, scope: Scope) -> bool {
        (self.is_private() || scope == Scope::Loopback) && self.is_listening()
    }
}

impl ExpectedClient {
    /// The connection is established. It stays registered until it is accepted, even if the client closes it first.
    pub(crate) fn confirm(mut self) {
        self.listener = Weak::new();
    }
}

impl Drop for ExpectedClient {
    fn drop(&mut self) {
        if let Some(listener) = self.listener.upgrade() {
            listener.take_client(self.source);
        }
    }
}

impl TcpBindings {
    /// Makes a binding the listener of its port.
    ///
    /// # Errors
    /// `AddrInUse` if another socket listens there.
    pub(in crate::net) fn listen(&self, binding: &Arc<TcpBinding>) -> io::Result<()> {
        let mut listeners = self.listeners.lock();
        listeners.retain(|_, listener| listener.strong_count() > 0);
        let former = listeners.get(&binding.named).and_then(Weak::upgrade);
        if former.is_some_and(|former| former.conflicts_with(binding.scope)) {
            return Err(Errno::ADDRINUSE.into());
        }
        listeners.insert(binding.named, Arc::downgrade(binding));
        Ok(())
    }

    /// The port that guests see in place of a hidden one.
    pub(in crate::net) fn named_port(&self, public: SocketAddr) -> Option<u16> {
        let binding = self.hidden.lock().get(&public)?.upgrade()?;
        Some(binding.named.port())
    }

    /// The listener at a port of the loopback address of the same family.
    fn listener(&self, like: SocketAddr) -> Option<Arc<TcpBinding>> {
        let named = SocketAddr::new(localhost(like.ip()), like.port());
        self.listeners.lock().get(&named)?.upgrade()
    }
}

impl PodNet {
    /// [`PodNet::bind_address`] for TCP sockets: one for the loopback address gets a hidden port.
    ///
    /// # Errors
    /// `AddrInUse` if the port is in use on the pod's loopback address.
    pub(crate) fn stream_bind_address(&self, named: SocketAddr) -> io::Result<Option<SocketAddr>> {
        let Some(mut public) = self.bind_address(named) else { return Ok(None) };
        let Some(scope) = self.scope(named) else { return Ok(Some(public)) };
        if self.tcp_bindings.listener(named).is_some_and(|listener| listener.conflicts_with(scope)) {
            return Err(Errno::ADDRINUSE.into());
        }
        if scope == Scope::Loopback {
            public.set_port(0);
        }
        Ok(Some(public))
    }

    /// Records that a socket for `named` has got `bound`. `None` if it occupies no port of the pod's loopback address.
    pub(in crate::net) fn record_tcp_binding(
        &self,
        named: SocketAddr,
        bound: SocketAddr,
    ) -> Option<Arc<TcpBinding>> {
        let scope = self.scope(named)?;
        let public = self.network.public_address(self.cluster_address(bound, Transport::Tcp));
        let port = if named.port() == 0 { public.port() } else { named.port() };
        let named = SocketAddr::new(localhost(named.ip()), port);
        let binding = Arc::new(TcpBinding { scope, named, public, bound, clients: Mutex::default() });
        if binding.is_private() {
            let mut hidden = self.tcp_bindings.hidden.lock();
            hidden.retain(|_, binding| binding.strong_count() > 0);
            hidden.insert(public, Arc::downgrade(&binding));
        }
        Some(binding)
    }

    /// Records a socket on which the node listens for a handler. At the pod's address, it counts as a wildcard socket.
    ///
    /// # Errors
    /// `AddrInUse` if the port is in use on the pod's loopback address; the error names the address.
    pub(crate) fn record_handler_socket(
        &self,
        address: SocketAddr,
        bound: SocketAddr,
    ) -> io::Result<Option<Arc<TcpBinding>>> {
        if self.host_network || !self.addresses.contains(&address.ip()) {
            return Ok(None);
        }
        let named = SocketAddr::new(localhost(address.ip()), address.port());
        let clients = Mutex::default();
        let binding = Arc::new(TcpBinding { scope: Scope::Wildcard, named, public: address, bound, clients });
        self.tcp_bindings
            .listen(&binding)
            .map_err(|error| io::Error::new(error.kind(), format!("listen on {address}: {error}")))?;
        Ok(Some(binding))
    }

    /// The address with the hidden port, if `named` leads to a listener on the pod's loopback address.
    pub(in crate::net) fn hidden_address(&self, named: SocketAddr) -> Option<SocketAddr> {
        Some(self.private_listener(named)?.public)
    }

    /// Registers a socket that is bound to `bound` and about to connect, if `named` leads to a listener on the pod's loopback
    /// address.
    pub(crate) fn expect_client(&self, named: SocketAddr, bound: SocketAddr) -> Option<ExpectedClient> {
        let listener = self.private_listener(named)?;
        let source = self.network.public_address(bound);
        *listener.clients.lock().entry(source).or_default() += 1;
        Some(ExpectedClient { listener: Arc::downgrade(&listener), source })
    }

    /// Connects on behalf of the pod, if `named` leads to a listener on its loopback address.
    ///
    /// # Errors
    /// Those of the kernel.
    pub(crate) async fn connect_loopback(&self, named: SocketAddr) -> io::Result<Option<TcpStream>> {
        let Some(remote) = self.hidden_address(named) else { return Ok(None) };
        let socket = new_socket(remote)?;
        let source = SocketAddr::new(remote.ip(), 0);
        socket.bind(ports::source_bind_address(source))?;
        let bound = socket.local_addr()?;
        ports::record(Transport::Tcp, source, bound, None);
        let expected = self.expect_client(named, bound);
        let stream = socket.connect(ports::destination(Transport::Tcp, remote)?).await?;
        if let Some(expected) = expected {
            expected.confirm();
        }
        stream.set_nodelay(true)?;
        Ok(Some(stream))
    }

    fn private_listener(&self, named: SocketAddr) -> Option<Arc<TcpBinding>> {
        let named = destination(named);
        if !is_localhost(named.ip()) {
            return None;
        }
        self.tcp_bindings.listener(named).filter(|listener| listener.is_private())
    }

    fn scope(&self, named: SocketAddr) -> Option<Scope> {
        if self.host_network {
            None
        } else if is_localhost(named.ip()) {
            Some(Scope::Loopback)
        } else if named.ip().is_unspecified() {
            Some(Scope::Wildcard)
        } else {
            None
        }
    }
}

fn new_socket(like: SocketAddr) -> io::Result<TcpSocket> {
    if like.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }
}
