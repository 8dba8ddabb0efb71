//! Detects two machines with one identity, which exist if someone has copied a data directory.
//!
//! A node that opens a second connection closes the first within seconds, or has lost it. So if both still respond when
//! the server is about to close the older one, there are two machines. They take turns, and each turn renews a mark on
//! the Node, which the node controller removes when it has expired.
//!
//! Metered agents do not move to the leader, so two of them may stay with different servers. Their servers ask each other.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use http::Request;
use http::header::CONTENT_TYPE;
use jiff::Timestamp;
use sampan_apiserver::{ApiServer, Body, UserInfo, http1};
use sampan_transport::{Connection, Purpose};
use tower::ServiceExt;

const CLONED: &str = "sampan.dev/cloned";
const CLONED_UNTIL: &str = "sampan.dev/cloned-until";

/// How long a machine may take to respond.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// A mark lasts this many times the interval between the last two turns, because agents back off.
const GROWTH: u32 = 4;
/// The shortest lifetime of a mark.
const SHORTEST_MARK: Duration = Duration::from_secs(300);
/// The longest lifetime of a mark. It exceeds the longest pause of an agent whose connection was replaced.
pub(crate) const LONGEST_MARK: Duration = Duration::from_secs(45 * 60);

/// The pause between two probes of clones that stay with different servers, whose traffic is metered.
pub(crate) const RECHECK: Duration = Duration::from_mins(20);

/// When each node's clone was last seen.
#[derive(Default)]
pub(crate) struct Sightings(HashMap<String, Instant>);

impl Sightings {
    /// Records that a node has a clone. Returns how long that is assumed without another sighting.
    pub(crate) fn record(&mut self, node: &str, now: Instant) -> Duration {
        self.0.retain(|_, at| now.duration_since(*at) < LONGEST_MARK);
        let interval = self.0.insert(node.to_owned(), now).map(|before| now.duration_since(before));
        (interval.unwrap_or_default() * GROWTH).clamp(SHORTEST_MARK, LONGEST_MARK)
    }
}

/// The addresses of two connections, sorted, if a machine responds on each of them.
pub(crate) async fn two_machines(older: &Connection, newer: &Connection) -> Option<[IpAddr; 2]> {
    let first = probe(older).await?;
    pair(first, probe(newer).await?)
}

/// The addresses of two machines that respond at these sockets, sorted.
pub(crate) fn pair(one: SocketAddr, other: SocketAddr) -> Option<[IpAddr; 2]> {
    let [one, other] = [one, other].map(|socket| (socket.ip().to_canonical(), socket.port()));
    // Connections from the same address and port come from one socket, and so from one machine.
    (one != other).then(|| [one.0.min(other.0), one.0.max(other.0)])
}

/// The remote socket of a connection, if a machine responds on it.
pub(crate) async fn probe(connection: &Connection) -> Option<SocketAddr> {
    tokio::time::timeout(PROBE_TIMEOUT, responds(connection)).await.ok()??;
    Some(connection.remote())
}

/// Any response counts, whatever its status.
async fn responds(connection: &Connection) -> Option<()> {
    let stream = connection.open(Purpose::Node).await.ok()?;
    http1::send(stream, Request::get("/healthz").body(Body::empty()).ok()?).await.ok().map(drop)
}

/// Marks a Node as cloned for `lifetime`. After a failure, the next turn tries again.
pub(crate) async fn mark(api: &ApiServer, node: &str, [one, other]: [IpAddr; 2], lifetime: Duration) {
    tracing::error!(
        node,
        %one,
        %other,
        "two machines have the identity of one node, as after a data directory was copied: start one of them with \
         an empty --data-dir and a new token"
    );
    let until = Timestamp::now().saturating_add(lifetime).unwrap_or(Timestamp::MAX);
    let annotations =
        serde_json::json!({CLONED: format!("{one},{other}"), CLONED_UNTIL: format!("{until:.0}")});
    let patch = serde_json::json!({"metadata": {"annotations": annotations}});
    let request = Request::patch(format!("/api/v1/nodes/{node}"))
        .header(CONTENT_TYPE, "application/merge-patch+json")
        .body(Body::from(patch.to_string()));
    let Ok(request) = request else { return };
    let Ok(response) = api.service(UserInfo::component("system:apiserver")).oneshot(request).await;
    if !response.status().is_success() {
        tracing::warn!(node, status = %response.status(), "failed to mark a node as cloned");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_outlasts_the_growing_pauses_between_turns() {
        let (mut sightings, start) = (Sightings::default(), Instant::now());
        let mut minutes = |node, minute: u64| {
            sightings.record(node, start + Duration::from_secs(60 * minute)).as_secs() / 60
        };
        assert_eq!([0, 1, 4, 14, 44].map(|minute| minutes("a", minute)), [5, 5, 12, 40, 45]);
        assert_eq!(minutes("b", 50), 5, "each node has its own history");
        assert_eq!(minutes("a", 1000), 5, "this is a new clone");
        assert_eq!(sightings.0.len(), 1);
    }
}
