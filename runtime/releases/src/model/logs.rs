//! Chooses the logs that explain a failed update, and cuts them to what a status keeps. Pure.

use std::time::Duration;

use sampan_readiness::{pod_readiness, restarts};
use serde_json::{Value, json};

use crate::model::state::ContainerLog;
use crate::model::workloads::{items, text};

/// How many containers' logs a status keeps, how many lines of each, and how many characters of a line.
pub(crate) const MAX_LOGS: usize = 3;
pub(crate) const MAX_LINES: u8 = 20;
const MAX_LINE_LENGTH: usize = 200;
/// The longest names of a namespace, a pod and a container, with two slashes.
const MAX_NAME_LENGTH: usize = 63 + 253 + 63 + 2;
/// The most bytes that are read of a log.
pub(crate) const MAX_BYTES: u32 = 64 << 10;
/// How long a rollback waits for one log.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// A container's last run that has ended, or else its present one.
pub(crate) struct Run<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) pod: &'a str,
    pub(crate) container: &'a str,
    /// Whether another run has begun since.
    pub(crate) is_previous: bool,
}

/// The runs of a workload's containers that have failed or are not ready.
pub(crate) fn failed_runs(pods: &[Value]) -> Vec<Run<'_>> {
    // Replicas fail alike, so the newest one stands for all.
    let failed = pods.iter().filter(|pod| !pod_readiness(pod).is_ready() || restarts(pod) > 0);
    let Some(pod) = failed.max_by_key(|pod| text(pod, "/metadata/creationTimestamp")) else {
        return Vec::new();
    };
    let mut runs = Vec::new();
    let init_containers = items(pod, "/status/initContainerStatuses");
    for container in init_containers.iter().chain(items(pod, "/status/containerStatuses")) {
        let has_succeeded = container.pointer("/state/terminated/exitCode") == Some(&json!(0));
        let is_ready = container.get("ready") == Some(&json!(true));
        let has_restarted = container.pointer("/lastState/terminated").is_some();
        if has_succeeded || (is_ready && !has_restarted) {
            continue;
        }
        runs.push(Run {
            namespace: text(pod, "/metadata/namespace"),
            pod: text(pod, "/metadata/name"),
            container: text(container, "/name"),
            is_previous: has_restarted && container.pointer("/state/running").is_some(),
        });
    }
    runs
}

impl Run<'_> {
    /// `NAMESPACE/POD/CONTAINER`.
    pub(crate) fn name(&self) -> String {
        format!("{}/{}/{}", self.namespace, self.pod, self.container)
    }

    /// What a status keeps of the end of its log, unless that is empty.
    pub(crate) fn excerpt(&self, log: &str) -> Option<ContainerLog> {
        let lines = Vec::from_iter(log.lines().map(cut));
        (!lines.is_empty()).then(|| ContainerLog { name: self.name(), lines })
    }
}

/// A log that a node has sent, within the limits of a status.
pub(crate) fn bounded(log: &ContainerLog) -> ContainerLog {
    let lines = log.lines.iter().take(MAX_LINES.into()).map(|line| cut(line)).collect();
    ContainerLog { name: log.name.chars().take(MAX_NAME_LENGTH).collect(), lines }
}

fn cut(line: &str) -> String {
    line.chars().take(MAX_LINE_LENGTH).collect()
}
