//! Opens a running container's host ports on addresses that the node gets after the container's start, as after a boot
//! without a network. They work as on the node's other addresses.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::container::Container;
use crate::container::host_ports::{self, Forwards};
use crate::handler::{Handler, listen};

/// The host ports of a container that are open on all of the node's addresses.
pub(crate) struct LaterAddresses {
    node: watch::Receiver<Vec<IpAddr>>,
    /// The addresses on which the container itself listens.
    initial: Vec<IpAddr>,
    container: Arc<Container>,
}

/// What serves a container's ports.
pub(crate) enum Server {
    Command,
    /// A container without a command, and its handler if that serves HTTP.
    Handler(Option<Arc<Handler>>),
}

/// The host ports on one address.
struct Open {
    address: IpAddr,
    forwards: Forwards,
    accepting: Option<JoinHandle<()>>,
}

impl LaterAddresses {
    /// For a container that is about to start; `None` if it has no ports on the node.
    pub(crate) fn new(container: &Arc<Container>, node: &watch::Receiver<Vec<IpAddr>>) -> Option<Self> {
        let mut node = node.clone();
        let initial = node.borrow_and_update().clone();
        let has_host_port = container.config.ports.iter().any(|port| port.host_port.is_some());
        (has_host_port || container.net.is_host_network()).then(|| Self {
            node,
            initial,
            container: container.clone(),
        })
    }

    /// Follows the node's addresses until the container ends. Must run in the handlers' tokio runtime.
    pub(crate) async fn serve(mut self, server: Server) {
        let mut open: Vec<Open> = Vec::new();
        while let Some(Ok(())) = self.container.ended.run_until_cancelled(self.node.changed()).await {
            let present = self.node.borrow_and_update().clone();
            let gone: Vec<_> = open.extract_if(.., |ports| !present.contains(&ports.address)).collect();
            for ports in gone {
                ports.close().await;
            }
            for address in present {
                if self.initial.contains(&address) || open.iter().any(|ports| ports.address == address) {
                    continue;
                }
                match self.open(address, &server) {
                    Ok(ports) => open.push(ports),
                    Err(error) => {
                        tracing::warn!(%error, "a host port cannot be opened on the node's new address")
                    }
                }
            }
        }
        for ports in open {
            ports.close().await;
        }
    }

    fn open(&self, address: IpAddr, server: &Server) -> io::Result<Open> {
        let container = &self.container;
        let ports = &container.config.ports;
        let net = &container.net;
        let forwarded = added_by(address, |node| match server {
            Server::Command => host_ports::of_command(ports, net, node),
            Server::Handler(_) => host_ports::beside_handler(ports, net, node),
        });
        let mut accept = None;
        if let Server::Handler(Some(handler)) = server {
            let addresses = added_by(address, |node| host_ports::of_handler(ports, net, node));
            accept = Some(handler.clone().listen_also(listen(&addresses, container)?));
        }
        let forwards = host_ports::forward(&forwarded, container)?;
        Ok(Open { address, forwards, accepting: accept.map(tokio::spawn) })
    }
}

/// What an address of the node adds to a list. The pod's own addresses, and host ports with an address of their own, are open already.
fn added_by<T: PartialEq>(address: IpAddr, list: impl Fn(&[IpAddr]) -> Vec<T>) -> Vec<T> {
    let without = list(&[]);
    list(&[address]).into_iter().filter(|item| !without.contains(item)).collect()
}

impl Open {
    async fn close(self) {
        if let Some(accepting) = self.accepting {
            accepting.abort();
            drop(accepting.await);
        }
        self.forwards.end().await;
    }
}
