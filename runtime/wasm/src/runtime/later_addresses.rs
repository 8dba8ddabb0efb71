//! Opens a running container's host ports on addresses that the node gets after the container's start, as after a boot
//! without a network. Their clients are forwarded to the same port on the loopback address.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use tokio::sync::watch;

use crate::container::Container;
use crate::container::host_ports::{self, Forward, Forwards};
use crate::guest::program::Program;
use crate::net::Transport;

/// The host ports of a container that are open on all of the node's addresses.
pub(crate) struct LaterAddresses {
    ports: Vec<(Transport, u16)>,
    node: watch::Receiver<Vec<IpAddr>>,
    /// The addresses on which the container itself listens.
    initial: Vec<IpAddr>,
    container: Arc<Container>,
}

impl LaterAddresses {
    /// For a container that is about to start; `None` if it has no such ports.
    pub(crate) fn new(
        container: &Arc<Container>,
        program: &Program,
        node: &watch::Receiver<Vec<IpAddr>>,
    ) -> Option<Self> {
        // This address stands for each of the node's.
        let any = [IpAddr::from(Ipv4Addr::BROADCAST)];
        let ports = &container.config.ports;
        let net = &container.net;
        let forwarded = match program.command() {
            Some(_) => host_ports::of_command(ports, net, &any),
            None => host_ports::beside_handler(ports, net, &any),
        };
        let mut addresses: Vec<_> =
            forwarded.iter().map(|forward| (forward.transport, forward.from)).collect();
        if program.command().is_none() && program.serves_http() {
            addresses
                .extend(host_ports::of_handler(ports, net, &any).into_iter().map(|at| (Transport::Tcp, at)));
        }
        addresses.retain(|(_, at)| any.contains(&at.ip()));
        let ports: Vec<_> = addresses.into_iter().map(|(transport, at)| (transport, at.port())).collect();
        if ports.is_empty() {
            return None;
        }
        let mut node = node.clone();
        let initial = node.borrow_and_update().clone();
        Some(Self { ports, node, initial, container: container.clone() })
    }

    /// Follows the node's addresses until the container ends. Must run in the handlers' tokio runtime.
    pub(crate) async fn serve(mut self) {
        let mut open: Vec<(IpAddr, Forwards)> = Vec::new();
        while let Some(Ok(())) = self.container.ended.run_until_cancelled(self.node.changed()).await {
            let present = self.node.borrow_and_update().clone();
            let gone: Vec<_> = open.extract_if(.., |(address, _)| !present.contains(address)).collect();
            for (_, forwards) in gone {
                forwards.end().await;
            }
            for address in present {
                let is_new =
                    !self.initial.contains(&address) && open.iter().all(|(known, _)| *known != address);
                if is_new && let Some(forwards) = self.forward(address) {
                    open.push((address, forwards));
                }
            }
        }
        for (_, forwards) in open {
            forwards.end().await;
        }
    }

    fn forward(&self, address: IpAddr) -> Option<Forwards> {
        let to_loopback = |&(transport, port): &(Transport, u16)| Forward {
            transport,
            from: SocketAddr::new(address, port),
            to: SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
        };
        let forwards =
            host_ports::forward(&self.ports.iter().map(to_loopback).collect::<Vec<_>>(), &self.container);
        forwards
            .inspect_err(
                |error| tracing::warn!(%error, "a host port cannot be opened on the node's new address"),
            )
            .ok()
    }
}
