//! The dialling side: names resolved anew each time, QUIC to every address with a short stagger, TCP a
//! little later; the first that is established wins, and the most informative failure is reported.
//!
//! A QUIC handshake that is not answered repeats itself at longer and longer intervals, so that it may
//! notice a peer that is back only after as long as the peer was away. So new handshakes begin beside
//! those under way, which may still succeed where the round trip is long.

mod proxied;

use std::collections::{HashSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use rustls::pki_types::ServerName;
use sampan_http::BoxedStream;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpSocket;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::TlsConnector;

use crate::certificate::{Checked, Usage};
use crate::connection::{Connection, Link};
use crate::endpoint::Core;
use crate::error::TransportError;
use crate::hello;
use crate::identity::{KeyId, Role};
use crate::mux::{self, Side};
use crate::quic;
use crate::tls::{ALPN, client_tls_config};
use crate::verify::{self, ExpectedPeer, FailureSlot};

pub use proxied::ProxyRoute;

/// Between attempts at one address and the next.
const STAGGER: Duration = Duration::from_millis(150);
/// How long QUIC is given before TCP is tried beside it.
const TCP_AFTER: Duration = Duration::from_millis(1000);
/// After how long a handshake over QUIC is begun anew;
const HANDSHAKE_RETRY: Duration = Duration::from_millis(1000);
/// the same for servers, which are few, and whose group may wait for the connection.
const SERVER_AGAIN: Duration = Duration::from_millis(250);
/// How long a name may take to resolve.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The segment size of a node's TCP connections. TCP stands in on paths that are too narrow for QUIC, and those often lose
/// the ICMP messages by which the server would learn their MTU.
const NODE_MSS: u32 = 1024;
/// Machines have no DNS names; the handshake needs one all the same, and does not send it.
const NO_NAME: &str = "sampan";

/// The peer to reach, and its addresses.
#[derive(Clone, Debug)]
pub struct Target {
    /// "host:port" each, resolved anew each time and tried in this order; a name joins in when it is resolved.
    pub addresses: Vec<String>,
    /// The role that the machine must have.
    pub role: Role,
    /// The key that it must have; any machine of that role if there is none.
    pub key: Option<KeyId>,
    /// Whether TLS over TCP to the same addresses may stand in for QUIC.
    pub allow_tcp: bool,
}

#[derive(Clone, Debug)]
struct Attempt {
    kind: Kind,
    /// As it was given, for messages.
    name: String,
    address: SocketAddr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Quic,
    Tcp,
}

/// See [`crate::Endpoint::connect`].
pub(crate) async fn connect(
    core: &Arc<Core>,
    endpoint: &quinn::Endpoint,
    target: &Target,
) -> Result<Connection, TransportError> {
    if target.addresses.is_empty() {
        return Err(TransportError::Settings("no address to connect to".to_owned()));
    }
    match core.config.proxy.as_deref().filter(|_| target.allow_tcp && target.role == Role::Server) {
        Some(route) => Box::pin(route.connect(core, endpoint, target)).await,
        None => directly(core, endpoint, target).await,
    }
}

async fn directly(
    core: &Arc<Core>,
    endpoint: &quinn::Endpoint,
    target: &Target,
) -> Result<Connection, TransportError> {
    let lookups: FuturesUnordered<_> = target.addresses.iter().map(|name| resolve(name)).collect();
    let expected = ExpectedPeer { role: target.role, key: target.key };
    let again = match core.config.identity.own().role {
        Role::Server => SERVER_AGAIN,
        // Each further handshake costs several full packets.
        Role::Node if core.is_metered() => 2 * core.config.handshake_timeout,
        Role::Node => HANDSHAKE_RETRY,
    };
    race(lookups, target.allow_tcp, |attempt| {
        let (core, endpoint) = (Arc::clone(core), endpoint.clone());
        let time_limit = core.config.handshake_timeout;
        Box::pin(async move {
            let name = format!("{} ({})", attempt.name, attempt.address);
            let tried = async {
                match attempt.kind {
                    Kind::Quic => {
                        let dial = || dial_quic(&core, &endpoint, &name, attempt.address, expected);
                        repeatedly(again, dial).await
                    }
                    Kind::Tcp => dial_tcp(&core, &name, attempt.address, expected).await,
                }
            };
            timeout(time_limit, tried)
                .await
                .unwrap_or_else(|_| Err(TransportError::Unreachable(name.clone())))
        })
    })
    .await
}

/// A name with its addresses.
type Resolved = Result<(String, Vec<SocketAddr>), TransportError>;

async fn resolve(name: &str) -> Resolved {
    match timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host(name)).await {
        Ok(Ok(addresses)) => Ok((name.to_owned(), addresses.collect())),
        Ok(Err(error)) => Err(TransportError::Unreachable(format!("{name} ({error})"))),
        Err(_) => Err(TransportError::Unreachable(format!("{name} (DNS lookup timed out)"))),
    }
}

/// Tries every address once over QUIC, then once over TCP: each attempt starts a little after the one before, or as
/// soon as one failed. No address waits for the lookup of another, since sites without uplink often have no DNS.
async fn race<T>(
    mut lookups: impl Stream<Item = Resolved> + Unpin,
    allow_tcp: bool,
    start: impl Fn(Attempt) -> BoxFuture<'static, Result<T, TransportError>>,
) -> Result<T, TransportError> {
    let (mut quic, mut tcp) = (VecDeque::new(), VecDeque::new());
    let (mut known, mut failures, mut running) = (HashSet::new(), Vec::new(), FuturesUnordered::new());
    // When the next attempt may start, and the first over TCP.
    let (mut next_at, mut tcp_at) = (Instant::now(), None);
    loop {
        let due = tcp_at.filter(|_| quic.is_empty()).map_or(next_at, |at| next_at.max(at));
        tokio::select! {
            biased;
            Some(found) = lookups.next() => match found {
                Ok((name, addresses)) => {
                    for address in addresses.into_iter().filter(|address| known.insert(*address)) {
                        let attempt = |kind| Attempt { kind, name: name.clone(), address };
                        quic.push_back(attempt(Kind::Quic));
                        tcp.extend(allow_tcp.then(|| attempt(Kind::Tcp)));
                    }
                }
                Err(error) => failures.push(error),
            },
            Some(ended) = running.next() => match ended {
                Ok(connection) => return Ok(connection),
                Err(error) => {
                    failures.push(error);
                    (next_at, tcp_at) = (Instant::now(), None);
                }
            },
            () = sleep_until(due), if !(quic.is_empty() && tcp.is_empty()) => {
                if !quic.is_empty() {
                    tcp_at.get_or_insert(Instant::now() + TCP_AFTER);
                }
                running.extend(quic.pop_front().or_else(|| tcp.pop_front()).map(&start));
                next_at = Instant::now() + STAGGER;
            }
            else => return Err(most_informative(failures)),
        }
    }
}

/// Begins an attempt anew beside those under way, until one of them ends.
async fn repeatedly<T, F>(again: Duration, attempt: impl Fn() -> F) -> T
where
    F: Future<Output = T>,
{
    let running = FuturesUnordered::new();
    let mut running = std::pin::pin!(running);
    loop {
        running.push(attempt());
        if let Ok(Some(ended)) = timeout(again, running.next()).await {
            return ended;
        }
    }
}

/// The failure to report: that of an address that answered, rather than of one that did not.
fn most_informative(failures: Vec<TransportError>) -> TransportError {
    let mut silent: Vec<String> = Vec::new();
    let mut answer: Option<TransportError> = None;
    for failure in failures {
        match failure {
            TransportError::Unreachable(name) if !silent.contains(&name) => silent.push(name),
            TransportError::Unreachable(_) => {}
            failure if answer.as_ref().is_none_or(|best| best.weight() < failure.weight()) => {
                answer = Some(failure);
            }
            _ => {}
        }
    }
    answer.unwrap_or_else(|| TransportError::Unreachable(silent.join(", ")))
}

/// The verifier's objection, which is more exact than the error that it led to.
fn specific_error(verdict: &FailureSlot, name: &str, error: TransportError) -> TransportError {
    match verdict.lock().take() {
        Some(objection) => objection.into_error(name.to_owned()),
        None => error,
    }
}

async fn dial_quic(
    core: &Core,
    endpoint: &quinn::Endpoint,
    name: &str,
    address: SocketAddr,
    expected: ExpectedPeer,
) -> Result<Connection, TransportError> {
    let verdict = FailureSlot::default();
    let config = quic::client_config(&core.config, &core.transport, expected, &verdict)?;
    let connecting = endpoint
        .connect_with(config, address, NO_NAME)
        .map_err(|error| TransportError::Unreachable(format!("{name}: {error}")))?;
    let connection =
        connecting.await.map_err(|error| specific_error(&verdict, name, quic::failure(name, &error)))?;
    let checked = check_server(core, name, &quic::peer_chain(&connection))?;
    let greeted = async {
        let (write, read) = connection.open_bi().await.map_err(|error| quic::failure(name, &error))?;
        let mut stream = tokio::io::join(read, write);
        let agreed = hello::dial(&mut stream, &core.hello_params(), name, &checked).await;
        let _ = stream.shutdown().await;
        agreed
    };
    match greeted.await {
        Ok(agreed) => Ok(core.connected(Link::Quic(connection), checked, agreed)),
        Err(error @ TransportError::Handshake { .. }) => {
            // The server may have closed the connection: with an alert about our certificate, or with a
            // reason.
            Err(connection.close_reason().map_or(error, |reason| quic::failure(name, &reason)))
        }
        Err(error) => {
            connection.close(quic::REFUSED, error.to_string().as_bytes());
            Err(error)
        }
    }
}

async fn dial_tcp(
    core: &Core,
    name: &str,
    address: SocketAddr,
    expected: ExpectedPeer,
) -> Result<Connection, TransportError> {
    let unreachable = |error: std::io::Error| TransportError::Unreachable(format!("{name}: TCP: {error}"));
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let socket = socket.map_err(unreachable)?;
    if core.config.identity.own().role == Role::Node
        && let Err(error) = socket2::SockRef::from(&socket).set_tcp_mss(NODE_MSS)
    {
        tracing::debug!(%error, "failed to limit the size of TCP segments");
    }
    let socket = socket.connect(address).await.map_err(unreachable)?;
    socket.set_nodelay(true).map_err(unreachable)?;
    establish(core, name, address, expected, Box::new(socket), None).await
}

/// Performs the TLS handshake and the hello on a stream. `host` is sent as the server's name (SNI).
async fn establish(
    core: &Core,
    name: &str,
    address: SocketAddr,
    expected: ExpectedPeer,
    socket: BoxedStream,
    host: Option<ServerName<'static>>,
) -> Result<Connection, TransportError> {
    let verdict = FailureSlot::default();
    let mut config = client_tls_config(&core.config.identity, expected, &verdict)?;
    config.enable_sni = host.is_some();
    let connector = TlsConnector::from(Arc::new(config));
    let server = host.map_or_else(|| ServerName::try_from(NO_NAME), Ok);
    let server = server.map_err(|e| TransportError::Settings(e.to_string()))?;
    let mut stream = connector
        .connect(server, socket)
        .await
        .map_err(|error| specific_error(&verdict, name, hello::broken_io(name, &error)))?;
    let (_, session) = stream.get_ref();
    if session.alpn_protocol() != Some(ALPN) {
        let reason = "the peer does not support sampan's protocol (ALPN)".to_owned();
        return Err(TransportError::Handshake { address: name.to_owned(), reason });
    }
    let chain = session.peer_certificates().unwrap_or_default().to_vec();
    let checked = check_server(core, name, &chain)?;
    let agreed = hello::dial(&mut stream, &core.hello_params(), name, &checked).await?;
    let handle = mux::start(stream, Side::Dialler, address, core.mux_settings(&agreed), &core.tasks);
    core.remember(&handle);
    Ok(core.connected(Link::Tcp(handle), checked, agreed))
}

/// Repeats the verifier's check, for its result.
fn check_server(
    core: &Core,
    name: &str,
    chain: &[rustls::pki_types::CertificateDer<'_>],
) -> Result<Checked, TransportError> {
    verify::check(&core.config.identity, chain, Usage::Server)
        .map_err(|source| TransportError::Certificate { address: name.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;

    fn found(addresses: &[&str]) -> impl Stream<Item = Resolved> + Unpin {
        futures::stream::iter(addresses.iter().map(|a| Ok(((*a).to_owned(), vec![a.parse().unwrap()]))))
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_does_not_wait_for_the_lookup_of_another() {
        let lookups = found(&["10.0.0.1:1"]).chain(futures::stream::pending());
        let ended = race(lookups, true, |attempt| Box::pin(async move { Ok(attempt.kind) }));
        assert_eq!(timeout(STAGGER, ended).await.unwrap().unwrap(), Kind::Quic);
    }

    #[tokio::test(start_paused = true)]
    async fn tcp_is_tried_only_if_it_is_allowed() {
        let ended = race::<()>(found(&["10.0.0.1:1"]), false, |attempt| {
            assert_eq!(attempt.kind, Kind::Quic);
            Box::pin(async move { Err(TransportError::Unreachable(attempt.name)) })
        });
        assert!(ended.await.is_err());
    }

    /// What was started when (ms), with attempts that take `took` (ms) and end as `ends` says.
    async fn trace(took: u64, ends: fn(Kind) -> bool) -> (Vec<(u64, Kind)>, Result<Kind, TransportError>) {
        let started = Arc::new(Mutex::new(Vec::new()));
        let begun = Instant::now();
        let seen = Arc::clone(&started);
        let ended = race(found(&["10.0.0.1:1", "10.0.0.2:1", "10.0.0.1:1"]), true, move |attempt| {
            let at = u64::try_from(begun.elapsed().as_millis()).unwrap();
            seen.lock().push((at, attempt.kind));
            Box::pin(async move {
                tokio::time::sleep(Duration::from_millis(took)).await;
                if ends(attempt.kind) {
                    Ok(attempt.kind)
                } else {
                    Err(TransportError::Unreachable(attempt.name))
                }
            })
        })
        .await;
        let started = started.lock().clone();
        (started, ended)
    }

    #[tokio::test(start_paused = true)]
    async fn attempts_are_staggered_and_tcp_comes_later() {
        let (started, ended) = trace(5000, |kind| kind == Kind::Tcp).await;
        assert_eq!(started, [(0, Kind::Quic), (150, Kind::Quic), (1000, Kind::Tcp), (1150, Kind::Tcp)]);
        assert_eq!(ended.unwrap(), Kind::Tcp);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_lets_the_next_attempt_start_at_once() {
        let (started, ended) = trace(10, |_| false).await;
        assert_eq!(started, [(0, Kind::Quic), (10, Kind::Quic), (20, Kind::Tcp), (30, Kind::Tcp)]);
        assert_eq!(ended.unwrap_err().to_string(), "no response from 10.0.0.1:1, 10.0.0.2:1");
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_not_answered_is_begun_anew_and_the_first_may_still_end() {
        let (begun, started) = (Instant::now(), Mutex::new(0_u32));
        let after = |first: u64, others: u64| {
            let number = {
                let mut started = started.lock();
                *started += 1;
                *started
            };
            async move {
                tokio::time::sleep(Duration::from_millis(if number == 1 { first } else { others })).await;
                number
            }
        };
        let again = Duration::from_millis(250);
        assert_eq!(repeatedly(again, || after(5000, 10)).await, 2, "the first was lost");
        assert_eq!(begun.elapsed(), Duration::from_millis(260));
        *started.lock() = 0;
        assert_eq!(repeatedly(again, || after(600, 600)).await, 1, "the way is long");
        assert_eq!(*started.lock(), 3);
    }

    #[test]
    fn errors_of_answers_take_precedence_over_timeouts() {
        let silent = |name: &str| TransportError::Unreachable(name.to_owned());
        let stranger = || TransportError::UnknownAuthority("b".to_owned());
        let reported = most_informative(vec![silent("a"), stranger(), silent("c")]);
        assert!(matches!(reported, TransportError::UnknownAuthority(_)));
    }

    #[tokio::test]
    async fn names_that_do_not_resolve_are_named() {
        assert_eq!(resolve("127.0.0.1:7").await.unwrap().1, ["127.0.0.1:7".parse().unwrap()]);
        // A label of more than 63 characters fails in the resolver, without a query.
        let failed = resolve(&format!("{}.nowhere.invalid:1", "x".repeat(64))).await;
        assert!(matches!(failed, Err(TransportError::Unreachable(text)) if text.contains("nowhere.invalid")));
    }
}
