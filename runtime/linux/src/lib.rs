//! Linux containers, run by the machine's container runtime: containerd, CRI-O or any other that implements
//! version 1 of the Container Runtime Interface.
//!
//! [`LinuxRuntime`] and [`LinuxImages`] implement the kubelet's interfaces with that runtime's socket; [`CompositeRuntime`] and
//! [`CompositeImages`] combine them with the WebAssembly runtime, so that each container runs where its image fits. The
//! runtime is a separate program: every call has a time limit, it may be stopped for a while, and pods of other users
//! are ignored: only containers with this node's label are touched.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

mod calls;
mod cgroups;
mod client;
mod composite;
mod composite_images;
mod convert;
mod counters;
mod events;
mod exec;
mod features;
mod find;
mod freezer;
mod host_ports;
mod hosts;
mod images;
mod inside;
mod load;
mod logs;
pub mod proto;
mod runtime;
mod sandboxes;
mod security;
mod signals;
mod sub_paths;
mod system;
pub mod testing;
mod unseen;
mod users;
mod volume_sync;

pub use calls::RuntimeVersion;
pub use cgroups::{missing_memory_controller, remove_class_cgroups};
pub use client::Client;
pub use composite::CompositeRuntime;
pub use composite_images::CompositeImages;
pub use find::{RuntimeSocket, find, is_installed};
pub use host_ports::{HostPortPolicy, NoClients};
pub use images::LinuxImages;
pub use logs::Rotation;
pub use runtime::{Config, LinuxRuntime};
