//! `GET /stats/summary`: the resource usage of the node and its pods, in Kubernetes' format.

use std::sync::Arc;

use axum::extract::{RawQuery, State};
use axum::response::Response;
use serde_json::{Value, json};

use super::stats::{ContainerUsage, PodUsage};
use crate::isolated::{self, Purpose};
use crate::manager::Manager;
use crate::node::machine;
use crate::volumes::usage;

/// With `only_cpu_and_memory=true` disks are not measured. `sampanView=node` and `sampanView=pods` leave out all that
/// `metrics.k8s.io` does not need, because the response may cross a metered link.
pub(super) async fn get(State(manager): State<Arc<Manager>>, RawQuery(query): RawQuery) -> Response {
    let has = |parameter: &str| query.iter().flat_map(|query| query.split('&')).any(|part| part == parameter);
    let briefly = has("only_cpu_and_memory=true");
    let usage = manager.rates.measure(&manager).await;
    let context = manager.context();
    let now = usage.at.to_string();
    let window = u64::try_from(usage.window.as_nanos()).unwrap_or(u64::MAX);
    let with_pods = has("sampanView=pods");
    if with_pods || has("sampanView=node") {
        let mut node = present_usage(usage.node_nano_cores, usage.node.memory_bytes);
        set(&mut node, "/cpu", "time", now.into());
        let pods: Vec<Value> = usage.pods.iter().filter(|_| with_pods).map(present_pod_usage).collect();
        return super::json(&json!({ "node": node, "pods": pods, "windowNanoSeconds": window }));
    }
    let mut pods = Vec::with_capacity(usage.pods.len());
    for pod in &usage.pods {
        let mut stats = pod_stats(pod, &now);
        if !briefly {
            add_volumes(&manager, &mut stats, pod, &now).await;
        }
        pods.push(stats);
    }
    let machine = usage.node;
    let mut node = json!({
        "nodeName": context.config.node_name,
        "startTime": machine.booted_at.to_string(),
        "cpu": cpu(&now, usage.node_nano_cores, machine.cpu_nanos),
        "memory": memory(&now, machine.memory_bytes),
    });
    set(&mut node, "/memory", "availableBytes", machine.memory_available_bytes.into());
    if !briefly {
        let (disk, (most, taken)) = (machine::disk(&context.config.data_dir), machine::pids());
        let file_system = json!({
            "time": now,
            "availableBytes": disk.available_bytes,
            "capacityBytes": disk.capacity_bytes,
            "usedBytes": disk.capacity_bytes.saturating_sub(disk.available_bytes),
            "inodesFree": disk.inodes_free,
            "inodes": disk.inodes,
            "inodesUsed": disk.inodes.saturating_sub(disk.inodes_free),
        });
        set(&mut node, "", "fs", file_system);
        set(&mut node, "", "rlimit", json!({ "time": now, "maxpid": most, "curproc": taken }));
    }
    // `window` is an addition to Kubernetes' format: the time over which `usageNanoCores` was measured.
    super::json(&json!({ "node": node, "pods": pods, "windowNanoSeconds": window }))
}

fn present_usage(nano_cores: u64, bytes: u64) -> Value {
    json!({ "cpu": { "usageNanoCores": nano_cores }, "memory": { "workingSetBytes": bytes } })
}

fn present_pod_usage(pod: &PodUsage) -> Value {
    let container = |container: &ContainerUsage| {
        let mut stats = present_usage(container.nano_cores, container.stats.memory_bytes);
        set(&mut stats, "", "name", container.name.as_str().into());
        if let Some(count) = container.stats.requests {
            set(&mut stats, "", "userDefinedMetrics", json!([{ "value": count }]));
        }
        stats
    };
    let containers: Vec<Value> = pod.containers.iter().map(container).collect();
    json!({ "podRef": { "name": pod.name, "namespace": pod.namespace }, "containers": containers })
}

fn cpu(now: &str, nano_cores: u64, nanos: u64) -> Value {
    json!({ "time": now, "usageNanoCores": nano_cores, "usageCoreNanoSeconds": nanos })
}

fn memory(now: &str, bytes: u64) -> Value {
    json!({ "time": now, "usageBytes": bytes, "workingSetBytes": bytes, "rssBytes": bytes })
}

/// Sets a member of the object at a pointer.
fn set(value: &mut Value, at: &str, name: &str, member: Value) {
    if let Some(members) = value.pointer_mut(at).and_then(Value::as_object_mut) {
        members.insert(name.to_owned(), member);
    }
}

fn pod_stats(pod: &PodUsage, now: &str) -> Value {
    let containers: Vec<Value> =
        pod.containers.iter().map(|container| container_stats(container, now)).collect();
    let nano_cores = pod.containers.iter().map(|container| container.nano_cores).sum();
    json!({
        "podRef": { "name": pod.name, "namespace": pod.namespace, "uid": pod.uid },
        "startTime": pod.started_at.map(|time| time.to_string()),
        "containers": containers,
        "cpu": cpu(now, nano_cores, pod.cpu_nanos()),
        "memory": memory(now, pod.memory_bytes()),
    })
}

fn container_stats(container: &ContainerUsage, now: &str) -> Value {
    let mut stats = json!({
        "name": container.name,
        "startTime": container.started_at().map(|time| time.to_string()),
        "cpu": cpu(now, container.nano_cores, container.stats.cpu_nanos),
        "memory": memory(now, container.stats.memory_bytes),
        "logs": { "time": now, "usedBytes": container.stats.log_bytes },
    });
    if let Some(count) = container.stats.requests {
        let requests = json!({ "name": "requests", "type": "cumulative", "units": "requests", "time": now, "value": count });
        set(&mut stats, "", "userDefinedMetrics", json!([requests]));
    }
    stats
}

async fn add_volumes(manager: &Manager, stats: &mut Value, pod: &PodUsage, now: &str) {
    let logs: u64 = pod.containers.iter().map(|container| container.stats.log_bytes).sum();
    let volumes = volume_stats(manager, pod, now).await;
    let held: u64 = volumes.iter().filter_map(|volume| volume.get("usedBytes").and_then(Value::as_u64)).sum();
    set(stats, "", "volume", volumes.into());
    set(stats, "", "ephemeral-storage", json!({ "time": now, "usedBytes": logs.saturating_add(held) }));
}

/// The pod's own volumes, without folders of the node.
async fn volume_stats(manager: &Manager, pod: &PodUsage, now: &str) -> Vec<Value> {
    let volumes = pod.slot.volumes();
    let own: Vec<_> = {
        let object = pod.slot.pod();
        let listed = object.spec.as_ref().and_then(|spec| spec.volumes.clone()).unwrap_or_default();
        listed
            .into_iter()
            .filter(|volume| volume.host_path.is_none())
            .filter_map(|volume| Some((volume.name.clone(), volumes.get(&volume.name)?.path.clone())))
            .collect()
    };
    let mut stats = Vec::new();
    for (name, path) in own {
        let (runtime, directory) = (manager.context().config.runtime.clone(), path.clone());
        let measured =
            isolated::run(Purpose::Measure, &path, move || usage::with_unlinked(&directory, &*runtime));
        stats
            .extend(measured.await.map(|used| json!({ "name": name, "time": now, "usedBytes": used.bytes })));
    }
    stats
}
