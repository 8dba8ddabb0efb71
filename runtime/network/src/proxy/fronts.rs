//! The sockets of each front: opened, closed, and retried if another program uses the port.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use sampan_resources::ports::{self, Owner, Transport};

use super::sockets::{self, Token};
use super::{Inner, Socket};
use crate::ProxyConfig;
use crate::service::{At, Front, PortName, Protocol};

/// Without the permission for ports below 1024, the port plus this number is opened instead (as in k3s).
pub const UNPRIVILEGED: u16 = 10_000;

/// The sockets of each front, by address.
#[derive(Default)]
pub(super) struct Fronts(HashMap<Front, Vec<(SocketAddr, SocketState)>>);

enum SocketState {
    Open(Token),
    /// It could not be opened; the reason was reported.
    Refused,
}

impl Fronts {
    /// Removes all fronts; returns the sockets that must be closed.
    pub(super) fn clear(&mut self) -> Vec<Token> {
        std::mem::take(&mut self.0).into_values().flat_map(tokens).collect()
    }

    /// The addresses at which a front is open.
    pub(super) fn places(&self, front: &Front) -> impl Iterator<Item = SocketAddr> {
        let sockets = self.0.get(front).into_iter().flatten();
        sockets.filter(|(_, socket)| matches!(socket, SocketState::Open(_))).map(|(place, _)| *place)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Front> {
        self.0.keys()
    }

    /// The fronts for clients outside the cluster.
    pub(super) fn external(&self) -> impl Iterator<Item = &Front> {
        self.0.keys().filter(|front| !matches!(front.at, At::Cluster(_)))
    }

    fn is_troubled(&self) -> bool {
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

/// The addresses of a front on a machine with these own addresses.
fn places(front: &Front, config: &ProxyConfig) -> Vec<SocketAddr> {
    let (services, own) = (&config.services, config.addresses.borrow());
    match front.at {
        At::Cluster(address) if !services.can_serve(address.ip()) => Vec::new(),
        At::Cluster(address) => vec![services.here(address)],
        At::External(address)
            if own.contains(&address.ip()) || config.announced.borrow().contains(&address.ip()) =>
        {
            vec![address]
        }
        At::External(_) => Vec::new(),
        At::Node(port) | At::Balancer(port) | At::Health(port) => {
            own.iter().map(|ip| SocketAddr::new(*ip, port)).collect()
        }
    }
}

impl Inner {
    /// The addresses of a front, with its local port if services have such ports.
    fn places(&self, front: &Front) -> Vec<SocketAddr> {
        let mut places = places(front, &self.config);
        if let Some(ports) = self.config.services.local_ports().filter(|_| matches!(front.at, At::Cluster(_)))
        {
            let name = self.table.read().find(front).map(|port| port.name.clone());
            places.extend(name.filter(|name| !name.is_api()).and_then(|name| ports.address(&name)));
        }
        places
    }

    pub(super) fn open_front(&self, fronts: &mut Fronts, front: &Front) {
        let places = self.places(front);
        let sockets: Vec<_> =
            places.iter().map(|place| (*place, self.open(front, *place, Told::Not))).collect();
        if sockets.iter().any(|(_, socket)| matches!(socket, SocketState::Refused)) {
            self.troubled.send_replace(true);
        }
        fronts.0.insert(*front, sockets);
    }

    pub(super) fn close_front(&self, fronts: &mut Fronts, front: &Front) {
        for token in fronts.0.remove(front).map(tokens).unwrap_or_default() {
            self.sockets.remove(token);
        }
    }

    /// The machine's own addresses have changed.
    pub(super) fn address_changed(&self) {
        let mut fronts = self.fronts.lock();
        for (front, sockets) in &mut fronts.0 {
            let places = self.places(front);
            for token in tokens(sockets.extract_if(.., |(place, _)| !places.contains(place))) {
                self.sockets.remove(token);
            }
            for place in places {
                if !sockets.iter().any(|(held, _)| *held == place) {
                    sockets.push((place, self.open(front, place, Told::Not)));
                }
            }
        }
        self.note_trouble(&fronts);
        self.offload(&fronts, fronts.external());
    }

    /// Retries the ports that could not be opened.
    pub(super) fn try_again(&self) {
        let mut fronts = self.fronts.lock();
        for (front, sockets) in &mut fronts.0 {
            for (place, socket) in sockets.iter_mut() {
                if matches!(socket, SocketState::Refused) {
                    *socket = self.open(front, *place, Told::Before);
                }
            }
        }
        self.note_trouble(&fronts);
        self.offload(&fronts, fronts.external());
    }

    fn note_trouble(&self, fronts: &Fronts) {
        let now = fronts.is_troubled();
        self.troubled.send_if_modified(|held| std::mem::replace(held, now) != now);
    }

    /// Opens one socket of a front.
    fn open(&self, front: &Front, place: SocketAddr, told: Told) -> SocketState {
        let opened = match self.socket(front, place) {
            Ok(token) => {
                self.moved.write().remove(&place);
                Ok(token)
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && place.port() < 1024 => {
                let higher = SocketAddr::new(place.ip(), place.port() + UNPRIVILEGED);
                self.socket(front, higher).inspect(|_| {
                    self.moved.write().insert(place, higher);
                    let text = format!(
                        "this user may not open port {}: {place} is served at {higher} for processes of the \
                         machine, and as it is for pods; to change that: sysctl net.ipv4.ip_unprivileged_port_start=0",
                        place.port()
                    );
                    self.report(front, "PortMoved", text);
                })
            }
            other => other,
        };
        match opened {
            Ok(token) => {
                if told == Told::Before {
                    self.report(front, "PortOpened", format!("{place} is open now"));
                }
                SocketState::Open(token)
            }
            Err(error) => {
                if told == Told::Not {
                    self.report(front, "PortUnavailable", explain(place, front.protocol, &error));
                }
                SocketState::Refused
            }
        }
    }

    fn socket(&self, front: &Front, place: SocketAddr) -> io::Result<Token> {
        let place = self.config.services.socket_address(place)?;
        let (front, owner) = (*front, Owner::default());
        let socket = match front.protocol {
            Protocol::Tcp => Socket::Connections {
                socket: ports::bind(Transport::Tcp, place, &owner, sockets::listen)?,
                front,
                _owner: owner,
            },
            Protocol::Udp => {
                let socket = Arc::new(ports::bind(Transport::Udp, place, &owner, sockets::datagrams)?);
                Socket::Datagrams { socket, front, _owner: owner }
            }
        };
        self.sockets.add(Arc::new(socket))
    }

    fn report(&self, front: &Front, reason: &str, text: String) {
        let name: Option<PortName> = self.table.read().find(front).map(|port| port.name.clone());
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
enum Told {
    Not,
    Before,
}

fn explain(place: SocketAddr, protocol: Protocol, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse if error.raw_os_error().is_some() => {
            format!("another process of this machine uses {place}/{protocol}; retrying until it is free")
        }
        io::ErrorKind::AddrNotAvailable => {
            format!("{place} is not an address of this machine, and adding it requires root")
        }
        _ => format!("{place}/{protocol} cannot be opened: {error}; retrying"),
    }
}
