//! The thin shell around the pure parts: informers feed one task, which owns cache and queue; each
//! decision is bound by a task of its own, so that the next does not wait for it.

mod images;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Namespace, Node};
use k8s_openapi::api::node::v1::RuntimeClass;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use sampan_client::{CachedPod, Change, EventType, Reader, Recorder, SharedInformers};
use sampan_util::error::chain;
use sampan_util::recorded::{self, LATENCIES};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use crate::act::{self, conditions, names, reference};
use crate::cache::Cache;
use crate::framework::{ClusterEvent, Framework};
use crate::look_up::{LookUp, PendingLookUps};
use crate::platforms::Platform;
use crate::plugins::{Site, VolumeBinding, image_platform};
use crate::pod::{PodInfo, priority};
use crate::preemption::{Preemption, preempt};
use crate::profile::{DEFAULT_SCHEDULER, Profiles};
use crate::queue::{QueuedPod, SchedulingQueue};
use crate::schedule::{FitError, schedule};
use crate::storage::InformerStorage;

/// How many bindings the API server works on at once; they share the syncs of the log.
const BINDINGS: usize = 256;
/// The metric of the time that an attempt to place a pod takes.
const ATTEMPT_DURATION: &str = "scheduler_scheduling_attempt_duration_seconds";

/// What reaches the scheduler's task.
enum Message {
    Pod(Change<CachedPod>),
    Node(Change<Node>),
    Namespace(Change<Namespace>),
    /// Something happened elsewhere that pods may wait for.
    Event(ClusterEvent),
    BindFailed(QueuedPod),
    /// The pod was deleted before it was bound.
    Vanished(String),
    Class(Change<RuntimeClass>),
    /// The platform of an image; `None` if the look-up failed.
    PlatformResolved(String, Option<Platform>),
}

/// Notifies the scheduler of changes that its plugins wait for.
#[derive(Clone, Debug)]
pub struct EventSender(mpsc::UnboundedSender<Message>);

impl EventSender {
    /// Pods that wait for such an event are tried again.
    pub fn send(&self, event: ClusterEvent) {
        // Fails only once the scheduler has ended.
        drop(self.0.send(Message::Event(event)));
    }
}

/// See the module.
pub struct Scheduler {
    profiles: Arc<Profiles>,
    client: kube::Client,
    /// By scheduler name.
    recorders: HashMap<String, Recorder>,
    cache: Cache,
    queue: SchedulingQueue,
    /// Pods for which room is being made, by UID, and where.
    nominated: HashMap<String, (Arc<CachedPod>, String)>,
    sender: mpsc::UnboundedSender<Message>,
    messages: mpsc::UnboundedReceiver<Message>,
    pods: Reader<CachedPod>,
    nodes: Reader<Node>,
    namespaces: Reader<Namespace>,
    storage: InformerStorage,
    budgets: Reader<PodDisruptionBudget>,
    look_ups: PendingLookUps,
    bindings: Arc<Semaphore>,
}

impl std::fmt::Debug for Scheduler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scheduler").field("profiles", &self.profiles).finish_non_exhaustive()
    }
}

impl Scheduler {
    /// A scheduler that writes to the API through `client` and sees it through `informers`, which
    /// the caller runs. Must be made inside a tokio runtime.
    pub fn new(mut profiles: Profiles, client: kube::Client, informers: &mut SharedInformers) -> Self {
        let (sender, messages) = mpsc::unbounded_channel();
        // Sending fails only once the scheduler has ended; then no one needs the change.
        let to_self = sender.clone();
        informers.on_change(move |change: &Change<CachedPod>| {
            if let Some(change) = without_terminated(change) {
                drop(to_self.send(Message::Pod(change)));
            }
        });
        let to_self = sender.clone();
        informers.on_change(move |change: &Change<Node>| drop(to_self.send(Message::Node(change.clone()))));
        let to_self = sender.clone();
        informers.on_change(move |change: &Change<Namespace>| {
            drop(to_self.send(Message::Namespace(change.clone())));
        });
        let to_self = sender.clone();
        informers.on_change(move |change: &Change<RuntimeClass>| {
            drop(to_self.send(Message::Class(change.clone())));
        });
        let to_self = sender.clone();
        let storage = InformerStorage::new(informers, move || {
            drop(to_self.send(Message::Event(ClusterEvent::VolumesChanged)));
        });
        let volumes = Arc::new(VolumeBinding::new(client.clone(), storage.clone()));
        for framework in profiles.frameworks() {
            framework.filters.insert(0, Arc::new(Site));
            framework.filters.push(volumes.clone());
            framework.pre_binds.push(volumes.clone());
        }
        Self {
            storage,
            recorders: HashMap::new(),
            look_ups: PendingLookUps::default(),
            bindings: Arc::new(Semaphore::new(BINDINGS)),
            client,
            cache: Cache::default(),
            queue: SchedulingQueue::new(profiles.backoff),
            profiles: Arc::new(profiles),
            nominated: HashMap::new(),
            sender,
            messages,
            pods: informers.reader(),
            nodes: informers.reader(),
            namespaces: informers.reader(),
            budgets: informers.reader(),
        }
    }

    /// Sets how images are looked up in registries, for clusters where only some nodes run Linux containers.
    #[must_use]
    pub fn with_look_up(mut self, look_up: Arc<dyn LookUp>) -> Self {
        self.look_ups = PendingLookUps::new(look_up);
        self
    }

    /// For those who see what plugins of theirs wait for.
    pub fn events(&self) -> EventSender {
        EventSender(self.sender.clone())
    }

    /// Schedules until `shutdown`.
    pub fn run(mut self, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (pods, nodes, namespaces) = (self.pods.clone(), self.nodes.clone(), self.namespaces.clone());
            // Until all lists are in, a full node could look empty.
            let storage = self.storage.clone();
            let synced = async {
                pods.synced().await
                    && nodes.synced().await
                    && namespaces.synced().await
                    && storage.synced().await
            };
            tokio::select! {
                () = shutdown.cancelled() => {}
                _ = synced => self.work(&shutdown).await,
            }
        })
    }

    async fn work(&mut self, shutdown: &CancellationToken) {
        loop {
            while let Ok(message) = self.messages.try_recv() {
                self.observe(message);
            }
            if let Some(queued) = self.queue.pop(Instant::now()) {
                self.schedule_one(queued);
                // A long queue must not keep this thread from the tasks that bind the pods.
                tokio::task::coop::consume_budget().await;
                continue;
            }
            let timer = async {
                match self.queue.next_timer() {
                    Some(at) => tokio::time::sleep_until(at.into()).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = timer => {}
                message = self.messages.recv() => match message {
                    Some(message) => self.observe(message),
                    None => return,
                },
            }
        }
    }

    fn observe(&mut self, message: Message) {
        match message {
            Message::Pod(change) => self.observe_pod(&change),
            Message::Node(change) => self.observe_node(&change),
            Message::Namespace(Change::Deleted(namespace)) => {
                self.cache.remove_namespace(namespace.metadata.name.as_deref().unwrap_or_default());
            }
            Message::Namespace(change) => self.observe_namespace(change.object()),
            Message::Event(event) => self.on_event(event),
            Message::BindFailed(queued) => {
                self.cache.forget(queued.uid());
                self.queue.set_failed(queued, Instant::now());
            }
            Message::Vanished(uid) => self.cache.forget(&uid),
            Message::Class(Change::Deleted(class)) => {
                self.cache.platforms_mut().remove_class(class.metadata.name.as_deref().unwrap_or_default());
            }
            Message::Class(change) => self.cache.platforms_mut().set_class(change.object()),
            Message::PlatformResolved(image, platform) => self.learn(&image, platform),
        }
    }

    fn on_event(&mut self, event: ClusterEvent) {
        self.queue.on_event(event, &self.profiles, Instant::now());
    }

    fn observe_namespace(&mut self, namespace: &Namespace) {
        let former = self.cache.site_of_namespace(namespace.metadata.name.as_deref().unwrap_or_default());
        let has_moved = former != sampan_api::sites::site_of(namespace.metadata.labels.as_ref());
        self.cache.set_namespace(namespace);
        if has_moved {
            self.on_event(ClusterEvent::NamespaceSiteChanged);
        }
    }

    fn observe_pod(&mut self, change: &Change<CachedPod>) {
        let pod = change.object();
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        if let Change::Deleted(_) = change {
            self.nominated.remove(uid);
            self.queue.remove(uid);
            if self.cache.remove_pod(uid) {
                self.on_event(ClusterEvent::PodRemoved);
            }
            return;
        }
        match node_of(pod) {
            Some(node) => {
                self.nominated.remove(uid);
                self.queue.remove(uid);
                self.cache.set_pod(pod, node);
                self.delete_if_misplaced(pod, node);
                let labels = |pod: &CachedPod| pod.metadata.labels.clone();
                if !matches!(change, Change::Updated { old, new } if node_of(old).is_some() && labels(old) == labels(new))
                {
                    self.on_event(ClusterEvent::PodPlaced);
                }
            }
            None if self.is_ours(pod) && !self.cache.is_placed(uid) => {
                let nominated = pod.status.as_ref().and_then(|status| status.nominated_node_name.clone());
                match nominated.filter(|node| !node.is_empty()) {
                    Some(node) => drop(self.nominated.insert(uid.to_owned(), (pod.clone(), node))),
                    None => drop(self.nominated.remove(uid)),
                }
                self.queue.set(pod.clone(), &self.profiles, Instant::now());
            }
            None => self.queue.remove(uid),
        }
    }

    fn observe_node(&mut self, change: &Change<Node>) {
        let were_alike = !self.cache.platforms_mut().is_mixed();
        self.apply_node(change);
        if were_alike && self.cache.platforms_mut().is_mixed() {
            // Until now, no other node could run these pods' images either.
            for (pod, node) in self.cache.unsupported() {
                self.delete_if_misplaced(&pod, &node);
            }
        }
    }

    fn apply_node(&mut self, change: &Change<Node>) {
        match change {
            Change::Added(node) => {
                self.cache.set_node(node.clone());
                self.on_event(ClusterEvent::NodeAdded);
            }
            Change::Updated { old, new } => {
                self.cache.set_node(new.clone());
                node_events(old, new).into_iter().for_each(|event| self.on_event(event));
            }
            Change::Deleted(node) => {
                self.cache.remove_node(node.metadata.name.as_deref().unwrap_or_default());
            }
        }
    }

    /// Whether this scheduler should place a pod now: it has no node yet.
    fn is_ours(&self, pod: &CachedPod) -> bool {
        let Some(spec) = &pod.spec else { return false };
        self.profiles.get(scheduler_name(pod)).is_some()
            && pod.metadata.deletion_timestamp.is_none()
            && spec.scheduling_gates.as_ref().is_none_or(Vec::is_empty)
    }

    fn schedule_one(&mut self, queued: QueuedPod) {
        let profiles = Arc::clone(&self.profiles);
        // The pod was queued because its scheduler has one.
        let Some(framework) = profiles.get(scheduler_name(&queued.pod)) else { return };
        let pod = PodInfo::new(queued.pod.clone());
        if self.starts_look_up(&pod) {
            self.queue.set_aside(queued, image_platform::NAME, Instant::now());
            return;
        }
        // Room that was made for others is not free, unless they are less important.
        let others: Vec<_> = self
            .nominated
            .iter()
            .filter(|(uid, (other, _))| *uid != queued.uid() && priority(other) >= priority(&pod.pod))
            .map(|(_, place)| place.clone())
            .collect();
        let tie = rand::random_range(0..usize::MAX);
        let begun = Instant::now();
        let placed = self
            .cache
            .with(&others, |cache| schedule(&pod, cache, framework, tie).map(|node| node.name.to_string()));
        recorded::observe("scheduler_scheduling_algorithm_duration_seconds", LATENCIES, &[], begun.elapsed());
        let result = if placed.is_ok() { "scheduled" } else { "unschedulable" };
        recorded::count("scheduler_schedule_attempts_total", &[("result", result)]);
        match placed {
            Ok(node) => {
                self.nominated.remove(queued.uid());
                self.cache.assume(&pod.pod, &node);
                self.bind(queued, node, framework, begun);
            }
            Err(error) => {
                self.try_preemption(&pod, &error, framework);
                recorded::observe(ATTEMPT_DURATION, LATENCIES, &[("result", result)], begun.elapsed());
                let refused_by = error.plugins.into_iter().collect();
                self.queue.set_unschedulable(queued, refused_by, Instant::now());
            }
        }
    }

    /// Deletes less important pods if that gives a pod a node; reports in an event and a condition why
    /// it has none.
    fn try_preemption(&mut self, pod: &PodInfo, error: &FitError, framework: &Framework) {
        let mut message = error.to_string();
        let mut nominated = None;
        if framework.preempts {
            let budgets = self.budgets.list();
            match preempt(pod, error, &mut self.cache, framework, &budgets) {
                Ok(preemption) => {
                    nominated = Some(preemption.node.to_string());
                    self.preempt(pod, preemption);
                }
                Err(why) if error.nodes > 0 => message = format!("{message} preemption: {why}"),
                Err(_) => {}
            }
        }
        self.report(&pod.pod, message, nominated);
    }

    fn preempt(&mut self, pod: &PodInfo, preemption: Preemption) {
        let uid = pod.pod.metadata.uid.clone().unwrap_or_default();
        let (node, importance) = (preemption.node.to_string(), priority(&pod.pod));
        let (displaced, kept) = std::mem::take(&mut self.nominated)
            .into_iter()
            .partition::<HashMap<_, _>, _>(|(_, (other, on))| *on == node && priority(other) < importance);
        self.nominated = kept;
        self.nominated.insert(uid.clone(), (pod.pod.clone(), node.clone()));
        recorded::count("scheduler_preemption_attempts_total", &[]);
        let (client, recorder) = (self.client.clone(), self.recorder(&pod.pod));
        let scheduler = scheduler_name(&pod.pod).to_owned();
        sampan_util::spawn(async move {
            for (other, _) in displaced.into_values() {
                if let Err(error) = act::clear_nomination(client.clone(), &other).await {
                    tracing::debug!(error = %chain(&error), "failed to clear a pod's nominated node");
                }
            }
            for victim in preemption.victims {
                if let Err(error) = act::delete_victim(client.clone(), &victim, &scheduler).await {
                    let (namespace, name) = names(&victim);
                    tracing::warn!(error = %chain(&error), "failed to preempt pod {namespace}/{name}");
                    continue;
                }
                let message = format!("Preempted by pod {uid} on node {node}");
                recorder.event(&reference(&victim), EventType::Normal, "Preempted", message);
            }
        });
    }

    fn recorder(&mut self, pod: &CachedPod) -> Recorder {
        let name = scheduler_name(pod);
        let client = &self.client;
        let new = || Recorder::new(client.clone(), name, "");
        self.recorders.entry(name.to_owned()).or_insert_with(new).clone()
    }

    fn bind(&mut self, queued: QueuedPod, node: String, framework: &Framework, begun: Instant) {
        let recorder = self.recorder(&queued.pod);
        let (client, sender) = (self.client.clone(), self.sender.clone());
        let (pre_binds, bindings) = (framework.pre_binds.clone(), Arc::clone(&self.bindings));
        sampan_util::spawn(async move {
            let pod = queued.pod.clone();
            for plugin in pre_binds {
                if let Err(error) = plugin.pre_bind(&pod, &node).await {
                    let why = sampan_util::error::chain(&*error);
                    let message = format!("running PreBind plugin {:?}: {why}", plugin.name());
                    recorder.event(&reference(&pod), EventType::Warning, "FailedScheduling", message);
                    drop(sender.send(Message::BindFailed(queued)));
                    return;
                }
            }
            let _turn = bindings.acquire().await;
            match act::bind(client, &pod, &node).await {
                Ok(()) => {
                    recorded::observe(
                        ATTEMPT_DURATION,
                        LATENCIES,
                        &[("result", "scheduled")],
                        begun.elapsed(),
                    );
                    let waited = queued.since().elapsed();
                    recorded::observe(
                        "scheduler_pod_scheduling_sli_duration_seconds",
                        LATENCIES,
                        &[],
                        waited,
                    );
                    let (namespace, name) = names(&pod);
                    let message = format!("Successfully assigned {namespace}/{name} to {node}");
                    recorder.event(&reference(&pod), EventType::Normal, "Scheduled", message);
                }
                Err(kube::Error::Api(status)) if status.code == 404 => {
                    drop(sender.send(Message::Vanished(queued.uid().to_owned())));
                }
                Err(error) => {
                    let message = format!("binding rejected: {}", chain(&error));
                    recorder.event(&reference(&pod), EventType::Warning, "FailedScheduling", message);
                    drop(sender.send(Message::BindFailed(queued)));
                }
            }
        });
    }

    /// Reports in an event and a condition why a pod has no node, and where room is being made for it.
    fn report(&mut self, pod: &Arc<CachedPod>, message: String, nominated: Option<String>) {
        let recorder = self.recorder(pod);
        recorder.event(&reference(pod), EventType::Warning, "FailedScheduling", message.clone());
        let known = conditions(pod).iter().any(|condition| {
            condition.type_ == "PodScheduled"
                && condition.status == "False"
                && condition.message.as_deref() == Some(message.as_str())
        });
        if known && nominated.is_none() {
            return;
        }
        let (client, pod) = (self.client.clone(), pod.clone());
        sampan_util::spawn(async move {
            if let Err(error) = act::set_unschedulable(client, &pod, message, nominated.as_deref()).await {
                tracing::debug!(error = %chain(&error), "failed to update the pod's PodScheduled condition");
            }
        });
    }
}

/// What changed about a node that may matter to pods that wait.
fn node_events(old: &Node, new: &Node) -> Vec<ClusterEvent> {
    let mut events = Vec::new();
    let allocatable = |node: &Node| node.status.as_ref().and_then(|s| s.allocatable.clone());
    if allocatable(old) != allocatable(new) {
        events.push(ClusterEvent::NodeAllocatableChanged);
    }
    if old.metadata.labels != new.metadata.labels {
        events.push(ClusterEvent::NodeLabelsChanged);
    }
    let taints = |node: &Node| node.spec.as_ref().map(|s| (s.taints.clone(), s.unschedulable));
    if taints(old) != taints(new) {
        events.push(ClusterEvent::NodeTaintsChanged);
    }
    events
}

/// The change as it looks when pods that have ended do not count.
fn without_terminated(change: &Change<CachedPod>) -> Option<Change<CachedPod>> {
    let ended = |pod: &CachedPod| {
        let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref());
        matches!(phase, Some("Succeeded" | "Failed"))
    };
    match change {
        Change::Added(pod) if ended(pod) => None,
        Change::Updated { old, new } if ended(new) => (!ended(old)).then(|| Change::Deleted(new.clone())),
        Change::Updated { old, new } if ended(old) => Some(Change::Added(new.clone())),
        // Deleted: nothing happens if its end was seen before.
        change => Some(change.clone()),
    }
}

fn node_of(pod: &CachedPod) -> Option<&str> {
    pod.spec.as_ref().and_then(|s| s.node_name.as_deref()).filter(|name| !name.is_empty())
}

fn scheduler_name(pod: &CachedPod) -> &str {
    let name = pod.spec.as_ref().and_then(|spec| spec.scheduler_name.as_deref());
    name.filter(|name| !name.is_empty()).unwrap_or(DEFAULT_SCHEDULER)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_pod_that_ends_is_gone_for_the_scheduler() {
        let pod = |phase: &str| -> Arc<CachedPod> {
            Arc::new(serde_json::from_value(json!({"metadata": {}, "status": {"phase": phase}})).unwrap())
        };
        let seen = |old: Option<&str>, new: &str| {
            let change = match old {
                None => Change::Added(pod(new)),
                Some(old) => Change::Updated { old: pod(old), new: pod(new) },
            };
            without_terminated(&change).map(|change| match change {
                Change::Added(_) => "added",
                Change::Updated { .. } => "updated",
                Change::Deleted(_) => "deleted",
            })
        };
        assert_eq!(seen(None, "Running"), Some("added"));
        assert_eq!(seen(None, "Failed"), None);
        assert_eq!(seen(Some("Pending"), "Running"), Some("updated"));
        assert_eq!(seen(Some("Running"), "Succeeded"), Some("deleted"));
        assert_eq!(seen(Some("Succeeded"), "Succeeded"), None);
    }

    #[test]
    fn only_changes_that_matter_wake_waiting_pods() {
        let node = |spec, labels, cpu| -> Node {
            serde_json::from_value(json!({
                "metadata": {"name": "n", "labels": labels},
                "spec": spec,
                "status": {"allocatable": {"cpu": cpu}, "conditions": []},
            }))
            .unwrap()
        };
        let base = node(json!({}), json!({}), "1");
        assert_eq!(node_events(&base, &base), []);
        assert_eq!(
            node_events(&base, &node(json!({}), json!({"a": "b"}), "1")),
            [ClusterEvent::NodeLabelsChanged]
        );
        assert_eq!(
            node_events(&base, &node(json!({"unschedulable": true}), json!({}), "2")),
            [ClusterEvent::NodeAllocatableChanged, ClusterEvent::NodeTaintsChanged]
        );
    }
}
