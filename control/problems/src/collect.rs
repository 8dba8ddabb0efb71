//! Reads the objects that have rules from the API, a page at a time, with the rights of the client.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use crate::inspection::Relation;
use crate::rules::fields::{name_of, text};
use crate::{Inspection, ObjectName, Problem, Severity, TLS_SECRETS};

/// The route at which a server has the list. The query may name a `namespace`.
pub const PATH: &str = "/sampan/v1/problems";
/// How many objects are in memory at a time.
const PAGE: usize = 100;
const CERTIFICATES: &str = "/sampan/v1/client-certificates";

/// A kind that has a rule.
struct Source {
    kind: &'static str,
    api_version: &'static str,
    plural: &'static str,
    is_namespaced: bool,
    fields: &'static str,
}

const fn cluster(kind: &'static str, api_version: &'static str, plural: &'static str) -> Source {
    Source { kind, api_version, plural, is_namespaced: false, fields: "" }
}

const fn namespaced(kind: &'static str, api_version: &'static str, plural: &'static str) -> Source {
    Source { is_namespaced: true, ..cluster(kind, api_version, plural) }
}

/// If the time runs out, the last ones are missing. So those that decide on a machine's health are the first.
const SOURCES: [Source; 15] = [
    cluster("Release", "sampan.dev/v1", "releases"),
    cluster("SnapshotSchedule", "sampan.dev/v1", "snapshotschedules"),
    cluster("Node", "v1", "nodes"),
    cluster("Namespace", "v1", "namespaces"),
    Source { fields: "status.phase!=Succeeded", ..namespaced("Pod", "v1", "pods") },
    namespaced("Deployment", "apps/v1", "deployments"),
    namespaced("StatefulSet", "apps/v1", "statefulsets"),
    namespaced("DaemonSet", "apps/v1", "daemonsets"),
    namespaced("CronJob", "batch/v1", "cronjobs"),
    namespaced("Job", "batch/v1", "jobs"),
    namespaced("SiteRelease", "sampan.dev/v1", "sitereleases"),
    namespaced("PersistentVolumeClaim", "v1", "persistentvolumeclaims"),
    cluster("PersistentVolume", "v1", "persistentvolumes"),
    namespaced("Service", "v1", "services"),
    Source { fields: TLS_SECRETS, ..namespaced("Secret", "v1", "secrets") },
];

/// Which objects are read.
#[derive(Clone, Copy, Debug)]
pub struct Coverage<'a> {
    /// The only namespace that is read, beside the objects without one.
    pub namespace: Option<&'a str>,
    /// The only kind that is read.
    pub kind: Option<&'a str>,
    /// A node whose pods the caller adds itself.
    pub without_pods_of: Option<&'a str>,
    /// When the reading ends.
    pub deadline: Instant,
}

/// Adds the API's objects to an inspection. A kind that the client may not list is left out, and one that cannot be read is a
/// problem. Returns whether the client may list nodes.
pub async fn collect(client: &kube::Client, coverage: Coverage<'_>, inspection: &mut Inspection) -> bool {
    let mut knows_nodes = false;
    for source in SOURCES.iter().filter(|source| coverage.kind.is_none_or(|kind| kind == source.kind)) {
        // Without the nodes, each volume would seem to have lost its own.
        if source.kind == "PersistentVolume" && !knows_nodes {
            continue;
        }
        let why =
            match timeout_at(coverage.deadline, Box::pin(read(client, source, coverage, inspection))).await {
                Ok(Ok(())) => {
                    knows_nodes |= source.kind == "Node";
                    continue;
                }
                Ok(Err(kube::Error::Api(status))) if matches!(status.code, 403 | 404) => continue,
                Ok(Err(error)) => sampan_util::error::chain(&error),
                Err(_) => "the API has not responded in time".to_owned(),
            };
        // Nobody may conclude from this that the application runs.
        let severity = if source.kind == "Release" { Severity::NotReady } else { Severity::Warning };
        inspection.report(incomplete(source.kind, severity, &why), Relation::None);
        if Instant::now() >= coverage.deadline {
            return knows_nodes;
        }
    }
    if coverage.kind.is_some() {
        return knows_nodes;
    }
    // Only administrators get this list.
    if let Ok(Ok(Value::Object(mut list))) =
        timeout_at(coverage.deadline, Box::pin(get(client, CERTIFICATES))).await
    {
        list.insert("kind".to_owned(), "CertificateList".into());
        inspection.add(&list.into());
    }
    knows_nodes
}

/// The problem of a list that lacks objects of a kind.
pub(crate) fn incomplete(kind: &str, severity: Severity, why: &str) -> Problem {
    Problem {
        severity,
        reason: "ListIncomplete".to_owned(),
        object: ObjectName { kind: kind.to_owned(), name: "*".to_owned(), ..ObjectName::default() },
        message: format!("the list of problems is incomplete: {why}"),
        cure: "try again, or look at one site with 'kubectl describe site NAME'".to_owned(),
        ..Problem::default()
    }
}

async fn read(
    client: &kube::Client,
    source: &Source,
    coverage: Coverage<'_>,
    inspection: &mut Inspection,
) -> Result<(), kube::Error> {
    let encode = |text| utf8_percent_encode(text, NON_ALPHANUMERIC);
    let root = if source.api_version == "v1" { "api" } else { "apis" };
    let namespace = if source.is_namespaced { coverage.namespace } else { None };
    let namespace = namespace.map(|name| format!("/namespaces/{}", encode(name))).unwrap_or_default();
    let Source { api_version, plural, fields, .. } = source;
    let list =
        format!("/{root}/{api_version}{namespace}/{plural}?limit={PAGE}&fieldSelector={}", encode(fields));

    let mut path = list.clone();
    loop {
        let mut page = get(client, &path).await?;
        for item in page.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten() {
            // The items of built-in kinds lack these fields.
            if let Some(fields) = item.as_object_mut() {
                fields.insert("kind".to_owned(), source.kind.into());
                fields.insert("apiVersion".to_owned(), source.api_version.into());
            }
            if is_covered(item, coverage) {
                inspection.add(item);
            }
        }
        match text(&page, "/metadata/continue") {
            "" => return Ok(()),
            token => path = format!("{list}&continue={}", utf8_percent_encode(token, NON_ALPHANUMERIC)),
        }
    }
}

fn is_covered(object: &Value, coverage: Coverage<'_>) -> bool {
    let is_wanted = |namespace: &str| coverage.namespace.is_none_or(|wanted| wanted == namespace);
    match text(object, "/kind") {
        "Pod" => coverage.without_pods_of != Some(text(object, "/spec/nodeName")),
        "Namespace" => is_wanted(&name_of(object).name),
        "PersistentVolume" => is_wanted(text(object, "/spec/claimRef/namespace")),
        _ => true,
    }
}

async fn get(client: &kube::Client, path: &str) -> Result<Value, kube::Error> {
    let request = http::Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError)?;
    serde_json::from_str(&client.request_text(request).await?).map_err(kube::Error::SerdeError)
}
