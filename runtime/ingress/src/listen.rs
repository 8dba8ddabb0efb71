//! The listening sockets for clients from outside: on each of the machine's own addresses, as long as there is an
//! ingress. A wildcard socket is not possible, because services' addresses belong to the machine too and have sockets.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Inner;
use super::memory::Admitted;
use super::serve::Kind;
use sampan_network::proxy::{UNPRIVILEGED, listen, require_responses};

/// The pause after a connection could not be accepted, for example because all descriptors are in use.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The state of a port.
enum State {
    /// It is open; dropping the guard closes it.
    Open(#[expect(dead_code, reason = "held")] DropGuard),
    /// It could not be opened.
    Refused,
}

/// The open sockets, by the address that each is for.
#[derive(Default)]
pub(super) struct Listeners(HashMap<(SocketAddr, Kind), State>);

impl Listeners {
    /// Whether some port could not be opened.
    pub(super) fn any_failed(&self) -> bool {
        self.0.values().any(|state| matches!(state, State::Refused))
    }

    /// Opens sockets at these addresses and closes all others; retries ports that could not be opened.
    pub(super) fn reconcile(&mut self, by: &Arc<Inner>, addresses: &BTreeSet<IpAddr>) {
        let ports = [(by.ports.http, Kind::Plain), (by.ports.https, Kind::Tls)];
        let wanted: Vec<(SocketAddr, Kind)> = addresses
            .iter()
            .flat_map(|ip| ports.map(|(port, kind)| (SocketAddr::new(*ip, port), kind)))
            .filter(|(listen_address, _)| listen_address.port() != 0)
            .collect();
        self.0.retain(|listen_address, _| wanted.contains(listen_address));
        for listen_address in wanted {
            match self.0.get(&listen_address) {
                Some(State::Open(_)) => {}
                known => {
                    let state = open(by, listen_address, known.is_some());
                    self.0.insert(listen_address, state);
                }
            }
        }
    }

    /// Closes everything.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

fn open(by: &Arc<Inner>, (listen_address, kind): (SocketAddr, Kind), told: bool) -> State {
    let opened = match listen(listen_address) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && listen_address.port() < 1024 => {
            let higher = SocketAddr::new(listen_address.ip(), listen_address.port() + UNPRIVILEGED);
            listen(higher).inspect(|_| {
                tracing::info!(
                    "this user may not open port {}: ingresses are served at {higher}",
                    listen_address.port()
                );
            })
        }
        other => other,
    };
    let thread = by.dialer.proxy.threads().first();
    let listening = opened.and_then(|listener| {
        require_responses(&listener)?;
        let _entered = thread.enter();
        let port = listener.local_addr()?.port();
        Ok((TcpListener::from_std(listener)?, port))
    });
    match listening {
        Ok((listener, port)) => {
            if told {
                tracing::info!("ingresses are served at {listen_address} now");
            }
            by.opened(kind, port);
            let stop = CancellationToken::new();
            let (by, stopped) = (Arc::clone(by), stop.clone());
            let accepting = async move { stopped.run_until_cancelled(accept(&by, &listener, kind)).await };
            thread.spawn(accepting.map(drop).boxed());
            State::Open(stop.drop_guard())
        }
        Err(error) => {
            if !told {
                let text = match error.kind() {
                    io::ErrorKind::AddrInUse => format!(
                        "another process or service uses {listen_address}: ingresses are not served there until it is free"
                    ),
                    _ => format!("ingresses are not served at {listen_address}: {error}"),
                };
                tracing::warn!("{text}");
                (by.report)(None, "IngressPortUnavailable", text);
            }
            State::Refused
        }
    }
}

/// Waits until a client can be admitted; further clients wait in the kernel's backlog. This takes at most until some
/// connection has been idle briefly, because those with a request in progress count against their service instead.
pub(super) async fn admit(by: &Inner, kind: Kind) -> Admitted {
    loop {
        if let Some(admitted) = by.clients.admit(kind, Instant::now()) {
            return admitted;
        }
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

async fn accept(by: &Arc<Inner>, listener: &TcpListener, kind: Kind) {
    loop {
        let accepted = match listener.accept().await {
            Ok(accepted) => Ok((accepted, admit(by, kind).await)),
            Err(error) => Err(error),
        };
        let accepted = accepted.and_then(|((connection, client), admitted)| {
            let (connection, thread) = (connection.into_std()?, by.dialer.thread_for_client());
            let _entered = thread.enter();
            let serving = Arc::clone(by).serve(TcpStream::from_std(connection)?, client, kind, admitted);
            let serving = by.stopped.clone().run_until_cancelled_owned(serving).map(drop);
            thread.spawn(by.connections.track_future(serving).boxed());
            Ok(())
        });
        match accepted {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections to ingresses");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
