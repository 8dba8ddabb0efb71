//! Opens a connection to a server that has a quorum.

use std::path::Path;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use sampan_transport::{Connection, Endpoint, Target, TransportError};

use crate::quorum_check::{self, UnusableServer};
use crate::servers::KnownServers;

/// How long to wait for one server before the next one is dialled too.
const HEAD_START: Duration = Duration::from_secs(1);
/// The same on a metered link, where each handshake counts and the round trip may be long.
const METERED_HEAD_START: Duration = Duration::from_secs(4);

/// Tries all servers, each a little later than the one before; the first that responds is
/// used.
pub(super) async fn connect_to_any(
    endpoint: &Endpoint,
    known: &KnownServers,
    directory: &Path,
) -> Result<Connection, UnusableServer> {
    let mut targets = known.order(|| getrandom::u32().unwrap_or(0)).into_iter();
    let mut dialling = FuturesUnordered::new();
    let head_start = if endpoint.is_metered() { METERED_HEAD_START } else { HEAD_START };
    let mut last = UnusableServer::from(TransportError::Unreachable("any server: none is known".to_owned()));
    loop {
        let next = targets.next();
        let more = next.is_some();
        if let Some(target) = next {
            dialling.push(dial(endpoint, target, directory));
        }
        let answered = if more {
            tokio::time::timeout(head_start, dialling.next()).await
        } else {
            Ok(dialling.next().await)
        };
        match answered {
            Ok(Some(Ok(connection))) => return Ok(connection),
            // All servers have the same database, and each handshake costs traffic.
            Ok(Some(Err(error @ UnusableServer::Outdated(_)))) => return Err(error),
            // An error from a server that responded says more than one from an unreachable server.
            Ok(Some(Err(error))) if !error.is_unreachable() || last.is_unreachable() => last = error,
            Ok(Some(Err(_))) | Err(_) => {}
            Ok(None) if more => {}
            Ok(None) => return Err(last),
        }
    }
}

/// Connects to a server and checks that it has a quorum, and knows the versions that are recorded in `directory`.
pub(super) async fn connect_with_quorum(
    endpoint: &Endpoint,
    target: &Target,
    directory: &Path,
) -> Result<Connection, UnusableServer> {
    let connection = endpoint.connect(target).await?;
    if quorum_check::has_quorum(&connection).await {
        crate::site_versions::report(&connection, directory).await?;
        return Ok(connection);
    }
    let server = connection.peer().name.clone();
    if let Some(why) = connection.close_reason() {
        return Err(UnusableServer::Rejected { server, why });
    }
    connection.close("this server has no quorum");
    Err(UnusableServer::NoQuorum(server))
}

async fn dial(endpoint: &Endpoint, target: Target, directory: &Path) -> Result<Connection, UnusableServer> {
    let dialled = connect_with_quorum(endpoint, &target, directory).await;
    // A wrong key is not logged: another machine may have the address now, and next any server of the cluster is
    // accepted there.
    if let Err(error) = &dialled
        && !error.is_unreachable()
        && !matches!(error, UnusableServer::Transport(TransportError::WrongKey { .. }))
    {
        let error: &dyn std::error::Error = error;
        tracing::warn!(server = target.addresses.join(","), error, "a server cannot be used");
    }
    dialled
}
