//! The tasks of one open connection, and what they report to the link's manager.

use std::time::Duration;

use sampan_transport::{Connection, Endpoint, Purpose, Target};
use sampan_tunnel::ServersView;
use sampan_tunnel::control::Listener;
use sampan_util::backoff::jitter;
use tokio::sync::mpsc;

use super::pod_connections::PodConnections;
use crate::pods::deliver;
use crate::quorum_check;
use crate::router::NodeRouter;

/// The age of a metered connection at which its keep-alives are first adapted to the NAT, at the earliest.
const CALIBRATE_AFTER: Duration = Duration::from_secs(1800);
/// The time until that is repeated.
const CALIBRATE_AGAIN: Duration = Duration::from_secs(86_400);

/// A message from a connection's task to the link's manager.
pub(super) enum LinkEvent {
    /// The list of servers from the connection with this number.
    Servers(u64, ServersView),
    /// The connection with this number has ended.
    Ended(u64, String),
    /// Whether the server of the connection with this number has a quorum.
    QuorumChecked(u64, bool),
}

/// Adapts a metered connection's keep-alives to the NAT from time to time, until the connection ends.
pub(super) async fn calibrate(endpoint: Endpoint, connection: Connection, server: Target) {
    let calibrating = async {
        tokio::time::sleep(CALIBRATE_AFTER + jitter(CALIBRATE_AFTER)).await;
        loop {
            endpoint.calibrate(&connection, &server).await;
            tokio::time::sleep(CALIBRATE_AGAIN).await;
        }
    };
    tokio::select! {
        () = calibrating => {}
        _ = connection.closed() => {}
    }
}

/// Asks whether the server of a connection still has a quorum.
pub(super) async fn check_quorum(id: u64, connection: Connection, event_sender: mpsc::Sender<LinkEvent>) {
    let good = quorum_check::has_quorum(&connection).await;
    // The link manager may have ended.
    drop(event_sender.send(LinkEvent::QuorumChecked(id, good)).await);
}

/// Serves the streams of a connection and receives its server's messages, until it ends.
pub(super) async fn serve_connection(
    id: u64,
    connection: Connection,
    router: NodeRouter,
    lines: PodConnections,
    event_sender: mpsc::Sender<LinkEvent>,
) {
    let listening = sampan_util::spawn(listen(id, connection.clone(), event_sender.clone()));
    let why = loop {
        match connection.accept().await {
            Ok((Purpose::Pod, stream)) => {
                sampan_util::spawn(lines.clone().serve(stream, connection.clone()));
            }
            Ok((purpose, stream)) => deliver::accept_stream(purpose, stream, &router.own),
            Err(error) => break error.to_string(),
        }
    };
    listening.abort();
    // The link manager may have ended.
    drop(event_sender.send(LinkEvent::Ended(id, why)).await);
}

/// Receives the server's messages. If only their stream ends, it is opened again.
async fn listen(id: u64, connection: Connection, event_sender: mpsc::Sender<LinkEvent>) {
    const PAUSE: Duration = Duration::from_secs(5);
    loop {
        if let Ok(stream) = connection.open(Purpose::Control).await {
            let mut listener = Listener::new(stream);
            while let Some(view) = listener.next().await {
                if event_sender.send(LinkEvent::Servers(id, view)).await.is_err() {
                    return;
                }
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}
