//! TCP: accepts connections, chooses an endpoint, and copies bytes until both sides have ended. Later changes of the service
//! do not affect a connection.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::os::fd::AsFd;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use sampan_http::buffers::copy::{IDLE_CONNECTION, copy_bidirectional};
use sampan_http::buffers::relayed::Relayed;
use sampan_http::buffers::socket;
use sampan_resources::ports::{self, Transport};
use tokio::net::TcpStream;
use tokio_util::context::TokioContext;

use super::access::Client;
use super::shares::PER_CONNECTION;
use super::sockets::reset_on_close;
use super::{Inner, health};
use crate::remote::BoxedStream;
use crate::service::{Endpoint, Frontend, FrontendKind, Locality, Protocol, ServicePort};

/// How many connections are accepted from one socket before the next socket is handled.
const ACCEPTS_PER_TURN: usize = 64;
/// The time limit for connecting to an endpoint.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that has not responded after this time counts as silent.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(400);
/// How long a connection waits for an endpoint on another node before the next endpoint is tried as well.
const HEAD_START: Duration = Duration::from_millis(500);

/// A connection to an endpoint.
pub(super) enum Dialled {
    Socket(TcpStream),
    /// Over a connection between machines.
    Stream(BoxedStream),
}

impl Inner {
    /// Accepts the waiting connections. Returns whether the machine has no free descriptors for more.
    pub(super) fn accept(self: &Arc<Self>, listener: &TcpListener, frontend: &Frontend) -> bool {
        for _ in 0..ACCEPTS_PER_TURN {
            match listener.accept() {
                Ok((connection, client)) => self.dispatch(
                    connection,
                    ports::client_address(Transport::Tcp, listener, client),
                    frontend,
                ),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
                // The socket was removed meanwhile.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => return false,
                // The client closed the connection before it was accepted.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    tracing::warn!(front = %frontend, %error, "failed to accept connections to a service");
                    return true;
                }
            }
        }
        false
    }

    /// Forwards a connection to an endpoint, or passes it to a handler of this process.
    pub(super) fn dispatch(
        self: &Arc<Self>,
        connection: std::net::TcpStream,
        client: SocketAddr,
        frontend: &Frontend,
    ) {
        let via = self.via(frontend, client.ip());
        let port = self.table.read().find(frontend).cloned();
        let port = port.filter(|port| self.admits(port, frontend, client.ip()));
        let Some(port) = port else { return reset_on_close(connection.as_fd()) };
        if let FrontendKind::Health(_) = frontend.at {
            return match self.lease_client(&port.name, 1, 2 * IDLE_CONNECTION) {
                Some(leases) => health::serve(connection, &port, leases),
                None => reset_on_close(connection.as_fd()),
            };
        }
        if port.waits() {
            return match self.lease_client(&port.name, 1, IDLE_CONNECTION) {
                Some(leases) => self.wait_for_endpoint(connection, client, frontend, leases),
                None => reset_on_close(connection.as_fd()),
            };
        }
        let (policies, identity) = (self.config.policies.clone(), self.identify(client, frontend, &port));
        let allowed = move |to: &Endpoint| identity.may_pass(&policies, to, Protocol::Tcp);
        let mut candidates = port.choose(via, client.ip(), Instant::now()).filter(allowed);
        let Some(first) = candidates.next() else { return reset_on_close(connection.as_fd()) };
        let Some(connection) = self.hand_over(connection, client, &first) else { return };
        let Some(leases) = self.lease_client(&port.name, PER_CONNECTION, IDLE_CONNECTION) else {
            return reset_on_close(connection.as_fd());
        };
        let inner = self.clone();
        let carrying = async move {
            let _leases = leases;
            if let Err(error) =
                inner.relay_connection(connection, (client, identity), &port, first, candidates).await
            {
                tracing::debug!(service = %port.name, %client, %error, "a connection to a service ended early");
            }
        };
        self.threads.next().spawn(carrying.boxed());
    }

    fn hand_over(
        &self,
        connection: std::net::TcpStream,
        client: SocketAddr,
        to: &Endpoint,
    ) -> Option<std::net::TcpStream> {
        if !self.is_own_pod(to) {
            return Some(connection);
        }
        self.config.local_pods.hand_over(to.address, connection, client).err()
    }

    async fn relay_connection(
        &self,
        mut connection: std::net::TcpStream,
        (client, identity): (SocketAddr, Client),
        port: &ServicePort,
        first: Endpoint,
        others: impl Iterator<Item = Endpoint>,
    ) -> io::Result<()> {
        let (mut next, mut others, mut failed) = (Some(first), others.fuse(), None);
        let mut dials = FuturesUnordered::new();
        while next.is_some() || !dials.is_empty() {
            let head_start =
                next.as_ref().map_or(CONNECT_TIMEOUT, |endpoint| self.head_start(port, endpoint));
            if let Some(endpoint) = next.take() {
                let endpoint = self.config.policies.locate(endpoint);
                dials.push(async move {
                    let dialled = self.dial(port, &endpoint, Some(client.ip())).await;
                    (dialled, endpoint)
                });
            }
            let finished = tokio::time::timeout(head_start, dials.next()).await;
            match finished {
                Ok(Some((Ok(pod), endpoint))) => {
                    drop(dials);
                    return self.exchange(connection, identity, pod, port, &endpoint).await;
                }
                Ok(Some((Err(error), endpoint))) => {
                    tracing::debug!(endpoint = %endpoint.address, %error, "an endpoint cannot be reached; trying the next one");
                    failed = Some(error);
                }
                Ok(None) | Err(_) => {}
            }
            next = others.next();
            if let Some(endpoint) = &next {
                match self.hand_over(connection, client, endpoint) {
                    Some(back) => connection = back,
                    None => return Ok(()),
                }
            }
        }
        reset_on_close(connection.as_fd());
        Err(failed.unwrap_or_else(|| io::ErrorKind::ConnectionRefused.into()))
    }

    /// How long a connection waits for one endpoint alone.
    fn head_start(&self, port: &ServicePort, endpoint: &Endpoint) -> Duration {
        // With session affinity, the endpoint that is tried last becomes the client's.
        if port.has_affinity() || !matches!(endpoint.locality, Locality::Node(_)) {
            CONNECT_TIMEOUT
        } else if self.silent.should_avoid(endpoint, Instant::now()) {
            Duration::ZERO
        } else {
            HEAD_START
        }
    }

    async fn exchange(
        &self,
        connection: std::net::TcpStream,
        from: Client,
        pod: Dialled,
        port: &ServicePort,
        endpoint: &Endpoint,
    ) -> io::Result<()> {
        connection.set_nonblocking(true)?;
        let mut client = self.shortage.watch(Relayed::client(TcpStream::from_std(connection)?));
        let mut pod: BoxedStream = match pod {
            Dialled::Socket(socket) => Box::new(Relayed::server(socket)),
            Dialled::Stream(stream) => stream,
        };
        let forbidden =
            self.config.policies.until_forbidden(|policies| from.may_pass(policies, endpoint, Protocol::Tcp));
        let allowance = self.allowances.get(&port.name);
        let ended = tokio::select! {
            ended = copy_bidirectional(&mut client, &mut pod, &allowance) => ended,
            () = forbidden => Err(io::Error::other("a network policy no longer allows the connection")),
        };
        if ended.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::OutOfMemory) {
            self.report_cap(&port.name, "memory");
        }
        ended
    }

    /// Connects to an endpoint: over the machines' own connections if it is on another node, or if it is a server
    /// that this node may not be able to reach directly.
    pub(super) async fn dial(
        &self,
        port: &ServicePort,
        endpoint: &Endpoint,
        client: Option<IpAddr>,
    ) -> io::Result<Dialled> {
        let client = client.and_then(|client| self.client_over_stream(client, endpoint));
        let at_home = |connecting| TokioContext::new(connecting, self.home.clone());
        let mut dialling = pin!(async {
            match (&endpoint.locality, &self.config.remote) {
                (Locality::Node(node), Some(remote)) => {
                    if let Some(client) = client {
                        match at_home(remote.connect_from(node, endpoint.address, client)).await {
                            // That node does not know this one's range yet.
                            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
                            connected => return connected.map(Dialled::Stream),
                        }
                    }
                    return at_home(remote.connect(node, endpoint.address)).await.map(Dialled::Stream);
                }
                (Locality::Unknown, Some(remote)) if port.name.is_api() => {
                    if let Ok(api) = at_home(remote.api()).await {
                        return Ok(Dialled::Stream(api));
                    }
                }
                _ => {}
            }
            let pod = socket::connect(endpoint.address).await?;
            pod.set_nodelay(true)?;
            Ok(Dialled::Socket(pod))
        });
        let dialled = match tokio::time::timeout(SILENCE_TIMEOUT, &mut dialling).await {
            Ok(dialled) => dialled,
            Err(_) => {
                self.silent.insert(endpoint, Instant::now());
                let rest = tokio::time::timeout(CONNECT_TIMEOUT - SILENCE_TIMEOUT, dialling).await;
                rest.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            }
        };
        if dialled.is_ok() {
            self.silent.remove(endpoint);
        }
        dialled
    }
}
