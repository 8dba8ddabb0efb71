//! Containers as WebAssembly on wasmtime, behind the interfaces of `sampan-cri`.
//!
//! [`runtime::WasmRuntime`] implements `ContainerRuntime`, and runs the code that `sampan-engine` compiles. The modules
//! are layers; `ARCHITECTURE.md` has their order.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may read whole files and bodies"))]

pub mod runtime;

mod account;
mod command;
mod container;
mod fs;
mod guest;
mod handler;
mod interfaces;
mod linker;
mod logs;
mod messages;
mod mqtt;
mod net;
mod outgoing;
mod record;
mod schedule;
mod stdio;
mod system;
mod trigger;

pub use account::Budget;
pub use account::heap::{CountingAllocator, is_counted as has_counting_allocator};
pub use guest::holders::UnitHeld;
pub use guest::{Caller, Charge};
pub use handler::{HandlerCall, HandlerSettings};
pub use interfaces::custom::{CustomInterfaces, Interface};
pub use linker::image_warnings;
pub use logs::Rotation;
pub use net::{HostNetwork, PodConnectivity, ResolveError, Transport};
pub use record::Overflow;
pub use runtime::{NodeFacts, RuntimeConfig, SelfTestError, WasmRuntime, self_test};
pub use sampan_engine::artifact::compile_child_main;
pub use sampan_engine::{
    ArtifactSource, ArtifactSourceError, HAS_COMPILERS, ImageStore, OpenError, artifact, engine,
};
