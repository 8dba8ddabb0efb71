//! `GET /metrics/cadvisor`: containers' metrics under cAdvisor's names, which dashboards use. A sample without a
//! container's name is about the whole pod; `id="/"` is the machine.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Container;
use sampan_cri::{CpuThrottling, NetworkCounters};
use sampan_util::exposition::MetricType::{Counter, Gauge};
use sampan_util::exposition::{Exposition, MetricType, seconds};

use super::metrics::metrics_response;
use super::stats::{self, ContainerUsage, PodUsage};
use crate::manager::Manager;
use crate::node::machine;
use crate::pod::{resources, spec};

/// The period of a CPU limit in microseconds, as in the Linux kernel.
const PERIOD: i64 = 100_000;

/// The container, pod or machine that a sample is about.
struct SampleSource<'a> {
    labels: [(&'a str, &'a str); 6],
    cpu_nanos: u64,
    memory_bytes: u64,
    peak_bytes: u64,
    log_bytes: u64,
    started_at: Option<Timestamp>,
    /// The container's specification; `None` for a pod or the machine.
    container: Option<&'a Container>,
    throttling: Option<CpuThrottling>,
    slow_statements: Option<u64>,
    network: &'a [NetworkCounters],
}

/// A family: name, type, help, and a function from a subject to its value, if it has one.
type Family = (&'static str, MetricType, &'static str, fn(&SampleSource<'_>) -> Option<String>);

const FAMILIES: &[Family] = &[
    ("container_cpu_usage_seconds_total", Counter, "Cumulative cpu time consumed in seconds.", |s| {
        Some(seconds(s.cpu_nanos))
    }),
    (
        "container_cpu_cfs_periods_total",
        Counter,
        "Periods in which the container ran under its CPU limit.",
        |s| Some(s.throttling?.periods.to_string()),
    ),
    ("container_cpu_cfs_throttled_periods_total", Counter, "Periods in which it was throttled.", |s| {
        Some(s.throttling?.throttled_periods.to_string())
    }),
    ("container_cpu_cfs_throttled_seconds_total", Counter, "Time for which it was throttled.", |s| {
        Some(seconds(s.throttling?.throttled_nanos))
    }),
    ("container_memory_usage_bytes", Gauge, "Current memory usage in bytes.", |s| {
        Some(s.memory_bytes.to_string())
    }),
    ("container_memory_working_set_bytes", Gauge, "Current working set in bytes.", |s| {
        Some(s.memory_bytes.to_string())
    }),
    ("container_memory_rss", Gauge, "Size of RSS in bytes.", |s| Some(s.memory_bytes.to_string())),
    ("container_memory_cache", Gauge, "Number of bytes of page cache memory.", |_| Some("0".to_owned())),
    ("container_memory_swap", Gauge, "Container swap usage in bytes.", |_| Some("0".to_owned())),
    ("container_memory_max_usage_bytes", Gauge, "Maximum memory usage recorded in bytes", |s| {
        Some(s.peak_bytes.to_string())
    }),
    ("container_fs_usage_bytes", Gauge, "Number of bytes that are consumed by the container.", |s| {
        Some(s.log_bytes.to_string())
    }),
    (
        "container_start_time_seconds",
        Gauge,
        "Start time of the container since unix epoch in seconds.",
        |s| s.started_at.map(|at| at.as_second().to_string()),
    ),
    ("container_spec_cpu_period", Gauge, "CPU period of the container.", |s| {
        s.container.map(|_| PERIOD.to_string())
    }),
    ("container_spec_cpu_quota", Gauge, "CPU quota of the container.", |s| {
        let limit = resources::limit(s.container?, "cpu")?;
        Some((limit.milli_value().saturating_mul(PERIOD) / 1000).to_string())
    }),
    ("container_spec_cpu_shares", Gauge, "CPU share of the container.", |s| {
        let request = resources::request(s.container?, "cpu").unwrap_or_default();
        Some((request.milli_value().saturating_mul(1024) / 1000).max(2).to_string())
    }),
    ("container_spec_memory_limit_bytes", Gauge, "Memory limit for the container.", |s| {
        let limit = resources::limit(s.container?, "memory");
        Some(limit.map_or(0, |limit| limit.value()).to_string())
    }),
    (
        "sampan_container_slow_statements_total",
        Counter,
        "SQLite statements that took a second or more.",
        |s| Some(s.slow_statements?.to_string()),
    ),
];

/// A counter of network interfaces: name, help, and a function from an interface to its value, if it has one.
type NetworkFamily = (&'static str, &'static str, fn(&NetworkCounters) -> Option<u64>);

const NETWORK: &[NetworkFamily] = &[
    ("container_network_receive_bytes_total", "Bytes received.", |n| Some(n.received.bytes)),
    ("container_network_receive_packets_total", "Packets received.", |n| n.received.packets),
    ("container_network_receive_errors_total", "Errors while receiving.", |n| n.received.errors),
    ("container_network_receive_packets_dropped_total", "Received packets dropped.", |n| n.received.dropped),
    ("container_network_transmit_bytes_total", "Bytes transmitted.", |n| Some(n.sent.bytes)),
    ("container_network_transmit_packets_total", "Packets transmitted.", |n| n.sent.packets),
    ("container_network_transmit_errors_total", "Errors while transmitting.", |n| n.sent.errors),
    ("container_network_transmit_packets_dropped_total", "Outgoing packets dropped.", |n| n.sent.dropped),
];

/// Returns all families.
pub(super) async fn get(State(manager): State<Arc<Manager>>) -> Response {
    let mut pods = stats::collect(&manager).await;
    for container in pods.iter_mut().flat_map(|pod| &mut pod.containers) {
        container.counters = manager.context().config.runtime.container_counters(&container.record.id).await;
    }
    metrics_response(render(&pods, &machine::usage(), Timestamp::now()))
}

fn render(pods: &[PodUsage], node: &machine::Usage, now: Timestamp) -> String {
    let mut text = Exposition::at(now.as_millisecond());
    // The samples borrow from these objects.
    let objects: Vec<_> = pods.iter().map(|pod| (pod, pod.slot.pod(), cgroup(pod))).collect();
    let mut subjects = vec![of_node(node)];
    for (pod, object, id) in &objects {
        // The interfaces of the host's network are not the pod's.
        let interfaces = pod.containers.iter().map(|container| container.counters.pod_network.as_slice());
        let mut interfaces = interfaces.filter(|all| !all.is_empty() && !spec::host_network(object));
        let network = interfaces.next().unwrap_or_default();
        subjects.push(SampleSource { network, ..of_pod(pod, id) });
        subjects.extend(pod.containers.iter().map(|container| {
            let asked = spec::container(object, &container.name).map(|(_, container)| container);
            // The pod's interfaces count the traffic of all its containers.
            let own = container.counters.own_network.as_slice();
            SampleSource {
                network: if network.is_empty() { own } else { &[] },
                ..of_container(pod, container, asked)
            }
        }));
    }
    for (name, kind, help, value) in FAMILIES {
        text.family(name, *kind, help);
        for subject in &subjects {
            if let Some(value) = value(subject) {
                text.sample(&subject.labels, value);
            }
        }
    }
    for (name, help, value) in NETWORK {
        text.family(name, Counter, help);
        for subject in &subjects {
            for counters in subject.network {
                let mut labels = subject.labels.to_vec();
                labels.insert(3, ("interface", counters.interface.as_str()));
                if let Some(value) = value(counters) {
                    text.sample(&labels, value);
                }
            }
        }
    }
    text.family("machine_cpu_cores", Gauge, "Number of logical CPU cores.");
    text.sample(&[], machine::cpu_millis().div_ceil(1000));
    text.family("machine_memory_bytes", Gauge, "Amount of memory installed on the machine.");
    text.sample(&[], machine::memory().total);
    text.finish()
}

/// A pod's ID in the form of a control group's path.
fn cgroup(pod: &PodUsage) -> String {
    format!("/kubepods/pod{}", pod.uid)
}

fn labels<'a>(
    id: &'a str,
    (namespace, pod): (&'a str, &'a str),
    (container, image, name): (&'a str, &'a str, &'a str),
) -> [(&'static str, &'a str); 6] {
    [
        ("container", container),
        ("id", id),
        ("image", image),
        ("name", name),
        ("namespace", namespace),
        ("pod", pod),
    ]
}

fn of_node(node: &machine::Usage) -> SampleSource<'static> {
    SampleSource {
        labels: labels("/", ("", ""), ("", "", "")),
        cpu_nanos: node.cpu_nanos,
        memory_bytes: node.memory_bytes,
        peak_bytes: node.memory_bytes,
        log_bytes: 0,
        started_at: Some(node.booted_at),
        container: None,
        throttling: None,
        slow_statements: None,
        network: &[],
    }
}

fn of_pod<'a>(pod: &'a PodUsage, id: &'a str) -> SampleSource<'a> {
    SampleSource {
        labels: labels(id, (&pod.namespace, &pod.name), ("", "", "")),
        cpu_nanos: pod.cpu_nanos(),
        memory_bytes: pod.memory_bytes(),
        peak_bytes: pod.containers.iter().map(|container| container.stats.memory_peak_bytes).sum(),
        log_bytes: pod.containers.iter().map(|container| container.stats.log_bytes).sum(),
        started_at: pod.started_at,
        container: None,
        throttling: None,
        slow_statements: None,
        network: &[],
    }
}

fn of_container<'a>(
    pod: &'a PodUsage,
    used: &'a ContainerUsage,
    container: Option<&'a Container>,
) -> SampleSource<'a> {
    let (record, stats) = (&used.record, &used.stats);
    SampleSource {
        labels: labels(&record.id.0, (&pod.namespace, &pod.name), (&used.name, &record.image, &record.id.0)),
        cpu_nanos: stats.cpu_nanos,
        memory_bytes: stats.memory_bytes,
        peak_bytes: stats.memory_peak_bytes,
        log_bytes: stats.log_bytes,
        started_at: used.started_at(),
        container,
        throttling: used.counters.throttling,
        slow_statements: used.counters.slow_statements,
        network: &[],
    }
}
