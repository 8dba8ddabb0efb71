//! `metrics.k8s.io`: what nodes and pods use now. Nothing is stored: the nodes concerned are asked, by
//! their kubelets' `/stats/summary`, at each request. Metered nodes are asked less often ([`crate::summaries`]).

use std::collections::{BTreeMap, BTreeSet, HashMap};

use futures::StreamExt;
use http::Response;
use jiff::Timestamp;
use sampan_api::meta::ObjectMeta;
use sampan_api::quantity::Quantity;
use sampan_api::scheme::{self, Resource};
use sampan_api::status::Status;
use sampan_api::{sites, time};
use serde_json::{Value, json};

use super::unstored::{self, Columns};
use super::{list, pod_port};
use crate::body::Body;
use crate::cacher::Page;
use crate::call::{Call, Target};
use crate::request::options::ListOptions;
use crate::summaries::{self, Scope};
use sampan_kinds::validation::view::{int, list as items, map, member, text, walk};

/// The group of these resources.
pub(super) const GROUP: &str = "metrics.k8s.io";

/// The query parameter that leaves out metered nodes and those of sites, for clients that poll.
const LOCAL_ONLY: &str = "sampanLocalOnly";
const LINK: &str = "sampan.dev/link";
const METERED: &str = "metered";
/// How many nodes are asked at a time.
const AT_ONCE: usize = 64;

/// Answers one object's usage or many.
pub(super) async fn serve(call: &Call, resource: &Resource) -> Result<Response<Body>, Status> {
    let measured = scheme::by_gvr("", "v1", &resource.plural).ok_or_else(Status::no_such_resource)?;
    let registry = call.catalog.registry(measured).ok_or_else(Status::no_such_resource)?;
    let target = Target { resource: measured, registry };
    let one = call.info.verb == "get";
    let found = if one {
        let object = registry.read(call.namespace(measured), &call.info.name).await?;
        usage_of(call, resource, object.into_iter().map(|object| object.value).collect()).await?
    } else {
        let selection = list::selection(call, target, &ListOptions::parse(&call.query)?)?;
        call.state.caches.wait_current().await?;
        let objects = registry.cacher().list(&selection, Page::default()).objects;
        let objects = objects.iter().map(|object| object.to_value(None, object.revision())).collect();
        usage_of(call, resource, objects).await?
    };
    if one && found.is_empty() {
        return Err(missing(call, resource));
    }
    unstored::answer(call, resource, found, &COLUMNS)
}

/// 404 with the name that `kubectl top` shows.
fn missing(call: &Call, resource: &Resource) -> Status {
    let (namespace, name) = (call.namespace(resource), &call.info.name);
    let name = if namespace.is_empty() { name.clone() } else { format!("{namespace}/{name}") };
    let plural = resource.kind.to_lowercase();
    Status::not_found(&Resource { group: GROUP.to_owned(), plural, ..Resource::default() }, &name)
}

/// The usage of those of the objects (nodes or pods) whose nodes answer.
async fn usage_of(call: &Call, resource: &Resource, objects: Vec<Value>) -> Result<Vec<Value>, Status> {
    let node = |object: &Value| match resource.plural.as_str() {
        "nodes" => ObjectMeta::of(object).name().to_owned(),
        _ => text(member(object, "spec"), "nodeName").to_owned(),
    };
    let nodes: BTreeSet<String> = objects.iter().map(node).filter(|node| !node.is_empty()).collect();
    let scope = if resource.plural == "nodes" { Scope::Node } else { Scope::Pods };
    let summaries = summaries(call, nodes, scope).await?;
    if scope == Scope::Node {
        let usage = |object: &Value| Some(of_node(object, summaries.get(ObjectMeta::of(object).name())?));
        return Ok(objects.iter().filter_map(usage).collect());
    }
    // By name: the node has its own pods under other identities than the API.
    let name = |pod: &Value| {
        let named = member(pod, "podRef");
        (text(named, "namespace").to_owned(), text(named, "name").to_owned())
    };
    let pods: HashMap<(String, String), (&Value, &Value)> = summaries
        .values()
        .flat_map(|summary| items(summary, "pods").iter().map(move |pod| (summary, pod)))
        .map(|(summary, pod)| (name(pod), (summary, pod)))
        .collect();
    let usage = |object: &Value| {
        let meta = ObjectMeta::of(object);
        let (summary, pod) = pods.get(&(meta.namespace().to_owned(), meta.name().to_owned()))?;
        Some(of_pod(object, pod, summary))
    };
    Ok(objects.iter().filter_map(usage).collect())
}

/// Where a node's usage comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Kubelet,
    Cache,
    /// The node is left out.
    Nowhere,
}

fn source(call: &Call, node: &Value) -> Source {
    let node = ObjectMeta::of(node);
    let is_metered = node.label(LINK) == Some(METERED);
    let has_site = node.label(sites::LABEL).is_some_and(|site| !site.is_empty());
    // Autoscalers compute rates, and must see the effect of their changes. They set their own pace.
    let is_autoscaler = call.user.component_name() == Some("kube-controller-manager");
    if (is_metered || has_site) && call.query.flag(LOCAL_ONLY) {
        Source::Nowhere
    } else if is_metered && !is_autoscaler {
        Source::Cache
    } else {
        Source::Kubelet
    }
}

/// The summaries of nodes, by name. A node that does not answer is left out.
async fn summaries(
    call: &Call,
    nodes: BTreeSet<String>,
    scope: Scope,
) -> Result<BTreeMap<String, Value>, Status> {
    let (connector, state) = (&pod_port::nodes(call)?, &call.state);
    let asked = nodes.into_iter().map(|node| async move {
        let source = source(call, &state.objects.core("nodes", "", &node).await.ok()?.unwrap_or_default());
        let summary = match source {
            Source::Kubelet => summaries::fetch(&**connector, &node, scope).await.ok(),
            Source::Cache => state.summaries.get(connector, &state.memory.budget, &node, scope).await,
            Source::Nowhere => None,
        };
        Some((node, summary?))
    });
    Ok(futures::stream::iter(asked)
        .buffer_unordered(AT_ONCE)
        .filter_map(|found| async { found })
        .collect()
        .await)
}

fn of_node(node: &Value, summary: &Value) -> Value {
    let mut usage = head(node, summary);
    if let Some(members) = usage.as_object_mut() {
        members.insert("usage".to_owned(), amounts(member(summary, "node")));
    }
    usage
}

fn of_pod(pod: &Value, measured: &Value, summary: &Value) -> Value {
    let containers: Vec<Value> = items(measured, "containers")
        .iter()
        .map(|container| {
            let mut usage = json!({"name": text(container, "name"), "usage": amounts(container)});
            // Kubernetes has no such figure; the field `requests` is sampan's own.
            let counted = items(container, "userDefinedMetrics").first().and_then(|one| int(one, "value"));
            if let (Some(members), Some(count)) = (usage.as_object_mut(), counted) {
                members.insert("requests".to_owned(), count.into());
            }
            usage
        })
        .collect();
    let mut usage = head(pod, summary);
    if let Some(members) = usage.as_object_mut() {
        members.insert("containers".to_owned(), containers.into());
    }
    usage
}

/// Metadata, time and window.
fn head(object: &Value, summary: &Value) -> Value {
    let meta = ObjectMeta::of(object);
    let at = time::parse(text(walk(summary, &["node", "cpu"]), "time")).unwrap_or_else(Timestamp::now);
    let at = time::format_seconds(at);
    let mut metadata = json!({"name": meta.name(), "creationTimestamp": at});
    if let Some(members) = metadata.as_object_mut() {
        if !meta.namespace().is_empty() {
            members.insert("namespace".to_owned(), meta.namespace().into());
        }
        if let Some(labels) = meta.labels().filter(|labels| !labels.is_empty()) {
            members.insert("labels".to_owned(), labels.clone().into());
        }
    }
    let window = u64::try_from(int(summary, "windowNanoSeconds").unwrap_or_default()).unwrap_or_default();
    json!({"metadata": metadata, "timestamp": at, "window": go_duration(window / 1_000_000)})
}

/// CPU and memory of what has both.
fn amounts(measured: &Value) -> Value {
    let cpu = member(measured, "cpu");
    let nano_cores = int(cpu, "usageNanoCores").unwrap_or_else(|| average(measured));
    let bytes = int(member(measured, "memory"), "workingSetBytes").unwrap_or_default();
    let cpu = Quantity::parse(&format!("{nano_cores}n")).unwrap_or_default();
    json!({"cpu": cpu.to_string(), "memory": Quantity::from_bytes(bytes).to_string()})
}

/// CPU since the beginning, for nodes of a release that does not say what is used now.
fn average(measured: &Value) -> i64 {
    let cpu = member(measured, "cpu");
    let used = int(cpu, "usageCoreNanoSeconds").unwrap_or_default();
    let (start, now) = (time::parse(text(measured, "startTime")), time::parse(text(cpu, "time")));
    let seconds = start.zip(now).map_or(0, |(start, now)| now.duration_since(start).as_secs());
    used / seconds.max(1)
}

/// Milliseconds as Go writes a duration.
fn go_duration(millis: u64) -> String {
    let (minutes, rest) = (millis / 60_000, millis % 60_000);
    let fraction = format!("{:03}", rest % 1000);
    let fraction = fraction.trim_end_matches('0');
    let point = if fraction.is_empty() { "" } else { "." };
    let minutes = if minutes == 0 { String::new() } else { format!("{minutes}m") };
    format!("{minutes}{}{point}{fraction}s", rest / 1000)
}

/// The table of usages; for a pod, the usages of its containers are added up.
const COLUMNS: Columns = Columns {
    heads: &[("Name", "name"), ("cpu", "quantity"), ("memory", "quantity"), ("Window", "duration")],
    cells: |object| {
        let mut cells = vec![walk(object, &["metadata", "name"]).clone()];
        for name in ["cpu", "memory"] {
            let own = map(object, "usage").get(name);
            let containers =
                items(object, "containers").iter().map(|container| walk(container, &["usage", name]));
            let sum: Quantity =
                own.into_iter().chain(containers).filter_map(|amount| Quantity::from_json(amount).ok()).sum();
            cells.push(sum.to_string().into());
        }
        cells.push(member(object, "window").clone());
        cells
    },
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_as_go_writes_them() {
        for (millis, expected) in [(1000, "1s"), (15_230, "15.23s"), (60_000, "1m0s"), (90_001, "1m30.001s")]
        {
            assert_eq!(go_duration(millis), expected);
        }
    }

    #[test]
    fn amounts_are_quantities() {
        let measured = json!({"cpu": {"usageNanoCores": 1_234_567}, "memory": {"workingSetBytes": 3 << 20}});
        assert_eq!(amounts(&measured), json!({"cpu": "1234567n", "memory": "3Mi"}));
        let old = json!({"startTime": "2026-01-01T00:00:00Z",
            "cpu": {"time": "2026-01-01T00:00:10Z", "usageCoreNanoSeconds": 5_000_000_000_i64}});
        assert_eq!(amounts(&old), json!({"cpu": "500m", "memory": "0"}));
    }

    #[test]
    fn a_table_adds_containers_up() {
        let pod = json!({"metadata": {"name": "p"}, "window": "5s", "containers": [
            {"name": "a", "usage": {"cpu": "1m", "memory": "1Mi"}},
            {"name": "b", "usage": {"cpu": "250u", "memory": "512Ki"}},
        ]});
        assert_eq!((COLUMNS.cells)(&pod), ["p", "1250u", "1536Ki", "5s"]);
    }
}
