//! Pod workers: pass events to the pure lifecycle and carry out its actions.
//!
//! A pod has no task and no timer of its own. Every event goes to [`Manager::handle_event`]: under
//! the pod's lock it changes the pod's state, makes the plan and builds the status; the
//! actions are spawned, and each ends with an event of its own. All decisions are in
//! [`crate::pod::plan`].

mod endpoints;
mod halt;
mod next_images;
mod perform;
mod probing;
mod readiness;
mod slots;
mod statics;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use parking_lot::Mutex;
use sampan_client::EventType;
use sampan_cri::{ContainerId, ContainerStatus};
use tokio::sync::{Semaphore, watch};

use crate::act::{record, remove, run};
use crate::claim_usage::Measurements;
use crate::context::Context;
use crate::env::ReferencedNames;
use crate::orphans::Leftovers;
use crate::pod::event::Event;
use crate::pod::state::{Drain, PodState, Record, Removal, Verdict};
use crate::pod::{admission, health, phase, plan, resize, spec, status};
use crate::server::counters::NodeCounters;
use crate::server::rates::Rates;
use crate::timers::Timers;
use crate::turns::Turns;

pub use readiness::{PodReadiness, Readiness};
use slots::{Inner, Slots};
pub use slots::{Inventory, Slot};
use statics::Mirrors;

/// All pods of the node. Shared by reference behind an `Arc`.
#[derive(Debug)]
pub struct Manager {
    context: Arc<Context>,
    slots: Slots,
    timers: Timers<Timestamp>,
    /// When pods' next probes are due.
    probes: Timers<Instant>,
    /// Limits how many probes run at the same time.
    probe_permits: Semaphore,
    /// Limits how many pods are removed at the same time.
    removals: Turns,
    /// The runtime's containers when the agent started, by pod UID.
    found: Mutex<Inventory>,
    /// The rates of CPU usage.
    pub(crate) rates: Rates,
    /// The node's metrics that are counted as things happen.
    pub(crate) counters: NodeCounters,
    /// The usage of claims.
    pub(crate) claims: Measurements,
    /// The number of pods that still have running containers; the node's shutdown waits for zero.
    busy: watch::Sender<usize>,
    /// The mirror pods in the API.
    mirrors: Mirrors,
    /// Set when the node stops: the time when pods are killed.
    halting: Mutex<Option<Timestamp>>,
    /// Held while the interrupted containers are collected and written, so that an older list never replaces a newer one.
    interrupted_file: Mutex<()>,
    clock: sampan_clock::Clock,
}

impl Manager {
    /// A manager without pods; `found` has the runtime's containers at the agent's start.
    pub fn new(context: Arc<Context>, found: Inventory) -> Arc<Self> {
        Arc::new(Self {
            context,
            slots: Slots::default(),
            timers: Timers::default(),
            probes: Timers::default(),
            probe_permits: Semaphore::new(probing::MAX_CONCURRENT_PROBES),
            removals: Turns::default(),
            found: Mutex::new(found),
            rates: Rates::default(),
            counters: NodeCounters::default(),
            claims: Measurements::default(),
            busy: watch::Sender::new(0),
            mirrors: Mirrors::default(),
            halting: Mutex::default(),
            interrupted_file: Mutex::default(),
            clock: sampan_clock::Clock::default(),
        })
    }

    /// The agent's shared state.
    pub fn context(&self) -> &Arc<Context> {
        &self.context
    }

    /// A pod's slot by namespace and name.
    pub fn by_name(&self, namespace: &str, name: &str) -> Option<Arc<Slot>> {
        self.slots.by_name(namespace, name)
    }

    /// All pods' slots.
    pub fn all(&self) -> Vec<Arc<Slot>> {
        self.slots.all()
    }

    /// A pod's object was added or changed.
    pub fn upsert(self: &Arc<Self>, pod: Arc<Pod>) {
        if let Some(shown) = spec::mirrored(&pod).map(str::to_owned) {
            return self.mirror_changed(pod, &shown);
        }
        self.context.statuses.observe(&pod);
        match self.slots.get(spec::uid(&pod)) {
            Some(slot) => {
                let stale = {
                    let mut inner = slot.inner.lock();
                    let fields = |pod: &Pod| (pod.metadata.labels.clone(), pod.metadata.annotations.clone());
                    let stale = fields(&inner.pod) != fields(&pod)
                        || spec::mounted_volumes(&inner.pod).ne(spec::mounted_volumes(&pod));
                    inner.pod = pod;
                    stale
                };
                let changed = if stale { Event::ReferencesChanged } else { Event::Changed };
                self.sync_next_images(&slot);
                self.handle_event(&slot, changed);
            }
            None => self.add_pod(pod),
        }
    }

    /// A pod's object was deleted.
    pub fn gone(self: &Arc<Self>, pod: &Pod) {
        if spec::mirrored(pod).is_some() {
            return self.forget_mirror(spec::uid(pod));
        }
        if let Some(slot) = self.slots.get(spec::uid(pod)) {
            // The deleted object has the grace period of the deletion.
            slot.inner.lock().pod = Arc::new(pod.clone());
            self.handle_event(&slot, Event::Gone);
            self.sync_next_images(&slot);
        }
    }

    /// Adds a pod that is new to the node.
    fn add_pod(self: &Arc<Self>, pod: Arc<Pod>) {
        let uid = spec::uid(&pod).to_owned();
        let clock = self.clock.read();
        let now = clock.now();
        let reported = pod.status.as_ref();
        let started_at = reported.and_then(|status| status.start_time.as_ref()).map_or(now, |time| time.0);
        let mut state = PodState::new(started_at);
        (state.clock_offset, state.active_since) = (clock.offset(), clock.correct(started_at));
        state.settled = spec::is_terminal(spec::reported_phase(&pod));
        state.halting = *self.halting.lock();
        state.allocation.given = resize::restore_allocation(&pod);
        let known = self.found.lock().take(&uid, &mut state, &pod, &self.context.interrupted);
        crate::pod::recall::recall(&pod, &mut state, now);
        let mut verdict = None;
        if state.settled {
            self.release_former_address(&uid);
        } else {
            verdict = run::recall(&self.context, &pod, !known);
            verdict = verdict.or_else(|| self.admit(&resize::allocated(&pod, &state.allocation), known));
            let references = ReferencedNames::of_pod(&pod);
            if pod.annotations().contains_key(sampan_kinds::pod_settings::HASH) {
                self.context.objects.invalidate(spec::namespace(&pod), &references);
            }
            self.context.objects.pin(spec::namespace(&pod), &references, &uid);
        }
        let records = state.containers.values().flat_map(|history| &history.records);
        let running: Vec<_> =
            records.filter(|record| record.is_running()).map(|record| record.id.clone()).collect();
        let slot = self.slots.insert(pod, state);
        // These were listed at the node's start. The event of an exit since then has found no pod.
        for id in running {
            self.read_exit(id);
        }
        self.sync_next_images(&slot);
        match verdict {
            Some(verdict) => self.handle_event(&slot, Event::Verdict(verdict)),
            None => self.handle_event(&slot, Event::Changed),
        }
    }

    /// Releases the address that was reserved for a pod.
    fn release_former_address(&self, uid: &str) {
        let former = self.context.former_addresses.lock().remove(uid);
        if let Some(addresses) = former {
            self.context.config.network.release(&addresses);
        }
    }

    /// Reserves the pod's resources, or says why the node rejects it. A pod that ran here before is
    /// not checked again.
    fn admit(&self, pod: &Pod, known: bool) -> Option<Verdict> {
        let mut ledger = self.context.ledger.lock();
        if !known && !spec::is_deleted(pod) {
            let node = self.context.node.read();
            if let Err(verdict) = admission::admit(pod, &node, &ledger) {
                let message = verdict.message.trim_start_matches("Pod was rejected: ");
                self.context.record_event(pod, None, EventType::Warning, &verdict.reason, message);
                return Some(verdict);
            }
        }
        ledger.add(pod);
        None
    }

    /// Frees the devices and ends the attempts of unknown pods that do not run. An offline node must not keep them until a
    /// server lists its pods.
    pub fn release_unknown_pods(&self) {
        let running = self.found.lock().running_pods();
        let is_lost = |uid: &str| !running.contains(uid) && self.slots.get(uid).is_none();
        self.context.devices.release(is_lost);
        self.context.runs.lose(&is_lost);
    }

    /// A server has listed the pods: removes sandboxes and directories of pods that are not in it.
    pub fn remove_orphans(self: &Arc<Self>, leftovers: Leftovers) {
        let orphans = self.found.lock().rest();
        let known: HashSet<String> = self.slots.uids();
        let manager = self.clone();
        let context = self.context.clone();
        let kept: Vec<String> = context.former_addresses.lock().keys().cloned().collect();
        for uid in kept.iter().filter(|uid| !known.contains(*uid)) {
            self.release_former_address(uid);
        }
        sampan_util::spawn(async move {
            for sandbox in orphans {
                tracing::info!(sandbox = sandbox.0, "removing a sandbox whose pod is gone");
                crate::act::sandbox::remove(&context, &sandbox).await;
            }
            context.devices.release(|uid| manager.slots.get(uid).is_none());
            context.runs.lose(&|uid| manager.slots.get(uid).is_none());
            leftovers.remove(&known).await;
        });
    }

    /// Config maps or secrets that pods refer to have changed.
    pub fn references_changed(self: &Arc<Self>, uids: &HashSet<String>) {
        for uid in uids {
            if let Some(slot) = self.slots.get(uid) {
                self.handle_event(&slot, Event::ReferencesChanged);
            }
        }
    }

    /// The runtime reports a changed container.
    pub async fn container_changed(self: &Arc<Self>, status: ContainerStatus) {
        let Some(slot) = self.slots.get(&status.pod.uid) else { return };
        let pod = slot.pod();
        let name = status.name.clone();
        let record = record::record(&self.context, &pod, status).await;
        if record.exit().is_some() {
            slot.end_pre_stop(&record.id);
        }
        self.handle_event(&slot, Event::Container { name, record: Box::new(record) });
    }

    /// Asks the runtime for the status of a container that may have ended, in the background.
    pub fn read_exit(self: &Arc<Self>, id: ContainerId) {
        let manager = self.clone();
        sampan_util::spawn(async move {
            if let Ok(status) = manager.context.config.runtime.container_status(&id).await {
                manager.container_changed(status).await;
            }
        });
    }

    /// The program of one of a pod's containers declared itself ready or not ready, or its problems have changed.
    pub fn readiness_changed(self: &Arc<Self>, uid: &str) {
        if let Some(slot) = self.slots.get(uid) {
            self.handle_event(&slot, Event::Tick);
        }
    }

    /// The runtime responds again.
    pub fn runtime_recovered(self: &Arc<Self>) {
        self.context.runtime_recovered.notify_waiters();
        for uid in self.slots.uids() {
            if let Some(slot) = self.slots.get(&uid) {
                self.handle_event(&slot, Event::RuntimeRecovered);
            }
        }
    }

    /// Records the runtime's warning about a container as an event.
    pub fn warn(&self, uid: &str, container: &str, reason: &str, message: String) {
        if let Some(slot) = self.slots.get(uid) {
            self.context.record_event(&slot.pod(), Some(container), EventType::Warning, reason, message);
        }
    }

    /// Fails a pod, which then may take `grace` to end.
    pub fn evict(self: &Arc<Self>, slot: &Arc<Slot>, message: String, grace: Duration) {
        let pod = slot.pod();
        self.context.record_event(&pod, None, EventType::Warning, Verdict::EVICTED, message.clone());
        let reason = Verdict::EVICTED.to_owned();
        self.handle_event(
            slot,
            Event::Verdict(Verdict { reason, message, rejected: false, grace: Some(grace) }),
        );
    }

    /// Plans again for pods whose timer has expired, and for all when the clock has jumped, for ever.
    pub async fn run_timers(self: Arc<Self>) {
        let mut jumps = sampan_clock::Jumps::default();
        loop {
            let due = tokio::select! {
                due = self.timers.next() => due,
                () = jumps.next() => self.slots.uids().into_iter().collect(),
            };
            for uid in due {
                if let Some(slot) = self.slots.get(&uid) {
                    self.handle_event(&slot, Event::Tick);
                }
            }
        }
    }

    /// Applies an event to a pod's state and carries out the actions that follow.
    pub fn handle_event(self: &Arc<Self>, slot: &Arc<Slot>, event: Event) {
        let (actions, pod) = {
            let mut inner = slot.inner.lock();
            // Read under the pod's lock, so that a reading from before a jump never follows one from after it.
            let clock = self.clock.read();
            let now = clock.now();
            inner.state.shift_deadlines(clock.offset());
            let halting = matches!(event, Event::Halt { .. });
            inner.state.apply(event, now);
            let pod = inner.pod.clone();
            // Read under the pod's lock, so that an older declaration never replaces a newer one.
            self.read_declarations(&pod, &mut inner.state);
            if halting {
                inner.interrupted = running(&inner.state);
            }
            self.probes.set(&slot.uid, health::update(&pod, &mut inner.state, Instant::now()));
            if spec::is_deleted(&pod) && inner.state.drain != Drain::Done {
                inner.state.endpoint_state = self.context.config.services.endpoint_state(&pod);
            }
            let plan = plan(&pod, &mut inner.state, now);
            debug_assert_eq!(inner.state.validate(), Ok(()));
            self.timers.set(&slot.uid, plan.wake);
            self.record_end_of_attempt(&pod, &inner.state);
            self.report(slot, &mut inner, now);
            self.publish_summary(slot, &inner);
            // Containers get the allocated resources, not those that were requested since.
            (plan.actions, resize::allocated(&pod, &inner.state.allocation))
        };
        for action in actions {
            self.perform(slot, &pod, action);
        }
        self.settle(slot);
    }

    /// Asks the runtime what the programs of a pod's containers say about their readiness and their problems.
    fn read_declarations(&self, pod: &Pod, state: &mut PodState) {
        let runtime = &self.context.config.runtime;
        for (name, history) in &mut state.containers {
            let Some(Record { id, .. }) = history.records.last() else {
                history.declares_unready = false;
                continue;
            };
            // The readiness is read first, so that a problem which was reported before it is never missed.
            history.declares_unready = runtime.declares_unready(id);
            for event in history.problems.update(id, runtime.problems(id)) {
                self.context.record_event(pod, Some(name), event.type_, &event.reason, event.message);
            }
        }
    }

    /// Records how the pod's attempt at its run has ended, as soon as that is certain.
    fn record_end_of_attempt(&self, pod: &Pod, state: &PodState) {
        let runs = &self.context.runs;
        if !runs.is_open(spec::uid(pod)) {
            return;
        }
        let Some(end) = phase::end_of_attempt(pod, state) else { return };
        runs.end(spec::uid(pod), end);
        let runs = Arc::clone(runs);
        sampan_util::spawn(async move { run::save(&runs).await });
    }

    /// Passes the status to the status manager if it changed.
    fn report(&self, slot: &Slot, inner: &mut Inner, now: Timestamp) {
        let Inner { pod, state, reported, .. } = inner;
        // A pod that ends because the node stops is not reported as ended: it starts again with the node.
        if state.settled || state.gone || (state.halting.is_some() && !spec::is_deleted(pod)) {
            return;
        }
        let node = self.context.config.network.node_addresses();
        let status = status::status(pod, state, reported.as_ref(), &node, now);
        if reported.as_ref() != Some(&status) {
            self.context.statuses.set(&slot.uid, &status);
            self.counters.record_status(&slot.counters, &status);
            *reported = Some(status);
        }
    }

    /// Releases the reserved resources of an ended pod, and forgets a pod of which nothing is left.
    fn settle(&self, slot: &Arc<Slot>) {
        let (ended, forget, namespace, wanted) = {
            let inner = slot.inner.lock();
            let state = &inner.state;
            let ended = (state.is_ending() || state.settled) && state.is_idle();
            let forget = state.removal == Removal::Reported && state.gone;
            let wanted = forget.then(|| ReferencedNames::of_pod(&inner.pod));
            (ended, forget, spec::namespace(&inner.pod).to_owned(), wanted)
        };
        // A pod that ends because the node stops gets the same devices in the node's next run.
        if ended && self.halting.lock().is_none() {
            self.context.devices.release(|uid| uid == slot.uid);
        }
        if ended {
            self.context.ledger.lock().remove(&slot.uid);
        }
        if let Some(wanted) = wanted.filter(|_| forget) {
            self.context.objects.unpin(&namespace, &wanted, &slot.uid);
            self.context.statuses.forget(&slot.uid);
            self.context.next_images.lock().remove(&slot.uid);
            self.timers.set(&slot.uid, None);
            self.probes.set(&slot.uid, None);
            self.slots.remove(slot);
            self.notify_static_pods();
        }
        self.busy.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Removes everything of a pod, then sends the event for that.
    async fn remove_pod(self: Arc<Self>, slot: Arc<Slot>, pod: Arc<Pod>) {
        let removal = async {
            // From here on, only the record of runs knows the pod's outcome.
            run::save(&self.context.runs).await;
            let (records, sandboxes) = slot.runtime_objects();
            remove::pod(&self.context, &pod, &records, &sandboxes).await;
        };
        self.removals.take(removal).await;
        self.handle_event(&slot, Event::Removed);
    }
}

/// The containers that are running.
fn running(state: &PodState) -> Vec<ContainerId> {
    let newest = state.containers.values().filter_map(|history| history.newest());
    newest.filter(|record: &&Record| record.exit().is_none()).map(|record| record.id.clone()).collect()
}
