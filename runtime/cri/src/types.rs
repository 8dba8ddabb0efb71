//! The types of the interface: sandboxes, containers, their configuration and state.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::linux::{LinuxContainer, LinuxSandbox};
use crate::workload::Owner;

/// A sandbox's ID, chosen by the runtime; unique over the life of the node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SandboxId(pub String);

/// A container's ID, unique over the life of the node; with the runtime's scheme (`containerd://…`) unless
/// the WebAssembly runtime has the container.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ContainerId(pub String);

/// The pod of a sandbox.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PodRef {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The pod's UID.
    pub uid: String,
}

/// The configuration of a sandbox.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SandboxConfig {
    /// The pod.
    pub pod: PodRef,
    /// How many sandboxes the pod had before.
    pub attempt: u32,
    /// The pod's host name.
    pub hostname: String,
    /// The pod's addresses, first the primary one (allocated by the kubelet's network; the
    /// node's own for host-network pods).
    pub addresses: Vec<IpAddr>,
    /// Whether the pod shares the node's network (binds are not rewritten to the pod's address).
    pub host_network: bool,
    /// Directory for the pod's container logs.
    pub log_directory: PathBuf,
    /// `/etc/hosts` entries beyond the pod's own (`hostAliases`): address and names.
    pub host_aliases: Vec<(IpAddr, Vec<String>)>,
    /// The DNS settings for names that are not the pod's own.
    #[serde(default)]
    pub dns: DnsConfig,
    /// Settings that only Linux containers have.
    #[serde(default)]
    pub linux: LinuxSandbox,
}

/// The content of a pod's `/etc/resolv.conf`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsConfig {
    /// The name servers in order; empty: the machine's resolvers.
    pub servers: Vec<IpAddr>,
    /// The search domains for short names.
    pub searches: Vec<String>,
    /// Options as in `resolv.conf(5)`: `ndots:5`.
    pub options: Vec<String>,
}

/// The state of a sandbox.
#[derive(Clone, Debug, PartialEq)]
pub struct SandboxStatus {
    /// Its ID.
    pub id: SandboxId,
    /// Its pod.
    pub pod: PodRef,
    /// See [`SandboxConfig::attempt`].
    pub attempt: u32,
    /// Whether containers can run in it.
    pub ready: bool,
    /// When it was created.
    pub created_at: SystemTime,
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
}

/// A path of the host that is mounted in a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// Absolute path in the container.
    pub container_path: String,
    /// Absolute path on the node: a directory or a single file.
    pub host_path: PathBuf,
    /// Whether writes are refused.
    pub read_only: bool,
}

/// A pod's writable volumes that are in memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryVolumes {
    /// Their directories on the node, all in one file system.
    pub directories: Vec<PathBuf>,
    /// The memory limit of the whole pod in bytes, if it has one.
    pub limit_bytes: Option<u64>,
}

/// The size of a volume that containers cannot exceed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeLimit {
    /// The name of its claim, for events.
    pub claim: String,
    /// The size in bytes.
    pub bytes: u64,
}

/// A device of the node that a container may use, because its resource limits ask for one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// The resource by which the container asked for it: `sampan.dev/serial`.
    pub resource: String,
    /// Absolute path on the node; it may be a symbolic link.
    pub host_path: PathBuf,
    /// Absolute path in the container.
    pub container_path: PathBuf,
    /// What the container may do: any of `r` (read), `w` (write) and `m` (create the device's file).
    pub permissions: String,
}

/// A container's resource limits and requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerResources {
    /// `limits.cpu` in thousandths of a core; `None`: no limit.
    pub cpu_limit_millis: Option<u64>,
    /// `requests.cpu` in thousandths of a core: the weight on busy cores.
    pub cpu_request_millis: Option<u64>,
    /// `limits.memory` in bytes; `None`: only the node's budget.
    pub memory_limit_bytes: Option<u64>,
    /// `requests.memory` in bytes: a container within it is among the last to end when the node runs out of memory.
    #[serde(default)]
    pub memory_request_bytes: Option<u64>,
}

/// A port in the container's specification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerPort {
    /// The port's name, if any.
    pub name: Option<String>,
    /// The port in the pod.
    pub container_port: u16,
    /// The node's port that forwards to it, if any.
    pub host_port: Option<u16>,
    /// The node's address for that port; `None`: all of them.
    #[serde(default)]
    pub host_ip: Option<IpAddr>,
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
}

/// The configuration of a container.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ContainerConfig {
    /// Its name in the pod.
    pub name: String,
    /// How many containers of this name the pod had before (the restart count).
    pub attempt: u32,
    /// The image's ID, from [`crate::ImageInfo::id`].
    pub image_id: String,
    /// The image's name in the pod's specification.
    pub image: String,
    /// `command` with `$(VAR)` expanded; empty: the image's entrypoint (argument 0 is the module's name).
    pub command: Vec<String>,
    /// `args` with `$(VAR)` expanded; empty with an empty `command`: the image's own.
    pub args: Vec<String>,
    /// Environment variables; of several entries with the same name the last is valid. The image's variables come before.
    pub env: Vec<(String, String)>,
    /// The names among these that only link to a Service. A program that cannot take them all goes without the first ones.
    #[serde(default)]
    pub service_links: Vec<String>,
    /// Working directory; `None`: the image's, else `/`.
    pub working_dir: Option<String>,
    /// Its mounts.
    pub mounts: Vec<Mount>,
    /// The paths in the container of those mounts whose files the node has not created: paths of the host, and
    /// PersistentVolumes that it has not provisioned.
    #[serde(default)]
    pub host_mounts: Vec<String>,
    /// The host paths among the mounts that are a `subPath` of a volume which containers write. They had no links when they were
    /// checked, so a link in one may lead out of its volume.
    #[serde(default)]
    pub sub_paths: Vec<PathBuf>,
    /// The paths in the container of those mounts that are meant to outlast its pod: claims and paths of the host.
    #[serde(default)]
    pub persistent_mounts: Vec<String>,
    /// The volumes on the host that hold its work. After it has exited with 0, it counts as running until they are synced,
    /// and ends with [`SYNC_FAILED`] if they cannot be. No power cut may leave it succeeded without what it wrote to them.
    #[serde(default)]
    pub synced_volumes: Vec<PathBuf>,
    /// Its pod's volumes in memory, if it can write to one of them.
    #[serde(default)]
    pub memory_volumes: Option<MemoryVolumes>,
    /// The devices that are assigned to it.
    #[serde(default)]
    pub devices: Vec<Device>,
    /// Its resource limits and requests.
    pub resources: ContainerResources,
    /// Its pod's priority.
    #[serde(default)]
    pub priority: i32,
    /// Its ports.
    pub ports: Vec<ContainerPort>,
    /// Whether standard input stays open for attached clients; otherwise it is empty.
    pub stdin: bool,
    /// Whether standard input ends with the first attached client.
    #[serde(default)]
    pub stdin_once: bool,
    /// Whether the program has a terminal.
    #[serde(default)]
    pub tty: bool,
    /// Whether its root directory is read-only (`readOnlyRootFilesystem`).
    pub read_only_root: bool,
    /// The log file, relative to the sandbox's log directory: `<container>/<attempt>.log`, CRI log format.
    pub log_path: PathBuf,
    /// Whether its pod ends when its work is done, as that of a Job does.
    #[serde(default)]
    pub runs_to_completion: bool,
    /// Whether a pod of the node mounts the directory of all pods' logs, as a collector does.
    #[serde(default)]
    pub is_log_collected: bool,
    /// A directory in memory that has its termination message, and goes with it. The runtime may add small files, and must
    /// limit the size of each that the container can write.
    #[serde(default)]
    pub small_files: Option<PathBuf>,
    /// The pod's annotations under `sampan.dev/`, for settings that have no field.
    pub annotations: BTreeMap<String, String>,
    /// Its pod's controller.
    #[serde(default)]
    pub owner: Option<Owner>,
    /// Settings that only Linux containers have.
    #[serde(default)]
    pub linux: LinuxContainer,
}

/// The state of a container.
#[derive(Clone, Debug, PartialEq)]
pub enum ContainerState {
    /// Created, not started.
    Created,
    /// Running.
    Running {
        /// When it was started.
        started_at: SystemTime,
    },
    /// Ended.
    Exited(ContainerExit),
}

/// The exit code of a container that exited with 0, but whose volumes were not synced: `EX_IOERR` of `sysexits.h`.
pub const SYNC_FAILED: i32 = 74;
/// The message of such a container if its grace period ended during the sync.
pub const SYNC_ABANDONED: &str = "the container was stopped before its volumes were synced";

/// How a container ended.
#[derive(Clone, Debug, PartialEq)]
pub struct ContainerExit {
    /// The exit code; 137 for killed and out of memory, 143 for ended by the stop request, 134 for a
    /// trap, 139 for a stack overflow, [`SYNC_FAILED`], 255 if unknown.
    pub code: i32,
    /// `Completed`, `Error`, `OOMKilled`, `StartError` or `Unknown`.
    pub reason: String,
    /// For the user: the trap's message, or why it could not run. Often empty.
    pub message: String,
    /// When it started; `None` if it never ran.
    pub started_at: Option<SystemTime>,
    /// When it ended.
    pub finished_at: SystemTime,
}

/// The result of a command that ran inside a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandEnd {
    /// Its exit code.
    pub code: i32,
    /// Its standard output and error together; at most the first 64 KiB.
    pub output: Vec<u8>,
}

/// A container's status in the runtime.
#[derive(Clone, Debug, PartialEq)]
pub struct ContainerStatus {
    /// Its ID.
    pub id: ContainerId,
    /// Its sandbox.
    pub sandbox: SandboxId,
    /// Its pod.
    pub pod: PodRef,
    /// Its name in the pod.
    pub name: String,
    /// See [`ContainerConfig::attempt`].
    pub attempt: u32,
    /// The image's name in the pod's specification.
    pub image: String,
    /// The image's ID.
    pub image_id: String,
    /// When it was created.
    pub created_at: SystemTime,
    /// Its state.
    pub state: ContainerState,
    /// Its log file on the node; it may not exist before the first line.
    pub log_path: PathBuf,
}

/// A container's resource usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ContainerStats {
    /// CPU time, in nanoseconds, since it started.
    pub cpu_nanos: u64,
    /// Memory in use now, in bytes.
    pub memory_bytes: u64,
    /// The maximum memory in use so far, in bytes.
    pub memory_peak_bytes: u64,
    /// Bytes of its log files on disk.
    pub log_bytes: u64,
    /// How many HTTP requests the container has received since it started, without probes; `None` if its runtime does
    /// not count them.
    pub requests: Option<u64>,
}

/// An event of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContainerEvent {
    /// It was started.
    Started {
        /// Its pod.
        pod: PodRef,
        /// The container.
        container: ContainerId,
    },
    /// It ended.
    Exited {
        /// Its pod.
        pod: PodRef,
        /// The container.
        container: ContainerId,
    },
    /// Its program declared itself ready or not ready, or its problems have changed.
    Readiness {
        /// Its pod.
        pod: PodRef,
    },
    /// It was refused a resource of the node; the user should get an event.
    Warning {
        /// Its pod.
        pod: PodRef,
        /// Its name in the pod.
        container: String,
        /// The event's reason.
        reason: &'static str,
        /// The event's message.
        message: String,
    },
    /// Something has happened that concerns no pod of the node any more; the node should get an event.
    NodeWarning {
        /// The event's reason.
        reason: &'static str,
        /// The event's message.
        message: String,
    },
    /// The runtime responds again; a start that has failed meanwhile may succeed now.
    Recovered,
    /// Some events were lost: list again.
    Lagged,
}

/// The extension of an HTTP request that a probe passes to a handler in this process. No client can set it.
#[derive(Clone, Copy, Debug)]
pub struct ProbeRequest;

/// Marks the response of an HTTP handler in this process that had no room for the request. It is the runtime's, and says
/// nothing about the guest's health.
#[derive(Clone, Copy, Debug)]
pub struct HandlerBusy;
