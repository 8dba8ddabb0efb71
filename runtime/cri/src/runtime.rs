//! The trait that container runtimes implement.

use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use async_trait::async_trait;
use futures::Stream;
use tokio::net::TcpStream;

use crate::counters::ContainerCounters;
use crate::streams::{CapturedOutput, Output, Streams};
use crate::types::{
    CommandEnd, ContainerConfig, ContainerEvent, ContainerId, ContainerResources, ContainerStats,
    ContainerStatus, SandboxConfig, SandboxId, SandboxStatus,
};

/// How many bytes of a command's output [`ContainerRuntime::exec_sync`] returns.
const MAX_EXEC_OUTPUT_BYTES: usize = 64 << 10;

/// Why a runtime could not carry out a request.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    /// The sandbox or container does not exist (any more).
    #[error("{what} not found")]
    NotFound {
        /// The kind and the ID.
        what: String,
    },
    /// The request is invalid (`CreateContainerError`):
    /// the text is for the user.
    #[error("{why}")]
    Invalid {
        /// What is wrong, for the user.
        why: String,
    },
    /// The pod's specification cannot be met (`CreateContainerConfigError`).
    #[error("{why}")]
    Config {
        /// What is wrong, for the user.
        why: String,
    },
    /// Starting failed (`RunContainerError`, `StartError`): the text is for the user.
    #[error("{why}")]
    Start {
        /// What is wrong, for the user.
        why: String,
    },
    /// The node has run out of a resource (addresses, memory maps, files).
    #[error("{why}")]
    Exhausted {
        /// What is wrong, for the user.
        why: String,
    },
    /// This runtime does not support the operation.
    #[error("{why}")]
    Unsupported {
        /// What is not supported, for the user.
        why: String,
    },
    /// The operation exceeded its time limit.
    #[error("{what} timed out")]
    TimedOut {
        /// The operation.
        what: String,
    },
    /// Input or output failed.
    #[error("{operation}")]
    Io {
        /// The operation.
        operation: String,
        /// Why it failed.
        #[source]
        source: std::io::Error,
    },
}

/// Events of containers. A reader that is too slow gets [`ContainerEvent::Lagged`] and must list the containers again.
pub type EventStream = Pin<Box<dyn Stream<Item = ContainerEvent> + Send>>;

/// A container runtime. All calls are idempotent where CRI's are: stopping a stopped
/// container and removing a missing one succeed.
#[async_trait]
pub trait ContainerRuntime: Send + Sync + 'static {
    /// Name and version, as in a node's `containerRuntimeVersion`: `wasmtime://52.0.1`.
    fn version(&self) -> String;

    /// Creates a pod's sandbox with its log directory and address.
    async fn run_sandbox(&self, config: SandboxConfig) -> Result<SandboxId, RuntimeError>;

    /// Ends all containers of the sandbox immediately and releases its network.
    async fn stop_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError>;

    /// Removes a stopped sandbox and its records.
    async fn remove_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError>;

    /// All sandboxes, including those of an earlier run of the node (as not ready).
    async fn list_sandboxes(&self) -> Result<Vec<SandboxStatus>, RuntimeError>;

    /// Creates a container; its image must be on the node.
    async fn create_container(
        &self,
        sandbox: &SandboxId,
        config: ContainerConfig,
    ) -> Result<ContainerId, RuntimeError>;

    /// Starts a created container. Returns when it runs (an HTTP handler: when it listens).
    async fn start_container(&self, id: &ContainerId) -> Result<(), RuntimeError>;

    /// Asks a container to end (the equivalent of SIGTERM: its standard input ends, listeners close and
    /// drain, the shutdown pollable becomes ready), and kills it after `grace`. Returns when it has ended.
    async fn stop_container(&self, id: &ContainerId, grace: Duration) -> Result<(), RuntimeError>;

    /// Removes an ended container and its record; its log stays until the sandbox is removed.
    async fn remove_container(&self, id: &ContainerId) -> Result<(), RuntimeError>;

    /// One container.
    async fn container_status(&self, id: &ContainerId) -> Result<ContainerStatus, RuntimeError>;

    /// All containers, or those of one sandbox. Containers that ran when an earlier run of the
    /// node ended without stopping them are listed as exited with code 255, reason `Unknown`.
    async fn list_containers(
        &self,
        sandbox: Option<&SandboxId>,
    ) -> Result<Vec<ContainerStatus>, RuntimeError>;

    /// Runs a command inside a running container: with its files, environment, address and limits. Returns
    /// the exit code when the command has ended and the client has read all its output. The command continues after
    /// the end of its input. Dropping the future ends the command.
    ///
    /// A missing program is [`RuntimeError::Start`]; a runtime that cannot run commands inside
    /// containers returns [`RuntimeError::Unsupported`].
    async fn exec(
        &self,
        id: &ContainerId,
        command: Vec<String>,
        streams: Streams,
    ) -> Result<i32, RuntimeError>;

    /// Attaches to the program of a running container: to its output from now on, and to its input if the container
    /// has one. Returns when the container has ended and the client has read all output. Dropping the future
    /// does not affect the container, except that it ends the input of a container with `stdinOnce`.
    async fn attach(&self, id: &ContainerId, streams: Streams) -> Result<(), RuntimeError>;

    /// [`ContainerRuntime::exec`] without input and with a time limit: then the command is ended, and the result is
    /// [`RuntimeError::TimedOut`].
    async fn exec_sync(
        &self,
        id: &ContainerId,
        command: Vec<String>,
        limit: Duration,
    ) -> Result<CommandEnd, RuntimeError> {
        let (captured, what) = (CapturedOutput::new(MAX_EXEC_OUTPUT_BYTES), command.join(" "));
        let output = || Some(Box::new(captured.clone()) as Output);
        let streams = Streams { stdout: output(), stderr: output(), ..Streams::default() };
        match tokio::time::timeout(limit, self.exec(id, command, streams)).await {
            Ok(ended) => Ok(CommandEnd { code: ended?, output: captured.take() }),
            Err(_) => Err(RuntimeError::TimedOut { what }),
        }
    }

    /// Changes a running container's limits.
    async fn update_resources(
        &self,
        id: &ContainerId,
        resources: ContainerResources,
    ) -> Result<(), RuntimeError>;

    /// Changes the limits of a sandbox's containers together, if the runtime has such limits. A limit cannot be
    /// lowered before those of the containers are.
    async fn update_sandbox_resources(
        &self,
        _id: &SandboxId,
        _resources: ContainerResources,
    ) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Checks that the runtime responds, if it is a separate program.
    async fn check(&self) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// A container's resource usage.
    async fn container_stats(&self, id: &ContainerId) -> Result<ContainerStats, RuntimeError>;

    /// A container's CPU throttling and network traffic, as far as the runtime can read them.
    async fn container_counters(&self, _id: &ContainerId) -> ContainerCounters {
        ContainerCounters::default()
    }

    /// Whether a container's program declares that it is not ready, whatever its probes find.
    /// [`ContainerEvent::Readiness`] follows a change.
    fn declares_unready(&self, _id: &ContainerId) -> bool {
        false
    }

    /// The problems that a container's program reports. [`ContainerEvent::Readiness`] follows a change.
    fn problems(&self, _id: &ContainerId) -> Vec<crate::Problem> {
        Vec::new()
    }

    /// Whether a running container would end within moments if it were asked to now. Finding out may take such a moment.
    async fn stops_promptly(&self, _id: &ContainerId) -> bool {
        false
    }

    /// Whether a container has sessions at message brokers, and so needs [`ContainerRuntime::retire_container`].
    fn has_sessions(&self, _id: &ContainerId) -> bool {
        false
    }

    /// Announces, before the request to stop, that a container's pod ends for good. Without this call, the runtime
    /// expects the container to run again.
    fn retire_container(&self, _id: &ContainerId, _succession: crate::Succession) {}

    /// Writes the lines that the runtime has buffered to the container's log file.
    /// Returns the path of another file with the whole log of an ended container, if the disk does not take the usual one.
    async fn flush_log(&self, _id: &ContainerId) -> Option<PathBuf> {
        None
    }

    /// The directory with the container's files outside its volumes, if the node can measure it.
    fn own_files(&self, _id: &ContainerId) -> Option<PathBuf> {
        None
    }

    /// The bytes and inodes of these files, if the runtime measures them itself.
    async fn own_files_usage(&self, _id: &ContainerId) -> Option<(u64, u64)> {
        None
    }

    /// The bytes and inodes of the files that were deleted in a directory, and that containers still have open, as far as
    /// the runtime knows them. Blocks.
    fn unlinked_usage(&self, _directory: &std::path::Path) -> (u64, u64) {
        (0, 0)
    }

    /// Sets, changes or removes the size of the volume in `directory`, a path without links, if the runtime sees its
    /// containers' writes. The first call must precede their creation; a change also applies to those that run.
    fn limit_volume(&self, _directory: &std::path::Path, _limit: Option<crate::VolumeLimit>) {}

    /// Makes containers' writes in `directory`, a path without links, wait until the result is dropped, if the runtime sees
    /// them. Blocks until those in progress have ended.
    fn hold_writes(&self, _directory: &std::path::Path) -> std::io::Result<Box<dyn Send>> {
        Ok(Box::new(()))
    }

    /// Freezes the containers of the pods with these UIDs whose writes the runtime does not see, until the result is dropped. The
    /// runtime limits that time. Blocks.
    fn freeze(&self, _pods: &[String]) -> Box<dyn Send> {
        Box::new(())
    }

    /// Frees the memory that containers hold only to respond sooner. Returns whether there was any.
    async fn free_spare_memory(&self) -> bool {
        false
    }

    /// The directories with stored messages whose workloads have no pod here. Deleting one discards them. Blocks.
    fn left_messages(&self) -> Vec<std::path::PathBuf> {
        Vec::new()
    }

    /// Connects to a port at the sandbox's own loopback address, if it has one;
    /// `None` if the port can only be reached at the pod's address.
    async fn connect(&self, _sandbox: &SandboxId, _port: u16) -> std::io::Result<Option<TcpStream>> {
        Ok(None)
    }

    /// Whether a sandbox's containers continue to run when the node's program ends, so that its next run finds them.
    fn runs_on(&self, _sandbox: &SandboxId) -> bool {
        false
    }

    /// The events of containers from now on.
    fn events(&self) -> EventStream;
}
