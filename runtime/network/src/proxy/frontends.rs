//! The sockets of each frontend: opened, closed, and retried if another program uses the port.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use sampan_resources::ports::{self, Owner, Transport};

use super::sockets::{self, Token};
use super::{Inner, Socket};
use crate::ProxyConfig;
use crate::service::{Frontend, FrontendKind, PortName, Protocol};

/// Without the permission for ports below 1024, the port plus this number is opened instead (as in k3s).
pub const UNPRIVILEGED: u16 = 10_000;

/// The sockets of each frontend, by address.
#[derive(Default)]
pub(super) struct Frontends(HashMap<Frontend, Vec<(SocketAddr, SocketState)>>);

enum SocketState {
    Open(Token),
    /// It could not be opened; the reason was reported.
    Refused,
}

impl Frontends {
    /// Removes all frontends; returns the sockets that must be closed.
    pub(super) fn clear(&mut self) -> Vec<Token> {
        std::mem::take(&mut self.0).into_values().flat_map(tokens).collect()
    }

    /// The addresses at which a frontend is open.
    pub(super) fn listen_addresses(&self, frontend: &Frontend) -> impl Iterator<Item = SocketAddr> {
        let sockets = self.0.get(frontend).into_iter().flatten();
        sockets
            .filter(|(_, socket)| matches!(socket, SocketState::Open(_)))
            .map(|(listen_address, _)| *listen_address)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Frontend> {
        self.0.keys()
    }

    /// Whether the machine has an address for a frontend, even if the port is not available there.
    pub(super) fn has_sockets(&self, frontend: &Frontend) -> bool {
        self.0.get(frontend).is_some_and(|sockets| !sockets.is_empty())
    }

    fn has_failed(&self) -> bool {
        self.0.values().flatten().any(|(_, socket)| matches!(socket, SocketState::Refused))
    }
}

fn tokens(sockets: impl IntoIterator<Item = (SocketAddr, SocketState)>) -> Vec<Token> {
    let open = |(_, socket)| match socket {
        SocketState::Open(token) => Some(token),
        SocketState::Refused => None,
    };
    sockets.into_iter().filter_map(open).collect()
}

/// The addresses of a frontend on a machine with these own addresses.
fn listen_addresses(frontend: &Frontend, config: &ProxyConfig) -> Vec<SocketAddr> {
    let (services, own) = (&config.services, config.addresses.borrow());
    match frontend.at {
        FrontendKind::Cluster(address) if !services.can_serve(address.ip()) => Vec::new(),
        FrontendKind::Cluster(address) => vec![services.local_address(address)],
        FrontendKind::External(address)
            if own.contains(&address.ip()) || config.announced.borrow().contains(&address.ip()) =>
        {
            vec![address]
        }
        FrontendKind::External(_) => Vec::new(),
        FrontendKind::Node(port) | FrontendKind::Balancer(port) | FrontendKind::Health(port) => {
            own.iter().map(|ip| SocketAddr::new(*ip, port)).collect()
        }
    }
}

impl Inner {
    /// The addresses of a frontend, with its local port if services have such ports.
    fn listen_addresses(&self, frontend: &Frontend) -> Vec<SocketAddr> {
        let mut places = listen_addresses(frontend, &self.config);
        if let Some(ports) =
            self.config.services.local_ports().filter(|_| matches!(frontend.at, FrontendKind::Cluster(_)))
        {
            let name = self.table.read().find(frontend).map(|port| port.name.clone());
            places.extend(name.filter(|name| !name.is_api()).and_then(|name| ports.address(&name)));
        }
        places
    }

    pub(super) fn open_frontend(&self, frontends: &mut Frontends, frontend: &Frontend) {
        let places = self.listen_addresses(frontend);
        let sockets: Vec<_> = places
            .iter()
            .map(|listen_address| {
                (*listen_address, self.open(frontend, *listen_address, FailureReported::Not))
            })
            .collect();
        if sockets.iter().any(|(_, socket)| matches!(socket, SocketState::Refused)) {
            self.failed_frontends.send_replace(true);
        }
        frontends.0.insert(*frontend, sockets);
    }

    pub(super) fn close_frontend(&self, frontends: &mut Frontends, frontend: &Frontend) {
        for token in frontends.0.remove(frontend).map(tokens).unwrap_or_default() {
            self.sockets.remove(token);
        }
    }

    /// The machine's own addresses have changed.
    pub(super) fn address_changed(&self) {
        let mut frontends = self.frontends.lock();
        for (frontend, sockets) in &mut frontends.0 {
            let places = self.listen_addresses(frontend);
            for token in
                tokens(sockets.extract_if(.., |(listen_address, _)| !places.contains(listen_address)))
            {
                self.sockets.remove(token);
            }
            for listen_address in places {
                if !sockets.iter().any(|(held, _)| *held == listen_address) {
                    sockets.push((listen_address, self.open(frontend, listen_address, FailureReported::Not)));
                }
            }
        }
        self.record_failure(&frontends);
        self.update_kernel(&frontends, frontends.all());
    }

    /// Retries the ports that could not be opened.
    pub(super) fn retry_failed(&self) {
        let mut frontends = self.frontends.lock();
        for (frontend, sockets) in &mut frontends.0 {
            for (listen_address, socket) in sockets.iter_mut() {
                if matches!(socket, SocketState::Refused) {
                    *socket = self.open(frontend, *listen_address, FailureReported::Before);
                }
            }
        }
        self.record_failure(&frontends);
        self.update_kernel(&frontends, frontends.all());
    }

    fn record_failure(&self, frontends: &Frontends) {
        let now = frontends.has_failed();
        self.failed_frontends.send_if_modified(|held| std::mem::replace(held, now) != now);
    }

    /// Opens one socket of a frontend.
    fn open(&self, frontend: &Frontend, listen_address: SocketAddr, told: FailureReported) -> SocketState {
        let opened = match self.socket(frontend, listen_address) {
            Ok(token) => {
                self.moved.write().remove(&listen_address);
                Ok(token)
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && listen_address.port() < 1024 => {
                let higher = SocketAddr::new(listen_address.ip(), listen_address.port() + UNPRIVILEGED);
                self.socket(frontend, higher).inspect(|_| {
                    self.moved.write().insert(listen_address, higher);
                    let text = format!(
                        "this user may not open port {}: {listen_address} is served at {higher} for processes of the \
                         machine, and as it is for pods; to change that: sysctl net.ipv4.ip_unprivileged_port_start=0",
                        listen_address.port()
                    );
                    self.report(frontend, "PortMoved", text);
                })
            }
            other => other,
        };
        match opened {
            Ok(token) => {
                if told == FailureReported::Before {
                    self.report(frontend, "PortOpened", format!("{listen_address} is open now"));
                }
                SocketState::Open(token)
            }
            Err(error) => {
                if told == FailureReported::Not {
                    self.report(
                        frontend,
                        "PortUnavailable",
                        bind_error_message(listen_address, frontend.protocol, &error),
                    );
                }
                SocketState::Refused
            }
        }
    }

    fn socket(&self, frontend: &Frontend, listen_address: SocketAddr) -> io::Result<Token> {
        let listen_address = self.config.services.socket_address(listen_address)?;
        let (frontend, owner) = (*frontend, Owner::default());
        let socket = match frontend.protocol {
            Protocol::Tcp => Socket::Connections {
                socket: ports::bind(Transport::Tcp, listen_address, &owner, sockets::listen)?,
                frontend,
                _owner: owner,
            },
            Protocol::Udp => {
                let socket =
                    Arc::new(ports::bind(Transport::Udp, listen_address, &owner, sockets::datagrams)?);
                Socket::Datagrams { socket, frontend, _owner: owner }
            }
        };
        self.sockets.add(Arc::new(socket))
    }

    fn report(&self, frontend: &Frontend, reason: &str, text: String) {
        let name: Option<PortName> = self.table.read().find(frontend).map(|port| port.name.clone());
        if let Some(name) = name {
            match reason {
                // This is so at every start without root, and the service's event says it too.
                "PortMoved" => tracing::info!(service = %name, "{text}"),
                _ => tracing::warn!(service = %name, "{text}"),
            }
            (self.config.report)(&name, reason, text);
        }
    }
}

/// Whether it was reported to the user that a port could not be opened.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FailureReported {
    Not,
    Before,
}

fn bind_error_message(listen_address: SocketAddr, protocol: Protocol, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse if error.raw_os_error().is_some() => {
            format!(
                "another process of this machine uses {listen_address}/{protocol}; retrying until it is free"
            )
        }
        io::ErrorKind::AddrNotAvailable => {
            format!("{listen_address} is not an address of this machine, and adding it requires root")
        }
        _ => format!("{listen_address}/{protocol} cannot be opened: {error}; retrying"),
    }
}
