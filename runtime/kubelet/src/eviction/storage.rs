//! Pods' usage of the node's disk, and the eviction of pods that exceed their limits.
//!
//! Logs, containers' writable files and emptyDir volumes count, with deleted files that are still open. Only pods with a limit are measured regularly.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod};
use sampan_api::quantity::Quantity;
use tokio_util::sync::CancellationToken;

use crate::manager::{Manager, Slot};
use crate::pod::{resources, spec};
use crate::volumes::empty_dir;
use crate::volumes::usage::{self, DiskUsage};

const RESOURCE: &str = "ephemeral-storage";
/// The grace period of a pod that exceeds its limit: it gets no time to write more.
const EVICTION_GRACE: Duration = Duration::from_secs(1);

/// A pod's disk usage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PodDiskUsage {
    /// Logs and writable files, by container.
    pub(crate) containers: BTreeMap<String, DiskUsage>,
    /// The logs among these.
    pub(crate) logs: DiskUsage,
    /// emptyDir volumes, by volume.
    pub(crate) volumes: BTreeMap<String, DiskUsage>,
    /// emptyDir volumes in memory.
    pub(crate) in_memory: BTreeMap<String, DiskUsage>,
    /// Those among them that are a tmpfs of their size. A full one measures more, since directories and empty files count too.
    size_enforced: BTreeSet<String>,
}

impl PodDiskUsage {
    /// The usage of the volumes on the disk.
    pub(crate) fn volumes_on_disk(&self) -> DiskUsage {
        self.volumes.values().copied().sum()
    }

    fn bytes(&self) -> u64 {
        self.containers
            .values()
            .copied()
            .sum::<DiskUsage>()
            .bytes
            .saturating_add(self.volumes_on_disk().bytes)
    }
}

/// Measures a pod's disk usage.
pub(crate) async fn measure(manager: &Manager, slot: &Slot) -> PodDiskUsage {
    let (pod, mounted) = (slot.pod(), slot.volumes());
    let runtime = manager.context().config.runtime.clone();
    let logs = manager.context().paths.pod_logs(&pod);
    let mut containers: HashMap<String, Vec<PathBuf>> =
        spec::containers(&pod).map(|(_, container)| (container.name.clone(), Vec::new())).collect();
    let mut measured = HashMap::new();
    let mut messages = HashMap::new();
    for (name, record) in slot.running() {
        messages.insert(
            name.clone(),
            manager.context().paths.termination_message(&slot.uid, &name, record.attempt),
        );
        if let Some((bytes, inodes)) = runtime.own_files_usage(&record.id).await {
            measured.insert(name.clone(), DiskUsage { bytes, inodes });
        }
        if let (Some(files), Some(known)) = (runtime.own_files(&record.id), containers.get_mut(&name)) {
            known.push(files);
        }
    }
    let volumes = spec::spec(&pod).and_then(|spec| spec.volumes.clone()).unwrap_or_default();
    let volumes: Vec<(String, EmptyDirVolumeSource, PathBuf)> = volumes
        .iter()
        .filter_map(|volume| {
            let source = volume.empty_dir.as_ref()?;
            let path = mounted.get(&volume.name)?.path.clone();
            Some((volume.name.clone(), source.clone(), path))
        })
        .collect();
    let walk = move || {
        let mut pod_usage = PodDiskUsage::default();
        for (name, directories) in containers {
            let log = usage::disk_usage(&logs.join(&name));
            pod_usage.logs = [pod_usage.logs, log].into_iter().sum();
            let files = directories
                .iter()
                .map(|path| usage::with_unlinked(path, &*runtime))
                .chain(measured.remove(&name));
            // The file of the termination message is mounted, and so is not among the container's own.
            let message = messages.get(&name).and_then(|path| path.symlink_metadata().ok());
            let message = message.map(|file| DiskUsage { bytes: file.len(), inodes: 1 });
            pod_usage.containers.insert(name, files.chain(message).chain([log]).sum());
        }
        for (name, source, path) in volumes {
            if empty_dir::is_size_enforced(&source, &path) {
                pod_usage.size_enforced.insert(name.clone());
            }
            let of =
                if empty_dir::in_memory(&source) { &mut pod_usage.in_memory } else { &mut pod_usage.volumes };
            of.insert(name, usage::with_unlinked(&path, &*runtime));
        }
        pod_usage
    };
    tokio::task::spawn_blocking(walk).await.unwrap_or_default()
}

/// Measures pods with limits every `period` until `shutdown`, and evicts those that exceed them.
pub(crate) async fn run(manager: Arc<Manager>, period: Duration, shutdown: CancellationToken) {
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(period) => {}
        }
        for slot in manager.all() {
            let pod = slot.pod();
            if slot.is_ending() || !is_limited(&pod) {
                continue;
            }
            if let Some(message) = exceeded(&pod, &measure(&manager, &slot).await) {
                manager.evict(&slot, message, EVICTION_GRACE);
            }
        }
    }
}

fn is_limited(pod: &Pod) -> bool {
    !empty_dir::size_limits(pod).is_empty() || resources::limits(pod).contains_key(RESOURCE)
}

/// The message for a pod that exceeds a limit, as in Kubernetes.
fn exceeded(pod: &Pod, pod_usage: &PodDiskUsage) -> Option<String> {
    for limit in empty_dir::size_limits(pod) {
        let taken = pod_usage.volumes.get(&limit.volume).or_else(|| pod_usage.in_memory.get(&limit.volume));
        if taken.is_some_and(|taken| taken.bytes > limit.bytes)
            && !pod_usage.size_enforced.contains(&limit.volume)
        {
            return Some(format!(
                "Usage of EmptyDir volume \"{}\" exceeds the limit \"{}\". ",
                limit.volume, limit.text
            ));
        }
    }
    let more = |bytes: u64, limit: Quantity| i64::try_from(bytes).unwrap_or(i64::MAX) > limit.value();
    let whole = resources::limits(pod).get(RESOURCE).copied().filter(|limit| !limit.is_zero())?;
    if more(pod_usage.bytes(), whole) {
        return Some(format!(
            "Pod ephemeral local storage usage exceeds the total limit of containers {whole}. "
        ));
    }
    spec::containers(pod).find_map(|(_, container)| {
        let limit = resources::limit(container, RESOURCE).filter(|limit| !limit.is_zero())?;
        let taken = pod_usage.containers.get(&container.name)?;
        more(taken.bytes, limit).then(|| {
            format!("Container {} exceeded its local ephemeral storage limit \"{limit}\". ", container.name)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn limits_of_volumes_pods_and_containers_hold() {
        let limited = |name: &str, limit: &str| json!({ "name": name, "resources": { "limits": { "ephemeral-storage": limit } } });
        let pod: Pod = serde_json::from_value(json!({ "spec": {
            "containers": [limited("a", "10"), limited("b", "90")],
            "volumes": [{ "name": "v", "emptyDir": { "sizeLimit": "50" } }, { "name": "m", "emptyDir": { "medium": "Memory" } }]
        } }))
        .unwrap();
        let taken = |name: &str, bytes| (name.to_owned(), DiskUsage { bytes, inodes: 1 });
        let pod_usage = |a, b, v| PodDiskUsage {
            logs: DiskUsage::default(),
            containers: BTreeMap::from([taken("a", a), taken("b", b)]),
            volumes: BTreeMap::from([taken("v", v)]),
            in_memory: BTreeMap::from([taken("m", 1 << 20)]),
            size_enforced: BTreeSet::new(),
        };
        for (a, b, v, message) in [
            (10, 40, 50, None),
            (0, 0, 51, Some("Usage of EmptyDir volume \"v\" exceeds the limit \"50\". ")),
            (
                5,
                60,
                50,
                Some("Pod ephemeral local storage usage exceeds the total limit of containers 100. "),
            ),
            (11, 0, 0, Some("Container a exceeded its local ephemeral storage limit \"10\". ")),
        ] {
            assert_eq!(exceeded(&pod, &pod_usage(a, b, v)).as_deref(), message, "{a} {b} {v}");
        }
        let free: Pod =
            serde_json::from_value(json!({ "spec": { "containers": [{ "name": "a" }] } })).unwrap();
        assert!(!is_limited(&free) && is_limited(&pod));
        assert_eq!(exceeded(&free, &pod_usage(1 << 40, 0, 0)), None);
    }

    #[test]
    fn a_full_volume_in_memory_evicts_its_pod_only_if_the_kernel_does_not_limit_it() {
        let volume = json!({ "name": "m", "emptyDir": { "medium": "Memory", "sizeLimit": "1Mi" } });
        let pod: Pod =
            serde_json::from_value(json!({ "spec": { "containers": [], "volumes": [volume] } })).unwrap();
        let mut pod_usage = PodDiskUsage::default();
        pod_usage.in_memory.insert("m".into(), DiskUsage { bytes: 1025 << 10, inodes: 2 });
        assert!(exceeded(&pod, &pod_usage).is_some());
        pod_usage.size_enforced.insert("m".into());
        assert_eq!(exceeded(&pod, &pod_usage), None);
    }
}
