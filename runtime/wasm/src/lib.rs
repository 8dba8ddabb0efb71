//! Containers as WebAssembly on wasmtime, behind the interfaces of `sampan-cri`.
//!
//! [`runtime::WasmRuntime`] implements `ContainerRuntime`; [`ImageStore`] joins the images of
//! `sampan-images` with their compiled code in `artifact`.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

pub mod artifact;
pub mod engine;
mod requests;
pub mod runtime;

mod account;
mod application;
mod candidates;
mod command;
mod command_line;
mod container;
mod cpu;
mod cpu_clock;
mod exec;
mod exit;
mod fs;
mod guest;
mod handler;
mod host;
mod host_ports;
mod image_store;
mod instantiator;
mod later_addresses;
mod launch;
mod layout;
mod logs;
mod mismatch;
mod mqtt;
mod net;
mod node;
mod outgoing;
mod output;
mod page_scan;
mod pipe;
mod profile;
mod program;
mod record;
mod self_test;
mod stdin;
mod system;
mod threads;
mod throttling;
mod tls;
mod toolbox;
mod traffic;
mod trigger;

pub use account::Budget;
pub use account::heap::{CountingAllocator, is_counted as has_counting_allocator};
pub use artifact::compile_child_main;
pub use handler::{HandlerCall, HandlerSettings};
pub use image_store::{ImageStore, OpenError};
pub use logs::Rotation;
pub use net::{HostNetwork, PodConnectivity, ResolveError, Transport};
pub use node::NodeFacts;
pub use program::image_warnings;
pub use record::Overflow;
pub use runtime::{ArtifactSource, ArtifactSourceError, RuntimeConfig, WasmRuntime};
pub use self_test::{SelfTestError, self_test};
