//! Registers the node and keeps its status up to date.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeSpec, NodeStatus};
use kube::api::{Api, ObjectMeta, Patch, PatchParams, PostParams};
use parking_lot::Mutex;
use sampan_api::images::LINUX_LABEL;
use sampan_client::ApiLink;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::conditions::{self, Observation};
use super::thrashing::{Sample, Thrashing};
use super::{describe, extended};
use crate::context::Context;
use crate::disk::DiskState;
use crate::pod::resources;
use crate::pod::status::whole_seconds;
use crate::server::listener::Listener;

/// The pause between tries to register.
const RETRY: Duration = Duration::from_millis(200);
/// After refusals that pause doubles with every so many, up to the longest.
const REFUSALS_PER_DOUBLING: u32 = 4;
const MAX_REFUSAL_PAUSE: Duration = Duration::from_secs(300);
/// How often a metered node writes a status that has not changed.
const METERED_REPORT: Duration = Duration::from_secs(24 * 3600);
/// After this many failed tries a warning is logged.
const WARN_AFTER_TRIES: u32 = 10;

/// Manages the node's own object. One per agent.
pub struct NodeController {
    context: Arc<Context>,
    nodes: Api<Node>,
    /// The kubelet port, which follows the addresses in the status.
    listener: Option<Mutex<Listener>>,
    thrashing: Mutex<Thrashing>,
}

impl std::fmt::Debug for NodeController {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeController").finish_non_exhaustive()
    }
}

impl NodeController {
    /// A controller for the agent's node; `server` is for the kubelet port, if the node has one.
    pub fn new(context: Arc<Context>, server: axum::Router) -> Self {
        let listener = Listener::new(&context.config, server).map(Mutex::new);
        let nodes = Api::all(context.config.client.clone());
        Self { context, nodes, listener, thrashing: Mutex::default() }
    }

    /// Registers the node; retries until it succeeds or until `shutdown`.
    pub async fn register(&self, shutdown: &CancellationToken) -> Option<Node> {
        let (mut tries, mut refusals) = (0_u32, 0);
        loop {
            tries = tries.saturating_add(1);
            let pause = match self.try_register().await {
                Ok(node) => return Some(node),
                Err(error) => {
                    let pause = registration_pause(&error, &mut refusals);
                    let error = crate::api_error::message(&error);
                    // A warning is logged only once, after several tries: the API server may still be starting.
                    if tries == WARN_AFTER_TRIES {
                        tracing::warn!(error, "failed to register node; retrying");
                    } else {
                        tracing::debug!(error, "failed to register node");
                    }
                    pause
                }
            };
            tokio::select! {
                () = shutdown.cancelled() => return None,
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    async fn try_register(&self) -> Result<Node, kube::Error> {
        let config = &self.context.config;
        let name = &config.node_name;
        let labels = describe::labels(config);
        let annotations = describe::annotations(config);
        let net = config.network.net().first().to_string();
        let nets: Vec<String> = config.network.net().iter().map(|net| net.to_string()).collect();
        if let Some(known) = self.nodes.get_opt(name).await? {
            // Taints are set only at the first registration: afterwards they are the administrator's.
            let holds = |held: Option<&BTreeMap<String, String>>, wanted: &BTreeMap<String, String>| {
                wanted.iter().all(|(key, value)| held.and_then(|held| held.get(key)) == Some(value))
            };
            // The machine had a runtime for Linux containers, but has none any more; or its link was metered.
            let outdated = |label: &&str| {
                known.metadata.labels.iter().any(|held| held.contains_key(*label))
                    && !labels.contains_key(*label)
            };
            let outdated: Vec<&str> =
                [LINUX_LABEL, describe::LINK_LABEL].into_iter().filter(outdated).collect();
            let is_same = outdated.is_empty()
                && holds(known.metadata.labels.as_ref(), &labels)
                && holds(known.metadata.annotations.as_ref(), &annotations);
            let range = known.spec.as_ref().and_then(|spec| spec.pod_cidr.as_ref());
            if let Some(range) = range.filter(|range| **range != net) {
                // This happens when a cluster that was started as root continues without root. A node's range never changes.
                tracing::info!(
                    now = net,
                    was = range,
                    "the pod address range differs from the node's spec.podCIDR"
                );
            }
            if is_same && range.is_some() {
                return Ok(known);
            }
            let mut metadata = json!({ "labels": labels, "annotations": annotations });
            let written = metadata.pointer_mut("/labels").and_then(Value::as_object_mut);
            if let Some(written) = written {
                written.extend(outdated.into_iter().map(|label| (label.to_owned(), Value::Null)));
            }
            let patch = match range {
                Some(_) => json!({ "metadata": metadata }),
                None => json!({ "metadata": metadata, "spec": { "podCIDR": net, "podCIDRs": nets } }),
            };
            let node = match self.nodes.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
                // The server's disk is full or read-only. The node's pods must run all the same.
                Err(kube::Error::Api(status)) if status.code == 507 => {
                    tracing::warn!(
                        why = status.message,
                        "failed to update the node's labels and annotations"
                    );
                    return Ok(known);
                }
                patched => patched?,
            };
            warn_about_refused_labels(&labels, &node);
            return Ok(node);
        }
        let taints = config.node_taints.clone();
        let node = Node {
            metadata: ObjectMeta {
                name: Some(name.clone()),
                labels: Some(labels.clone()),
                annotations: Some(annotations),
                ..Default::default()
            },
            spec: Some(NodeSpec {
                pod_cidr: Some(net),
                pod_cidrs: Some(nets),
                taints: Some(taints).filter(|taints| !taints.is_empty()),
                ..Default::default()
            }),
            status: None,
        };
        let node = self.nodes.create(&PostParams::default(), &node).await?;
        warn_about_refused_labels(&labels, &node);
        Ok(node)
    }

    /// Keeps the status up to date until `shutdown`. `node` is the node as registered; `ready` is called
    /// when its first status is written.
    pub async fn run(&self, node: &Node, ready: impl FnOnce() + Send, shutdown: CancellationToken) {
        let periods = self.context.config.periods;
        let report = if self.context.config.metered { METERED_REPORT } else { periods.node_report };
        let mut held = node.status.as_ref().map(to_json).unwrap_or(Value::Null);
        let mut known = node.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
        let mut written: Option<Instant> = None;
        let mut ready = Some(ready);
        let mut link = self.context.config.link.clone();
        let mut retry = RETRY;
        loop {
            self.context.config.network.detect_node_addresses();
            let status = self.status(&known, false).await;
            known = status.conditions.clone().unwrap_or_default();
            self.context.node.write().conditions.clone_from(&known);
            let mut wanted = to_json(&status);
            extended::report(&self.context, &mut wanted);
            // A server that cannot store the status keeps each version of it in memory.
            let repeats = self.context.node.read().disk == DiskState::Writable;
            let due = written.is_none_or(|at| repeats && at.elapsed() >= report);
            if due || without_heartbeats(&held) != without_heartbeats(&wanted) {
                match self.write(&wanted).await {
                    Ok(()) => {
                        written = Some(Instant::now());
                        held = wanted;
                        retry = RETRY;
                        if let Some(ready) = ready.take() {
                            ready();
                        }
                    }
                    Err(error) => {
                        tracing::debug!(
                            error = crate::api_error::message(&error),
                            "failed to update node status"
                        );
                    }
                }
            }
            let pause = if written.is_some() { periods.node_check } else { retry.min(periods.node_check) };
            retry = sampan_util::backoff::doubled(retry, periods.node_check);
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(pause) => {}
                // Another component has set the status to `Unknown`; the node is alive and overwrites it.
                () = self.context.status_unknown.notified() => written = None,
                // A clone of this machine reports its own shutdown in this node's name.
                () = self.context.status_unready.notified() => {
                    if known.iter().any(|condition| condition.type_ == "Ready" && condition.status == "True") {
                        written = None;
                    }
                }
                () = self.context.report.notified() => {}
                () = self.registration_due(&mut link) => {
                    if let Some(node) = self.register(&shutdown).await {
                        held = node.status.as_ref().map(to_json).unwrap_or(Value::Null);
                    }
                    (written, retry) = (None, RETRY);
                }
            }
        }
    }

    /// Waits until the servers may have an old object of the node, or none.
    async fn registration_due(&self, link: &mut Option<watch::Receiver<ApiLink>>) {
        tokio::select! {
            () = reconnected(link) => {}
            () = self.context.site_node_deleted.notified() => {
                tracing::warn!("the Node of this site's machine was deleted; registering it again");
            }
        }
    }

    /// Reports that the node is shutting down.
    pub async fn report_stop(&self) {
        let node = match self.nodes.get(&self.context.config.node_name).await {
            Ok(node) => node,
            Err(error) => {
                tracing::debug!(
                    error = crate::api_error::message(&error),
                    "failed to report the node's shutdown"
                );
                return;
            }
        };
        let known = node.status.and_then(|status| status.conditions).unwrap_or_default();
        let status = self.status(&known, true).await;
        if let Err(error) = self.write(&to_json(&status)).await {
            tracing::debug!(
                error = crate::api_error::message(&error),
                "failed to report the node's shutdown"
            );
        }
    }

    async fn write(&self, status: &Value) -> Result<(), kube::Error> {
        let patch = Patch::Merge(json!({ "status": status }));
        self.nodes
            .patch_status(&self.context.config.node_name, &PatchParams::default(), &patch)
            .await
            .map(drop)
    }

    async fn status(
        &self,
        known: &[k8s_openapi::api::core::v1::NodeCondition],
        stopping: bool,
    ) -> NodeStatus {
        let config = &self.context.config;
        let capacity = describe::capacity(config);
        let measured = Observation {
            pressures: self.context.node.read().pressures,
            stopping,
            clock_skew: config.clock_skew.as_ref().map(|skew| skew()),
        };
        let mut observed = conditions::find(&measured);
        let (disk, users) = {
            let node = self.context.node.read();
            (node.disk, node.disk_users.clone())
        };
        users.iter().for_each(|users| conditions::name_disk_users(&mut observed, users));
        // The condition is there only while it holds: it would add to each status that a metered node sends.
        if disk == DiskState::ReadOnly {
            observed.insert(0, conditions::read_only(&config.data_dir));
        }
        let damage = config.damage.as_ref().map(|findings| findings()).unwrap_or_default();
        observed.splice(0..0, conditions::data_damaged(&damage));
        observed.splice(0..0, conditions::unset_clock(Timestamp::now()));
        let sample = Sample::take(config.has_compiler_paged.is_some_and(|has_paged| has_paged()));
        observed.splice(0..0, self.thrashing.lock().observe(sample));
        if self.context.runs.follow_clock() {
            crate::act::run::save(&self.context.runs).await;
        }
        observed.splice(0..0, self.context.data_plan.lock().condition.clone());
        if let Some(problem) = config.stall.as_ref().and_then(|stall| stall()) {
            // The calls below might wait for what is stuck. A patch leaves the rest of the status as it is.
            conditions::report_stall(&mut observed, problem);
            let conditions = conditions::with_timestamps(&observed, known, whole_seconds(Timestamp::now()));
            return NodeStatus { conditions: Some(conditions), ..NodeStatus::default() };
        }
        let (images, checked) = tokio::join!(config.images.list(), config.runtime.check());
        if config.images.has_linux() {
            observed.insert(0, conditions::linux_runtime(checked));
        }
        let allocatable = describe::allocatable(config, &capacity);
        // An administrator may reserve huge pages while the node runs.
        self.context.node.write().allocatable.extend(resources::amounts(Some(&allocatable)));
        let addresses = config.network.node_addresses();
        let port = self.listener.as_ref().and_then(|listener| listener.lock().follow(&addresses));
        NodeStatus {
            allocatable: Some(allocatable),
            capacity: Some(capacity),
            addresses: Some(describe::addresses(config)),
            conditions: Some(conditions::with_timestamps(&observed, known, whole_seconds(Timestamp::now()))),
            daemon_endpoints: Some(describe::endpoints(port)),
            images: Some(describe::images(images.unwrap_or_default())),
            node_info: Some(describe::system_info(config)),
            runtime_handlers: Some(describe::runtime_handlers(config)),
            ..Default::default()
        }
    }
}

/// The pause after a failed registration. It grows only with a server's refusals: an attempt without a server costs no traffic.
fn registration_pause(error: &kube::Error, refusals: &mut u32) -> Duration {
    if !matches!(error, kube::Error::Api(status) if !matches!(status.code, 503 | 504)) {
        return RETRY;
    }
    *refusals = refusals.saturating_add(1);
    sampan_util::backoff::exponential(RETRY, MAX_REFUSAL_PAUSE, *refusals / REFUSALS_PER_DOUBLING)
}

/// Warns about labels that the API server refused: those under restricted prefixes only an administrator may set.
fn warn_about_refused_labels(wanted: &BTreeMap<String, String>, node: &Node) {
    let held = node.metadata.labels.as_ref();
    for (label, _) in
        wanted.iter().filter(|(label, value)| held.and_then(|held| held.get(*label)) != Some(*value))
    {
        tracing::warn!(label, "a node may not set this label on itself; use 'kubectl label node'");
    }
}

/// Waits until the connection to the API server is restored.
pub(crate) async fn reconnected(link: &mut Option<watch::Receiver<ApiLink>>) {
    if let Some(watched) = link {
        if watched.changed().await.is_ok() {
            return;
        }
        // The sender is gone, so no more changes will come.
        *link = None;
    }
    std::future::pending().await
}

fn to_json(status: &NodeStatus) -> Value {
    serde_json::to_value(status).unwrap_or(Value::Null)
}

/// A status without the heartbeat times, for comparisons.
fn without_heartbeats(status: &Value) -> Value {
    let mut status = status.clone();
    let conditions = status.get_mut("conditions").and_then(Value::as_array_mut);
    for condition in conditions.into_iter().flatten().filter_map(Value::as_object_mut) {
        condition.remove("lastHeartbeatTime");
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_alone_does_not_count_as_a_change() {
        let status = |beat: &str, ready: &str| {
            json!({ "capacity": { "cpu": "2" }, "conditions": [
                { "type": "Ready", "status": ready, "lastHeartbeatTime": beat }
            ] })
        };
        assert_eq!(without_heartbeats(&status("1", "True")), without_heartbeats(&status("2", "True")));
        assert_ne!(without_heartbeats(&status("1", "True")), without_heartbeats(&status("1", "False")));
    }

    #[test]
    fn a_refused_registration_backs_off() {
        for (code, last) in [(403, MAX_REFUSAL_PAUSE), (507, MAX_REFUSAL_PAUSE), (503, RETRY), (504, RETRY)] {
            let error =
                kube::Error::Api(serde_json::from_value(json!({"status": "Failure", "code": code})).unwrap());
            let mut refusals = 0;
            let pauses: Vec<_> = (0..50).map(|_| registration_pause(&error, &mut refusals)).collect();
            assert_eq!((pauses[0], pauses[49]), (RETRY, last), "{code}");
        }
    }
}
