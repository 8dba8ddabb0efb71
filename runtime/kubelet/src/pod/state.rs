//! The node's state of a pod beyond its object: sandbox, containers, volumes, and the progress of
//! its end. Plain data; only [`super::event`] and [`super::plan`] change it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use sampan_cri::{ContainerId, SandboxId};

use super::backoff::Backoff;
use super::health::Health;
use super::problems::Problems;
use super::resize::{Allocation, AppliedResources};

/// How a container ended.
#[derive(Clone, Debug, PartialEq)]
pub struct Exit {
    /// Exit code.
    pub code: i32,
    /// `Completed`, `Error`, `OOMKilled`, …
    pub reason: String,
    /// The container's termination message, else the runtime's message.
    pub message: String,
    /// When it started, if it did.
    pub started_at: Option<Timestamp>,
    /// When it ended.
    pub finished_at: Timestamp,
}

/// A container's stage of life.
#[derive(Clone, Debug, PartialEq)]
pub enum Stage {
    /// Created, not started.
    Created,
    /// Running.
    Running {
        /// When it started.
        started_at: Timestamp,
    },
    /// Ended.
    Exited(Exit),
}

/// A container that the runtime has or had.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// Its ID in the runtime.
    pub id: ContainerId,
    /// Its sandbox.
    pub sandbox: SandboxId,
    /// How many containers of this name the pod had before.
    pub attempt: u32,
    /// The image's name in the pod's specification.
    pub image: String,
    /// The image's ID.
    pub image_id: String,
    /// Its log file.
    pub log_path: PathBuf,
    /// Its stage.
    pub stage: Stage,
    /// Whether it ended only because the node was stopped.
    pub interrupted: bool,
    /// Whether the kubelet stopped it for a restart (a probe failed, or it gets another image or other resources): it is
    /// restarted whatever its exit code.
    pub unhealthy: bool,
}

impl Record {
    /// How it ended, if it has ended.
    pub fn exit(&self) -> Option<&Exit> {
        match &self.stage {
            Stage::Exited(exit) => Some(exit),
            _ => None,
        }
    }

    /// Whether it has exited with 0. Many programs do so when they are asked to stop, so that does not count if the node's
    /// shutdown has ended it.
    pub fn has_succeeded(&self) -> bool {
        !self.interrupted && self.exit().is_some_and(|exit| exit.code == 0)
    }

    /// Whether it is running.
    pub fn is_running(&self) -> bool {
        matches!(self.stage, Stage::Running { .. })
    }
}

/// The action on a container that is in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// It is being started.
    Starting {
        /// Whether the start was cancelled.
        cancelled: bool,
    },
    /// It is being stopped.
    Stopping {
        /// When it is killed.
        deadline: Timestamp,
    },
}

/// Why a container could not be started; [`FailureKind::reason`] is Kubernetes' word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The image could not be pulled.
    Pull,
    /// The image is missing, and the pull policy is `Never`.
    NeverPull,
    /// The image's name is invalid.
    ImageName,
    /// The image on the node could not be inspected.
    ImageInspect,
    /// This node has no runtime for the image.
    NotSupported,
    /// Something that the container refers to is missing.
    Config,
    /// The runtime could not create the container.
    Create,
    /// The runtime could not start the container.
    Run,
    /// The container was stopped because its `postStart` hook failed.
    PostStart,
}

impl FailureKind {
    /// The waiting reason.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Pull => "ErrImagePull",
            Self::NeverPull => "ErrImageNeverPull",
            Self::ImageName => "InvalidImageName",
            Self::ImageInspect => "ImageInspectError",
            Self::NotSupported => sampan_api::images::NOT_SUPPORTED,
            Self::Config => "CreateContainerConfigError",
            Self::Create => "CreateContainerError",
            Self::Run => "RunContainerError",
            Self::PostStart => "PostStartHookError",
        }
    }
}

/// Why the last try to start a container failed.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    /// The kind of failure.
    pub kind: FailureKind,
    /// The message for the user.
    pub message: String,
    /// When it happened.
    pub at: Timestamp,
    /// When to try again.
    pub retry_at: Timestamp,
    /// Whether an event about the pause before the next try was recorded.
    pub reported: bool,
}

/// The containers of one name in a pod, and what the kubelet does with them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ContainerHistory {
    /// Containers that the runtime has, oldest first.
    pub records: Vec<Record>,
    /// The action in progress.
    pub op: Option<Op>,
    /// Why the last try to start failed.
    pub failure: Option<Failure>,
    /// The image of the last try to start.
    pub tried_image: Option<String>,
    /// Whether its `preStop` hook has begun ahead of its stop.
    pub pre_stop_begun: bool,
    /// The back-off between restarts.
    pub crash: Backoff,
    /// The back-off between image pulls.
    pub pull: Backoff,
    /// The record for whose end `crash` has been advanced.
    pub crash_counted: Option<ContainerId>,
    /// The record about whose back-off an event was recorded.
    pub reported: Option<ContainerId>,
    /// The attempt to begin with, if the runtime lost its earlier containers.
    pub first_attempt: u32,
    /// The state of the running container's probes, if it has any.
    pub health: Option<Box<Health>>,
    /// Whether the running container's program declares that it is not ready.
    pub declares_unready: bool,
    /// What the newest container's program says is wrong.
    pub problems: Problems,
    /// The running container's resources.
    pub share: AppliedResources,
    /// When it was last noticed that `subPath` mounts of the running container have changed since it started.
    pub outdated: Option<Timestamp>,
    /// The attempt of the last container that was ready.
    pub last_ready_attempt: Option<u32>,
}

impl ContainerHistory {
    /// The newest container.
    pub fn newest(&self) -> Option<&Record> {
        self.records.last()
    }

    /// The container before the newest.
    pub fn previous(&self) -> Option<&Record> {
        self.records.len().checked_sub(2).and_then(|index| self.records.get(index))
    }

    /// Whether no container of this name is running, starting or stopping.
    pub fn is_idle(&self) -> bool {
        self.op.is_none() && self.newest().is_none_or(|record| record.exit().is_some())
    }

    /// Whether the running container has started, according to its startup probe if it has one.
    pub fn is_started(&self) -> bool {
        self.newest().is_some_and(Record::is_running)
            && self.health.as_ref().is_none_or(|health| health.is_started())
    }

    /// Whether the running container receives requests.
    pub fn is_ready(&self) -> bool {
        self.newest().is_some_and(Record::is_running)
            && !self.declares_unready
            && self.health.as_ref().is_none_or(|health| health.is_ready())
    }

    /// Adds or replaces a record, keeping the order of attempts.
    pub fn put(&mut self, record: Record) {
        if let Some(known) = self.records.iter_mut().find(|known| known.id == record.id) {
            // A late report of an earlier stage does not undo an end.
            if known.exit().is_none() {
                *known = Record {
                    interrupted: known.interrupted || record.interrupted,
                    unhealthy: known.unhealthy || record.unhealthy,
                    ..record
                };
            }
            return;
        }
        let at = self.records.partition_point(|known| known.attempt <= record.attempt);
        self.records.insert(at, record);
    }
}

/// A sandbox that was created.
#[derive(Clone, Debug, PartialEq)]
pub struct SandboxInfo {
    /// Its ID.
    pub id: SandboxId,
    /// How many sandboxes the pod had before.
    pub attempt: u32,
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
}

/// The pod's sandbox.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Sandbox {
    /// There is none.
    #[default]
    Absent,
    /// It is being created.
    Creating,
    /// It could not be created.
    Failed {
        /// When to try again.
        retry_at: Timestamp,
    },
    /// Containers can run in it.
    Ready(SandboxInfo),
    /// It is being stopped.
    Stopping(SandboxInfo),
    /// It was stopped.
    Stopped(SandboxInfo),
}

impl Sandbox {
    /// The facts of a sandbox that exists, whether or not it still works.
    pub fn facts(&self) -> Option<&SandboxInfo> {
        match self {
            Self::Ready(facts) | Self::Stopping(facts) | Self::Stopped(facts) => Some(facts),
            _ => None,
        }
    }
}

/// The stage of a pod's volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum VolumeStage {
    /// Not set up.
    #[default]
    Pending,
    /// Being set up.
    Mounting,
    /// Setting up failed.
    Failed {
        /// When to try again.
        retry_at: Timestamp,
    },
    /// Set up.
    Mounted,
    /// Being updated.
    Syncing,
    /// Being removed.
    Releasing,
    /// Removed.
    Released,
}

/// The pod's volumes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Volumes {
    /// Their stage.
    pub stage: VolumeStage,
    /// The pause before the next try to set them up.
    pub delay: Duration,
    /// Why the last try has failed; empty if it has not.
    pub failure: String,
    /// Whether a config map or secret in them has changed.
    pub stale: bool,
    /// When the first token in them expires.
    pub resync_at: Option<Timestamp>,
}

/// The kubelet's decision that a pod has failed, or that its run has succeeded without it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// One CamelCase word, for `status.reason`.
    pub reason: String,
    /// The message, for `status.message`.
    pub message: String,
    /// Whether the pod never ran: its status has no containers.
    pub rejected: bool,
    /// The time limit for its end, if that is shorter than its own grace period.
    pub grace: Option<Duration>,
}

impl Verdict {
    /// Kubernetes' reason for a pod that the node evicts, or rejects under pressure.
    pub const EVICTED: &str = "Evicted";
}

/// The end of a pod that is ending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ending {
    /// The grace period.
    pub grace: Duration,
    /// When containers that still run are killed.
    pub deadline: Timestamp,
}

/// Whether a deleted pod is in the endpoints of services, as far as the node knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EndpointState {
    /// It is not, or only as an endpoint that receives no requests.
    #[default]
    Absent,
    /// It is a ready endpoint: it receives new connections.
    Ready,
    /// It is a terminating endpoint.
    Terminating,
}

/// The stage of a deleted pod's last requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Drain {
    /// Not checked yet.
    #[default]
    Unknown,
    /// It serves until it has left the endpoints.
    Listed {
        /// The end of that wait.
        until: Timestamp,
    },
    /// It has left the endpoints; until this time clients may still send it requests.
    Leaving {
        /// When the containers may stop.
        until: Timestamp,
    },
    /// It receives no new requests.
    Done,
}

/// The stage of removing what the node stores for the pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Removal {
    /// Not begun.
    #[default]
    None,
    /// In progress.
    Busy,
    /// Nothing of the pod is left on the node.
    Done,
    /// The API server was asked to delete the object.
    Reported,
}

/// The node's state of a pod.
#[derive(Clone, Debug, PartialEq)]
pub struct PodState {
    /// The [`sampan_clock::Reading::offset`] to which the deadlines in this state belong.
    pub clock_offset: SignedDuration,
    /// The time from which `activeDeadlineSeconds` counts: the pod's start, moved by the jumps of the clock.
    pub active_since: Timestamp,
    /// When the node first saw the pod.
    pub started_at: Timestamp,
    /// Its sandbox.
    pub sandbox: Sandbox,
    /// Sandboxes of earlier runs of the node that still have containers.
    pub former_sandboxes: Vec<SandboxId>,
    /// How many sandboxes the pod has had.
    pub sandboxes_made: u32,
    /// Containers by name.
    pub containers: BTreeMap<String, ContainerHistory>,
    /// Volumes.
    pub volumes: Volumes,
    /// The resources that the node has allocated to its containers.
    pub allocation: Allocation,
    /// Whether its init containers have completed.
    pub initialized: bool,
    /// Whether all its containers have completed.
    pub completed: bool,
    /// Set if the kubelet has failed the pod.
    pub verdict: Option<Verdict>,
    /// Set while it is ending.
    pub ending: Option<Ending>,
    /// Whether services have it as an endpoint while it ends.
    pub endpoint_state: EndpointState,
    /// The stage of its last requests.
    pub drain: Drain,
    /// Whether its object was deleted from the API.
    pub gone: bool,
    /// Set if the node is shutting down: when the pod's containers are killed.
    pub halting: Option<Timestamp>,
    /// Whether the API server has its final status.
    pub settled: bool,
    /// The stage of its removal.
    pub removal: Removal,
    /// The result of the last attempt to pull the images of its successor.
    pub next_images: Option<NextImagesResult>,
}

/// The result of an attempt to pull the images of a pod's successor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NextImagesResult {
    /// The revision that the request has named.
    pub revision: String,
    /// Why an image is missing; `None`: the node has all.
    pub error: Option<String>,
}

impl PodState {
    /// The state of a pod that is new to the node.
    pub fn new(started_at: Timestamp) -> Self {
        Self {
            clock_offset: SignedDuration::ZERO,
            active_since: started_at,
            started_at,
            sandbox: Sandbox::Absent,
            former_sandboxes: Vec::new(),
            sandboxes_made: 0,
            containers: BTreeMap::new(),
            volumes: Volumes::default(),
            allocation: Allocation::default(),
            initialized: false,
            completed: false,
            verdict: None,
            ending: None,
            endpoint_state: EndpointState::Absent,
            drain: Drain::Unknown,
            gone: false,
            halting: None,
            settled: false,
            removal: Removal::None,
            next_images: None,
        }
    }

    /// The history of a container; an empty one is added if there is none.
    pub fn container_mut(&mut self, name: &str) -> &mut ContainerHistory {
        self.containers.entry(name.to_owned()).or_default()
    }

    /// The newest container of a name.
    pub fn newest(&self, name: &str) -> Option<&Record> {
        self.containers.get(name).and_then(ContainerHistory::newest)
    }

    /// The newest container of a name, if it belongs to the current sandbox.
    pub fn current(&self, name: &str) -> Option<&Record> {
        let sandbox = self.sandbox.facts()?;
        self.newest(name).filter(|record| record.sandbox == sandbox.id)
    }

    /// Whether no container is running, starting or stopping.
    pub fn is_idle(&self) -> bool {
        self.containers.values().all(ContainerHistory::is_idle)
    }

    /// Whether the pod is ending, for whatever reason.
    pub fn is_ending(&self) -> bool {
        self.ending.is_some() || self.completed || self.verdict.is_some() || self.gone
    }

    /// Checks the state's invariants; the error names the one that is violated.
    pub fn validate(&self) -> Result<(), String> {
        for (name, history) in &self.containers {
            let in_order = history.records.is_sorted_by_key(|record| record.attempt);
            if !in_order {
                return Err(format!("{name}: attempts out of order"));
            }
            let alive = history.records.iter().filter(|record| record.exit().is_none()).count();
            if alive > 1 {
                return Err(format!("{name}: {alive} containers at once"));
            }
        }
        if self.removal != Removal::None && !self.is_idle() {
            return Err("removed while something runs".into());
        }
        Ok(())
    }
}
