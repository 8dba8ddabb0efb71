//! `GET /metrics/resource`: CPU and memory in Prometheus' text format, with Kubernetes' names;
//! `GET /metrics`: the agent's own metrics and those of claims; and the metrics of probes and health checks.

use std::sync::Arc;
use std::time::SystemTime;

use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use jiff::Timestamp;
use sampan_util::exposition::MetricType::{Counter, Gauge};
use sampan_util::exposition::{CONTENT_TYPE, Exposition, MetricType, seconds};

use super::counters;
use super::stats::{self, ContainerUsage, PodUsage};
use crate::claim_usage::{self, ClaimStats};
use crate::manager::Manager;
use crate::node::machine;

/// `GET /metrics/resource`.
pub(super) async fn resource(State(manager): State<Arc<Manager>>) -> Response {
    let pods = stats::collect(&manager).await;
    metrics_response(render(&pods, &machine::usage(), Timestamp::now()))
}

/// `GET /metrics/slis`: the kubelet has one health check, which passes whenever it responds.
pub(super) async fn health() -> Response {
    let mut text = Exposition::default();
    text.family("kubernetes_healthcheck", Gauge, "The result of a health check");
    text.sample(&[("name", "ping"), ("type", "healthz")], 1);
    metrics_response(text.finish())
}

/// `GET /metrics/probes`.
pub(super) async fn probes(State(manager): State<Arc<Manager>>) -> Response {
    metrics_response(counters::render_probes(&manager.all()))
}

/// `GET /metrics`.
pub(super) async fn agent(State(manager): State<Arc<Manager>>) -> Response {
    let claims = claim_usage::collect(&manager).await;
    let (config, mut text) = (&manager.context().config, Exposition::default());
    let running: Vec<usize> = manager.all().iter().map(|slot| slot.running().len()).collect();
    text.family("kubelet_node_name", Gauge, "The node's name. The count is always 1.");
    text.sample(&[("node", &config.node_name)], 1);
    text.family("kubelet_running_pods", Gauge, "Number of pods that have a running pod sandbox");
    text.sample(&[], running.iter().filter(|containers| **containers > 0).count());
    text.family("kubelet_running_containers", Gauge, "Number of containers currently running");
    text.sample(&[("container_state", "running")], running.iter().sum::<usize>());
    manager.counters.render(&mut text);
    of_claims(&mut text, &claims);
    if let Some(expiry) = config.certificate_expiry.as_ref().and_then(|expiry| expiry()) {
        let help = "Seconds until the node's certificate expires";
        text.family("kubelet_certificate_manager_client_ttl_seconds", Gauge, help);
        text.sample(&[], expiry.duration_since(SystemTime::now()).unwrap_or_default().as_secs());
    }
    if let Some((sent, received)) = config.link_traffic.as_ref().and_then(|traffic| traffic()) {
        text.family("sampan_link_sent_bytes_total", Counter, "Bytes of IP packets sent to servers");
        text.sample(&[], sent);
        text.family("sampan_link_received_bytes_total", Counter, "Bytes of IP packets from servers");
        text.sample(&[], received);
    }
    if let Some(month) = config.meter.reports().borrow().clone() {
        text.family("sampan_month_bytes", Gauge, "Bytes of the data plan's current month, by their use");
        month.used.iter().for_each(|(used_by, bytes)| text.sample(&[("use", used_by.name())], bytes));
        if let Some(cap) = month.cap {
            text.family("sampan_month_cap_bytes", Gauge, "The cap of the data plan's month");
            text.sample(&[], cap);
        }
    }
    text.family("kubernetes_build_info", Gauge, "The version of the node. The value is always 1.");
    let mut numbers = config.version.trim_start_matches('v').split('.');
    let (major, minor) = (numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default());
    text.sample(&[("git_version", config.version.as_str()), ("major", major), ("minor", minor)], 1);
    text.family("sampan_ingress_requests_total", Counter, "Requests answered for ingresses, by status");
    for (ingress, status, count) in config.ingress.list() {
        text.sample(&[("ingress", &ingress), ("code", &status.to_string())], count);
    }
    let mut text = text.finish();
    text.push_str(&sampan_util::process::metrics());
    text.push_str(&sampan_resources::Budget::default().metrics());
    metrics_response(text)
}

/// A gauge's name and help, and a claim's value in it.
type ClaimFamily = (&'static str, &'static str, fn(&ClaimStats) -> u64);

/// Families with a sample for each claim.
fn of_claims(text: &mut Exposition, claims: &[ClaimStats]) {
    let families: [ClaimFamily; 6] = [
        ("kubelet_volume_stats_capacity_bytes", "Size of the volume", |claim| claim.disk.capacity_bytes),
        ("kubelet_volume_stats_available_bytes", "Free space", |claim| claim.disk.available_bytes),
        ("kubelet_volume_stats_used_bytes", "Space that its files take", |claim| claim.taken.bytes),
        ("kubelet_volume_stats_inodes", "Inodes of its file system", |claim| claim.disk.inodes),
        ("kubelet_volume_stats_inodes_free", "Free inodes", |claim| claim.disk.inodes_free),
        ("kubelet_volume_stats_inodes_used", "Inodes that its files take", |claim| claim.taken.inodes),
    ];
    for (name, help, value) in families {
        text.family(name, Gauge, help);
        for claim in claims {
            let labels = [("namespace", &*claim.namespace), ("persistentvolumeclaim", &*claim.name)];
            text.sample(&labels, value(claim));
        }
    }
}

pub(super) fn metrics_response(text: String) -> Response {
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response()
}

fn render(pods: &[PodUsage], node: &machine::Usage, now: Timestamp) -> String {
    let mut text = Exposition::at(now.as_millisecond());
    of_containers(&mut text, pods);
    let cpu = "Cumulative cpu time consumed by the pod in core-seconds";
    text.family("pod_cpu_usage_seconds_total", Counter, cpu);
    for pod in pods {
        text.sample(&labels(pod), seconds(pod.cpu_nanos()));
    }
    text.family("pod_memory_working_set_bytes", Gauge, "Current working set of the pod in bytes");
    for pod in pods {
        text.sample(&labels(pod), pod.memory_bytes());
    }
    let cpu = "Cumulative cpu time consumed by the node in core-seconds";
    text.family("node_cpu_usage_seconds_total", Counter, cpu);
    text.sample(&[], seconds(node.cpu_nanos));
    text.family("node_memory_working_set_bytes", Gauge, "Current working set of the node in bytes");
    text.sample(&[], node.memory_bytes);
    let failed = "1 if there was an error while getting container metrics, 0 otherwise";
    text.family("resource_scrape_error", Gauge, failed);
    text.sample(&[], 0);
    text.finish()
}

/// A family's name, type and help, and a container's value in it.
type Family = (&'static str, MetricType, &'static str, fn(&ContainerUsage) -> Option<String>);

/// Families with a sample for each container.
fn of_containers(text: &mut Exposition, pods: &[PodUsage]) {
    let families: [Family; 3] = [
        (
            "container_cpu_usage_seconds_total",
            Counter,
            "Cumulative cpu time consumed by the container in core-seconds",
            |container| Some(seconds(container.stats.cpu_nanos)),
        ),
        (
            "container_memory_working_set_bytes",
            Gauge,
            "Current working set of the container in bytes",
            |container| Some(container.stats.memory_bytes.to_string()),
        ),
        (
            "container_start_time_seconds",
            Gauge,
            "Start time of the container since unix epoch in seconds",
            |container| container.started_at().map(|at| at.as_second().to_string()),
        ),
    ];
    for (name, kind, help, value) in families {
        text.family(name, kind, help);
        for pod in pods {
            for container in &pod.containers {
                let labels =
                    [("container", &*container.name), ("namespace", &*pod.namespace), ("pod", &*pod.name)];
                if let Some(value) = value(container) {
                    text.sample(&labels, value);
                }
            }
        }
    }
}

fn labels(pod: &PodUsage) -> [(&str, &str); 2] {
    [("namespace", &pod.namespace), ("pod", &pod.name)]
}
