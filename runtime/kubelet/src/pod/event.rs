//! The events of a pod on its node, and how each changes the pod's [`PodState`].

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ResourceRequirements;
use sampan_cri::ContainerId;

use super::backoff::later;
use super::resize::{Refusal, ResourcesByContainer};
use super::state::{
    Failure, FailureKind, Op, PodState, Record, Removal, Sandbox, SandboxInfo, Verdict, VolumeStage,
};

/// The first pause after a failure to set up volumes; it doubles.
const MOUNT_DELAY: Duration = Duration::from_millis(500);
/// The longest pause between tries to set up volumes.
const MOUNT_DELAY_MAX: Duration = Duration::from_secs(122);
/// The same for an update. The pod's other volumes may have a token, which lasts two minutes beyond its renewal at least.
const RESYNC_DELAY_MAX: Duration = Duration::from_secs(100);
/// The pause after a failure that is not about an image.
const RETRY: Duration = Duration::from_secs(10);

/// The result of starting a container.
#[derive(Clone, Debug, PartialEq)]
pub enum StartOutcome {
    /// The container was started; the record says whether it still runs.
    Succeeded(Box<Record>),
    /// The start failed.
    Failed {
        /// What kind of failure.
        kind: FailureKind,
        /// The message for the user.
        message: String,
        /// The container's record, if the runtime created it.
        record: Option<Box<Record>>,
    },
    /// The record of runs ends the pod.
    Refused(Verdict),
    /// The start was cancelled.
    Cancelled,
}

/// An event of a pod.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// The pod's object was added or changed.
    Changed,
    /// The pod's object was deleted from the API.
    Gone,
    /// The node shuts down; its pods may take until `deadline` to end.
    Halt {
        /// When containers that still run are killed.
        deadline: Timestamp,
    },
    /// A point in time has come for which a check was planned.
    Tick,
    /// The kubelet has failed the pod.
    Verdict(Verdict),
    /// A config map or secret that the pod's volumes or containers refer to has changed.
    ReferencesChanged,
    /// The container runtime responds again.
    RuntimeRecovered,
    /// The volumes are set up or updated.
    VolumesMounted {
        /// When the first token in them expires and they must be updated.
        resync_at: Option<Timestamp>,
    },
    /// Parts of volumes that are mounted with `subPath` have changed; containers still see the old files.
    SubPathsChanged {
        /// The containers' names.
        containers: BTreeSet<String>,
    },
    /// The volumes could not be set up, for this reason.
    VolumesFailed(String),
    /// The volumes were removed.
    VolumesReleased,
    /// The sandbox was created.
    SandboxCreated(SandboxInfo),
    /// The sandbox could not be created.
    SandboxFailed,
    /// The sandbox was stopped.
    SandboxStopped,
    /// The start of a container has ended, successfully or not.
    StartDone {
        /// The container's name.
        name: String,
        /// The result.
        result: StartOutcome,
    },
    /// The stop of a container has ended.
    StopDone {
        /// The container's name.
        name: String,
    },
    /// The runtime reports a change of a container.
    Container {
        /// Its name.
        name: String,
        /// Its new record.
        record: Box<Record>,
    },
    /// A container that had never started was removed.
    Discarded {
        /// The container's name.
        name: String,
        /// The container's ID.
        id: ContainerId,
    },
    /// The answer to [`super::Action::RequestResize`].
    ResizeDecided {
        /// The resources that were asked for.
        wanted: ResourcesByContainer,
        /// Why the node has no room; `None`: the resources are reserved.
        refusal: Option<Refusal>,
    },
    /// The resources of a running container were changed.
    Resized {
        /// The container's name.
        name: String,
        /// The container's ID.
        id: ContainerId,
        /// The new resources.
        resources: Box<ResourceRequirements>,
        /// Why the container keeps its old resources, if it does.
        error: Option<String>,
    },
    /// Everything of the pod was removed from the node.
    Removed,
}

impl PodState {
    /// Changes the state as an event says.
    pub fn apply(&mut self, event: Event, now: Timestamp) {
        match event {
            Event::Changed | Event::Tick => {}
            Event::Gone => self.gone = true,
            Event::Halt { deadline } => self.halting = Some(deadline),
            Event::Verdict(verdict) => {
                if !self.completed {
                    self.verdict.get_or_insert(verdict);
                }
            }
            Event::ReferencesChanged => self.references_changed(now),
            Event::RuntimeRecovered => self.runtime_recovered(now),
            Event::VolumesMounted { resync_at } => {
                self.volumes.stage = VolumeStage::Mounted;
                self.volumes.delay = Duration::ZERO;
                self.volumes.failure = String::new();
                self.volumes.resync_at = resync_at;
            }
            Event::SubPathsChanged { containers } => {
                for name in containers {
                    self.container_mut(&name).outdated = Some(now);
                }
            }
            Event::VolumesFailed(why) => self.volumes_failed(why, now),
            Event::VolumesReleased => self.volumes.stage = VolumeStage::Released,
            Event::SandboxCreated(facts) => {
                self.sandboxes_made = self.sandboxes_made.max(facts.attempt.saturating_add(1));
                self.sandbox = Sandbox::Ready(facts);
                self.initialized = false;
            }
            Event::SandboxFailed => self.sandbox = Sandbox::Failed { retry_at: later(now, RETRY) },
            Event::SandboxStopped => {
                if let Some(facts) = self.sandbox.facts().cloned() {
                    self.sandbox = Sandbox::Stopped(facts);
                }
            }
            Event::StartDone { name, result } => self.start_done(&name, result, now),
            Event::StopDone { name } => {
                let history = self.container_mut(&name);
                if matches!(history.op, Some(Op::Stopping { .. })) {
                    history.op = None;
                }
            }
            Event::Container { name, record } => self.container_mut(&name).put(*record),
            Event::Discarded { name, id } => {
                self.container_mut(&name).records.retain(|record| record.id != id)
            }
            Event::ResizeDecided { wanted, refusal } => self.allocation.record_decision(wanted, refusal, now),
            Event::Resized { name, id, resources, error } => {
                let history = self.container_mut(&name);
                if history.newest().is_some_and(|record| record.id == id) {
                    history.share.record_result(*resources, error, now);
                }
            }
            Event::Removed => self.removal = Removal::Done,
        }
    }

    fn references_changed(&mut self, now: Timestamp) {
        self.volumes.stale = true;
        if let VolumeStage::Failed { .. } = self.volumes.stage {
            self.volumes.stage = VolumeStage::Failed { retry_at: now };
        }
        for history in self.containers.values_mut() {
            if let Some(failure) = &mut history.failure
                && failure.kind == FailureKind::Config
            {
                failure.retry_at = now;
            }
        }
    }

    /// Without its runtime, a node finds none of its Linux images and fails to pull them. The back-off of those pulls
    /// would keep the pods down for up to five more minutes.
    fn runtime_recovered(&mut self, now: Timestamp) {
        for history in self.containers.values_mut() {
            history.pull = Default::default();
            if let Some(failure) = &mut history.failure {
                failure.retry_at = now;
            }
        }
    }

    fn volumes_failed(&mut self, why: String, now: Timestamp) {
        let volumes = &mut self.volumes;
        volumes.failure = why;
        volumes.delay = if volumes.delay.is_zero() {
            MOUNT_DELAY
        } else {
            sampan_util::backoff::doubled(volumes.delay, MOUNT_DELAY_MAX)
        };
        let retry_at = later(now, volumes.delay);
        // Mounted volumes stay usable if an update fails.
        if volumes.stage == VolumeStage::Syncing {
            volumes.stage = VolumeStage::Mounted;
            volumes.resync_at = Some(later(now, volumes.delay.min(RESYNC_DELAY_MAX)));
        } else {
            volumes.stage = VolumeStage::Failed { retry_at };
        }
    }

    fn start_done(&mut self, name: &str, result: StartOutcome, now: Timestamp) {
        let history = self.container_mut(name);
        history.op = None;
        match result {
            StartOutcome::Cancelled => {}
            StartOutcome::Refused(verdict) => {
                self.verdict.get_or_insert(verdict);
            }
            StartOutcome::Succeeded(record) => {
                history.failure = None;
                history.pull = Default::default();
                history.put(*record);
            }
            StartOutcome::Failed { kind, message, record } => {
                let retry_at = match kind {
                    FailureKind::Pull => {
                        history.pull.advance(now, now);
                        later(now, history.pull.delay().unwrap_or(RETRY))
                    }
                    // The container was created and has ended, so its restarts have the delays of any crashing container.
                    FailureKind::Run | FailureKind::PostStart if record.is_some() => now,
                    _ => later(now, RETRY),
                };
                history.failure = Some(Failure { kind, message, at: now, retry_at, reported: false });
                if let Some(record) = record {
                    history.put(*record);
                }
            }
        }
    }
}
