//! Carries out actions: each in a task of its own that sends the pod an event when it ends.

use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use sampan_cri::ContainerId;
use tokio_util::sync::CancellationToken;

use super::{Manager, Slot};
use crate::act::start::StartRequest;
use crate::act::{remove, resize, sandbox, start, stop, volumes};
use crate::pod::ephemeral;
use crate::pod::event::{Event, StartOutcome};
use crate::pod::plan::Action;
use crate::pod::resize::shares;
use crate::pod::{admission, spec};

impl Manager {
    /// Starts an action of a pod. Called without the pod's lock.
    pub(super) fn perform(self: &Arc<Self>, slot: &Arc<Slot>, pod: &Arc<Pod>, action: Action) {
        let (manager, slot, pod) = (self.clone(), slot.clone(), pod.clone());
        match action {
            Action::RecordEvent { container, kind, reason, message } => {
                self.context.record_event(&pod, container.as_deref(), kind, reason, message);
            }
            Action::CancelStart { name } => {
                if let Some(cancel) = slot.inner.lock().cancels.get(&name) {
                    cancel.cancel();
                }
            }
            Action::RequestResize => self.request_resize(&slot),
            Action::Resize { name, id, resources } => {
                sampan_util::spawn(async move {
                    let error = resize::resize(&manager.context, &pod, &id, &resources).await.err();
                    let error = error.map(|error| sampan_util::error::chain(&error));
                    manager.handle_event(&slot, Event::Resized { name, id, resources, error });
                });
            }
            // A static pod has no object in the API that must be deleted first.
            Action::Finish if spec::is_static(&pod) => self.handle_event(&slot, Event::Gone),
            Action::Finish => {
                // Without the pod's object there is no status to write.
                if !slot.inner.lock().state.gone {
                    self.context.statuses.finish(&slot.uid);
                }
            }
            Action::MountVolumes | Action::SyncVolumes => {
                sampan_util::spawn(manager.set_up_volumes(slot, pod));
            }
            Action::ReleaseVolumes => {
                sampan_util::spawn(async move {
                    crate::claim_usage::check_at_end(&manager, &slot);
                    volumes::release(&manager.context, &pod).await;
                    manager.handle_event(&slot, Event::VolumesReleased);
                });
            }
            Action::CreateSandbox { attempt } => {
                sampan_util::spawn(async move {
                    let event = match sandbox::create(&manager.context, &pod, attempt).await {
                        Some(facts) => Event::SandboxCreated(facts),
                        None => Event::SandboxFailed,
                    };
                    manager.handle_event(&slot, event);
                });
            }
            Action::StopSandbox(facts) => {
                sampan_util::spawn(async move {
                    sandbox::stop(&manager.context, &pod, &facts).await;
                    manager.handle_event(&slot, Event::SandboxStopped);
                });
            }
            Action::RemoveSandbox(id) => {
                sampan_util::spawn(async move { sandbox::remove(&manager.context, &id).await });
            }
            Action::Start { name, attempt } => {
                let cancel = CancellationToken::new();
                // Stored before the task is spawned, so that a `CancelStart` finds it even if the task has not run yet.
                slot.inner.lock().cancels.insert(name.clone(), cancel.clone());
                sampan_util::spawn(manager.start(slot, pod, name, attempt, cancel));
            }
            Action::DiscardUnstarted { name, id } => {
                sampan_util::spawn(async move {
                    let event = match stop::discard_unstarted(&manager.context, &pod, &id).await {
                        Some(record) => Event::Container { name: name.clone(), record: Box::new(record) },
                        None => Event::Discarded { name: name.clone(), id },
                    };
                    manager.handle_event(&slot, event);
                    manager.handle_event(&slot, Event::StartDone { name, result: StartOutcome::Cancelled });
                });
            }
            Action::BeginPreStop { name, id, grace } => {
                self.begin_pre_stop(&slot, &pod, &name, &id, grace);
            }
            Action::Stop { name, id, grace } => {
                sampan_util::spawn(manager.stop(slot, pod, name, id, grace));
            }
            Action::RemoveContainer { name, record } => {
                sampan_util::spawn(
                    async move { remove::container(&manager.context, &pod, &name, &record).await },
                );
            }
            Action::RemovePod => {
                sampan_util::spawn(manager.remove_pod(slot, pod));
            }
        }
    }

    /// Reserves the resources that a pod's object names now, if there is room.
    fn request_resize(self: &Arc<Self>, slot: &Arc<Slot>) {
        let pod = slot.pod();
        let refusal = {
            let mut ledger = self.context.ledger.lock();
            let refusal = admission::check_resize(&pod, &self.context.node.read(), &ledger).err();
            if refusal.is_none() {
                ledger.add(&pod);
            }
            refusal
        };
        let is_accepted = refusal.is_none();
        self.handle_event(slot, Event::ResizeDecided { wanted: shares(&pod), refusal });
        // Volumes of the downward API show the resources.
        if is_accepted {
            self.handle_event(slot, Event::ReferencesChanged);
        }
    }

    async fn set_up_volumes(self: Arc<Self>, slot: Arc<Slot>, pod: Arc<Pod>) {
        let outcome = volumes::set_up(&self.context, &pod, &slot.addresses()).await;
        // Stored before the event, which may start containers that mount them. One whose update has failed stays as it is.
        Arc::make_mut(&mut slot.inner.lock().volumes).extend(outcome.mounted);
        if !outcome.outdated.is_empty() {
            self.handle_event(&slot, Event::SubPathsChanged { containers: outcome.outdated });
        }
        let event = match outcome.errors.first() {
            None => Event::VolumesMounted { resync_at: outcome.resync_at },
            Some(error) => Event::VolumesFailed(sampan_util::error::chain(error)),
        };
        self.handle_event(&slot, event);
    }

    /// Begins a container's `preStop` hook, unless that has happened. The token is cancelled at the hook's end.
    fn begin_pre_stop(
        &self,
        slot: &Slot,
        pod: &Arc<Pod>,
        name: &str,
        id: &ContainerId,
        grace: Duration,
    ) -> CancellationToken {
        let ended = match slot.inner.lock().pre_stops.entry(id.clone()) {
            Entry::Occupied(begun) => return begun.get().clone(),
            Entry::Vacant(entry) => entry.insert(CancellationToken::new()).clone(),
        };
        let context = self.context.clone();
        let address = slot.addresses().first().copied();
        let pod = pod.clone();
        let name = name.to_owned();
        let id = id.clone();
        let at_end = ended.clone().drop_guard();
        sampan_util::spawn(ended.clone().run_until_cancelled_owned(async move {
            stop::run_pre_stop_hook(&context, (&pod, &name, &id), address, grace).await;
            drop(at_end);
        }));
        ended
    }

    async fn stop(
        self: Arc<Self>,
        slot: Arc<Slot>,
        pod: Arc<Pod>,
        name: String,
        id: ContainerId,
        grace: Duration,
    ) {
        if slot.forced_restarts().contains(&id) {
            // The power may fail between its exit and its restart.
            let manager = self.clone();
            drop(tokio::task::spawn_blocking(move || manager.record_interrupted(&[])).await);
        }
        let hook = self.begin_pre_stop(&slot, &pod, &name, &id, grace);
        let grace = stop::after_hook(hook.cancelled(), grace).await;
        let is_final = {
            let inner = slot.inner.lock();
            crate::pod::spec::is_deleted(&inner.pod) || inner.state.verdict.is_some() || inner.state.gone
        };
        if is_final {
            crate::act::workload::retire(&self.context, &pod, &id).await;
        }
        let record = stop::stop(&self.context, &pod, &id, grace).await;
        slot.end_pre_stop(&id);
        // The record goes first: after `StopDone` alone, the plan would see a running container and stop it again.
        if let Some(record) = record {
            self.handle_event(&slot, Event::Container { name: name.clone(), record: Box::new(record) });
        }
        self.handle_event(&slot, Event::StopDone { name });
    }

    async fn start(
        self: Arc<Self>,
        slot: Arc<Slot>,
        pod: Arc<Pod>,
        name: String,
        attempt: u32,
        cancel: CancellationToken,
    ) {
        let target_container = ephemeral::target(&pod, &name)
            .and_then(|target| slot.record(target, false))
            .filter(|record| record.is_running())
            .map(|record| record.id);
        let (sandbox, mounted) = {
            let inner = slot.inner.lock();
            (inner.state.sandbox.facts().cloned(), inner.volumes.clone())
        };
        let ephemeral = ephemeral::container(&pod, &name);
        let found = spec::container(&pod, &name).map(|(_, container)| container).or(ephemeral.as_ref());
        let result = match (found, &sandbox) {
            (Some(container), Some(sandbox)) => {
                let target_container = target_container.as_ref();
                let wanted = StartRequest {
                    pod: &pod,
                    container,
                    attempt,
                    sandbox,
                    volumes: &mounted,
                    target_container,
                };
                let newest = || slot.record(&name, false).map(|record| record.id);
                start::start(&self.context, wanted, &cancel, &newest).await
            }
            _ => StartOutcome::Cancelled,
        };
        slot.inner.lock().cancels.remove(&name);
        self.handle_event(&slot, Event::StartDone { name, result });
    }
}
