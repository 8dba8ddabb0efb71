//! A server renews a node's lease while the node keeps a stream of [`Purpose::Lease`] open, so that the connection's
//! keep-alives are the node's only heartbeat.
//!
//! The node sends the lease's period, and closes the stream when its kubelet stops working. The server writes the lease
//! through the API as that node, which needs a quorum. It confirms the first renewal, and closes the stream when one
//! fails; then the kubelet renews or creates the lease itself.
//!
//! Only the side that dialled sends keep-alives, and a server leaves the idle timeout to it.

use std::time::Duration;

use http::Request;
use http::header::CONTENT_TYPE;
use jiff::Timestamp;
use sampan_apiserver::{Body, LocalService};
use sampan_transport::{Connection, Purpose, Stream, WriteHalf, frame};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::sleep;
use tower::ServiceExt;

/// The first protocol with these streams.
const SINCE: u32 = 4;
/// Maximum size of a message, in bytes.
const LIMIT: usize = 64;
/// An unmetered node renews a lease with a shorter period itself: its keep-alives are too rare for that.
const SHORTEST_UNMETERED: Duration = Duration::from_secs(10);
/// The shortest and the longest period that a server accepts.
const PERIODS: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(3600));
/// How late a metered node's keep-alive may be before renewals pause.
const TOLERANCE: Duration = Duration::from_secs(60);
/// How often the connection is checked while a renewal waits for a sign of life.
const POLL: Duration = Duration::from_secs(1);

/// A lease that a server renews, until this is dropped.
#[derive(Debug)]
pub struct Delegation(Stream);

impl Delegation {
    /// Whether the server of this connection can renew a lease with this period.
    pub fn is_possible(connection: &Connection, period: Duration) -> bool {
        connection.protocol() >= SINCE && (connection.is_metered() || period >= SHORTEST_UNMETERED)
    }

    /// Asks the server to renew the lease; `None` if its first renewal fails.
    pub async fn request(connection: &Connection, period: Duration) -> Option<Self> {
        let mut stream = connection.open(Purpose::Lease).await.ok()?;
        frame::write(&mut stream, &period, LIMIT).await.ok()?;
        stream.read_u8().await.ok()?;
        Some(Self(stream))
    }

    /// Waits until the server stops renewing the lease. Cancellation-safe.
    pub async fn ended(&mut self) {
        while self.0.read_u8().await.is_ok() {}
    }
}

/// Serves a node's stream; `api` acts as that node.
pub(crate) async fn serve(mut stream: Stream, connection: Connection, api: LocalService) {
    let Ok(Some(period)) = frame::read::<Duration, _>(&mut stream, LIMIT).await else { return };
    let period = period.clamp(PERIODS.0, PERIODS.1);
    let (mut read, write) = stream.split();
    tokio::select! {
        _ = keep_renewing(write, period, &connection, &api) => {}
        _ = read.read_u8() => {}
    }
}

/// Renews the lease in each period, until that fails.
async fn keep_renewing(
    mut write: WriteHalf,
    period: Duration,
    connection: &Connection,
    api: &LocalService,
) -> Option<()> {
    let (mut arrivals, mut heard) = (connection.arrivals(), Timestamp::now());
    renew(connection, heard, api).await?;
    write.write_u8(0).await.ok()?;
    write.flush().await.ok()?;
    loop {
        due(connection, period).await;
        let count = connection.arrivals();
        if count != arrivals {
            (arrivals, heard) = (count, Timestamp::now());
        }
        renew(connection, heard, api).await?;
    }
}

/// Waits until the period has passed and the node is alive. An unmetered node must have sent something just before, so that
/// its lease expires no later than if it renewed it itself.
async fn due(connection: &Connection, period: Duration) {
    if connection.is_metered() {
        sleep(period).await;
        while connection.overdue() > TOLERANCE {
            sleep(POLL).await;
        }
    } else {
        sleep(period.saturating_sub(POLL)).await;
        let before = connection.traffic().received;
        while connection.traffic().received == before {
            sleep(POLL).await;
        }
    }
}

/// Renews the lease, and records the node's traffic in it for the dashboard. A metered node's lease is renewed between its
/// keep-alives too, so it also gets the time when the node was `heard`, and the renewal for which that holds.
async fn renew(connection: &Connection, heard: Timestamp, api: &LocalService) -> Option<()> {
    let now = format!("{:.6}", Timestamp::now());
    let (node, traffic) = (&connection.peer().name, connection.peer_traffic());
    let patch = serde_json::json!({
        "metadata": {"annotations": {
            "sampan.dev/link-sent-bytes": traffic.received.to_string(),
            "sampan.dev/link-received-bytes": traffic.sent.to_string(),
            "sampan.dev/link-heard-at": format!("{heard:.0}"),
            "sampan.dev/link-renewed-at": now,
        }},
        "spec": {"renewTime": now},
    });
    let request =
        Request::patch(format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{node}"))
            .header(CONTENT_TYPE, "application/merge-patch+json")
            .body(Body::from(patch.to_string()))
            .ok()?;
    let Ok(response) = api.clone().oneshot(request).await;
    let status = response.status();
    if !status.is_success() {
        tracing::debug!(node, %status, "failed to renew a node's lease");
    }
    status.is_success().then_some(())
}
