//! When nodes last reported, by the clock of this process alone: the time that a node writes only has to
//! change. A node that has not reported yet gets as much time as all others, so that reports from before
//! this controller began do not count against it. Pure.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;

/// In a lease that a server renews: when the node was last heard,
const HEARD_AT: &str = "sampan.dev/link-heard-at";
/// and the renewal for which that holds. The kubelet's own renewals leave both as they are.
const RENEWED_AT: &str = "sampan.dev/link-renewed-at";

/// The last report of each node, and when it came.
#[derive(Debug, Default)]
pub(crate) struct Heartbeats {
    nodes: HashMap<String, Report>,
}

#[derive(Debug)]
struct Report {
    at: Instant,
    lease: Option<Timestamp>,
    status: Option<Timestamp>,
    /// When the node itself last changed one of these. What is read first may be of any age, and does not count.
    written: Option<Instant>,
    /// When the server that renewed its lease last heard it.
    heard: Option<Timestamp>,
}

/// When the node was last heard, if a server has made this renewal.
fn heard_by_server(lease: &Lease, renewed: Option<Timestamp>) -> Option<Timestamp> {
    let time = |name: &str| lease.metadata.annotations.as_ref()?.get(name)?.parse::<Timestamp>().ok();
    time(HEARD_AT).filter(|_| time(RENEWED_AT) == renewed)
}

impl Heartbeats {
    /// The node's status as it was read now.
    pub(crate) fn status(&mut self, node: &Node, now: Instant) {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let beat =
            conditions.filter_map(|condition| condition.last_heartbeat_time.as_ref()).map(|t| t.0).max();
        let report = self.report_of(name, now);
        if beat.is_some() && report.status != beat {
            report.written = report.status.map(|_| now).or(report.written);
            (report.at, report.status) = (now, beat);
        }
    }

    /// The node's lease as it was read now.
    pub(crate) fn lease(&mut self, lease: &Lease, now: Instant) {
        let name = lease.metadata.name.as_deref().unwrap_or_default();
        let renewed = lease.spec.as_ref().and_then(|spec| spec.renew_time.as_ref()).map(|time| time.0);
        let report = self.report_of(name, now);
        if renewed.is_some() && report.lease != renewed {
            match heard_by_server(lease, renewed) {
                None => report.written = report.lease.map(|_| now).or(report.written),
                heard => report.heard = heard,
            }
            (report.at, report.lease) = (now, renewed);
        }
    }

    fn report_of(&mut self, name: &str, now: Instant) -> &mut Report {
        let first = Report { at: now, lease: None, status: None, written: None, heard: None };
        self.nodes.entry(name.to_owned()).or_insert(first)
    }

    /// When a node was last heard from, by the servers' clocks, if that is known. `time` is the time of day at `now`.
    pub(crate) fn last_contact(&self, name: &str, now: Instant, time: Timestamp) -> Option<Timestamp> {
        let report = self.nodes.get(name)?;
        let written = report.written.and_then(|at| time.checked_sub(now.duration_since(at)).ok());
        written.max(report.heard).map(|contact| contact.min(time))
    }

    /// The node was deleted.
    pub(crate) fn forget(&mut self, name: &str) {
        self.nodes.remove(name);
    }

    /// How much time a node has left to report; `None` where it is over.
    pub(crate) fn time_left(&self, name: &str, grace: Duration, now: Instant) -> Option<Duration> {
        let silent = self.nodes.get(name).map_or(Duration::ZERO, |report| now.duration_since(report.at));
        grace.checked_sub(silent).filter(|left| !left.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const GRACE: Duration = Duration::from_secs(40);

    fn lease(time: &str) -> Lease {
        serde_json::from_value(json!({"metadata": {"name": "n1"}, "spec": {"renewTime": time}})).unwrap()
    }

    #[test]
    fn a_node_is_alive_while_it_says_something_new() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut heartbeats = Heartbeats::default();
        // From days ago, by a clock of its own.
        heartbeats.lease(&lease("2001-01-01T00:00:00.000000Z"), at(0));
        assert_eq!(heartbeats.time_left("n1", GRACE, at(30)), Some(Duration::from_secs(10)));
        heartbeats.lease(&lease("2001-01-01T00:00:00.000000Z"), at(30));
        assert_eq!(heartbeats.time_left("n1", GRACE, at(40)), None, "the same again says nothing");
        heartbeats.lease(&lease("2000-01-01T00:00:00.000000Z"), at(41));
        assert_eq!(heartbeats.time_left("n1", GRACE, at(42)), Some(Duration::from_secs(39)));
    }

    #[test]
    fn the_last_contact_is_neither_a_servers_renewal_nor_the_start_of_this_controller() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let time = |minute: &str| format!("2026-01-01T00:{minute}:00.000000Z");
        let delegated = |renewed: &str, by_server: &str| {
            let mut lease = lease(&time(renewed));
            lease.metadata.annotations =
                Some([(HEARD_AT.to_owned(), time("01")), (RENEWED_AT.to_owned(), time(by_server))].into());
            lease
        };
        let contact = |heartbeats: &Heartbeats| {
            let found = heartbeats.last_contact("n1", at(600), time("10").parse().unwrap());
            found.map(|found| format!("{found:.6}"))
        };
        let mut heartbeats = Heartbeats::default();
        heartbeats.lease(&lease(&time("00")), at(0));
        assert_eq!(contact(&heartbeats), None);
        heartbeats.lease(&delegated("03", "03"), at(180));
        assert_eq!(contact(&heartbeats), Some(time("01")));
        // The kubelet renews it, by a clock of its own.
        heartbeats.lease(&delegated("59", "03"), at(240));
        assert_eq!(contact(&heartbeats), Some(time("04")));
    }

    #[test]
    fn a_status_is_a_sign_of_life_too() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let node = |beat: &str| -> Node {
            let condition = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": beat});
            serde_json::from_value(json!({"metadata": {"name": "n1"}, "status": {"conditions": [condition]}}))
                .unwrap()
        };
        let mut heartbeats = Heartbeats::default();
        heartbeats.status(&node("2026-01-01T00:00:00Z"), at(0));
        heartbeats.status(&node("2026-01-01T00:05:00Z"), at(39));
        assert!(heartbeats.time_left("n1", GRACE, at(78)).is_some());
        assert!(heartbeats.time_left("n1", GRACE, at(79)).is_none());
    }
}
