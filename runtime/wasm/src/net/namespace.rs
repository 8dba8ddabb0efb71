//! Guests in a pod that also has Linux containers: their sockets are in the pod's network namespace.
//!
//! A socket stays in the namespace in which it was created, so a thread enters the namespace only for that call.
//! Addresses are not translated, and the kernel's rules for Linux pods enforce the network policies.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;

use sampan_cri::SandboxConfig;
use tokio::net::TcpListener;

use super::{PodConnectivity, PodNet, Transport, bind};
use crate::system::{enter_network_namespace as enter, own_network_namespace};

/// A pod's network namespace, and the node's to return to.
pub(super) struct Namespace {
    pod: File,
    node: File,
}

/// Returns the thread to the node's namespace when it is dropped, also in a panic.
struct NamespaceGuard<'a>(&'a Namespace);

impl Drop for NamespaceGuard<'_> {
    fn drop(&mut self) {
        if let Err(error) = enter(&self.0.node) {
            // The thread would open other pods' sockets in this pod's network.
            tracing::error!(%error, "a thread cannot leave a pod's network namespace");
            std::process::abort();
        }
    }
}

impl PodNet {
    /// The network of a sandbox whose address is in the network namespace at `path`.
    pub(crate) fn in_namespace(
        config: &SandboxConfig,
        network: Arc<dyn PodConnectivity>,
        path: &Path,
    ) -> io::Result<Self> {
        let namespace = Namespace { node: own_network_namespace()?, pod: File::open(path)? };
        // A node that lacks the permission to return must not enter.
        enter(&namespace.node)?;
        // Guests use the namespace as guests of host-network pods use the node's.
        Ok(Self { host_network: true, namespace: Some(namespace), ..Self::new(config, network) })
    }

    /// Calls `create` so that its sockets are in the pod's network.
    pub(crate) fn inside<T>(&self, create: impl FnOnce() -> T) -> io::Result<T> {
        let Some(namespace) = &self.namespace else { return Ok(create()) };
        enter(&namespace.pod)?;
        let _entered = NamespaceGuard(namespace);
        Ok(create())
    }

    /// The same for a future.
    pub(crate) async fn inside_async<T>(&self, create: impl Future<Output = T>) -> io::Result<T> {
        let mut create = pin!(create);
        std::future::poll_fn(|cx| self.inside(|| create.as_mut().poll(cx))?.map(Ok)).await
    }

    /// Listens on an address of the pod or of the node. In a namespace, the pod's loopback address is served too.
    pub(crate) fn listen(&self, address: SocketAddr) -> io::Result<TcpListener> {
        if !self.addresses.contains(&address.ip()) {
            return bind(address);
        }
        if self.namespace.is_none() {
            let target = self.socket_address(address)?;
            return bind(target).map_err(|error| match self.explain_conflict(target, Transport::Tcp) {
                Some(cause) => io::Error::new(error.kind(), format!("{error}: {cause}")),
                None => error,
            });
        }
        let all = if address.is_ipv4() { (Ipv4Addr::UNSPECIFIED, address.port()).into() } else { address };
        self.inside(|| bind(all))?
    }
}
