//! The labels and the status of a Site, from what is known about the site. Pure.
//!
//! The result has nothing that changes with time alone, or with heartbeats, so that a quiet site causes no writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};
use k8s_openapi::api::core::v1::{Namespace, Node};
use kube::ResourceExt as _;
use kube::api::DynamicObject;
use sampan_api::phases::{SiteHealth, SiteState};
use sampan_api::sites::{AHEAD_PREFIX, HOLD, PIN_PREFIX};
use sampan_api::time::format_seconds;
use sampan_problems::{Problem, Severity};
use serde_json::{Map, Value, json};

use crate::node_lifecycle::LAST_CONTACT;
use crate::node_lifecycle::clones::clone_warning;
use crate::node_lifecycle::plan::{lost_since, readiness};

const MONTH_BYTES: &str = "sampan.dev/month-bytes";
const MONTH_BEGINS: &str = "sampan.dev/month-begins";
const MONTH_CAP: &str = "sampan.dev/month-cap";
/// The label that every namespace has, which says nothing about its site.
const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";
/// How many problems a Site lists, how many of them its message names, and with how many characters each.
const MAX_LISTED: usize = 20;
const MAX_NAMED: usize = 6;
const MAX_MESSAGE: usize = 300;

/// What is known about a site.
pub(super) struct Observed<'a> {
    pub(super) nodes: &'a [Arc<Node>],
    /// Its own namespace.
    pub(super) namespace: Option<&'a Namespace>,
    /// Its SiteReleases, after [`trim_release`].
    pub(super) releases: &'a [Arc<DynamicObject>],
    /// Its problems, the worst first.
    pub(super) problems: Vec<Problem>,
    /// The Site's status so far.
    pub(super) before: &'a Value,
    pub(super) now: Timestamp,
}

/// What a Site should have.
pub(super) struct Summary {
    pub(super) labels: BTreeMap<String, String>,
    pub(super) status: Value,
    /// The time until a node's month ends.
    pub(super) valid_for: Option<Duration>,
}

/// Whether a node reports, ready or not.
fn is_online(node: &Node) -> bool {
    readiness(node).is_some_and(|status| status != "Unknown")
}

pub(super) fn summarize(observed: &Observed<'_>) -> Summary {
    let Observed { nodes, now, .. } = *observed;
    let online = nodes.iter().filter(|node| is_online(node)).count();
    let clone = nodes.iter().find_map(|node| clone_warning(node));
    let state = match online {
        _ if nodes.is_empty() => SiteState::Empty,
        0 => SiteState::Offline,
        _ if clone.is_some() => SiteState::Cloned,
        _ if online < nodes.len() => SiteState::Partial,
        _ => SiteState::Online,
    };
    let health = match observed.problems.first().map(|worst| worst.severity) {
        _ if online == 0 => SiteHealth::Unknown,
        Some(Severity::Failed) => SiteHealth::Failed,
        Some(Severity::NotReady) => SiteHealth::NotReady,
        Some(Severity::Warning) => SiteHealth::Degraded,
        None => SiteHealth::Ready,
    };
    let message = message(observed);
    let listed: Vec<_> = observed.problems.iter().take(MAX_LISTED).collect();
    let data_cap =
        nodes.iter().filter(|node| month(node, now).is_some()).filter_map(|node| data_cap(node)).max();
    let months: Vec<(u64, Timestamp)> = nodes.iter().filter_map(|node| month(node, now)).collect();
    let bytes = months.iter().map(|(bytes, _)| *bytes).reduce(u64::saturating_add);
    let versions: BTreeSet<&str> = nodes.iter().filter_map(|node| sampan_version(node)).collect();
    let running = |one: &Arc<DynamicObject>| Some(format!("{}:{}", one.name_any(), running_version(one)?));
    let status = [
        ("state", json!(state)),
        ("lastSeen", json!(last_seen(nodes).filter(|_| online == 0).map(format_seconds))),
        ("nodes", json!(format!("{online}/{}", nodes.len()))),
        ("health", json!(health)),
        ("problems", json!(Some(listed).filter(|listed| !listed.is_empty()))),
        ("release", joined(observed.releases.iter().filter_map(running), " ")),
        ("update", joined(updates(observed), ", ")),
        ("version", joined(versions.into_iter().map(str::to_owned), " ")),
        ("monthBytes", json!(bytes.map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX)))),
        ("month", json!(bytes.map(|bytes| describe_month(bytes, nodes)))),
        ("dataCap", json!(data_cap)),
        ("conditions", conditions(health, message.as_str(), observed)),
        ("message", message),
    ];
    let present = status.into_iter().filter(|(_, value)| !value.is_null());
    let mut labels = observed.namespace.map(|namespace| namespace.labels().clone()).unwrap_or_default();
    labels.remove(NAMESPACE_NAME);
    Summary {
        labels,
        status: present.map(|(name, value)| (name.to_owned(), value)).collect::<Map<_, _>>().into(),
        valid_for: months.iter().map(|(_, end)| end.duration_since(now).unsigned_abs()).min(),
    }
}

/// Null if there are no parts.
fn joined(parts: impl Iterator<Item = String>, separator: &str) -> Value {
    json!(parts.reduce(|all, part| all + separator + &part))
}

/// The worst problems, and the cure of the first; null if nothing is wrong.
fn message(observed: &Observed<'_>) -> Value {
    let problems = &observed.problems;
    let empty = observed.nodes.is_empty().then(|| "it has no node".to_owned());
    let named = problems
        .iter()
        .take(MAX_NAMED)
        .map(|problem| problem.to_string().chars().take(MAX_MESSAGE).collect());
    let others = (problems.len() > MAX_NAMED).then(|| format!("and {} more", problems.len() - MAX_NAMED));
    let cure = problems.first().map(|worst| format!("for {}: {}", worst.object, worst.cure));
    joined(empty.into_iter().chain(named).chain(others).chain(cure), "; ")
}

/// The health by the conventions that `kubectl wait` and `sampan_readiness` follow.
fn conditions(health: SiteHealth, cause: Option<&str>, observed: &Observed<'_>) -> Value {
    let condition = |kind: &str, status: &str| {
        let mut held = observed.before.get("conditions").and_then(Value::as_array).into_iter().flatten();
        let same = held.find(|one| text(one, "/type") == Some(kind) && text(one, "/status") == Some(status));
        let since = same.and_then(|same| text(same, "/lastTransitionTime"));
        let since = since.map_or_else(|| format_seconds(observed.now), str::to_owned);
        let message = cause.unwrap_or_default();
        json!({"type": kind, "status": status, "reason": health, "message": message, "lastTransitionTime": since})
    };
    match health {
        SiteHealth::Ready | SiteHealth::Degraded => json!([condition("Ready", "True")]),
        SiteHealth::Unknown => json!([condition("Ready", "Unknown")]),
        SiteHealth::Failed => json!([condition("Ready", "False"), condition("Stalled", "True")]),
        SiteHealth::NotReady => json!([condition("Ready", "False")]),
    }
}

/// The last contact with the node that was lost last, if it is known.
fn last_seen(nodes: &[Arc<Node>]) -> Option<Timestamp> {
    let reported = nodes.iter().filter(|node| sampan_version(node).is_some());
    reported.max_by_key(|node| lost_since(node))?.annotations().get(LAST_CONTACT)?.parse().ok()
}

fn sampan_version(node: &Node) -> Option<&str> {
    let version = node.status.as_ref()?.node_info.as_ref()?.kubelet_version.as_str();
    Some(version.split_once("+sampan.").map_or(version, |(_, own)| own)).filter(|own| !own.is_empty())
}

/// A node's bytes and the end of their month, unless that has passed, as it may while the node is offline.
fn month(node: &Node, now: Timestamp) -> Option<(u64, Timestamp)> {
    let begins: Date = node.annotations().get(MONTH_BEGINS)?.parse().ok()?;
    let next = begins.checked_add(1.month()).ok()?;
    // A month that is too short for the reset day begins on its last day, and the next one may be longer.
    let next = if begins == begins.last_of_month() { next.last_of_month() } else { next };
    let end = next.to_zoned(TimeZone::UTC).ok()?.timestamp();
    (end > now).then_some((node.annotations().get(MONTH_BYTES)?.parse().ok()?, end))
}

/// In the decimal unit of data plans, and with the sum of the caps if each node has one.
fn describe_month(bytes: u64, nodes: &[Arc<Node>]) -> String {
    let cap = |node: &Arc<Node>| Some(node.annotations().get(MONTH_CAP)?.parse::<u64>().ok()? as f64);
    let cap =
        nodes.iter().map(cap).sum::<Option<f64>>().map(|cap| format!("/{}", (cap / 1e5).round() / 10.0));
    format!("{:.1}{}MB", bytes as f64 / 1e6, cap.unwrap_or_default())
}

/// How close a node is to its cap. The closer one sorts last.
fn data_cap(node: &Node) -> Option<&'static str> {
    let mut conditions = node.status.as_ref()?.conditions.iter().flatten();
    let condition =
        conditions.find(|condition| condition.type_ == "DataCap" && condition.status == "True")?;
    Some(if condition.reason.as_deref() == Some("DataCapReached") { "Reached" } else { "Near" })
}

fn text<'a>(object: &'a Value, pointer: &str) -> Option<&'a str> {
    object.pointer(pointer)?.as_str()
}

/// Drops what this controller does not read of a SiteRelease.
pub(super) fn trim_release(release: &mut DynamicObject) {
    release.metadata.managed_fields = None;
    let field = |pointer: &str| release.data.pointer(pointer).cloned();
    let has_failed = field("/status/lastUpdateFailed") == Some(true.into());
    let failure = field("/status/rejected/0").or(field("/status/failed/0").filter(|_| has_failed));
    release.data = json!({"status": {
        "current": field("/status/current/version").map(|version| json!({"version": version})),
        "next": {"version": field("/status/next/version"), "awaitsPeer": field("/status/next/awaitsPeer")},
        "failure": failure.and_then(|one| one.get("version").cloned()),
        "phase": field("/status/phase"),
        "message": field("/status/message"),
        "unready": field("/status/unready"),
        "keptData": field("/status/keptData"),
        "awaitsPeer": field("/status/awaitsPeer"),
        "conditions": [{"type": "Ready", "lastTransitionTime": field("/status/conditions/0/lastTransitionTime")}],
    }});
}

fn running_version(release: &DynamicObject) -> Option<&str> {
    text(&release.data, "/status/current/version")
}

/// The updates that are in progress or have failed, and what keeps updates away.
fn updates<'a>(observed: &Observed<'a>) -> impl Iterator<Item = String> + use<'a> {
    let of_release = |release: &Arc<DynamicObject>| {
        let version =
            text(&release.data, "/status/next/version").or(text(&release.data, "/status/failure"))?;
        Some(format!("{}:{version} {}", release.name_any(), text(&release.data, "/status/phase")?))
    };
    let annotations = observed.namespace.into_iter().flat_map(|namespace| namespace.annotations());
    let restrictions = annotations.filter_map(|(name, value)| match name.strip_prefix(PIN_PREFIX) {
        Some(release) => Some(format!("{release}:{value} Pinned")),
        None if name == HOLD => (value != "false").then(|| "Held".to_owned()),
        None => name.strip_prefix(AHEAD_PREFIX).map(|release| format!("{release}:{value} Ahead")),
    });
    observed.releases.iter().filter_map(of_release).chain(restrictions)
}
