//! The interface between the kubelet and container runtimes.
//!
//! It follows Kubernetes' Container Runtime Interface (CRI v1): pod sandboxes contain
//! containers; the kubelet drives both and observes them by listing and by events. One
//! implementation runs WebAssembly in process; another uses a CRI socket. This
//! crate does no I/O.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod counters;
mod eviction;
mod hosts;
mod image;
mod linux;
mod problem;
mod runtime;
mod streams;
pub mod testing;
mod types;
mod workload;

pub use counters::{ContainerCounters, CpuThrottling, NetworkCounters, Traffic};
pub use eviction::eviction_rank;
pub use hosts::hosts_file;
pub use image::{
    ImageError, ImageInfo, ImageLoader, ImageService, ImageVolumes, Progress, PullCredentials, WriteArchive,
};
pub use linux::{
    HugePages, LinuxContainer, LinuxSandbox, PodCgroup, Profile, Propagation, QosClass, RecursiveReadOnly,
    SelinuxLabel,
};
pub use problem::{Problem, ProblemCause};
pub use runtime::{ContainerRuntime, EventStream, RuntimeError};
pub use streams::{CapturedOutput, Input, Output, Streams, TerminalSizes};
pub use types::*;
pub use workload::{Owner, Succession};
