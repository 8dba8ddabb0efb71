//! Chooses an endpoint: in turn, or with session affinity the client's previous one.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use parking_lot::Mutex;

use super::{Endpoint, FrontendKind, Locality, PortName, Protocol};

/// From this number of remembered clients on, expired ones are removed.
const MANY_CLIENTS: usize = 1024;

/// The way by which a connection reached the service; it decides which traffic policy applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Via {
    /// To the cluster address, or through an ingress: `internalTrafficPolicy` applies.
    Cluster,
    /// To a node port or an external address, from another machine: `externalTrafficPolicy` applies.
    Outside,
    /// To a node port or an external address, from this machine or its pods: no policy applies.
    Shortcut,
}

/// A port of a service with its present endpoints.
#[derive(Debug)]
pub struct ServicePort {
    /// Its name, for messages.
    pub name: PortName,
    /// Its protocol.
    pub protocol: Protocol,
    /// Whether its `appProtocol` says HTTP/2 without TLS.
    pub speaks_http2: bool,
    /// Whether the service is scaled up from zero pods by the first connection; clients' connections are held until
    /// then.
    pub(super) from_zero: bool,
    /// Whether the node has yet to fetch the endpoints; clients' connections are held until then.
    pub(crate) is_unfetched: bool,
    /// All endpoints that accept connections.
    pub(super) all: Arc<[Endpoint]>,
    /// The endpoints for clients of the cluster address.
    pub(super) inside: Arc<[Endpoint]>,
    /// The endpoints for clients from other machines.
    pub(super) outside: Arc<[Endpoint]>,
    /// The number of ready pods on this node, for the health checks of load balancers.
    pub(crate) ready_here: usize,
    /// The clients that the load balancer allows; `None`: all.
    pub(super) clients: Option<Vec<IpNet>>,
    /// The timeout of session affinity: for so long after its last connection a client gets the same endpoint.
    pub(super) affinity: Option<Duration>,
    pub(super) turns: Arc<RoundRobin>,
}

/// The state of the choice. It outlives changes of the service and its endpoints.
#[derive(Debug, Default)]
pub(super) struct RoundRobin {
    next: AtomicUsize,
    clients: Mutex<HashMap<IpAddr, (SocketAddr, Instant)>>,
}

impl RoundRobin {
    /// The initial state: nodes begin with different endpoints.
    pub(super) fn new(node: &str) -> Self {
        let first = node.bytes().fold(0_usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        Self { next: AtomicUsize::new(first), clients: Mutex::default() }
    }

    /// The client's previous endpoint, if the affinity has not expired.
    fn known(&self, client: IpAddr, lasts: Duration, now: Instant) -> Option<SocketAddr> {
        let clients = self.clients.lock();
        let (endpoint, last) = clients.get(&client)?;
        (now.saturating_duration_since(*last) < lasts).then_some(*endpoint)
    }

    fn remember(&self, client: IpAddr, endpoint: SocketAddr, lasts: Duration, now: Instant) {
        let mut clients = self.clients.lock();
        if clients.len() >= MANY_CLIENTS && clients.len() == clients.capacity() {
            clients.retain(|_, (_, last)| now.saturating_duration_since(*last) < lasts);
        }
        clients.insert(client, (endpoint, now));
    }
}

impl ServicePort {
    /// A port whose endpoints are not pods.
    pub(crate) fn outside(name: PortName, addresses: impl Iterator<Item = SocketAddr>) -> Self {
        let sorted: BTreeSet<SocketAddr> = addresses.collect();
        let endpoints = sorted.into_iter().map(|address| Endpoint { address, locality: Locality::Unknown });
        let all: Arc<[Endpoint]> = endpoints.collect();
        Self {
            name,
            protocol: Protocol::Tcp,
            speaks_http2: false,
            from_zero: false,
            is_unfetched: false,
            inside: Arc::clone(&all),
            outside: Arc::clone(&all),
            all,
            ready_here: 0,
            clients: None,
            affinity: None,
            turns: Arc::default(),
        }
    }

    /// The endpoints to try for a connection, best first; empty if there are none. Those of the client's address
    /// family come first; the others serve where a program listens in one family only.
    pub fn choose(&self, via: Via, client: IpAddr, now: Instant) -> Candidates {
        let endpoints = self.endpoints(via);
        // The endpoints are sorted, so IPv4 comes first.
        let ipv4 = endpoints.partition_point(|endpoint| endpoint.address.is_ipv4());
        let own = if client.is_ipv4() { 0..ipv4 } else { ipv4..endpoints.len() };
        let own = if own.is_empty() { 0..endpoints.len() } else { own };
        let mut candidates = Candidates {
            endpoints: endpoints.clone(),
            preferred: own.clone(),
            at: 0,
            tried: 0,
            sticky: None,
        };
        if let Some(lasts) = self.affinity {
            candidates.sticky = Some(Sticky { turns: self.turns.clone(), client, lasts, now });
            let known = self.turns.known(client, lasts, now);
            let position = known.and_then(|known| {
                endpoints.get(own.clone())?.iter().position(|endpoint| endpoint.address == known)
            });
            if let Some(position) = position {
                candidates.at = position;
                return candidates;
            }
        }
        candidates.at = self.turns.next.fetch_add(1, Relaxed) % own.len().max(1);
        candidates
    }

    /// Whether clients have to wait for the first endpoint: the service is being scaled up from zero pods, or the
    /// node has yet to fetch its endpoints.
    pub fn waits(&self) -> bool {
        self.is_unfetched || (self.from_zero && self.all.is_empty())
    }

    /// Whether a client is to get the same endpoint again.
    pub(crate) fn has_affinity(&self) -> bool {
        self.affinity.is_some()
    }

    /// Whether a client from outside may connect to a frontend.
    pub fn admits(&self, at: FrontendKind, client: IpAddr) -> bool {
        self.admits_all(at) || self.clients.iter().flatten().any(|range| range.contains(&client))
    }

    /// Whether every client from outside may connect to a frontend.
    pub(crate) fn admits_all(&self, at: FrontendKind) -> bool {
        self.clients.is_none() || !matches!(at, FrontendKind::Balancer(_) | FrontendKind::External(_))
    }

    /// The client connects again by another way after this choice: the turn must count only once.
    pub(crate) fn rewind_round_robin(&self) {
        if self.affinity.is_none() {
            self.turns.next.fetch_sub(1, Relaxed);
        }
    }

    /// The endpoints for connections that come this way.
    pub fn endpoints(&self, via: Via) -> &Arc<[Endpoint]> {
        match via {
            Via::Cluster => &self.inside,
            Via::Outside => &self.outside,
            Via::Shortcut => &self.all,
        }
    }

    /// The endpoint with this address, if it accepts connections now.
    pub fn at(&self, address: SocketAddr) -> Option<&Endpoint> {
        self.all.iter().find(|endpoint| endpoint.address == address)
    }
}

/// The endpoints for one connection: the caller tries the next one if one cannot be reached.
#[derive(Debug)]
pub struct Candidates {
    endpoints: Arc<[Endpoint]>,
    /// The endpoints that are tried first, in turn from the offset `at` on.
    preferred: Range<usize>,
    at: usize,
    tried: usize,
    sticky: Option<Sticky>,
}

/// The client that must get the same endpoint again.
#[derive(Debug)]
struct Sticky {
    turns: Arc<RoundRobin>,
    client: IpAddr,
    lasts: Duration,
    now: Instant,
}

impl Iterator for Candidates {
    type Item = Endpoint;

    fn next(&mut self) -> Option<Endpoint> {
        if self.tried >= self.endpoints.len() {
            return None;
        }
        let preferred = self.preferred.len();
        let offset = if self.tried < preferred { (self.at + self.tried) % preferred } else { self.tried };
        let endpoint = self.endpoints.get((self.preferred.start + offset) % self.endpoints.len())?.clone();
        self.tried += 1;
        if let Some(sticky) = &self.sticky {
            sticky.turns.remember(sticky.client, endpoint.address, sticky.lasts, sticky.now);
        }
        Some(endpoint)
    }
}
