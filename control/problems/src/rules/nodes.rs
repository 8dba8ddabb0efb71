//! Nodes and machines. Each condition that is true is a problem, except for `Ready`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use sampan_api::autonomy::{self, Autonomy};
use serde_json::Value;

use super::fields::{annotation, condition, explain, items, name_of, problem, site_of, text, transition};
use crate::Severity::{Failed, NotReady, Warning};
use crate::inspection::Relation;
use crate::{Inspection, ObjectName, Problem, Severity};

/// The cure of a condition that sampan does not know.
const FOREIGN_CURE: &str = "'kubectl describe node' shows the condition and the node's events";

/// What other rules need of a node.
#[derive(Debug)]
pub(crate) struct NodeFacts {
    pub(crate) site: Option<String>,
    /// Whether it reports, ready or not.
    pub(crate) is_online: bool,
    /// Whether it takes no new pods.
    pub(crate) is_cordoned: bool,
    /// Whether it keeps its pods while it is offline.
    pub(crate) is_autonomous: bool,
    /// When its condition `Ready` last changed.
    pub(crate) since: Option<Timestamp>,
}

/// The severity and the cure of a condition of sampan's own.
fn judge(condition: &str) -> Option<(Severity, &'static str)> {
    Some(match condition {
        "NotServing" => (NotReady, "if this lasts, the service's log has the cause"),
        "Disconnected" => (NotReady, "check the link and the servers; the pods run on meanwhile"),
        "PodsMissing" => (NotReady, "the workload's events and the service's log have the cause"),
        "ManifestNotApplied" => (NotReady, "correct the file; the service's log has its errors"),
        "InterfaceHeld" => {
            (Failed, "check the device behind that interface, and restart the machine if it stays stuck")
        }
        "DataDamaged" => (Failed, "do what the message says, and consider replacing the card or disk"),
        "ReadonlyFilesystem" => {
            (Failed, "check the file system or replace the disk, and restart the machine")
        }
        "LinuxRuntimeUnavailable" => (Warning, "start containerd or CRI-O on that machine"),
        "DataRepaired" => (Warning, "replace the card or disk if that happens again"),
        "DiskPressure" => (Warning, "free space; 'sampan volume ls' lists the data that is kept and can go"),
        "MemoryPressure" | "PIDPressure" => {
            (Warning, "run fewer pods on that machine, or lower their limits")
        }
        "Thrashing" => (
            Warning,
            "write 16 to /sys/block/DISK/queue/read_ahead_kb, use the program of a release, run fewer pods, or add memory",
        ),
        "CompilerPaging" => (
            Warning,
            "use the program of a release, which has the built-in images compiled, or run 'sampan image compile' \
             while sampan is stopped",
        ),
        "ClockUnset" | "ClockSkew" => (Warning, "set that machine's clock, best by NTP"),
        "DataCap" => (Warning, "wait for the next month, or raise the Node's annotation sampan.dev/data-cap"),
        "ServerUnreachable" => (
            Warning,
            "start it, or check its network; if it is gone for good, run 'sampan member remove' and add another",
        ),
        "SlowDisk" => {
            (Warning, "put the data directory on a faster card or disk, or keep other writers off it")
        }
        "DatabaseNearQuota" => (Warning, "delete objects, or raise --quota-backend-bytes"),
        "PodAddressesRunningOut" => {
            (Warning, "remove nodes that are gone, or add a range with --extra-cluster-cidr")
        }
        _ => return None,
    })
}

pub(crate) fn node(inspection: &mut Inspection, node: &Value) {
    let name = name_of(node);
    let ready = condition(node, "Ready").unwrap_or(&Value::Null);
    let autonomy = annotation(node, autonomy::ANNOTATION).and_then(|text| text.parse::<Autonomy>().ok());
    let facts = NodeFacts {
        site: site_of(node).map(str::to_owned),
        is_online: matches!(text(ready, "/status"), "True" | "False"),
        is_cordoned: node.pointer("/spec/unschedulable") == Some(&Value::Bool(true)),
        is_autonomous: autonomy.is_some_and(|autonomy| autonomy != Autonomy::For(Duration::ZERO)),
        since: transition(ready),
    };
    if let Some(site) = &facts.site {
        *inspection.is_site_online.entry(site.clone()).or_default() |= facts.is_online;
    }
    inspection.nodes.insert(name.name.clone(), facts);

    let on_node = |problem| Problem { node: name.name.clone(), ..problem };
    if text(ready, "/status") == "False" {
        let cure = "run 'sampan health' on that machine".to_owned();
        let unready =
            problem(name.clone(), NotReady, "NodeNotReady", explain(ready, "it is not ready"), cure);
        inspection.report(Problem { since: transition(ready), ..on_node(unready) }, Relation::Condition);
    }
    if let Some(addresses) = annotation(node, "sampan.dev/cloned") {
        let message = format!("two machines, at {}, have its identity", addresses.replace(',', " and "));
        let cure = "stop the copy, and let it join with an empty data directory".to_owned();
        inspection
            .report(on_node(problem(name.clone(), Warning, "NodeCloned", message, cure)), Relation::None);
    }
    for problem in conditions(node) {
        // Other programs, such as the node problem detector, report only to the API.
        let relation = if judge(&problem.reason).is_some() { Relation::Condition } else { Relation::None };
        inspection.report(problem, relation);
    }
}

pub(crate) fn machine(inspection: &mut Inspection, machine: &Value) {
    if machine.pointer("/status/isOwn") == Some(&Value::Bool(true)) {
        inspection.own = Some(name_of(machine).name);
    }
    for problem in conditions(machine) {
        inspection.report(problem, Relation::None);
    }
}

fn conditions(object: &Value) -> impl Iterator<Item = Problem> {
    let holds = |one: &&Value| text(one, "/type") != "Ready" && text(one, "/status") == "True";
    items(object, "/status/conditions").iter().filter(holds).map(|condition| {
        let reason = text(condition, "/type");
        let (severity, cure) = judge(reason).unwrap_or((Warning, FOREIGN_CURE));
        let message = match text(condition, "/message") {
            "" => format!("it has {reason}"),
            message => message.to_owned(),
        };
        let found = problem(name_of(object), severity, reason, message, cure.to_owned());
        Problem { node: found.object.name.clone(), since: transition(condition), ..found }
    })
}

/// The sites that have nodes, none of which is online.
pub(crate) fn offline_sites(nodes: &BTreeMap<String, NodeFacts>) -> BTreeSet<&str> {
    let mut sites: BTreeSet<&str> = nodes.values().filter_map(|node| node.site.as_deref()).collect();
    for site in nodes.values().filter(|node| node.is_online).filter_map(|node| node.site.as_deref()) {
        sites.remove(site);
    }
    sites
}

/// Reports the nodes that are offline. The cure depends on whether a neighbour could run their pods.
pub(crate) fn report_offline(inspection: &mut Inspection) {
    let online: BTreeSet<_> =
        inspection.nodes.values().filter(|node| node.is_online).map(|node| &node.site).collect();
    let mut found = Vec::new();
    for (name, node) in inspection.nodes.iter().filter(|(_, node)| !node.is_online) {
        let cure = if node.is_autonomous && node.site.is_some() && online.contains(&node.site) {
            format!(
                "check its power and its link. It is autonomous, so its pods do not move to its neighbour until you run \
                 'kubectl annotate node {name} {}=false --overwrite'; to fail over by itself, it must run without --autonomous",
                autonomy::ANNOTATION
            )
        } else {
            format!("check its power and its link; if it is gone for good, run 'sampan node remove {name}'")
        };
        let object = ObjectName {
            api_version: "v1".to_owned(),
            kind: "Node".to_owned(),
            name: name.clone(),
            ..ObjectName::default()
        };
        let offline = problem(object, NotReady, "NodeOffline", "it is offline".to_owned(), cure);
        found.push(Problem { node: name.clone(), since: node.since, ..offline });
    }
    for problem in found {
        inspection.report(problem, Relation::Condition);
    }
}
